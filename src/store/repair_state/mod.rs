//! Pure. What anti-entropy knows about one shard: which of its rows the other replicas have, its own timeline, and the
//! progress of its full pass. Watches also need to know which rows have arrived late, so [`Arrivals`] is a part of it.
//!
//! No guarantee depends on this state being stored in time, or at all. The stored form names the last WAL group that it
//! accounts for. Recovery accounts for later groups as it replays them, and discards the agreements if some of those
//! groups are already in tables, as after an older release has run on the directory.

pub(super) mod arrivals;
pub(super) mod file;
pub(crate) mod full_pass;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use self::arrivals::{Arrivals, Run};
use self::full_pass::FullPassProgress;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::timeline::{Position, Timeline};
use crate::base::record::Entry;
use crate::base::version::Version;

/// Identifies a placement of the replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochId {
    pub era: u64,
    pub number: u64,
}

/// A shard of another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerShard {
    pub member: String,
    pub shard: u16,
    /// The member's number of shards.
    pub shards: u16,
}

/// The fact that a peer's shard has this shard's older rows, or newer versions of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Agreement {
    peer: PeerShard,
    /// The agreement covers the rows whose timestamp ([`Version::hlc`]) is less than this.
    below: u64,
    /// The position at which the peer's shard had those rows.
    position: Position,
}

/// The part of the state that is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// The last WAL group that is accounted for.
    seq: u64,
    timeline: Timeline,
    /// The epoch in which the agreements were reached.
    epoch: EpochId,
    agreements: Vec<Agreement>,
    full_pass: FullPassProgress,
    #[serde(default, skip_serializing_if = "Arrivals::is_empty")]
    arrivals: Arrivals,
}

/// The anti-entropy state of one shard.
#[derive(Debug)]
pub(crate) struct RepairState {
    stored: Stored,
    /// True if the file should be written again.
    is_changed: bool,
    /// The last WAL group that was accounted for before the shard was opened.
    recovered_seq: u64,
    /// The id of the current run, once it has been reported.
    run: Option<u64>,
    /// The least timestamp of the rows that have arrived since the latest comparison began, or else since the shard was
    /// opened. It caps all agreements.
    oldest_arrival: u64,
}

impl RepairState {
    /// Returns the state before the replay of the WAL groups after `flushed_seq`.
    fn recovered(mut stored: Stored, flushed_seq: u64) -> RepairState {
        if stored.seq < flushed_seq {
            stored.agreements.clear();
            stored.arrivals.clear();
            stored.seq = flushed_seq;
        }
        RepairState { recovered_seq: stored.seq, stored, is_changed: false, run: None, oldest_arrival: u64::MAX }
    }

    /// Handles the end of recovery, which has found the WAL groups up to `last_seq`.
    pub(super) fn on_replayed(&mut self, last_seq: u64, has_gaps: bool) {
        self.is_changed |= self.stored.arrivals.current_run().is_some();
        self.stored.arrivals.end_run(last_seq);
        if has_gaps || last_seq < self.recovered_seq {
            self.on_rows_lost();
            self.recovered_seq = self.recovered_seq.min(last_seq);
            self.stored.seq = self.stored.seq.min(last_seq);
        }
    }

    /// Accounts for a row of the WAL group `seq`, which the other replicas may lack however old it is.
    #[inline]
    pub(super) fn on_row(&mut self, version: Version, seq: u64) {
        if seq > self.recovered_seq {
            debug_assert!(seq >= self.stored.seq, "WAL groups are accounted for in order");
            self.stored.seq = seq;
            self.stored.arrivals.on_row(version, seq);
            if !bugs::is_active(Bug::LateRowIgnored) {
                self.oldest_arrival = self.oldest_arrival.min(version.hlc);
            }
        }
    }

    /// Handles the start of a flush, after which the stored agreements would be discarded.
    pub(super) fn on_flush(&mut self) {
        self.is_changed |= !self.stored.agreements.is_empty();
    }

    /// Makes the comparisons in both directions start from the beginning, and watches send the state.
    pub(super) fn on_rows_lost(&mut self) {
        self.is_changed |= !self.stored.agreements.is_empty() || self.stored.timeline.latest().is_some();
        self.is_changed |= !self.stored.arrivals.is_empty();
        self.stored.arrivals.clear();
        self.stored.timeline = Timeline::default();
        self.run = None;
        self.oldest_arrival = 0;
    }

