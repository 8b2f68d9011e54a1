//! Pure. Decides which tombstones may be purged, and whether a data directory is older than what has been purged.
//!
//! A tombstone may be purged once every replica has it. The members establish that in three steps, each with one
//! timestamp for the whole keyspace:
//!
//! 1. **Sent.** A node that completes an anti-entropy pass has sent the other replicas every tombstone that was older
//!    than the settle time when that pass began ([`Pass`]).
//! 2. **Received.** When all members have completed a pass, every replica has every tombstone older than the earliest
//!    start of those passes, minus the settle time. A node records this on its disk after one further pass of its own,
//!    because by then no old value that it has read earlier is still in flight.
//! 3. **Purgeable.** The smallest "received" timestamp of all members is the limit for purging. Before a node purges
//!    tombstones below it that are older than `GC_GRACE`, it records on its disk how far it will go.
//!
//! One node's pass is not enough: a tombstone may reach that node after its pass, while a third replica still lacks it.
//!
//! No member purges beyond what this directory has recorded in step 2. A directory that has recorded less than a peer
//! has purged has therefore been rolled back or restored from a backup, and may hold values whose tombstones are gone.
//!
//! All timestamps are milliseconds since 1970, and are compared with the wall clock part of versions.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::BACKUP_SPREAD_MAX;
use crate::base::member::NodeId;
use crate::base::time::{Instant, millis};

/// What a data directory knows about tombstones. It is stored in the file `PURGE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermarks {
    /// The time up to which the directory was assumed to be current when it began to keep these watermarks. That is the
    /// time of its newest row or of its backup if it had rows, and otherwise the first known time of a majority. It
    /// stands in for `received_ms` while that is smaller.
    pub baseline_ms: u64,
    /// This directory has received every tombstone that is older than this.
    pub received_ms: u64,
    /// All members have received every tombstone that is older than this.
    pub purgeable_ms: u64,
    /// This node or another member may have purged tombstones that are older than this. It never decreases.
    pub purged_ms: u64,
    /// True if a peer has purged tombstones that this directory may lack.
    pub outdated: bool,
}

/// An anti-entropy pass that has compared all rows of a node, or of one core, with all other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pass {
    /// The number of the epoch, which was stable from the start of the pass to its end.
    pub epoch: u64,
    pub began: Instant,
    /// The pass has compared every tombstone that is older than this.
    pub sent_ms: u64,
}

/// The latest pass and the watermarks that another member has reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub pass: Option<Pass>,
    pub watermarks: Watermarks,
}

/// The tracker's view of another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub node: NodeId,
    pub is_down: bool,
    /// The member's latest report, or `None` if it has not reported since this process or the epoch began.
    pub report: Option<Report>,
}

/// The state of the cluster at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation<'a> {
    pub now: Instant,
    pub wall_ms: u64,
    /// The time by which the age of tombstones is judged. It lags behind a wall clock that has stepped forward.
    pub trusted_ms: u64,
    /// True if the clocks of a majority are known and agree with the local wall clock.
    pub is_clock_confirmed: bool,
    /// The number of the current epoch, or `None` during a membership change.
    pub stable_epoch: Option<u64>,
    pub me: NodeId,
    /// The oldest of the latest passes of this node's cores.
    pub own_pass: Option<Pass>,
    /// All other members. During a membership change, these are the members of both configurations.
    pub peers: &'a [Peer],
    /// True if the current membership change names members as lost. They are not among `peers`.
    pub has_lost_members: bool,
}

/// The durations that the tracker works with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The setting `GC_GRACE`: the minimum age of a purged tombstone.
    pub grace: Duration,
    /// The setting `REPAIR_INTERVAL`: the time between two anti-entropy passes.
    pub interval: Duration,
    /// The longest time for which a write or a repair is in flight.
    pub settle: Duration,
}

/// Why tombstones are being kept for longer than `GC_GRACE` requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Blockage {
    pub members: Vec<NodeId>,
    /// True if these members are down. Otherwise they do not complete or record their anti-entropy passes.
    pub are_down: bool,
    /// The limit for purging has not advanced beyond this time.
    pub since_ms: u64,
}

