//! Pure. When the tombstones of a memtable should go to a table although it is not full: in memory they free nothing.
//! Also whether a shard is idle, so that its log and reserve may shrink.

use std::time::Duration;

use crate::base::time::Instant;

/// Pause in the writes to a shard after which no more deletions are expected to join the ones there are.
const AFTER_LAST_WRITE: Duration = Duration::from_secs(20);
/// A shard is idle when it has not been written to for this long, counted from the first look that saw its last write.
/// Looks are 10 s apart, so a shard is found idle 10 to 20 s after that write.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Where writes never pause, tombstones wait this long.
const AFTER_FIRST_TOMBSTONE: Duration = Duration::from_secs(600);

/// What a shard that is looked at now and then was doing.
#[derive(Debug, Default)]
pub(crate) struct Quiet {
    /// Bytes of log written when it was looked at last, and since when there were no more.
    written: u64,
    since: Instant,
    /// When tombstones were first seen in the active memtable.
    dead_since: Option<Instant>,
}

impl Quiet {
    /// `written`: bytes of log so far. `dead`: the active memtable has tombstones. True: they have waited long enough.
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

    /// Another memtable is the active one from now on.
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
