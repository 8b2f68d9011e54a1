//! Pure. What a shard remembers so that a watch can catch up from a durable position: its runs, the rows that have
//! arrived late, and how far it has purged.

use serde::{Deserialize, Serialize};

use crate::base::bugs::{self, Bug};
use crate::base::changefeed::durable::{DurablePosition, StateReason};
use crate::base::member::timeline::RUNS_MAX;
use crate::base::record::Entry;
use crate::base::version::Version;

/// The most entries for late rows. Beyond it, the two with the closest versions are merged.
const LATE_ENTRIES_MAX: usize = 32;
/// Late rows whose versions are closer than this share an entry.
const LATE_RESOLUTION_MS: u64 = 500;

/// How far a run has come. A run lasts from the first position after the shard has opened until it closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct Run {
    /// A random number.
    pub id: u64,
    /// The WAL group of the latest position or, once the run has ended, its last group.
    pub seq: u64,
    /// The highest floor of any position up to then.
    pub floor_ms: u64,
}

/// The late rows of the WAL groups after the previous entry, up to `seq`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LateRows {
    seq: u64,
    /// The time of their lowest version.
    oldest_ms: u64,
}

/// Tells from which version on the rows may have changed since a position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct Arrivals {
    /// The runs whose positions are valid, oldest first.
    runs: Vec<Run>,
    /// True if the last run has not ended.
    is_running: bool,
    /// A row with an earlier version is late.
    floor_ms: u64,
    /// Ascends in both fields, so the first entry after a group has the lowest version since then.
    late: Vec<LateRows>,
    /// All purged tombstones had earlier versions.
    purged_before_ms: u64,
    /// The latest expiry time of a value whose tombstone was purged.
    purged_expiry_ms: u64,
    /// Identifies the placement of the replicas during the runs.
    placement: u64,
    /// The checksums of the manifest before and after the last edit that is accounted for.
    pub(super) stamps: [u64; 2],
}

impl Arrivals {
    /// True if no position is valid, so that nothing has to be stored.
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(in crate::store) fn current_run(&self) -> Option<Run> {
        self.runs.last().copied().filter(|_| self.is_running)
    }

    /// Makes all positions invalid.
    pub(super) fn clear(&mut self) {
        self.runs.clear();
        self.is_running = false;
        self.floor_ms = 0;
        self.late.clear();
    }

    /// Ends the run of the previous process, whose WAL has the groups up to `last_seq`. On a snapshot, the run thus
    /// ends before the groups that the snapshot lacks.
    pub(super) fn end_run(&mut self, last_seq: u64) {
        if std::mem::take(&mut self.is_running)
            && let Some(run) = self.runs.last_mut()
        {
            run.seq = last_seq;
        }
        if bugs::is_active(Bug::LateArrivalLostInCrash) {
            self.late.clear();
        }
    }

    /// Returns true if positions have become invalid, because they belong to another placement.
    pub(super) fn set_placement(&mut self, placement: u64) -> bool {
        let ends_runs = self.placement != placement && !self.is_empty();
        self.placement = placement;
        if ends_runs {
            self.clear();
        }
        ends_runs
    }

    /// Accounts for a new position after the WAL group `seq`, and returns its run.
    pub(super) fn advance(&mut self, seq: u64, floor_ms: u64, new_id: impl FnOnce() -> u64) -> Run {
        self.floor_ms = self.floor_ms.max(floor_ms);
        let current = if self.is_running { self.runs.pop() } else { None };
        let run = Run { id: current.map_or_else(new_id, |run| run.id), seq, floor_ms: self.floor_ms };
        self.is_running = true;
        self.runs.push(run);
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
        run
    }

    #[inline]
    pub(super) fn on_row(&mut self, version: Version, seq: u64) {
        if version.wall_ms() < self.floor_ms && !bugs::is_active(Bug::LateArrivalIgnored) {
            self.on_late_row(version.wall_ms(), seq);
        }
    }

    #[cold]
    fn on_late_row(&mut self, version_ms: u64, seq: u64) {
        self.late.truncate(self.late.partition_point(|rows| rows.oldest_ms < version_ms));
        match self.late.last_mut() {
            Some(last) if last.seq == seq || version_ms - last.oldest_ms < LATE_RESOLUTION_MS => last.seq = seq,
            _ => self.late.push(LateRows { seq, oldest_ms: version_ms }),
        }
        if self.late.len() > LATE_ENTRIES_MAX {
            let distance = |at: &usize| self.late[*at].oldest_ms - self.late[at - 1].oldest_ms;
            let closest = (1..self.late.len()).min_by_key(distance).expect("there are several entries");
            self.late[closest - 1].seq = self.late.remove(closest).seq;
        }
        debug_assert!(self.late.is_sorted_by_key(|rows| rows.oldest_ms), "the first entry has the lowest version");
    }

