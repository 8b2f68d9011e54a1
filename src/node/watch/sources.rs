//! Chooses the shards that a watch reads: one replica for each slice. A resumed watch stays with the replicas of its
//! token if it can, and any other prefers this node. During a membership change, the replicas are those of the old
//! configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use super::resume_token::SourceIds;
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::WatchedKeys;
use crate::base::codec::put_prefixed;
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::cluster::scan_plan::NodeSlices;
use crate::cluster::{PeerState, REPLICAS_MAX};
use crate::node::core::sources::planner::SourcePlanner;
use crate::node::core::sources::{ScanSource, sources_of_plan, standalone_sources};
use crate::node::core::{ClusterState, Core};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::membership::Membership;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::failure::Failure;

/// What a watch without sources does next.
pub(super) enum Choice {
    Read(SourceIds, Vec<ScanSource>),
    /// Wait for a member that the token names.
    Wait(NodeId),
}

/// Chooses the sources of one watch, and remembers which have failed it.
#[derive(Default)]
pub(super) struct SourceChooser {
    /// How long the watch waits for a source that is down or full.
    failover: Duration,
    /// The nodes that have recently refused a request, where `None` is this node.
    excluded: Vec<(Option<NodeId>, Failure)>,
    /// Since when each member has been failing to answer.
    down_since: BTreeMap<NodeId, Instant>,
    /// Since when each member has been refusing writes, as far as the watch has read it.
    full_since: BTreeMap<NodeId, Instant>,
    /// The members that the watch has left for that reason. It reads them again only if it must.
    avoided: Vec<NodeId>,
}

impl SourceChooser {
    pub(super) fn new(failover: Duration) -> SourceChooser {
        SourceChooser { failover, ..SourceChooser::default() }
    }

    /// `named` are the sources of the token from which the watch resumes.
    pub(super) fn choose(
        &mut self,
        core: &mut Core,
        keys: &WatchedKeys,
        named: Option<&SourceIds>,
    ) -> Result<Choice, Failure> {
        let local_shards = core.shards.owners.shards();
        let only = keys.placement(core.shards.partitioner());
        let Some(cluster) = core.cluster.as_deref() else {
            let all = Choice::Read(source_ids(keys, Vec::new()), standalone_sources(local_shards, only));
            return self.excluded.last().map_or(Ok(all), |(_, failure)| Err(*failure));
        };
        let now = core.shards.rt.now();
        let ignores_token = bugs::is_active(Bug::TokenUsedWithOtherReplica);
        let mut named = named.filter(|_| !ignores_token).and_then(|ids| plan_of_token(cluster, keys, only, ids));
        if let Some(down) = named.iter().flatten().find(|part| !cluster.peers.is_reachable(part.node))
            && self.waits_for(down.node, now)
        {
            return Ok(Choice::Wait(down.node));
        }
        named.take_if(|plan| !plan.iter().all(|part| self.may_stay_with(cluster, part, now)));
        let mut plan = named.or_else(|| self.new_plan(cluster, &mut core.planner, only));
        if plan.is_none() && !self.avoided.is_empty() {
            self.avoided.clear();
            plan = self.new_plan(cluster, &mut core.planner, only);
        }
        let mut plan = plan.ok_or(Failure::Unavailable { alive: 0, needed: 1 })?;
        self.down_since.retain(|node, _| plan.iter().any(|part| part.node == *node));
        let ids = ids_of_plan(&cluster.peers, keys, &plan);
        // The positions in a token must have the same order on every node.
        plan.sort_by_key(|part| cluster.peers.member_table.name(part.node));
        Ok(Choice::Read(ids, sources_of_plan(cluster, local_shards, &plan, only)))
    }

    /// Handles a failed request. `can_resume` is false if the state must be sent anyway. Returns the member if the
    /// watch waits for it.
    pub(super) fn on_failure(
        &mut self,
        node: Option<NodeId>,
        failure: Failure,
        can_resume: bool,
        now: Instant,
    ) -> Option<NodeId> {
        let may_return = can_resume && matches!(failure, Failure::Closed | Failure::Lost);
        let awaited = node.filter(|node| may_return && self.waits_for(*node, now));
        // A link that was lost may be back at once.
        if awaited.is_none() && !matches!(failure, Failure::Lost) {
            self.excluded.push((node, failure));
        }
        awaited
    }

    pub(super) fn on_answer(&mut self, node: NodeId) {
        self.down_since.remove(&node);
    }

    /// Notes whether a member refuses writes. Returns true if the watch must choose its sources again, because that has
    /// lasted for `failover` and other replicas can take over.
    pub(super) fn leaves_full(&mut self, core: &mut Core, keys: &WatchedKeys, node: NodeId, is_full: bool) -> bool {
        let Some(cluster) = core.cluster.as_deref().filter(|_| is_full) else {
            self.full_since.remove(&node);
            return false;
        };
        let now = core.shards.rt.now();
        if now.since(*self.full_since.entry(node).or_insert(now)) < self.failover {
            return false;
        }
        self.avoided.push(node);
        let has_others = self.new_plan(cluster, &mut core.planner, keys.placement(core.shards.partitioner())).is_some();
        if !has_others {
            self.avoided.pop();
        }
        has_others
    }

    pub(super) fn forget_refusals(&mut self) {
        self.excluded.clear();
    }

    /// Notes that a member does not answer, and returns true until that has lasted for `failover`.
    fn waits_for(&mut self, node: NodeId, now: Instant) -> bool {
        now.since(*self.down_since.entry(node).or_insert(now)) < self.failover
    }

