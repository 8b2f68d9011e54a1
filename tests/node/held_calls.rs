//! Holds up the system calls of programs with a seccomp filter, so that a test can act at an exact point.

#![expect(unsafe_code, reason = "seccomp notifications have no safe wrapper")]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};
use std::path::Path;
use std::sync::{Arc, mpsc};

use crate::seccomp;

/// A system call that has not returned yet.
pub(crate) struct HeldCall {
    listener: Arc<File>,
    call: libc::seccomp_notif,
}

impl HeldCall {
    /// Returns the link in `/proc` for the descriptor that is the call's first argument.
    pub(crate) fn descriptor_path(&self) -> String {
        format!("/proc/{}/fd/{}", self.call.pid, self.call.data.args[0])
    }

    /// Lets the call fail with `errno`, or without one lets the kernel carry it out.
    pub(crate) fn finish(self, errno: Option<i32>) {
        let carry_out = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
        let response = libc::seccomp_notif_resp {
            id: self.call.id,
            val: 0,
            error: -errno.unwrap_or(0),
            flags: errno.map_or(carry_out, |_| 0),
        };
        let fd = self.listener.as_raw_fd();
        let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
        // SAFETY: the response lives across the call, which fails only if the caller has ended meanwhile.
        unsafe { libc::ioctl(fd, request, &raw const response) };
    }
}

/// Waits for the next call. Returns `None` if its caller, or every thread with the filter, has ended.
pub(crate) fn next_call(listener: &Arc<File>) -> Option<HeldCall> {
    let fd = listener.as_raw_fd();
    let events = libc::POLLIN;
    let mut entry = libc::pollfd { fd, events, revents: 0 };
    // SAFETY: both structs are plain numbers that live across the calls; the kernel wants the second one zeroed.
    let call = unsafe {
        libc::poll(&raw mut entry, 1, -1);
        let mut call: libc::seccomp_notif = std::mem::zeroed();
        let receive = libc::SECCOMP_IOCTL_NOTIF_RECV;
        (entry.revents & events != 0 && libc::ioctl(fd, receive, &raw mut call) == 0).then_some(call)?
    };
    let listener = Arc::clone(listener);
    Some(HeldCall { listener, call })
}

/// Holds up `call` in this thread, and in the threads and programs that it starts. Returns the listener.
pub(crate) fn hold(call: libc::c_long) -> io::Result<Arc<File>> {
    let flag = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    let fd = seccomp::install(call, None, libc::SECCOMP_RET_USER_NOTIF, flag)?;
    // SAFETY: the descriptor is new, and nothing else owns it.
    Ok(Arc::new(unsafe { File::from_raw_fd(fd) }))
}

/// Runs `body`, and calls `before` whenever a program that it has started makes `call`. These programs must end with
/// `body`. Returns `None` if the test has to be skipped.
pub(crate) fn intercept<T: Send>(
    call: libc::c_long,
    body: impl FnOnce() -> T + Send,
    mut before: impl FnMut(&HeldCall),
) -> Option<T> {
    let (sender, listener) = mpsc::channel();
    std::thread::scope(|scope| {
        let running = scope.spawn(move || {
            let held = hold(call).inspect_err(|why| println!("skipped: no seccomp notifications: {why}"));
            sender.send(held.ok()?).expect("the test waits for it");
            Some(body())
        });
        let listener = listener.recv().ok()?;
        while !running.is_finished() {
            let Some(held) = next_call(&listener) else {
                continue;
            };
            if !Path::new(&format!("/proc/self/task/{}", held.call.pid)).exists() {
                before(&held);
            }
            held.finish(None);
        }
        running.join().expect("the body succeeds")
    })
}