    pub(super) fn on_purge(&mut self, tombstone: &Entry<'_>) {
        self.purged_before_ms = self.purged_before_ms.max(tombstone.version.wall_ms() + 1);
        self.purged_expiry_ms = self.purged_expiry_ms.max(tombstone.metadata().0.expired_ms.unwrap_or(0));
    }

    /// Forgets purges that lie after `now_ms`, because the clock was ahead. They would count against all future
    /// positions, so the present ones end instead. Returns true if there were any.
    pub(super) fn forget_future_purges(&mut self, now_ms: u64) -> bool {
        let has_any = self.purged_before_ms.max(self.purged_expiry_ms) > now_ms;
        if has_any {
            self.clear();
            self.purged_before_ms = 0;
            self.purged_expiry_ms = 0;
        }
        has_any
    }

    /// Returns a time such that each key that was written since `position` still has a row, with a version from that
    /// time on. Each key that has expired since then still has a row too.
    pub(in crate::store) fn changed_since_ms(&self, position: &DurablePosition) -> Result<u64, StateReason> {
        let includes = |run: &Run| {
            let has_groups = position.read_seq <= run.seq || self.current_run() == Some(*run);
            run.id == position.run && has_groups && position.floor_ms <= run.floor_ms
        };
        if !self.runs.iter().any(includes) {
            return Err(StateReason::UnknownPosition);
        }
        let late = self.late.iter().find(|rows| rows.seq > position.sent_seq);
        let since_ms = late.map_or(position.floor_ms, |rows| rows.oldest_ms.min(position.floor_ms));
        let has_purged = since_ms < self.purged_before_ms || position.expired_ms < self.purged_expiry_ms;
        if has_purged && !bugs::is_active(Bug::PurgeIgnoredByWatch) {
            return Err(StateReason::Purged);
        }
        Ok(since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::State;
    use crate::base::row_meta::Metadata;

    fn position(arrivals: &mut Arrivals, seq: u64, floor_ms: u64) -> DurablePosition {
        let run = arrivals.advance(seq, floor_ms, || seq).id;
        DurablePosition { run, read_seq: seq, clock_ms: floor_ms, sent_seq: seq, floor_ms, expired_ms: floor_ms }
    }

    #[test]
    fn no_row_since_a_position_is_older_than_its_catch_up() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut arrivals = Arrivals::default();
        let mut positions = Vec::new();
        for seq in 100..500 {
            positions.push(position(&mut arrivals, seq, seq * 1000));
            let version_ms = (seq + 1) * 1000 - rng.u64(..5000);
            let before: Vec<_> = positions.iter().map(|at| arrivals.changed_since_ms(at).unwrap()).collect();
            arrivals.on_row(Version::at_ms(version_ms), seq + 1);
            for (at, before_ms) in positions.iter().zip(before) {
                let since_ms = arrivals.changed_since_ms(at).unwrap();
                assert!(since_ms <= version_ms.min(before_ms) && since_ms + 40_000 > at.floor_ms);
            }
        }
        assert!((LATE_ENTRIES_MAX - 3..=LATE_ENTRIES_MAX).contains(&arrivals.late.len()));
    }

    #[test]
    fn a_snapshot_knows_neither_a_later_row_nor_a_later_floor() {
        let mut arrivals = Arrivals::default();
        let stored = position(&mut arrivals, 5, 100);
        let mut snapshot = arrivals.clone();
        let higher_floor = position(&mut arrivals, 5, 200);
        snapshot.end_run(6);
        snapshot.end_run(8);
        position(&mut snapshot, 9, 300);
        assert_eq!(snapshot.changed_since_ms(&DurablePosition { read_seq: 6, ..stored }), Ok(100));
        for missed in [DurablePosition { read_seq: 7, ..stored }, higher_floor] {
            assert_eq!(snapshot.changed_since_ms(&missed), Err(StateReason::UnknownPosition));
        }
    }

    #[test]
    fn only_a_purge_that_may_be_unseen_ends_a_position() {
        let purged = Err(StateReason::Purged);
        for (version_ms, expired_ms, expected) in
            [(99, None, Ok(100)), (100, None, purged), (1, Some(100), Ok(100)), (1, Some(101), purged)]
        {
            let mut arrivals = Arrivals::default();
            let at = position(&mut arrivals, 5, 100);
            let metadata = Metadata { expired_ms, ..Metadata::default() };
            arrivals.on_purge(&metadata.wrap(Version::at_ms(version_ms), State::Deleted).as_entry());
            assert_eq!(arrivals.changed_since_ms(&at), expected);
        }
    }
}
