//! Pure. Limits the operations and bytes of a simulated disk or link, with one queue for all transfers.

use std::time::Duration;

use crate::base::time::Instant;

/// Unused budget is saved up for this long.
const BURST: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub operations_per_second: u64,
    pub bytes_per_second: u64,
}

#[derive(Default)]
pub(super) struct Throttle {
    pub limits: Option<Limits>,
    /// The times until which the two budgets are spent.
    operations_until: Instant,
    bytes_until: Instant,
}

impl Throttle {
    /// Returns when all transfers that are queued now will have begun.
    #[cfg(test)]
    pub(super) fn busy_until(&self) -> Instant {
        self.operations_until.max(self.bytes_until)
    }

    /// Returns how long a transfer waits in the queue.
    pub(super) fn enqueue(&mut self, now: Instant, bytes: usize) -> Duration {
        let Some(limits) = self.limits else {
            return Duration::ZERO;
        };
        let earliest = now.earlier_by(BURST);
        let time_for = |amount: u64, per_second| Duration::from_nanos(amount * 1_000_000_000 / per_second);
        self.operations_until = self.operations_until.max(earliest) + time_for(1, limits.operations_per_second);
        self.bytes_until = self.bytes_until.max(earliest) + time_for(bytes as u64, limits.bytes_per_second);
        self.operations_until.max(self.bytes_until) - now
    }
}
