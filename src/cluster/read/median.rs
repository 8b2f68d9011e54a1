//! Pure. The state machine that answers a majority read whose newest row cannot be written back, because too many
//! disks are full.
//!
//! It asks every replica for its row. The answer is the *median row*: the oldest row that R replicas do not exceed. Of
//! three replicas with R = 2, that is the middle one. An ordinary read of just those R replicas would find the same
//! row, so no acknowledged write and no earlier answer is newer. Newer rows stay where they are, and take effect once
//! they can be copied.
//!
//! Half of the replicas must have reached the answer, so that no later read goes back. With a bare majority in a stable
//! epoch they already have, and nothing is written. Otherwise the answer is written back like any other.
//!
//! A replica with a newer row has reached the answer, but it may have shown an older row to a Paxos round that is still
//! collecting promises. That round would skip the answer. The requests of this read therefore carry a *ballot fence*,
//! below which the replicas promise nothing afterwards. Every majority of promises includes one of the R replicas,
//! which has either reported its promise to this read, or refuses to make it. The fence is the newest version seen so
//! far. If the answer depends on a still newer row, the replicas are asked again with a higher fence.
//!
//! In a joint epoch, a row may be on half of the new replicas although the old ones refuse it. Only a request of the
//! next epoch can have relied on that row. So the driver checks that no node has left the joint epoch, and the median
//! of the old replicas is then the answer.

use std::cmp::Ordering;

use super::{Action, Event, Outcome, Read};
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::cluster::quorum::targets::Targets;
use crate::cluster::quorum::{Quorum, ReplicaMask};

/// The state of one read of the median row. It takes the events and returns the actions of a [`Read`].
#[derive(Debug)]
pub(crate) struct MedianRead {
    targets: Targets,
    quorum: Quorum,
    /// The replicas that must not exceed the answer. After the check of the epoch, only the old ones count.
    not_newer: Quorum,
    has_checked_epoch: bool,
    /// The newest version that was seen before the replicas were asked.
    fence: Version,
    /// The replicas that had that row and no promise above it. They show no older row to a round above the fence.
    had_fence_row: ReplicaMask,
    /// The replicas to which the request for a row is in flight.
    reading: ReplicaMask,
    /// The replies, from the oldest row to the newest.
    rows: Vec<(ReplicaMask, Option<OwnedEntry>)>,
    /// The replicas to which the write-back of the median row is in flight.
    repairing: ReplicaMask,
    repaired: ReplicaMask,
    repair_failed: ReplicaMask,
    finished: bool,
}

impl MedianRead {
    /// Starts a read in place of `failed`, and asks all complete replicas that are not down. Returns `None` if the
    /// client of `failed` accepts only a version that it has seen, which the median row may not reach.
    pub(crate) fn start(failed: &Read, out: &mut Vec<Action>) -> Option<MedianRead> {
        let targets = failed.targets;
        let reading = targets.all & !targets.down & !failed.bootstrapping();
        if failed.after > Version::ZERO || !failed.quorum.is_met(reading) {
            return None;
        }
        out.extend(targets.nodes(reading).map(Action::Full));
        Some(MedianRead {
            targets,
            quorum: failed.quorum,
            not_newer: failed.quorum,
            has_checked_epoch: false,
            fence: failed.digests.newest().version,
            had_fence_row: failed.digests.current(),
            reading,
            rows: Vec::new(),
            repairing: 0,
            repaired: 0,
            repair_failed: 0,
            finished: false,
        })
    }

    /// Returns the ballot fence, which each request for a row must carry.
    pub(crate) fn fence(&self) -> Version {
        self.fence
    }

    /// Returns the median row. It is the row that repairs carry and, after [`Outcome::Found`], the answer.
    pub(crate) fn row(&self) -> Option<&OwnedEntry> {
        self.rows[self.median()?].1.as_ref()
    }

    /// Moves the answer out after [`Outcome::Found`].
    pub(crate) fn take_answer(&mut self) -> Option<OwnedEntry> {
        let median = self.median()?;
        self.rows[median].1.take()
    }

    /// Handles one event. Events that are late, duplicated or from nodes that are not targets are ignored.
    pub(crate) fn on(&mut self, event: Event, out: &mut Vec<Action>) {
        if self.finished {
            return;
        }
        match event {
            Event::Full(node, row) => self.on_row(node, row),
            Event::Failed(node) => self.reading &= !self.targets.bit_of(node),
            Event::Repaired(node) => self.repaired |= self.end_repair(node),
            Event::RepairFailed(node) => self.repair_failed |= self.end_repair(node),
            Event::Digest(..) | Event::Hedge => {}
            Event::Deadline => {
                let (answered, needed) = self.quorum.progress(self.replied());
                return self.finish(Outcome::TimedOut { answered, needed }, out);
            }
        }
        self.proceed(out);
    }

