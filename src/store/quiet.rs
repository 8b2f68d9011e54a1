//! Pure. Decides when a memtable that is not full should be flushed for its tombstones, which free no space while they
//! are in memory. It also detects whether a shard is idle, so that its WAL and reserve may shrink.

use std::time::Duration;

use crate::base::time::Instant;

/// After this long without a write to the shard, no further deletions are expected, and tombstones may be flushed.
const AFTER_LAST_WRITE: Duration = Duration::from_secs(20);
/// A shard is idle when it has not been written to for this long, counted from the first poll that saw its last write.
/// Polls are 10 s apart, so a shard is found idle 10 to 20 s after that write.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// If writes never pause, tombstones may be flushed after this long.
const AFTER_FIRST_TOMBSTONE: Duration = Duration::from_secs(600);

/// The write activity of a shard, as observed by periodic polls.
#[derive(Debug, Default)]
pub(crate) struct Quiet {
    /// The number of WAL bytes that had been written at the last poll.
    written: u64,
    /// The time of the poll that last saw `written` change.
    since: Instant,
    /// When tombstones were first seen in the active memtable.
    dead_since: Option<Instant>,
}

impl Quiet {
    /// Records a poll, and returns true if the tombstones have waited long enough. `written` is the number of WAL bytes
    /// so far, and `dead` is true if the active memtable has tombstones.
    pub(crate) fn look(&mut self, now: Instant, written: u64, dead: bool) -> bool {
        if written != self.written {
            self.written = written;
            self.since = now;
        }
        if !dead {
            self.dead_since = None;
            return false;
        }
        let dead_since = *self.dead_since.get_or_insert(now);
        now - self.since >= AFTER_LAST_WRITE || now - dead_since >= AFTER_FIRST_TOMBSTONE
    }

    /// Whether the shard had no writes between the last two calls of [`Quiet::look`].
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now - self.since >= IDLE_AFTER
    }

    /// Records that a new memtable has become the active one.
    pub(crate) fn begin(&mut self) {
        self.dead_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_wait_for_a_pause_but_not_for_ever() {
        let at = |secs| Instant::default() + Duration::from_secs(secs);
        let mut quiet = Quiet::default();
        assert!(!quiet.look(at(5), 100, true));
        assert!(!quiet.look(at(24), 100, true));
        assert!(quiet.look(at(25), 100, true), "a pause of 20 s");
        assert!(!quiet.look(at(26), 200, true), "a write");
        assert!(!quiet.look(at(100), 200, false), "nothing to free");
        quiet.begin();
        for secs in 110..710 {
            assert!(!quiet.look(at(secs), secs, true), "{secs}");
        }
        assert!(quiet.look(at(710), 999, true), "writes never pause");
        quiet.begin();
        assert!(!quiet.look(at(711), 1000, true), "another memtable");
    }
}