/// Advances the watermarks of one node.
#[derive(Debug)]
pub(crate) struct Tracker {
    timing: Timing,
    started: Instant,
    /// True if the directory held no rows when this process started.
    started_empty: bool,
    watermarks: Watermarks,
    /// The next value of `received_ms`, and when all passes up to it were known to be complete.
    pending: Option<(u64, Instant)>,
    /// The highest value that `purgeable_ms` has had in this process.
    reached_ms: u64,
    /// The stable epoch that was last seen, and since when all its members have been up.
    undisturbed: (Option<u64>, Instant),
}

/// The three steps take up to this many repair intervals in a healthy cluster.
const INTERVALS_PER_ROUND: u32 = 4;
/// `purged_ms` follows the clock in steps of `GC_GRACE` divided by this number, or of one repair interval if that is
/// less.
const STEPS_PER_GRACE: u32 = 10;

impl Watermarks {
    /// Returns the time up to which this directory is assumed to have all tombstones.
    pub(crate) fn age_ms(&self) -> u64 {
        self.received_ms.max(self.baseline_ms)
    }

    /// Supplies the baseline if there is none. A new directory may store other watermarks before it knows the time.
    pub(crate) fn or_baseline(self, baseline_ms: u64) -> Watermarks {
        if self.baseline_ms == 0 { Watermarks { baseline_ms, ..self } } else { self }
    }

    /// Returns the watermarks to store in a backup. Returns `None` if nothing has been received yet, in which case the
    /// backup is checked by its age.
    ///
    /// `purged_ms` is understated, because the members' backups are not made at the same moment, and must not reject
    /// each other when they are restored together.
    pub(crate) fn for_backup(&self) -> Option<Watermarks> {
        (self.received_ms > 0).then(|| Watermarks {
            baseline_ms: self.baseline_ms,
            received_ms: self.received_ms,
            purged_ms: self.purged_ms.saturating_sub(millis(BACKUP_SPREAD_MAX)),
            ..Watermarks::default()
        })
    }
}

impl Pass {
    /// Combines the latest pass of each core into the pass of the node. Returns `None` unless every core has a pass,
    /// and all are of the same epoch.
    pub(crate) fn of_all(cores: &[Option<Pass>]) -> Option<Pass> {
        let (first, others) = cores.split_first()?;
        others.iter().try_fold((*first)?, |all, pass| {
            let pass = pass.filter(|pass| pass.epoch == all.epoch)?;
            Some(Pass { began: all.began.min(pass.began), sent_ms: all.sent_ms.min(pass.sent_ms), ..all })
        })
    }
}

impl Observation<'_> {
    /// The watermarks of the members that have reported.
    fn reported(&self) -> impl Iterator<Item = Watermarks> {
        let reports = self.peers.iter().filter_map(|peer| peer.report);
        reports.map(|report| report.watermarks)
    }
}

impl Tracker {
    pub(crate) fn new(timing: Timing, now: Instant, watermarks: Watermarks, started_empty: bool) -> Tracker {
        Tracker {
            timing,
            started: now,
            started_empty,
            watermarks,
            pending: None,
            reached_ms: watermarks.purgeable_ms,
            undisturbed: (None, now),
        }
    }

    /// The watermarks that are to be stored. They take effect once they are on the disk.
    pub(crate) fn watermarks(&self) -> Watermarks {
        self.watermarks
    }

    /// Sets the baseline of a directory that has started empty and has none yet. Returns false for any other.
    pub(crate) fn set_first_baseline(&mut self, wall_ms: u64) -> bool {
        let is_first = self.started_empty && self.watermarks.baseline_ms == 0;
        if is_first {
            self.watermarks.baseline_ms = wall_ms;
        }
        is_first
    }

