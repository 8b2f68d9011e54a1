//! Makes the replicas converge in the background. There are five mechanisms:
//!
//! - Hinted handoff (`handoff`) keeps the writes that a replica has missed in `hint_log`, and sends them when that
//!   member is back.
//! - Anti-entropy (`repair::anti_entropy`) compares the local rows with those of each other replica, page by page, to
//!   find differences that no node knows of. It sends the rows that the other replica lacks.
//! - Range repair (`repair::range_repair`) fetches the key ranges that a local shard has lost to corruption from all
//!   other replicas, and writes the rows to the local log.
//! - Shard rebuild (`repair::shard_rebuild`) replaces a shard that cannot be opened with an empty one, once all other
//!   replicas are intact. Range repair then fills it.
//! - The refill of history (`repair::history_refill`) fetches the past of the rows that a local shard had lost.
//!
//! Each but the first is a loop in a task of its own.
//!
//! Rows keep the versions of their writes, so nothing that is sent here undoes a newer write. Nothing here counts
//! towards a quorum. Writes that this node has missed reach it through the hinted handoff and anti-entropy of the other
//! members.
//!
//! The receiving side is in `node::replica`, which applies these rows like any other write from a peer and answers the
//! comparisons. Read repair is part of a read, in `node::coordinator`.

pub(super) mod anti_entropy;
pub(super) mod handoff;
pub(super) mod hint_log;
mod history_refill;
mod range_repair;
mod shard_rebuild;
mod sources;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use self::anti_entropy::Passes;
use self::handoff::ShardHints;
use super::core::{ClusterState, Core};
use super::peer::link::state::PeerResponse;
use super::shards::Shards;
use super::shared::counters::{Counters, Metric, Snapshot};
use super::shared::logging::Logger;
use super::shared::task::{Calls, Oneshot, TaskOwner};
use crate::node::peer::link::peers::Peers;
use crate::rt::Rt;

/// A request to a peer fails if it has no response within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The background repair of one core's shards. The event loop lends it the shards and the membership for each call.
pub(crate) struct ReplicaRepair {
    /// The hints and dirty slices of each shard of this core, in the order of the shards.
    pub hints: Vec<ShardHints>,
    /// The anti-entropy of this core's shards, or `None` if it is disabled.
    anti_entropy: Option<Rc<RefCell<Passes>>>,

    /// Counts the changes of the placement, after each of which a shard may have other sources.
    placement: u64,
    pub calls: Rc<Calls<ReplicaRepair>>,
}

/// The parts of a core that the event loop lends to a call of a repair task.
pub(crate) struct RepairParts<'a> {
    pub repair: &'a mut ReplicaRepair,
    pub shards: &'a mut Shards,
    pub cluster: &'a mut ClusterState,
}

impl TaskOwner for ReplicaRepair {
    type Parts<'a> = RepairParts<'a>;
}

/// What a repair task can use between its calls.
#[derive(Clone)]
struct RepairTask {
    rt: Rt,
    logger: Logger,
    counters: Rc<Counters>,
    calls: Rc<Calls<ReplicaRepair>>,
}

impl RepairTask {
    /// Has the event loop send a request to a peer, and waits for the response.
    async fn ask(&self, send: impl FnOnce(&mut ClusterState) -> Oneshot<PeerResponse> + 'static) -> PeerResponse {
        let response = self.calls.call(|core| send(core.cluster)).await;
        self.receive(response).await
    }

    /// Waits for the response to a request that has just been sent.
    async fn receive(&self, response: Oneshot<PeerResponse>) -> PeerResponse {
        response.until(&self.rt, self.rt.now() + REQUEST_TIMEOUT).await.unwrap_or(PeerResponse::Lost)
    }

    /// Returns the current value of `ReplicaRepair::placement`.
    async fn placement(&self) -> u64 {
        self.calls.call(|core| core.repair.placement).await
    }
}

