//! Counts the disk operations that one core has in flight. The event loop uses the counts to decide when to yield its
//! CPU to the threads that carry them out, and when to busy-poll for the disk.

use std::cell::Cell;
use std::time::Duration;

use super::idle_wait::QUICK_WRITE_MAX;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::threaded::Clock;

#[derive(Default)]
pub(super) struct InFlight {
    /// Operations that need a kernel worker or an I/O thread on this CPU to make progress.
    on_threads: Cell<usize>,
    durable_bytes: Cell<usize>,
    last_write_time: Cell<Duration>,
}

/// Counts an operation for as long as it is held.
pub(super) struct Counted<'a> {
    counts: &'a InFlight,
    /// The length of a durable write, and the time since it began.
    durable: Option<(usize, Clock)>,
}

impl InFlight {
    /// Counts an operation that needs another thread on this CPU.
    pub(super) fn on_thread(&self) -> Counted<'_> {
        self.on_threads.update(|count| count + 1);
        Counted { counts: self, durable: None }
    }

    pub(super) fn durable_write(&self, bytes: usize) -> Counted<'_> {
        self.durable_bytes.update(|sum| sum + bytes);
        let mut counted = self.on_thread();
        counted.durable = Some((bytes, Clock::start()));
        counted
    }

    pub(super) fn needs_other_threads(&self) -> bool {
        self.on_threads.get() > 0
    }

    /// True if the durable writes in flight total exactly one page, so that few clients are waiting. A page holds about
    /// 25 PUTs of 100 bytes.
    pub(super) fn is_lone_write(&self) -> bool {
        self.durable_bytes.get() == DISK_PAGE_BYTES
    }

    /// True if the last durable write was fast, which suggests that the next one will be.
    pub(super) fn was_quick(&self) -> bool {
        self.last_write_time.get() <= QUICK_WRITE_MAX
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let counts = self.counts;
        counts.on_threads.update(|count| count - 1);
        if let Some((bytes, clock)) = self.durable {
            counts.durable_bytes.update(|sum| sum - bytes);
            let elapsed = Duration::from_nanos(clock.now().0);
            counts.last_write_time.set(elapsed);
        }
    }
}