    /// Handles the `purged_ms` of a peer's handshake. A new directory adopts it without waiting for a report, because
    /// its baseline may come from wrong clocks, and it would then count as outdated after a restart.
    pub(crate) fn note_purged(&mut self, purged_ms: u64) {
        if self.started_empty {
            self.watermarks.received_ms = self.watermarks.received_ms.max(purged_ms);
        }
    }

    pub(crate) fn mark_outdated(&mut self) {
        self.watermarks.outdated = true;
    }

    /// Advances the watermarks from the current state of the cluster. `stored` holds the watermarks that are on disk.
    pub(crate) fn advance(&mut self, seen: &Observation<'_>, stored: &Watermarks) {
        if self.watermarks.baseline_ms == 0 && seen.is_clock_confirmed {
            self.watermarks.baseline_ms = seen.wall_ms;
        }
        let before = self.watermarks;
        self.advance_received(seen);
        self.advance_purgeable(seen, stored);
        self.advance_purged(seen);
        debug_assert!(self.watermarks.received_ms >= before.received_ms, "a received tombstone stays received");
        debug_assert!(self.watermarks.purged_ms >= before.purged_ms, "a purge cannot be undone");
        debug_assert!(self.watermarks.purgeable_ms <= stored.received_ms, "only stored progress allows purging");
        let is_any_down = seen.peers.iter().any(|peer| peer.is_down);
        if is_any_down || seen.stable_epoch.is_none() || seen.stable_epoch != self.undisturbed.0 {
            self.undisturbed = (seen.stable_epoch, seen.now);
        }
    }

    /// Sets `purgeable_ms` to the smallest `received_ms` of all members. It decreases if a member reports less than
    /// before, as one that was restored from a backup does. For a member that has not reported, the lowest limit that
    /// any member knows is used. That includes lost members, because a cancelled change makes them members again.
    fn advance_purgeable(&mut self, seen: &Observation<'_>, stored: &Watermarks) {
        let known = seen.reported().map(|theirs| theirs.purgeable_ms);
        let known = known.fold(self.watermarks.purgeable_ms, u64::min);
        let received = seen.peers.iter().map(|peer| match peer.report {
            Some(report) => report.watermarks.received_ms,
            None => known,
        });
        let received = received.chain(seen.has_lost_members.then_some(known));
        self.watermarks.purgeable_ms = received.fold(stored.received_ms, u64::min);
        self.reached_ms = self.reached_ms.max(self.watermarks.purgeable_ms);
    }

    /// Raises `purged_ms`, but only after all members that are up have had the chance to lower the limit.
    fn advance_purged(&mut self, seen: &Observation<'_>) {
        let own = &mut self.watermarks;
        let theirs = seen.reported().map(|theirs| theirs.purged_ms);
        own.purged_ms = theirs.fold(own.purged_ms, u64::max);
        let is_awaited = |peer: &Peer| !peer.is_down && peer.report.is_none();
        if !seen.is_clock_confirmed || seen.peers.iter().any(is_awaited) {
            return;
        }
        let Timing { grace, interval, .. } = self.timing;
        let old_enough_ms = seen.trusted_ms.saturating_sub(millis(grace));
        let step_ms = millis(interval.min(grace / STEPS_PER_GRACE));
        if old_enough_ms >= own.purgeable_ms.min(own.purged_ms.saturating_add(step_ms)) {
            own.purged_ms = own.purged_ms.max(own.purgeable_ms.min(old_enough_ms));
        }
    }

