//! Pure. Since when the history of a shard is complete.

use super::clock::ExpiryClock;
use crate::base::history::NEVER;
use crate::base::history::key_times::KeyTimes;
use crate::base::history::windows::Windows;
use crate::base::limits::READ_AHEAD_MS_MAX;
use crate::store::format::history::Index;

/// The part of the past that a shard lacks for all keys, and that other replicas may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Missing {
    Nothing,
    /// The rows from before this time.
    Before(u64),
    Everything,
}

impl Missing {
    fn before(ms: u64) -> Missing {
        match ms {
            0 => Missing::Nothing,
            NEVER => Missing::Everything,
            ms => Missing::Before(ms),
        }
    }

    /// Returns the earliest time that is not missing, which is also the form in `INDEX`.
    fn end_ms(self) -> u64 {
        match self {
            Missing::Nothing => 0,
            Missing::Before(ms) => ms,
            Missing::Everything => NEVER,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// For each key, the time from which the shard has kept every row that it has received.
    since: KeyTimes,
    /// What was written before the shard was created. It is everything in the first `INDEX`.
    unreceived: Missing,
    /// What was lost to a gap or with a disk. It is everything while the shard also lacks current rows.
    lost: Missing,
    /// The latest time that has been given up within its window, for lack of space or after an error.
    shortened_to_ms: u64,
}

impl Coverage {
    /// Returns the coverage of a shard without an `INDEX`. An empty one has dropped no row.
    pub(super) fn new(is_empty: bool) -> Coverage {
        let (since_ms, unreceived) = if is_empty { (0, Missing::Everything) } else { (NEVER, Missing::Nothing) };
        Coverage { since: KeyTimes::uniform(since_ms), unreceived, lost: Missing::Nothing, shortened_to_ms: 0 }
    }

    pub(super) fn of_index(index: &Index) -> Coverage {
        let [unreceived, lost] = [index.created_ms, index.lost_ms].map(Missing::before);
        Coverage { since: index.since.clone(), unreceived, lost, shortened_to_ms: index.shortened_to_ms }
    }

    /// Returns an `INDEX` that lists no run yet.
    pub(super) fn to_index(&self, owner: u64, stamps: [u64; 2]) -> Index {
        let Coverage { since, unreceived, lost, shortened_to_ms } = self.clone();
        let [created_ms, lost_ms] = [unreceived, lost].map(Missing::end_ms);
        Index { owner, stamps, created_ms, lost_ms, shortened_to_ms, since, runs: Vec::new() }
    }

    /// Returns, for each key, the time from which its displaced rows are kept.
    pub(super) fn kept_since(&self) -> &KeyTimes {
        &self.since
    }

    /// Returns the earliest time at which each key can be read.
    pub(super) fn readable(&self) -> KeyTimes {
        self.since.at_least(self.unreceived.max(self.lost).end_ms())
    }

    /// Returns the earliest time at which all keys between two inclusive bounds can be read.
    pub(super) fn readable_since(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> u64 {
        self.since.of_range(from, to).map(|(_, ms)| ms).fold(self.unreceived.max(self.lost).end_ms(), u64::max)
    }

    /// Returns the latest time that is lacking although its window wanted it.
    pub(super) fn shortfall_end_ms(&self) -> u64 {
        self.lost.end_ms().max(self.shortened_to_ms)
    }

    /// True while a shard with history waits for current rows from other replicas.
    pub(super) fn lacks_current_rows(&self, has_gaps: bool) -> bool {
        (has_gaps || self.lost == Missing::Everything) && self.since.min() != NEVER
    }

    /// Returns the time before which other replicas must send the past, once the shard has its current rows again.
    pub(crate) fn refill_before_ms(&self) -> Option<u64> {
        if let Missing::Before(ms) = self.lost { Some(ms) } else { None }
    }

    pub(super) fn awaits_creation(&self) -> bool {
        self.unreceived == Missing::Everything
    }

    pub(super) fn is_past_streamed(&self) -> bool {
        self.unreceived == Missing::Nothing
    }

    pub(super) fn on_created(&mut self, now_ms: u64) {
        self.unreceived = Missing::before(now_ms);
    }

    /// Records that other replicas send the rows from before the shard's creation.
    pub(crate) fn on_past_streamed(&mut self) {
        self.unreceived = Missing::Nothing;
    }

    /// Records that other replicas are about to send the whole past of the keys that have one of these windows.
    pub(super) fn on_windows_adopted(&mut self, windows: &KeyTimes) {
        self.since = self.since.combined(windows, |since, window| if window == 0 { since } else { 0 });
    }

    pub(crate) fn on_current_rows_lost(&mut self) {
        self.lost = Missing::Everything;
    }

    /// Gives up the past before `from_ms`, of which the whole cluster lacks a part.
    pub(crate) fn begin_no_earlier_than(&mut self, from_ms: u64) {
        self.since = self.since.at_least(from_ms);
    }

    /// Records that the past before `before_ms` has been fetched. That is void if rows were lost again meanwhile.
    pub(crate) fn on_refilled(&mut self, before_ms: u64) {
        if self.lost == Missing::Before(before_ms) {
            self.lost = Missing::Nothing;
            self.on_past_streamed();
        }
    }

    /// Before `needed_before_ms`, reaches no further back than a sender of rows. Returns how far it reached until now.
    pub(super) fn limit_to_sender(&mut self, theirs: &KeyTimes, needed_before_ms: u64) -> u64 {
        let reach_ms = self.since.min().max(self.unreceived.end_ms());
        self.since = self.since.combined(theirs, |own, theirs| own.max(theirs.min(needed_before_ms)));
        reach_ms
    }

    /// Records that rows within their window have been lost, which reads may need up to `until_ms`.
    pub(super) fn shorten(&mut self, until_ms: u64) {
        self.since = self.since.at_least(until_ms.saturating_add(1));
        self.shortened_to_ms = self.shortened_to_ms.max(until_ms);
    }

    /// Records that the past up to `now_ms` has been discarded, so that it counts as a shortfall.
    pub(super) fn on_discarded(&mut self, now_ms: u64) {
        self.shortened_to_ms = now_ms;
    }

    /// Ends the history of the keys that have no window.
    pub(super) fn restrict_to(&mut self, windows: &Windows) {
        self.since = self.since.combined(&windows.ms, |since, window| if window == 0 { NEVER } else { since });
    }

    /// Begins the history that has been turned on at `start_ms`, which is later than every row.
    ///
    /// A time far ahead of that comes from a clock that has since been set back. It is lowered too, but not below
    /// `last_expiry_ms`, because a value that was dropped on its expiry has left no later version.
    pub(super) fn begin(&mut self, windows: &Windows, start_ms: u64, last_expiry_ms: u64, has_current_rows: bool) {
        let settled = |ms: u64| match ms {
            NEVER => start_ms,
            _ if ms > start_ms + READ_AHEAD_MS_MAX => last_expiry_ms.clamp(start_ms, ms),
            _ => ms,
        };
        self.since = self.since.combined(&windows.ms, |since, window| if window == 0 { NEVER } else { settled(since) });
        self.unreceived = Missing::before(settled(self.unreceived.end_ms()));
        self.lost = if has_current_rows { Missing::before(settled(self.lost.end_ms())) } else { Missing::Everything };
    }

    /// Gives up what has left its window.
    pub(super) fn expire(&mut self, windows: &Windows, clock: ExpiryClock) {
        self.since = self.since.combined(&windows.ms, |since, window| since.max(clock.expired_before_ms(window)));
    }
}