impl ReplicaRepair {
    /// Starts the repair tasks of a member. They do nothing until the event loop runs their first calls.
    pub(crate) fn start(core: &Core, full_interval: Option<Duration>) -> ReplicaRepair {
        let shards = &core.shards;
        let task = RepairTask {
            rt: shards.rt.clone(),
            logger: shards.logger.clone(),
            counters: Rc::clone(&shards.counters),
            calls: Rc::new(Calls::new()),
        };
        let mut anti_entropy = None;
        if let Some(members) = core.members() {
            shards.rt.spawn(range_repair::run(task.clone()));
            shards.rt.spawn(shard_rebuild::run(task.clone()));
            shards.rt.spawn(history_refill::run(task.clone()));
            let interval = members.config.anti_entropy.every;
            anti_entropy = interval.map(|interval| anti_entropy::start(&task, interval, full_interval));
        }
        ReplicaRepair { hints: Vec::new(), anti_entropy, placement: 0, calls: task.calls }
    }

    /// Begins a full anti-entropy pass of this core's shards.
    pub(crate) fn begin_full_pass(&mut self, shards: &Shards) {
        if let Some(passes) = &self.anti_entropy {
            passes.borrow_mut().request_full_pass(shards);
        }
    }

    /// Reports the outcome of anti-entropy passes to core 0 and, on core 0, advances the purge limit.
    pub(crate) fn poll_purging(&mut self, shards: &mut Shards, cluster: &mut ClusterState) {
        if let Some(pass) = self.anti_entropy.as_ref().and_then(|passes| passes.borrow_mut().take_pass()) {
            cluster.purging.on_pass(pass, &mut shards.port);
        }
        let problem = self.anti_entropy.as_ref().and_then(|passes| passes.borrow().routine_problem(shards.rt.now()));
        cluster.purging.set_problem(problem, &mut shards.port);
        let trusted_ms = shards.shared.trusted_ms(&shards.rt);
        cluster.purging.advance(&mut cluster.members, &mut cluster.peers, trusted_ms, &mut shards.port);
    }

    /// Returns for each member whether this core's shards have dirty slices to send to it.
    pub(crate) fn dirty_slice_targets(&self, peers: &Peers) -> Vec<bool> {
        let nodes = peers.member_table.nodes();
        let has_dirty_slices = |node| self.hints.iter().any(|hints| hints.has_dirty_slices(node));
        nodes.map(has_dirty_slices).collect()
    }

    /// Adds the members of a new epoch as targets for hints, and notes which it declares lost.
    pub(crate) fn add_hint_targets(&mut self, shards: &Shards, peers: &Peers) {
        for hints in &mut self.hints {
            hints.add_targets(peers.member_table.names(), shards);
            hints.note_lost_members(peers);
        }
    }

    /// Adapts to a new placement, in which this node shares other slices with the other members: drops obsolete dirty
    /// slices and restarts range repair and the refill of history.
    pub(crate) fn on_placement_change(&mut self, cluster: &ClusterState) {
        for hints in &mut self.hints {
            hints.follow_directories(cluster);
            hints.drop_obsolete_dirty_slices(cluster);
            hints.drop_streamed_dirty_slices(cluster);
            hints.mark_returned_members(cluster);
        }
        self.placement += 1;
    }

    /// Returns the memory of the hint logs, and of the buffers of anti-entropy.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let hint_bytes: u64 = self.hints.iter().map(|hints| hints.log().memory_bytes()).sum();
        hint_bytes + self.anti_entropy.as_ref().map_or(0, |passes| passes.borrow().memory_bytes())
    }

    /// Adds the bytes of pending hints, the number of dirty slices and the state of anti-entropy to a core's metrics.
    pub(crate) fn add_to(&self, shards: &Shards, snapshot: &mut Snapshot) {
        snapshot.repair = self.anti_entropy.as_ref().and_then(|passes| passes.borrow().status(shards));
        for hints in &self.hints {
            snapshot.add(Metric::HintBytes, hints.pending_bytes());
            snapshot.add(Metric::DirtySlices, hints.dirty_slice_count());
        }
    }
}