    fn is_usable(&self, members: &Membership, node: NodeId) -> bool {
        let me = members.config.me;
        !members.placement.lost.contains(&node)
            && !self.avoided.contains(&node)
            && self.excluded.iter().all(|source| source.0.unwrap_or(me) != node)
    }

    fn may_stay_with(&self, cluster: &ClusterState, part: &NodeSlices, now: Instant) -> bool {
        let (state, missing) =
            cluster.peers.scan_candidate(part.node, cluster.members.bootstrap.incomplete_slices(), now);
        let is_near = !cluster.peers.latencies.is_worth_leaving(part.node);
        let is_patient = !self.failover.is_zero();
        let is_good_enough = state.is_usable(is_patient) && (is_patient || is_near);
        let is_complete = !missing.is_some_and(|missing| missing.intersects(&part.slices));
        is_good_enough && is_complete && self.is_usable(&cluster.members, part.node)
    }

    /// Chooses the nearest replicas. `only` is set if it places all watched keys.
    fn new_plan(
        &self,
        cluster: &ClusterState,
        planner: &mut SourcePlanner,
        only: Option<PlacementHash>,
    ) -> Option<Vec<NodeSlices>> {
        let Some(slice) = only.map(|hash| hash.slice()) else {
            let plan = planner.plan_watch(cluster, |node| self.is_usable(&cluster.members, node)).ok()?;
            return Some(in_order_of_choice(&cluster.members, plan.to_vec()));
        };
        let mut replicas = [NO_TARGET; REPLICAS_MAX];
        let (count, is_local_bootstrapping) = cluster.members.read_targets(&cluster.peers, slice, &mut replicas);
        let replicas = replicas[..count].iter().filter(|replica| {
            replica.state != PeerState::Down
                && self.is_usable(&cluster.members, replica.node)
                && !(is_local_bootstrapping && replica.node == cluster.members.config.me)
                && cluster.members.placement.ring.is_replica(slice, replica.node)
        });
        let node = replicas.min_by_key(|replica| replica.state != PeerState::Up)?.node;
        Some(vec![NodeSlices { node, slices: [slice].into_iter().collect() }])
    }
}

/// Orders a plan so that each slice is read from the first of its replicas, which lets a token omit the slices. The
/// planner chooses members in such an order, unless a replica is incomplete.
fn in_order_of_choice(members: &Membership, mut plan: Vec<NodeSlices>) -> Vec<NodeSlices> {
    if plan.len() == 1 {
        return plan;
    }
    let ring = &members.placement.ring;
    let replicated = |node| Slice::all().filter(|slice| ring.is_replica(*slice, node)).collect::<Slices>();
    let mut passed_over: Vec<Slices> = plan.iter().map(|part| replicated(part.node)).collect();
    for (slices, part) in passed_over.iter_mut().zip(&plan) {
        slices.subtract(&part.slices);
    }
    let mut unread = Slices::ALL;
    for first in 0..plan.len() {
        let next = (first..plan.len()).find(|at| !passed_over[*at].intersects(&unread)).unwrap_or(first);
        plan.swap(first, next);
        passed_over.swap(first, next);
        unread.subtract(&plan[first].slices);
    }
    plan
}

/// Returns the plan that a token names, unless its members no longer replicate the same slices.
fn plan_of_token(
    cluster: &ClusterState,
    keys: &WatchedKeys,
    only: Option<PlacementHash>,
    ids: &SourceIds,
) -> Option<Vec<NodeSlices>> {
    let placement = &cluster.members.placement;
    let mut unread = only.map_or(Slices::ALL, |hash| [hash.slice()].into_iter().collect());
    let mut plan = Vec::new();
    for id in &ids.members {
        let node = cluster.peers.member_table.nodes().find(|node| member_id(&cluster.peers, *node) == *id)?;
        let slices: Slices = unread.iter().filter(|slice| placement.ring.is_replica(*slice, node)).collect();
        if slices.is_empty() || placement.lost.contains(&node) {
            return None;
        }
        unread.subtract(&slices);
        plan.push(NodeSlices { node, slices });
    }
    (unread.is_empty() && ids_of_plan(&cluster.peers, keys, &plan) == *ids).then_some(plan)
}

fn member_id(peers: &Peers, node: NodeId) -> u32 {
    KeyHash::of(peers.member_table.name(node).as_bytes()).fingerprint() as u32
}

fn ids_of_plan(peers: &Peers, keys: &WatchedKeys, plan: &[NodeSlices]) -> SourceIds {
    source_ids(keys, plan.iter().map(|part| (member_id(peers, part.node), &part.slices)).collect())
}

/// `parts` has the id of each member that is read, with its slices.
fn source_ids(keys: &WatchedKeys, mut parts: Vec<(u32, &Slices)>) -> SourceIds {
    let members = parts.iter().map(|(member, _)| *member).collect();
    let mut bytes = vec![u8::from(keys.exact)];
    put_prefixed(&mut bytes, &keys.prefix);
    let keys = KeyHash::of(&bytes).fingerprint() as u32;
    parts.sort_by_key(|(member, _)| *member);
    for (member, slices) in parts {
        bytes.extend(member.to_le_bytes());
        bytes.extend(slices.to_bytes());
    }
    SourceIds { keys, fingerprint: KeyHash::of(&bytes).fingerprint(), members }
}
