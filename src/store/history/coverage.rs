//! Pure. Since when the history of a shard is complete.

use crate::base::history::NEVER;
use crate::base::history::key_times::KeyTimes;
use crate::base::history::windows::Windows;
use crate::base::limits::READ_AHEAD_MS_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// For each key, the time from which the shard has kept every row that it has received.
    pub since: KeyTimes,
    /// The time at which the shard was created empty, unless other replicas have sent it the earlier rows. It is
    /// [`NEVER`] in the first `INDEX`.
    pub created_ms: u64,
    /// The shard lacks rows from before this time, which other replicas may have. It is [`NEVER`] while the shard also
    /// lacks current rows, and 0 if it lacks none.
    pub lost_ms: u64,
}

impl Coverage {
    pub(super) fn none() -> Coverage {
        Coverage { since: KeyTimes::uniform(NEVER), created_ms: 0, lost_ms: 0 }
    }

    pub(super) fn of_empty_shard() -> Coverage {
        Coverage { since: KeyTimes::uniform(0), created_ms: NEVER, lost_ms: 0 }
    }

    /// Returns the earliest time at which each key can be read.
    pub(super) fn readable(&self) -> KeyTimes {
        self.since.at_least(self.created_ms.max(self.lost_ms))
    }

    /// Returns the earliest time at which all keys between two inclusive bounds can be read.
    pub(super) fn readable_since(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> u64 {
        self.since.of_range(from, to).map(|(_, ms)| ms).fold(self.created_ms.max(self.lost_ms), u64::max)
    }

    /// Records that rows have been dropped which reads may need up to `until_ms`.
    pub(super) fn give_up(&mut self, until_ms: u64) {
        self.since = self.since.at_least(until_ms.saturating_add(1));
    }

    /// Ends the history of the keys that have no window.
    pub(super) fn restrict_to(&mut self, windows: &Windows) {
        self.since = self.since.combined(&windows.ms, |since, window| if window == 0 { NEVER } else { since });
    }

    /// Begins the history that has been turned on at `start_ms`, which is later than every row. A time far ahead
    /// of that comes from a wrong clock, and is replaced too.
    pub(super) fn begin(&mut self, windows: &Windows, start_ms: u64, has_current_rows: bool) {
        let settled = |ms: u64| if ms > start_ms + READ_AHEAD_MS_MAX { start_ms } else { ms };
        self.since = self.since.combined(&windows.ms, |since, window| if window == 0 { NEVER } else { settled(since) });
        self.created_ms = settled(self.created_ms);
        self.lost_ms = if has_current_rows { settled(self.lost_ms) } else { NEVER };
    }

    /// Gives up what has left its window.
    pub(super) fn expire(&mut self, windows: &Windows, now_ms: u64) {
        self.since = self.since.combined(&windows.ms, |since, window| since.max(now_ms.saturating_sub(window)));
    }
}
