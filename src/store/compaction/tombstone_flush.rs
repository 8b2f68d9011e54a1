//! Pure. Decides when a memtable that is not full should be flushed for its tombstones, which free no space and slow
//! down scans while they are in memory. It also detects whether a shard is idle, so that its WAL and reserve may
//! shrink.

use std::time::Duration;

use crate::base::time::Instant;

/// After this long without a write to the shard, no further deletions are expected, and tombstones may be flushed.
const AFTER_LAST_WRITE: Duration = Duration::from_secs(20);
/// A shard is idle when it has not been written to for this long, counted from the first poll that saw its last write.
/// Polls are 10 s apart, so a shard is found idle 10 to 20 s after that write.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// If writes never pause, tombstones may be flushed after this long.
const AFTER_FIRST_TOMBSTONE: Duration = Duration::from_secs(600);
/// A memtable with this many tombstones slows down the scans that pass them, if they are at least half of its entries.
const MASS_DELETION_TOMBSTONES: u64 = 16 << 10;
/// A mass deletion is flushed after this long, even if writes never pause.
const AFTER_MASS_DELETION: Duration = Duration::from_secs(20);

/// The write activity of a shard, as observed by periodic polls.
#[derive(Debug, Default)]
pub(crate) struct IdleDetector {
    /// The number of WAL bytes that had been written at the last poll.
    written: u64,
    /// The time of the poll that last saw `written` change.
    since: Instant,
    /// When tombstones were first seen in the active memtable.
    tombstones_since: Option<Instant>,
    /// When a mass deletion was first seen in the active memtable.
    mass_deletion_since: Option<Instant>,
}

impl IdleDetector {
    /// Records a poll, and returns true if the tombstones have waited long enough. `written` is the number of WAL bytes
    /// so far, and `has_tombstones` is true if the active memtable has tombstones.
    pub(crate) fn poll(&mut self, now: Instant, written: u64, has_tombstones: bool) -> bool {
        if written != self.written {
            self.written = written;
            self.since = now;
        }
        if !has_tombstones {
            self.tombstones_since = None;
            return false;
        }
        let tombstones_since = *self.tombstones_since.get_or_insert(now);
        now - self.since >= AFTER_LAST_WRITE || now - tombstones_since >= AFTER_FIRST_TOMBSTONE
    }

    /// Records a poll, and returns true if the active memtable, which has these numbers of tombstones and entries,
    /// should be flushed so that scans can skip its tombstones.
    pub(crate) fn poll_mass_deletion(&mut self, now: Instant, tombstones: u64, entries: u64) -> bool {
        let since = self.mass_deletion_since.take();
        if tombstones >= MASS_DELETION_TOMBSTONES.max(entries / 2) {
            self.mass_deletion_since = since.or(Some(now));
        }
        self.mass_deletion_since.is_some_and(|since| now - since >= AFTER_MASS_DELETION)
    }

    /// Whether the shard had no writes between the last two calls of [`IdleDetector::poll`].
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now - self.since >= IDLE_AFTER
    }

    /// Records that a new memtable has become the active one.
    pub(crate) fn on_new_memtable(&mut self) {
        self.mass_deletion_since = None;
        self.tombstones_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_wait_for_a_pause_but_not_for_ever() {
        let at = |secs| Instant::default() + Duration::from_secs(secs);
        let mut detector = IdleDetector::default();
        assert!(!detector.poll(at(5), 100, true));
        assert!(!detector.poll(at(24), 100, true));
        assert!(detector.poll(at(25), 100, true), "a pause of 20 s");
        assert!(!detector.poll(at(26), 200, true), "a write");
        assert!(!detector.poll(at(100), 200, false), "nothing to free");
        detector.on_new_memtable();
        for secs in 110..710 {
            assert!(!detector.poll(at(secs), secs, true), "{secs}");
        }
        assert!(detector.poll(at(710), 999, true), "writes never pause");
        detector.on_new_memtable();
        assert!(!detector.poll(at(711), 1000, true), "another memtable");
    }
}
