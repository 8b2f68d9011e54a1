//! Plans which members read which slices for a scan, by applying `cluster::scan_plan` to the current
//! placement and to what this core knows about the members.

use std::rc::{Rc, Weak};

use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::PeerState;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::Required;
use crate::cluster::scan_plan::{NoScanPlan, NodeSlices, ScanPlanner, readers_of_slice};
use crate::node::core::ClusterState;
use crate::node::peer::membership::Membership;

/// Plans the scans of one core, and caches the plans until the placement changes.
#[derive(Default)]
pub(crate) struct SourcePlanner {
    /// The placement to which `planners` belong. A strong reference would count as a request in flight under it, and
    /// hold up a membership change.
    placement: Weak<Placement>,
    /// One planner for the current configuration and, in a joint epoch, a second for the new one.
    planners: Vec<ScanPlanner>,
}

impl SourcePlanner {
    /// Plans a scan, so that each slice is read from enough replicas in each configuration. Members for which
    /// `is_excluded` returns true are not used.
    pub(crate) fn plan_scan(
        &mut self,
        cluster: &ClusterState,
        required: Required,
        is_excluded: impl Fn(NodeId) -> bool,
    ) -> Result<Vec<NodeSlices>, NoScanPlan> {
        let placement = &cluster.members.placement;
        let me = cluster.members.config.me;
        let rings = std::iter::once(&placement.ring).chain(&placement.next);
        let mut all = Vec::<NodeSlices>::new();
        for (configuration, (planner, ring)) in self.planners(&cluster.members).iter_mut().zip(rings).enumerate() {
            let is_usable = |node| !(configuration == 0 && placement.lost.contains(&node) || is_excluded(node));
            let candidates = candidates(cluster, is_usable);
            planner.set_distances(cluster.peers.latencies.distances());
            let plan = match required {
                Required::Global(acks) => planner.plan(acks.scaled(ring.replication_factor()).into(), candidates),
                Required::LocalQuorum => planner.plan_local(
                    |slice| placement.local_majority(configuration, slice, me).into(),
                    |node| placement.is_local(configuration, node, me),
                    candidates,
                ),
            };
            for part in plan? {
                match all.iter_mut().find(|known| known.node == part.node) {
                    Some(known) => known.slices.union(&part.slices),
                    None => all.push(part.clone()),
                }
            }
        }
        Ok(all)
    }

    /// Chooses one more replica of the current configuration for each of `slices`, after their reader has failed.
    /// `excluded_slices` returns the slices that a member must not be given.
    pub(crate) fn plan_replacements(
        &mut self,
        cluster: &ClusterState,
        slices: &Slices,
        excluded_slices: impl Fn(NodeId) -> Slices,
    ) -> Result<Vec<NodeSlices>, NoScanPlan> {
        let replicas = candidates(cluster, |_| true).zip(0..).map(|((state, missing), at)| {
            let mut excluded = excluded_slices(NodeId(at));
            excluded.union(missing.unwrap_or(&Slices::NONE));
            (state, excluded)
        });
        let replicas: Vec<_> = replicas.collect();
        self.planners(&cluster.members)[0].plan_replacements(slices, &replicas)
    }

    /// Returns the planners for the current placement, which are new if that has changed.
    fn planners(&mut self, members: &Membership) -> &mut [ScanPlanner] {
        let placement = &members.placement;
        if self.placement.as_ptr() != Rc::as_ptr(placement) {
            let rings = std::iter::once(&placement.ring).chain(&placement.next);
            self.planners = rings.map(|ring| ScanPlanner::new(ring, members.config.me)).collect();
            self.placement = Rc::downgrade(placement);
        }
        &mut self.planners
    }
}

/// Like [`SourcePlanner::plan_scan`], for a single slice. Only its replicas need to be up, and nothing is cached.
pub(crate) fn plan_slice_scan(
    cluster: &ClusterState,
    slice: Slice,
    required: Required,
    is_excluded: impl Fn(NodeId) -> bool,
) -> Result<Vec<NodeSlices>, NoScanPlan> {
    let placement = &cluster.members.placement;
    let me = cluster.members.config.me;
    let now = cluster.peers.rt.now();
    let missing_locally = cluster.members.bootstrap.incomplete_slices();
    let mut plan = Vec::<NodeSlices>::new();
    for (configuration, ring) in std::iter::once(&placement.ring).chain(&placement.next).enumerate() {
        let needed = match required {
            Required::Global(acks) => acks.scaled(ring.replication_factor()),
            Required::LocalQuorum => placement.local_majority(configuration, slice, me),
        };
        let candidates = ring.replicas(slice).iter().filter_map(|&node| {
            let (state, missing) = cluster.peers.scan_candidate(node, missing_locally, now);
            let is_unusable = is_excluded(node)
                || missing.is_some_and(|missing| missing.contains(slice))
                || configuration == 0 && placement.lost.contains(&node)
                || required == Required::LocalQuorum && !placement.is_local(configuration, node, me);
            (!is_unusable).then(|| (node, state, cluster.peers.latencies.distance_of(node)))
        });
        for node in readers_of_slice(slice, needed.into(), me, candidates)? {
            if plan.iter().all(|known| known.node != node) {
                let slices = [slice].into_iter().collect();
                plan.push(NodeSlices { node, slices });
            }
        }
    }
    Ok(plan)
}

/// Returns the state and the missing slices of each node, in the order of [`NodeId`]. A node that is not usable counts
/// as `Down`.
fn candidates(
    cluster: &ClusterState,
    is_usable: impl Fn(NodeId) -> bool + Clone,
) -> impl Iterator<Item = (PeerState, Option<&Slices>)> + Clone {
    let missing_locally = cluster.members.bootstrap.incomplete_slices();
    let now = cluster.peers.rt.now();
    cluster.peers.member_table.nodes().map(move |node| {
        let (state, missing) = cluster.peers.scan_candidate(node, missing_locally, now);
        (if is_usable(node) { state } else { PeerState::Down }, missing)
    })
}