    /// Resumes a read that has failed, and returns true, if a check of the epoch may help. The driver must then call
    /// [`MedianRead::end_epoch_check`], unless the deadline passes first.
    pub(crate) fn begin_epoch_check(&mut self) -> bool {
        let may_help = self.quorum.is_joint() && !self.has_checked_epoch && self.reading | self.repairing == 0;
        if may_help {
            self.has_checked_epoch = true;
            self.finished = false;
        }
        may_help
    }

    /// Continues after the check, which has shown whether all nodes are still in the epoch of this read.
    pub(crate) fn end_epoch_check(&mut self, is_current: bool, out: &mut Vec<Action>) {
        if is_current {
            self.not_newer = self.quorum.of_old_configuration();
        }
        self.proceed(out);
    }

    fn proceed(&mut self, out: &mut Vec<Action>) {
        if let Some(outcome) = self.outcome(out) {
            self.finish(outcome, out);
        }
    }

    fn on_row(&mut self, node: NodeId, row: Option<OwnedEntry>) {
        let replica = self.targets.bit_of(node) & self.reading;
        if replica != 0 {
            self.reading &= !replica;
            let at = self.rows.partition_point(|(_, other)| order(other.as_ref(), row.as_ref()).is_le());
            self.rows.insert(at, (replica, row));
        }
    }

    /// Returns the bit of a replica whose repair was in flight, or else 0.
    fn end_repair(&mut self, node: NodeId) -> ReplicaMask {
        let replica = self.targets.bit_of(node) & self.repairing;
        self.repairing &= !replica;
        replica
    }

    fn finish(&mut self, outcome: Outcome, out: &mut Vec<Action>) {
        self.finished = true;
        out.extend([Action::Answer(outcome), Action::Finished]);
    }

    /// Returns the outcome as soon as it is certain. Nothing is written back before the last reply, which may lower
    /// the median.
    fn outcome(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let reached = self.median().map(|median| self.reached(median) | self.repaired);
        if reached.is_some_and(|reached| self.quorum.half().is_met(reached)) {
            return Some(Outcome::Found);
        }
        if self.reading != 0 {
            return None;
        }
        if let Some(reached) = reached {
            if self.raise_fence(out) {
                return None;
            }
            let behind = self.replied() & !(reached | self.repairing | self.repair_failed);
            self.repairing |= behind;
            out.extend(self.targets.nodes(behind).map(Action::Repair));
        }
        let (alive, needed) = self.quorum.progress(self.replied());
        (self.repairing == 0).then_some(Outcome::Unavailable { alive, needed })
    }

    /// Asks the replicas again if one has a row above the fence, and returns true in that case.
    fn raise_fence(&mut self, out: &mut Vec<Action>) -> bool {
        let newest = version(self.rows.last().and_then(|(_, row)| row.as_ref()));
        if newest <= self.fence {
            return false;
        }
        self.fence = newest;
        self.reading = self.replied();
        self.had_fence_row = 0;
        for (replica, row) in self.rows.drain(..) {
            if version(row.as_ref()) == newest {
                self.had_fence_row |= replica;
            }
        }
        out.extend(self.targets.nodes(self.reading).map(Action::Full));
        true
    }

    /// Returns the position of the median row among the replies, once R replicas have replied.
    fn median(&self) -> Option<usize> {
        let mut not_newer = 0;
        for (at, (replica, _)) in self.rows.iter().enumerate() {
            not_newer |= replica;
            if self.not_newer.is_met(not_newer) {
                return Some(if bugs::is_active(Bug::OldestRowRead) { 0 } else { at });
            }
        }
        None
    }

    /// Returns the replicas that hold the row at this position, or a newer one that the fence covers.
    fn reached(&self, position: usize) -> ReplicaMask {
        let answer = self.rows[position].1.as_ref();
        let mut reached = 0;
        for (replica, row) in &self.rows {
            let is_covered = version(row.as_ref()) <= self.fence
                || self.had_fence_row & replica != 0 && version(answer) <= self.fence;
            match order(row.as_ref(), answer) {
                Ordering::Equal => reached |= replica,
                Ordering::Greater if is_covered => reached |= replica,
                Ordering::Greater | Ordering::Less => {}
            }
        }
        reached
    }

    fn replied(&self) -> ReplicaMask {
        self.rows.iter().fold(0, |all, (replica, _)| all | replica)
    }
}

fn version(row: Option<&OwnedEntry>) -> Version {
    row.map_or(Version::ZERO, |row| row.version)
}

/// Orders two rows of a key. Absence is older than any row.
fn order(one: Option<&OwnedEntry>, other: Option<&OwnedEntry>) -> Ordering {
    match (one, other) {
        (Some(one), Some(other)) => one.as_entry().order(&other.as_entry()),
        _ => one.is_some().cmp(&other.is_some()),
    }
}

#[cfg(test)]
mod tests;
