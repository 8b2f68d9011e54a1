//! Chooses the replicas that serve a scan: R replicas of each slice at the start, and replacements for those that fail.
//! A scan within one key group reads only that group's slice and shard.
//!
//! Suppose that replica B has returned its rows up to key g, and then loses its link, refuses, or sends no page within
//! `NETWORK_TIMEOUT`. Another replica continues with B's slices after g. B's rows up to g still count, so R replicas
//! have answered for every key, and the client notices nothing. The scan fails if no replica that is up can take over.
//! If one can, B is already replaced when it ignores a probe, or after half of that time.
//!
//! A member that failed after some key is not asked again from that key. It may be asked once the scan has moved
//! further, because it may have been restarted and its replacement may be the next to stop.
//!
//! Pages are requested only under the latest placement. All replicas are chosen again when a new epoch begins, when
//! one fails during a joint epoch, and for the second pass of a listing.

use std::collections::BTreeSet;

use super::merge::{ScanMerge, ScanSources};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::scan::Direction;
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::cluster::quorum::Required;
use crate::cluster::scan_plan::readers_per_slice_max;
use crate::node::coordinator::readers::Readers;
use crate::node::core::sources::planner::{SourcePlanner, plan_slice_scan};
use crate::node::core::sources::sources_of_plan;
use crate::node::core::{ClusterState, Core};
use crate::node::peer::membership::Membership;
use crate::node::shared::failure::Failure;

/// The peers that take part in one scan.
pub(super) struct ScanReplicas {
    pub readers: Readers,
    /// The key group that contains the whole range, if any.
    pub group: Option<PlacementHash>,
    /// The epoch in which the replicas were chosen.
    pub epoch: u64,
    direction: Direction,
    outstanding: Vec<PageRequest>,
    /// The members that have failed, each with the key after which it could not continue.
    failed: Vec<(NodeId, Option<Box<[u8]>>)>,
}

/// A page request to a peer that has not been answered.
struct PageRequest {
    source: usize,
    node: NodeId,
    deadline: Instant,
}

impl ScanReplicas {
    pub(super) fn new(
        readers: Readers,
        group: Option<PlacementHash>,
        epoch: u64,
        direction: Direction,
    ) -> ScanReplicas {
        ScanReplicas { readers, group, epoch, direction, outstanding: Vec::new(), failed: Vec::new() }
    }

    /// Records that a page has been requested.
    pub(super) fn on_requested(&mut self, source: usize, node: NodeId, deadline: Instant) {
        self.outstanding.push(PageRequest { source, node, deadline });
    }

    /// Records that a page has arrived, and returns its sender. Returns `None` if the page is no longer expected.
    pub(super) fn on_response(&mut self, source: usize) -> Option<NodeId> {
        let at = self.outstanding.iter().position(|request| request.source == source);
        at.map(|at| self.outstanding.swap_remove(at).node)
    }

    /// Returns a peer that has missed a deadline, if any.
    pub(super) fn overdue(&self, now: Instant) -> Option<NodeId> {
        let late = self.outstanding.iter().find(|request| request.deadline <= now);
        late.map(|request| request.node)
    }

    pub(super) fn awaits_pages(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Returns a peer for whose page the scan should wait no longer, and probes those that are quiet. One whose disk
    /// hangs answers probes, and is replaced when a read would be hedged at the latest.
    pub(super) fn find_replaceable(&self, core: &mut Core) -> Option<NodeId> {
        let now = core.now();
        let cluster = core.cluster.as_mut()?;
        let time_left_min = cluster.members.config.timeout - cluster.members.config.hedge_delay_max();
        let mut late = BTreeSet::new();
        for &PageRequest { node, deadline, .. } in &self.outstanding {
            if !cluster.peers.probe(now, node).is_expected_to_answer() || deadline.since(now) <= time_left_min {
                late.insert(node);
            }
        }
        late.into_iter().find(|node| self.can_do_without(core, *node))
    }

    /// The failure to report if no replica can replace a failed one.
    pub(super) fn unavailable_failure(&self, members: &Membership) -> Failure {
        let needed = replicas_per_key(members, self.readers.needed, self.group);
        Failure::Unavailable { alive: needed - 1, needed }
    }

    fn mark_failed(&mut self, node: NodeId, after: Option<Box<[u8]>>) {
        self.outstanding.retain(|request| request.node != node);
        self.failed.retain(|(lost, _)| *lost != node);
        self.failed.push((node, after));
    }

    /// True if this peer has already failed at or after this position.
    fn has_failed(&self, node: NodeId, after: Option<&[u8]>) -> bool {
        self.failed.iter().any(|(lost, from)| {
            let order = self.direction.order_positions(after, from.as_deref());
            *lost == node && order.is_le()
        })
    }

    /// Chooses which nodes read which slices, so that each key is read from as many replicas as needed.
    pub(super) fn choose(&self, core: &mut Core, is_excluded: impl Fn(NodeId) -> bool) -> Result<ScanSources, Failure> {
        let local_shards = core.shards.owners.shards();
        match &core.cluster {
            Some(cluster) => {
                choose_sources(cluster, &mut core.planner, local_shards, &self.readers, self.group, is_excluded)
            }
            None => Ok(ScanSources::standalone(local_shards, self.group)),
        }
    }

    /// True if enough replicas remain without `node` and those that have failed.
    pub(super) fn can_do_without(&self, core: &mut Core, node: NodeId) -> bool {
        let is_excluded = |other| other == node || self.failed.iter().any(|(lost, _)| *lost == other);
        self.choose(core, is_excluded).is_ok()
    }

    /// Lets the next plan use the replicas that have failed.
    pub(super) fn forget_failures(&mut self) {
        self.failed.clear();
    }

    /// Chooses all replicas again. `lost` names a replica that has just failed. It is excluded, together with those
    /// that failed earlier in the same epoch.
    pub(super) fn replan(
        &mut self,
        core: &mut Core,
        merge: &mut ScanMerge,
        lost: Option<NodeId>,
    ) -> Result<(), Failure> {
        let epoch = core.replicas().epoch();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.failed.clear();
        } else {
            self.failed.extend(lost.map(|node| (node, None)));
        }
        self.outstanding.clear();
        let is_excluded = |node| self.failed.iter().any(|(lost, _)| *lost == node);
        merge.replace_sources(self.choose(core, is_excluded)?);
        Ok(())
    }

