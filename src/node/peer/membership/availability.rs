//! Finds the keys for which this node reaches too few replicas for its default level.
//!
//! Such keys may be written on the other side of a partition, unseen by this node. If they are most keys, the node is
//! *cut off*: it is not ready. Only members that are down count, so that full disks and overload,
//! which hit all members alike, take no node out of service.

use std::cell::Ref;
use std::collections::BTreeSet;

use super::Membership;
use crate::base::consistency::ConsistencyLevel;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::quorum::{ChosenQuorums, Required, RequiredAcks, TWO_REPLICAS_ADVICE, mask_of};
use crate::cluster::{REPLICAS_MAX, majority};
use crate::node::peer::link::peers::Peers;
use crate::node::shared::cluster_view::NO_TARGET;

/// The slices that lack a quorum under the current placement. They are cached, because finding them examines all.
#[derive(Default)]
pub(super) struct Unavailable {
    /// The members that were down when `slices` was computed.
    down: Vec<NodeId>,
    slices: Slices,
}

impl Membership {
    /// True if more than half of the keys lack a quorum.
    pub(crate) fn is_cut_off(&self, peers: &Peers) -> bool {
        2 * self.unavailable(peers).slices.len() > Slices::ALL.len()
    }

    fn unavailable(&self, peers: &Peers) -> Ref<'_, Unavailable> {
        let down = || peers.others().filter(|node| !peers.is_reachable(*node));
        if !down().eq(self.unavailable.borrow().down.iter().copied()) {
            let down: Vec<NodeId> = down().collect();
            let slices = Slice::all().filter(|slice| self.lacks_quorum(peers, *slice, &down)).collect();
            self.unavailable.replace(Unavailable { down, slices });
        }
        self.unavailable.borrow()
    }

    /// True if too few replicas of the slice are left without `down`.
    fn lacks_quorum(&self, peers: &Peers, slice: Slice, down: &[NodeId]) -> bool {
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let count = self.targets(peers, slice, &mut targets);
        let targets = &targets[..count];
        let quorum = self.placement.quorum_through(self.config.me, slice, targets, self.required_for_service());
        let reached = mask_of(targets, |target| !down.contains(&target.node));
        quorum.is_some_and(|quorum| !quorum.is_met(reached))
    }

    /// Returns what the default level requires. If W and R differ, a majority is enough where it serves one of them,
    /// because no other node could serve more.
    fn required_for_service(&self) -> Required {
        if self.default_level == ConsistencyLevel::LocalQuorum {
            return Required::LocalQuorum;
        }
        let (w, r) = self.quorums;
        let of = self.replication_factor();
        Required::Global(RequiredAcks { count: majority(of).clamp(w.min(r), w.max(r)), of })
    }

    /// Returns advice for the start of a member whose layout suits the default of a majority badly.
    pub(super) fn layout_advice(&self, peers: &Peers) -> Option<&'static str> {
        let ChosenQuorums { write, read } = self.config.chosen_quorums;
        if self.default_level != ConsistencyLevel::Default || write.is_some() && read.is_some() {
            return None;
        }
        let list = &peers.member_table.epoch.list;
        let zones: BTreeSet<&str> = list.seats.iter().map(|member| member.zone.as_str()).collect();
        match list.replication_factor() {
            1 => None,
            2 => Some(TWO_REPLICAS_ADVICE),
            _ if zones.len() == 2 => Some(
                "the members are in two zones, so requests wait for the other zone, and fail while the link to it is \
                 broken: add a member in a third zone, or choose -consistency local_quorum",
            ),
            _ => None,
        }
    }
}