    /// Returns the timeline up to now, for another member.
    fn report_timeline(&mut self, new_run: impl FnOnce() -> u64) -> Timeline {
        let position = Position { run: *self.run.get_or_insert_with(new_run), seq: self.stored.seq };
        if !self.stored.timeline.includes(position) {
            self.stored.timeline.advance(position);
            self.is_changed = true;
        }
        debug_assert!(self.stored.timeline.includes(position), "the reported timeline reaches the present");
        self.stored.timeline.clone()
    }

    /// Begins a comparison with `peer`, which has reported `timeline`, and abandons any other. Returns the timestamp
    /// from which rows must be compared.
    pub(crate) fn begin_comparison(&mut self, epoch: EpochId, peer: &PeerShard, timeline: &Timeline) -> u64 {
        // The rows that have arrived so far must lower the agreements before the count begins again.
        self.cap_agreements();
        self.oldest_arrival = u64::MAX;
        // In another epoch, the two shards share other keys.
        if self.stored.epoch != epoch && !bugs::is_active(Bug::AgreementOutlivesEpoch) {
            self.stored.agreements.clear();
        }
        self.stored.epoch = epoch;
        // A void agreement is dropped, so that no later report can revive it.
        let holds =
            |agreement: &Agreement| timeline.includes(agreement.position) || bugs::is_active(Bug::PeerTimelineIgnored);
        self.stored.agreements.retain(|agreement| agreement.peer != *peer || holds(agreement));
        self.stored.agreements.iter().find(|agreement| agreement.peer == *peer).map_or(0, |agreement| agreement.below)
    }

    /// Predicts what [`RepairState::begin_comparison`] returns, assuming that `peer` has lost no rows.
    pub(crate) fn expected_since(&self, epoch: EpochId, peer: &PeerShard) -> u64 {
        match self.stored.agreements.iter().find(|agreement| agreement.peer == *peer) {
            Some(agreement) if self.stored.epoch == epoch => agreement.below.min(self.oldest_arrival),
            _ => 0,
        }
    }

    /// Ends the comparison. At `position`, `peer` had all rows below the timestamp `below` that were here when the
    /// comparison began.
    pub(crate) fn end_comparison(&mut self, peer: PeerShard, below: u64, position: Position) {
        self.stored.agreements.retain(|agreement| agreement.peer != peer);
        self.stored.agreements.push(Agreement { peer, below, position });
        self.is_changed = true;
    }

    /// Returns the last WAL group of which a row has been applied.
    pub(super) fn seq(&self) -> u64 {
        self.stored.seq
    }

    pub(super) fn arrivals(&self) -> &Arrivals {
        &self.stored.arrivals
    }

    /// Accounts for a position of watches at the present WAL group, which must be wholly applied. Returns its run.
    pub(super) fn add_position(&mut self, floor_ms: u64, new_run: impl FnOnce() -> u64) -> Run {
        let before = self.stored.arrivals.current_run();
        let run = self.stored.arrivals.advance(self.stored.seq, floor_ms, new_run);
        self.is_changed |= before != Some(run);
        run
    }

    /// Makes the positions of watches invalid if they belong to another placement of the replicas.
    pub(super) fn set_placement(&mut self, placement: u64) {
        self.is_changed |= self.stored.arrivals.set_placement(placement);
    }

    /// Accounts for a tombstone that the running compaction drops. It is stored before the compaction's manifest edit.
    pub(super) fn on_purge(&mut self, tombstone: &Entry<'_>) {
        self.stored.arrivals.on_purge(tombstone);
    }

    /// Ends the positions of watches if a purge lies after `now_ms`.
    pub(super) fn forget_future_purges(&mut self, now_ms: u64) {
        self.is_changed |= self.stored.arrivals.forget_future_purges(now_ms);
    }

    pub(crate) fn full_pass(&self) -> &FullPassProgress {
        &self.stored.full_pass
    }

    pub(crate) fn full_pass_mut(&mut self) -> &mut FullPassProgress {
        self.is_changed = true;
        &mut self.stored.full_pass
    }

    /// Returns what is to be stored. No WAL group may be applied only in part.
    fn take_for_storing(&mut self) -> Stored {
        self.cap_agreements();
        self.is_changed = false;
        self.stored.clone()
    }

    fn cap_agreements(&mut self) {
        for agreement in &mut self.stored.agreements {
            agreement.below = agreement.below.min(self.oldest_arrival);
        }
    }
}