    /// Chooses the replicas for the second pass of a listing. One that has failed in the first pass is chosen only if
    /// the scan cannot do without it, because it may cost another timeout.
    pub(super) fn restart(&mut self, core: &mut Core, merge: &mut ScanMerge) -> Result<(), Failure> {
        self.outstanding.clear();
        let failed = std::mem::take(&mut self.failed);
        let has_failed = |node| failed.iter().any(|(lost, _)| *lost == node);
        let sources = self.choose(core, has_failed).or_else(|_| self.choose(core, |_| false))?;
        merge.restart(sources);
        Ok(())
    }

    /// Continues the scan on other replicas in place of `node`, which may be this node. Returns `failure` if too few
    /// remain.
    pub(super) fn replace(
        &mut self,
        core: &mut Core,
        merge: &mut ScanMerge,
        node: NodeId,
        failure: Failure,
    ) -> Result<(), Failure> {
        let cluster = core.cluster.as_ref().ok_or(failure)?;
        self.readers.skip(node, failure);
        // A thorough scan has no replica in reserve. A new plan tells whether enough are left.
        if self.readers.is_thorough()
            || cluster.members.placement.next.is_some()
            || core.replicas().epoch() != self.epoch
        {
            return self.replan(core, merge, Some(node)).map_err(|_| failure);
        }
        let me = cluster.members.config.me;
        let Some(remainder) = merge.abandon_node((node != me).then_some(node)) else {
            return Ok(());
        };
        let after = remainder.after.as_deref();
        self.mark_failed(node, remainder.after.clone());
        let excluded_slices = |node| {
            let is_outside_zone =
                self.readers.needed == Required::LocalQuorum && !cluster.members.placement.is_local(0, node, me);
            if is_outside_zone || self.has_failed(node, after) {
                Slices::ALL
            } else {
                merge.slices_read_from((node != me).then_some(node))
            }
        };
        let plan = core.planner.plan_replacements(cluster, &remainder.slices, excluded_slices).map_err(|_| failure)?;
        let sources = sources_of_plan(cluster, core.shards.owners.shards(), &plan, self.group);
        merge.add_sources(sources, after);
        Ok(())
    }
}

/// Returns the number of replicas from which a scan reads each key. Within a zone that number may differ from slice to
/// slice, and that of the first slice serves as an estimate for a scan of all.
fn replicas_per_key(members: &Membership, needed: Required, group: Option<PlacementHash>) -> u16 {
    match needed {
        Required::Global(acks) => acks.scaled(members.replication_factor()),
        Required::LocalQuorum => {
            members.placement.local_majority(0, group.map_or(Slice::of(0), PlacementHash::slice), members.config.me)
        }
    }
}

fn choose_sources(
    cluster: &ClusterState,
    planner: &mut SourcePlanner,
    local_shards: u16,
    readers: &Readers,
    group: Option<PlacementHash>,
    is_excluded: impl Fn(NodeId) -> bool,
) -> Result<ScanSources, Failure> {
    let needed = readers.needed;
    let slice = group.map(PlacementHash::slice);
    let plan = match slice {
        Some(slice) => plan_slice_scan(cluster, slice, needed, &is_excluded),
        None => planner.plan_scan(cluster, needed, &is_excluded),
    };
    let mut plan = plan.map_err(|gap| {
        let is_in_zone = |slice| cluster.members.placement.has_local_replica(slice, cluster.members.config.me);
        let are_in_zone = || slice.map_or_else(|| Slice::all().all(is_in_zone), is_in_zone);
        if needed == Required::LocalQuorum && !are_in_zone() {
            cluster.members.missing_local_replica()
        } else {
            Failure::Unavailable { alive: gap.alive as u16, needed: gap.needed as u16 }
        }
    })?;
    readers.widen(&mut plan, cluster, slice, is_excluded);
    let is_uniform =
        needed != Required::LocalQuorum && !readers.is_thorough() && cluster.members.placement.next.is_none();
    let replicas_per_key =
        if is_uniform { replicas_per_key(&cluster.members, needed, group) } else { readers_per_slice_max(&plan) };
    Ok(ScanSources { sources: sources_of_plan(cluster, local_shards, &plan, group), replicas_per_key })
}
