//! Pure. Spreads the groups of an import over time, for `-rate`.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::base::time::Instant;

/// Smaller groups delay other clients less. But only one is in flight, so more of them would not keep the rate where a
/// write takes a tenth of a second.
const GROUPS_PER_SECOND: u32 = 10;

pub(super) struct GroupPacer {
    rows_per_second: NonZeroU32,
    /// When the previous group was due, or the import began.
    sent_at: Instant,
}

impl GroupPacer {
    pub(super) fn new(rows_per_second: NonZeroU32) -> GroupPacer {
        GroupPacer { rows_per_second, sent_at: Instant(0) }
    }

    /// Returns the most rows that a group may have.
    pub(super) fn group_rows(&self) -> usize {
        self.rows_per_second.get().div_ceil(GROUPS_PER_SECOND) as usize
    }

    /// Returns how long to wait before a group of this size is sent. Lost time is not made up for, because a burst
    /// would reach the nodes just when they have been slow.
    pub(super) fn pause_before(&mut self, rows: usize, now: Instant) -> Duration {
        let interval = Duration::from_secs(rows as u64) / self.rows_per_second.get();
        self.sent_at = now.max(self.sent_at + interval);
        self.sent_at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pacer(rows_per_second: u32) -> GroupPacer {
        GroupPacer::new(NonZeroU32::new(rows_per_second).unwrap())
    }

    #[test]
    fn a_group_has_the_rows_of_a_tenth_of_a_second() {
        assert_eq!([1, 10, 11, 5000].map(|rate| pacer(rate).group_rows()), [1, 1, 2, 500]);
    }

    #[test]
    fn groups_keep_the_rate_and_do_not_catch_up_after_a_stall() {
        let mut pacer = pacer(1000);
        for (rows, now_ms, pause_ms) in [(100, 0, 100), (100, 130, 70), (20, 205, 15), (100, 9000, 0), (100, 9010, 90)]
        {
            let now = Instant(0) + Duration::from_millis(now_ms);
            assert_eq!(pacer.pause_before(rows, now), Duration::from_millis(pause_ms), "at {now_ms} ms");
        }
    }
}
