//! Pure. Limits the client reads that wait for the disk, another core or other replicas, because each may return a
//! value of the maximum length. Connections whose reads have found no room queue here for their turn.
//!
//! On slow disks, that many reads can take longer than `NETWORK_TIMEOUT`, and would then all fail. So a read that no
//! replica has answered lowers the limit. It then falls with each slow read and rises with each quick one, until it is
//! back at its maximum. If most reads stay slow at the minimum, the queue is not the cause, and the limit is restored.

use std::collections::VecDeque;

use crate::base::limits::READS_WAITING_MAX;
use crate::base::time::Instant;
use crate::node::shared::failure::Failure;
use crate::rt::net::Token;

/// The limit never falls below this, which keeps a slow disk busy.
const LIMIT_MIN: usize = 32;
/// The limit is restored once the slow reads at its minimum outnumber the quick ones by this many. That is 16 rounds of
/// reads, in which the queues of other cores and members have shortened too.
const SLOW_AT_MINIMUM_MAX: usize = 16 * LIMIT_MIN;

pub(crate) struct WaitingReads {
    count: usize,
    limit: usize,
    /// The slow reads since the limit reached its minimum, less the quick ones.
    slow_at_minimum: usize,
    /// In order of arrival. A connection that closes stays until its turn.
    held: VecDeque<HeldRead>,
}

/// A connection whose next read has found no room.
#[derive(Clone, Copy)]
pub(crate) struct HeldRead {
    pub connection: Token,
    pub since: Instant,
    pub deadline: Instant,
}

impl WaitingReads {
    pub(super) fn new() -> WaitingReads {
        WaitingReads { count: 0, limit: READS_WAITING_MAX, slow_at_minimum: 0, held: VecDeque::new() }
    }

    #[inline]
    pub(super) fn is_lowered(&self) -> bool {
        self.limit < READS_WAITING_MAX
    }

    pub(super) fn on_slow_read(&mut self) {
        if self.limit > LIMIT_MIN {
            self.limit = self.limit.min(self.count).saturating_sub(1).max(LIMIT_MIN);
        } else if self.slow_at_minimum < SLOW_AT_MINIMUM_MAX {
            self.slow_at_minimum += 1;
        } else {
            self.limit = READS_WAITING_MAX;
            self.slow_at_minimum = 0;
        }
    }

    pub(super) fn on_quick_read(&mut self) {
        if self.slow_at_minimum > 0 {
            self.slow_at_minimum -= 1;
        } else {
            self.limit = READS_WAITING_MAX.min(self.limit + 1);
        }
    }

    pub(super) fn admit(&mut self) -> Result<(), Failure> {
        if self.is_full() {
            return Err(Failure::Busy);
        }
        self.count += 1;
        Ok(())
    }

    pub(crate) fn release(&mut self, count: usize) {
        self.count -= count;
    }

    pub(super) fn is_busy(&self) -> bool {
        self.count > 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.count >= self.limit
    }

    /// Returns the number of further reads that may wait.
    pub(crate) fn free(&self) -> usize {
        self.limit.saturating_sub(self.count)
    }

    pub(crate) fn hold(&mut self, read: HeldRead) {
        self.held.push_back(read);
    }

    /// Returns when the first held read must continue: at once if there is room, and otherwise at its deadline.
    #[inline]
    pub(crate) fn next_turn_at(&self) -> Option<Instant> {
        let first = self.held.front()?;
        Some(if self.is_full() { first.deadline } else { first.since })
    }

    /// Removes the first held read if it must continue by `now`.
    #[inline]
    pub(crate) fn take_turn(&mut self, now: Instant) -> Option<HeldRead> {
        if self.next_turn_at()? <= now { self.held.pop_front() } else { None }
    }

    /// Returns the number of reads that the next wave of a multi-get may leave waiting. A wave takes only a part of
    /// what is free, so that many multi-gets at once slow each other down instead of having other reads held.
    pub(crate) fn wave_max(&self) -> usize {
        let free = (self.limit / 4 * 3).saturating_sub(self.count);
        (free / 3).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the queue full from its first slow read on, and ends one read at a time. `is_quick` is given the number
    /// of the read and the length of the queue. Returns the limit after each read, until it is back at its maximum.
    fn limits(is_quick: impl Fn(usize, usize) -> bool) -> Vec<usize> {
        let mut reads = WaitingReads::new();
        let mut limits = Vec::new();
        for number in 0..20_000 {
            while reads.admit().is_ok() {}
            reads.release(1);
            if number > 0 && is_quick(number, reads.count) {
                reads.on_quick_read();
            } else {
                reads.on_slow_read();
            }
            limits.push(reads.limit);
            if !reads.is_lowered() {
                break;
            }
        }
        limits
    }

    #[test]
    fn the_limit_stays_where_reads_are_just_quick_enough() {
        let limits = limits(|_, waiting| waiting < 50);
        assert!(limits[10_000..].iter().all(|limit| (45..55).contains(limit)));
    }

    #[test]
    fn the_limit_returns_when_the_disk_is_quick_again() {
        let limits = limits(|number, _| number > READS_WAITING_MAX);
        assert!(limits.contains(&LIMIT_MIN));
        assert_eq!(limits.last(), Some(&READS_WAITING_MAX));
    }

    #[test]
    fn the_limit_returns_if_most_reads_are_slow_without_a_queue() {
        for quick_of_three in [0, 1] {
            let limits = limits(|number, _| number % 3 < quick_of_three);
            assert!(limits.contains(&LIMIT_MIN));
            assert_eq!(limits.last(), Some(&READS_WAITING_MAX));
        }
    }
}
