//! Wakes a core from any thread: with a flag while the core is awake, and with an eventfd while it sleeps.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use rustix::event::{EventfdFlags, eventfd};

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
        let fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Alarm { fd, triggered: AtomicBool::new(false), asleep: AtomicBool::new(false) })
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
        // The call fails only when the counter is full, and then the descriptor is readable.
        rustix::io::write(&self.fd, &1_u64.to_ne_bytes()).unwrap_or_default();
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
        // The call fails only when there is nothing to read.
        rustix::io::read(&self.fd, &mut [0; 8]).unwrap_or_default();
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
