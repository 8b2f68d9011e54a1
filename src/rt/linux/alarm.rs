//! Wakes a core from any thread: with a flag while the core is awake, and with an eventfd while it sleeps.

#![expect(unsafe_code, reason = "eventfd has no safe wrapper")]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

/// A wake-up signal for one core, which any thread can trigger.
pub(super) struct Alarm {
    /// The eventfd, which becomes readable when the alarm is triggered during a sleep.
    pub(super) fd: OwnedFd,
    /// True if the alarm has been triggered since the last [`Alarm::reset`].
    triggered: AtomicBool,
    /// True while the core sleeps. Only then is the system call that writes to the eventfd needed.
    asleep: AtomicBool,
}

impl Alarm {
    pub(super) fn new() -> io::Result<Alarm> {
        // SAFETY: no pointers; a fresh descriptor is returned or -1.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Alarm {
            // SAFETY: just created, owned by nobody else.
            fd: unsafe { OwnedFd::from_raw_fd(fd) },
            triggered: AtomicBool::new(false),
            asleep: AtomicBool::new(false),
        })
    }

    /// Clears the alarm. The caller must then check the condition that it waits for once more.
    pub(super) fn reset(&self) {
        self.triggered.store(false, Ordering::SeqCst);
    }

    pub(super) fn is_triggered(&self) -> bool {
        self.triggered.load(Ordering::SeqCst)
    }

    pub(super) fn trigger(&self) {
        self.triggered.store(true, Ordering::SeqCst);
        if self.is_asleep() {
            self.make_readable();
        }
    }

    pub(super) fn make_readable(&self) {
        // SAFETY: no pointers. The call fails only when the counter is full, and then the descriptor is readable.
        unsafe { libc::eventfd_write(self.fd.as_raw_fd(), 1) };
    }

    pub(super) fn is_asleep(&self) -> bool {
        self.asleep.load(Ordering::SeqCst)
    }

    /// Calls `sleep`, which must return when the descriptor becomes readable, unless the alarm is already triggered.
    pub(super) fn sleep_unless_triggered<T>(&self, sleep: impl FnOnce() -> T) -> Option<T> {
        self.asleep.store(true, Ordering::SeqCst);
        let slept = (!self.is_triggered()).then(sleep);
        self.asleep.store(false, Ordering::SeqCst);
        slept
    }

    /// Makes the descriptor unreadable again. An edge-triggered epoll set does not need this.
    pub(super) fn drain(&self) {
        let mut count = 0;
        // SAFETY: `count` lives across the call, which fails only when there is nothing to read.
        unsafe { libc::eventfd_read(self.fd.as_raw_fd(), &raw mut count) };
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.trigger();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.trigger();
    }
}