    fn advance_received(&mut self, seen: &Observation<'_>) {
        let mut received_ms = self.watermarks.received_ms;
        if self.started_empty {
            // A member's `received_ms` shows that all replicas had those tombstones. A directory that has run without
            // interruption since it was empty was either one of these replicas, or was filled by them afterwards.
            // `purged_ms` shows the same, and may be all that a recently added member knows.
            let theirs = seen.reported().map(|theirs| theirs.received_ms.max(theirs.purged_ms));
            received_ms = theirs.fold(received_ms, u64::max);
        }
        // This node may have read an old value just before its tombstone arrived. That value is no longer in flight
        // once a later pass of this node has begun, so the pending time counts only from then on.
        let own_began = self.usable(seen, seen.own_pass).map(|pass| pass.began);
        let settle = self.timing.settle;
        let is_settled = |(_, known): &mut (u64, Instant)| own_began >= Some(*known + settle);
        if let Some((pending_ms, _)) = self.pending.take_if(is_settled) {
            received_ms = received_ms.max(pending_ms);
        }
        self.watermarks.received_ms = received_ms;
        let sent_ms = self.sent_by_each(seen).map(|(_, sent_ms)| sent_ms).min();
        let sent_ms = sent_ms.filter(|sent_ms| *sent_ms > received_ms);
        // A pending time is not replaced by a later one, or frequent passes would keep it from ever settling.
        self.pending = self.pending.or(sent_ms.map(|sent_ms| (sent_ms, seen.now)));
    }

    /// For each member, including this node, the time up to which it has sent its tombstones, or 0.
    fn sent_by_each(&self, seen: &Observation<'_>) -> impl Iterator<Item = (NodeId, u64)> {
        let peers = seen.peers.iter();
        let peers = peers.map(|peer| (peer.node, peer.report.and_then(|report| report.pass)));
        peers.chain([(seen.me, seen.own_pass)]).map(|(node, pass)| {
            let sent_ms = self.usable(seen, pass).map_or(0, |pass| pass.sent_ms);
            (node, sent_ms)
        })
    }

    /// Returns the pass if it counts. A pass of another epoch has compared other replicas, and a pass that began before
    /// this process started may have compared a different data directory.
    fn usable(&self, seen: &Observation<'_>, pass: Option<Pass>) -> Option<Pass> {
        pass.filter(|pass| Some(pass.epoch) == seen.stable_epoch && pass.began > self.started)
    }

    /// Returns the purge limit: tombstones that are older may be purged.
    pub(crate) fn limit_ms(&self, stored: &Watermarks) -> u64 {
        if bugs::is_active(Bug::PurgedByAgeAlone) {
            u64::MAX
        } else {
            stored.purged_ms.min(self.watermarks.purgeable_ms)
        }
    }

    /// The members that keep the limit for purging from advancing, if there are any.
    pub(crate) fn blockage(&self, seen: &Observation<'_>) -> Option<Blockage> {
        let since_ms = match self.reached_ms.max(self.watermarks.baseline_ms) {
            0 => seen.wall_ms,
            known_ms => known_ms,
        };
        let down = seen.peers.iter().filter(|peer| peer.is_down);
        let down: Vec<NodeId> = down.map(|peer| peer.node).collect();
        let are_down = !down.is_empty();
        let members = if are_down { down } else { self.late_members(seen, since_ms) };
        (!members.is_empty()).then_some(Blockage { members, are_down, since_ms })
    }

    /// Returns the members that make tombstones overdue for purging, although all members have been up long enough to
    /// complete the three steps.
    fn late_members(&self, seen: &Observation<'_>, since_ms: u64) -> Vec<NodeId> {
        let round = self.timing.interval.saturating_add(self.timing.settle);
        let round = round.saturating_mul(INTERVALS_PER_ROUND);
        let allowed = self.timing.grace.saturating_add(round);
        let due_ms = seen.trusted_ms.saturating_sub(millis(allowed));
        if since_ms >= due_ms || seen.now.since(self.undisturbed.1) <= round {
            return Vec::new();
        }
        let without_pass = self.sent_by_each(seen).filter(|(_, ms)| *ms < due_ms);
        let without_pass: Vec<NodeId> = without_pass.map(|(node, _)| node).collect();
        if !without_pass.is_empty() {
            return without_pass;
        }
        // All members complete their passes, so some member must be unable to write its `PURGE` file.
        let peers = seen.peers.iter();
        let without_record = peers.filter(|peer| {
            let report = peer.report.unwrap_or_default();
            report.watermarks.received_ms < due_ms
        });
        let without_record: Vec<NodeId> = without_record.map(|peer| peer.node).collect();
        if without_record.is_empty() { vec![seen.me] } else { without_record }
    }
}

#[cfg(test)]
mod tests;
