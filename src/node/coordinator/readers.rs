//! The replicas that a scan or a read of the past asks: as few as it needs or, if it is thorough, all that can answer.
//!
//! Repairs copy only current rows. A write that one replica has acknowledged and then replaced may therefore stay in
//! the history of that replica alone, where only a thorough read is sure to find it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::PeerState;
use crate::cluster::quorum::Required;
use crate::cluster::scan_plan::NodeSlices;
use crate::node::core::ClusterState;
use crate::node::shared::failure::Failure;

/// The choice of replicas for one request. Its clones share the list of skipped replicas.
#[derive(Clone)]
pub(crate) struct Readers {
    /// The replicas without which the read fails.
    pub needed: Required,
    /// The replicas that a thorough read has done without, or `None` for any other read.
    skipped: Option<Rc<RefCell<BTreeMap<NodeId, SkipReason>>>>,
}

#[derive(Clone, Copy)]
pub(crate) enum SkipReason {
    Unavailable,
    NoHistory,
}

impl Readers {
    pub(crate) fn fewest(needed: Required) -> Readers {
        Readers { needed, skipped: None }
    }

    pub(crate) fn thorough(needed: Required) -> Readers {
        Readers { needed, skipped: Some(Rc::default()) }
    }

    pub(crate) fn is_thorough(&self) -> bool {
        self.skipped.is_some()
    }

    pub(crate) fn skipped(&self) -> BTreeMap<NodeId, SkipReason> {
        self.skipped.as_ref().map(|skipped| skipped.borrow().clone()).unwrap_or_default()
    }

    /// Records that a replica has not answered. Its first failure counts.
    pub(crate) fn skip(&self, node: NodeId, failure: Failure) {
        let reason = match failure {
            Failure::NoHistory { .. } => SkipReason::NoHistory,
            _ => SkipReason::Unavailable,
        };
        if let Some(skipped) = &self.skipped {
            skipped.borrow_mut().entry(node).or_insert(reason);
        }
    }

    /// If the read is thorough, adds the other replicas to a plan that has the needed ones. The plan is for all slices,
    /// or for `only` one.
    pub(crate) fn widen(
        &self,
        plan: &mut Vec<NodeSlices>,
        cluster: &ClusterState,
        only: Option<Slice>,
        is_excluded: impl Fn(NodeId) -> bool,
    ) {
        if !self.is_thorough() {
            return;
        }
        let placement = &cluster.members.placement;
        let now = cluster.peers.rt.now();
        for node in cluster.peers.member_table.nodes() {
            let mut slices = match only {
                None => placement.slices_of(node),
                Some(slice) if placement.is_replica(slice, node) => [slice].into_iter().collect(),
                Some(_) => continue,
            };
            let (state, missing) =
                cluster.peers.scan_candidate(node, cluster.members.bootstrap.incomplete_slices(), now);
            let is_unusable = state == PeerState::Down || is_excluded(node) || placement.lost.contains(&node);
            let unreadable = if is_unusable { &Slices::ALL } else { missing.unwrap_or(&Slices::NONE) };
            if slices.intersects(unreadable) {
                self.skip(node, Failure::Lost);
                slices.subtract(unreadable);
            }
            if let Some(part) = plan.iter_mut().find(|part| part.node == node) {
                part.slices.union(&slices);
            } else if !slices.is_empty() {
                plan.push(NodeSlices { node, slices });
            }
        }
    }
}
