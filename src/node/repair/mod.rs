//! Makes the replicas converge in the background. There are four mechanisms:
//!
//! - Hinted handoff (`handoff`) keeps the writes that a replica has missed in `hint_log`, in the format of `hint_row`,
//!   and sends them when that member is back.
//! - Anti-entropy (`repair::anti_entropy`) compares the local rows with those of each other replica, page by page, to
//!   find differences that no node knows of. It sends the rows that the other replica lacks.
//! - Range repair (`repair::range_repair`) fetches the key ranges that a local shard has lost to corruption from all
//!   other replicas, and writes the rows to the local log.
//! - Shard rebuild (`repair::shard_rebuild`) replaces a shard that cannot be opened with an empty one, once all other
//!   replicas are intact. Range repair then fills it.
//!
//! Rows keep the versions of their writes, so nothing that is sent here undoes a newer write. Nothing here counts
//! towards a quorum. Writes that this node has missed reach it through the hinted handoff and anti-entropy of the other
//! members.
//!
//! The receiving side is in `node::replica`, which applies these rows like any other write from a peer and answers the
//! comparisons. Read repair is part of a read, in `node::coordinator`.

pub(crate) mod anti_entropy;
pub(super) mod handoff;
pub mod hint_log;
pub mod hint_row;
pub(super) mod range_repair;
mod shard_rebuild;

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use self::anti_entropy::AntiEntropyDriver;
use self::handoff::ShardHints;
use self::range_repair::RangeRepair;
use self::shard_rebuild::ShardRebuild;
use super::peer::membership::Membership;
use super::peer::purging::Purging;
use super::shards::Shards;
use super::shared::counters::{Metric, Snapshot};
use super::shared::mailbox::Mailbox;
use crate::base::time::Instant;
use crate::rt::Rt;

/// The background repair of one core's shards. The event loop lends it the shards and the membership for each call.
pub(crate) struct ReplicaRepair {
    /// The hints and dirty slices of each shard of this core, in the order of the shards.
    pub hints: Vec<ShardHints>,
    /// The anti-entropy of this core's shards, or `None` if it is disabled.
    anti_entropy: Option<AntiEntropyDriver>,
    /// Decides from complete anti-entropy passes which tombstones may be purged.
    pub purging: Purging,
    range_repair: RangeRepair,
    shard_rebuild: ShardRebuild,
    calls: Rc<Mailbox<Call>>,
}

/// What a repair task has the event loop do.
type Call = Box<dyn FnOnce(&mut ReplicaRepair, &mut Shards, &mut Membership)>;

impl ReplicaRepair {
    pub(crate) fn new(rt: &Rt, members: &Membership, full_interval: Option<Duration>) -> ReplicaRepair {
        let interval = members.config.comparing.every;
        ReplicaRepair {
            hints: Vec::new(),
            anti_entropy: interval.map(|interval| AntiEntropyDriver::new(rt, interval, full_interval)),
            purging: Purging::default(),
            range_repair: RangeRepair::new(rt.now()),
            shard_rebuild: ShardRebuild::new(rt.now()),
            calls: Rc::default(),
        }
    }

    /// Returns when [`ReplicaRepair::poll_anti_entropy`], [`ReplicaRepair::poll_range_repair`] or
    /// [`ReplicaRepair::poll_shard_rebuild`] is next due.
    pub(crate) fn wake_at(&self) -> Instant {
        let next_due = self.range_repair.due().min(self.shard_rebuild.due());
        let anti_entropy_due = self.anti_entropy.as_ref().map(AntiEntropyDriver::due);
        anti_entropy_due.map_or(next_due, |due| due.min(next_due))
    }

    /// Is ready when a task has queued a call.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.calls.poll_any(cx)
    }

    /// The number of calls that tasks have queued.
    pub(crate) fn call_count(&self) -> usize {
        self.calls.len()
    }

    /// Runs the oldest queued call, if there is one.
    pub(crate) fn run_next_call(&mut self, shards: &mut Shards, members: &mut Membership) {
        if let Some(call) = self.calls.pop() {
            call(self, shards, members);
        }
    }

    /// Reports a complete anti-entropy pass to core 0 and, on core 0, advances the purge limit.
    pub(crate) fn poll_purging(&mut self, shards: &mut Shards, members: &mut Membership) {
        if let Some(pass) = self.anti_entropy.as_mut().and_then(AntiEntropyDriver::take_pass) {
            self.purging.on_pass(pass, &mut shards.port);
        }
        self.purging.advance(members, &mut shards.port);
    }

    /// Returns for each member whether this core's shards have dirty slices to send to it.
    pub(crate) fn dirty_slice_targets(&self, members: &Membership) -> Vec<bool> {
        let nodes = members.peers.member_table.nodes();
        let has_dirty_slices = |node| self.hints.iter().any(|hints| hints.has_dirty_slices(node));
        nodes.map(has_dirty_slices).collect()
    }

    /// Adds the members of a new epoch as targets for hints.
    pub(crate) fn add_hint_targets(&mut self, shards: &Shards, members: &Membership) {
        for hints in &mut self.hints {
            hints.add_targets(members.peers.member_table.names(), shards);
        }
    }

    /// Adapts to a new placement, in which this node shares other slices with the other members: drops obsolete dirty
    /// slices and restarts range repair.
    pub(crate) fn on_placement_change(&mut self, members: &Membership) {
        self.hints.iter_mut().for_each(|hints| hints.retain_shared_slices(members));
        self.range_repair.reset();
    }

    /// Adds the bytes of pending hints, the number of dirty slices and the state of anti-entropy to a core's metrics.
    pub(crate) fn add_to(&self, shards: &Shards, snapshot: &mut Snapshot) {
        snapshot.repair = self.anti_entropy.as_ref().and_then(|driver| driver.status(shards));
        for hints in &self.hints {
            snapshot.add(Metric::HintBytes, hints.pending_bytes());
            snapshot.add(Metric::DirtySlices, hints.dirty_slice_count());
        }
    }
}
