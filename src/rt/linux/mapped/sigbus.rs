//! The SIGBUS handler. The signal is raised when a page of a mapped file cannot be read from the disk, or was removed
//! by a truncation. That is the only way in which reading a map fails, and by default it ends the process without a
//! message.
//!
//! The handler names the file and exits as after any disk failure. It can interrupt any code, so it only writes a
//! message that was prepared in advance.

#![expect(unsafe_code, reason = "signal handlers have no safe wrapper")]

use std::path::Path;
use std::sync::Once;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

/// Exit code of a node whose disk failed (EX_IOERR), as in `cli`.
const EXIT_IO: i32 = 74;

/// The error message for the most recently mapped file.
static MESSAGE: AtomicPtr<Vec<u8>> = AtomicPtr::new(std::ptr::null_mut());
static LIVE_MAPS: AtomicUsize = AtomicUsize::new(0);

/// Keeps the SIGBUS message active for as long as a file is mapped.
pub(super) struct SigbusGuard;

impl SigbusGuard {
    /// Makes the message name `path`. Cores that recover concurrently overwrite each other's message, so the text then
    /// says that another file may be the cause.
    pub(super) fn begin(path: &Path) -> SigbusGuard {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(install);
        let others = LIVE_MAPS.fetch_add(1, Ordering::SeqCst) > 0;
        let mut text = format!("error: the disk failed to read a page of {}", path.display());
        if others {
            text.push_str(" (or of another log read at the same time)");
        }
        text.push_str("\nhint: check the kernel log and the disk; nothing was changed\n");
        let text = crate::rt::log::journald::for_stderr(&text).into_owned().into_bytes();
        // The previous message is leaked, because the handler may be reading it. Each log segment is mapped only once
        // per start.
        MESSAGE.store(Box::into_raw(Box::new(text)), Ordering::SeqCst);
        SigbusGuard
    }
}

impl Drop for SigbusGuard {
    fn drop(&mut self) {
        LIVE_MAPS.fetch_sub(1, Ordering::SeqCst);
    }
}

fn install() {
    // SAFETY: the struct is plain data and filled before use; the handler makes only async-signal-safe calls.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_sigbus as *const () as usize;
        action.sa_flags = libc::SA_RESETHAND;
        libc::sigemptyset(&raw mut action.sa_mask);
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut());
    }
}

extern "C" fn on_sigbus(_: i32) {
    let text = MESSAGE.load(Ordering::SeqCst);
    if LIVE_MAPS.load(Ordering::SeqCst) > 0 && !text.is_null() {
        // SAFETY: the pointer came from Box::into_raw and is never freed; write and _exit are async-signal-safe.
        unsafe {
            let text: &Vec<u8> = &*text;
            libc::write(2, text.as_ptr().cast(), text.len());
            libc::_exit(EXIT_IO);
        }
    }
    // No file is mapped. SA_RESETHAND has restored the default action, which ends the process when this returns.
}
