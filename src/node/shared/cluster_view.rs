//! Pure. One core's view of the other members. The view of the whole node is the worst that any of its cores sees.

use serde::{Deserialize, Serialize};

use crate::base::member::NodeId;
use crate::cluster::{self, Target};
use crate::wire::epochs::Generation;

/// Fills the unused entries of a fixed-size array of targets.
pub(crate) const NO_TARGET: Target = Target { node: NodeId(0), state: cluster::PeerState::Down };

/// The persisted state with which a rollback of the data directory is detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RollbackState {
    /// The generation counter, or `None` if it has not started to count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "beat")]
    pub generation: Option<Generation>,
    /// True if a peer has seen a later generation, so that this directory is rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "outrun")]
    pub is_rolled_back: bool,
    /// True if the directory has had this file since before it was a member. Any other counter that a peer has seen
    /// then belongs to another copy of the directory, such as an earlier restore of the same backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_first_counter: bool,
}

/// The state of the cluster as one core sees it, or as all cores of the node see it together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    /// The status of each node, by [`NodeId`]. This node's own entry is `Gone`. Empty if the core has no view yet.
    pub peers: Vec<PeerStatus>,
    /// True if it is not known yet whether this node may answer clients, or if its default is `local_quorum` and its
    /// zone is still receiving its first replicas.
    pub joining: bool,
    /// True if this node's default is `local_quorum` and its zone has no replica, so that it refuses that level.
    pub no_local_replicas: bool,
    /// True if this node reaches too few replicas of most keys for its default level.
    pub no_quorum: bool,
    /// True if this node is not a member.
    pub not_member: bool,
    /// True if the core does not route requests as a member, which it also does not while the node starts.
    pub not_routing: bool,
    /// True if this node is being filled, and most members can serve without it.
    pub filling: bool,
    /// True if this node is about to leave the cluster.
    pub leaving: bool,
    /// True if a member knows this node with another data directory, or if most members have another member list. No
    /// request for data is executed then.
    pub refused: bool,
    /// True if client writes are rejected because this node's clock is skewed.
    pub skewed: bool,
    /// True if client writes are rejected because no upper bound for the clock could be persisted. Only core 0 knows
    /// this.
    pub no_clock_bound: bool,
    /// How far this node's clock is ahead of most members', in tenths of a second.
    pub ahead_tenths: i64,
    /// The cores of other members that have an established link to this core. Reported only after a start.
    pub linked_cores: Vec<(NodeId, u16)>,
    /// True if a member that is up does not yet regard this node as up, because this node has just started.
    pub unlinked: bool,
    /// By [`NodeId`], whether this core's shards have dirty slices to send to that member. Empty if the core has no
    /// view yet.
    pub has_dirty_slices: Vec<bool>,
    /// True if this core's shards have yet to hand over slices that this node no longer replicates.
    pub owes_slices: bool,
}

/// The startup connectivity: how many of the other members have been reached, or waited for long enough, since the
/// start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Connectivity {
    #[default]
    Pending,
    /// At least this many replicas of every key, which is enough for the configured W and R.
    Replicas(u16),
    All,
}

/// The status of a peer, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerStatus {
    /// The node is not a peer: it is this node, or not a member.
    Gone,
    #[default]
    Up,
    Suspect,
    Down,
    /// The peer refuses this node, or this node refuses the peer.
    Mismatch,
}

impl ClusterView {
    /// Merges another core's view into this one, keeping the worse of the two in each respect.
    pub(crate) fn merge_worst(&mut self, other: &ClusterView) {
        for (mine, theirs) in self.peers.iter_mut().zip(&other.peers) {
            *mine = (*mine).max(*theirs);
        }
        self.joining |= other.joining;
        self.no_local_replicas |= other.no_local_replicas;
        self.no_quorum |= other.no_quorum;
        self.not_member |= other.not_member;
        self.filling |= other.filling;
        self.leaving |= other.leaving;
        self.refused |= other.refused;
        self.skewed |= other.skewed;
        self.linked_cores.extend(&other.linked_cores);
        if other.ahead_tenths.unsigned_abs() > self.ahead_tenths.unsigned_abs() {
            self.ahead_tenths = other.ahead_tenths;
        }
    }

    /// The overall status that `/health` reports.
    pub(crate) fn status(&self) -> &'static str {
        let worst = self.peers.iter().max().copied().unwrap_or_default();
        match worst {
            _ if self.not_member => "not_member",
            PeerStatus::Mismatch => "mismatch",
            _ if self.refused => "mismatch",
            _ if self.joining => "joining",
            _ if self.skewed => "clock_skew",
            PeerStatus::Down => "degraded",
            PeerStatus::Gone | PeerStatus::Up | PeerStatus::Suspect => "ok",
        }
    }

    /// The reasons why clients should use another node instead. Unlike `status`, this ignores the problems of a few
    /// peers: one that is down, or has a wrong member list, must not take healthy nodes out of service. But a node that
    /// disagrees with most of the others, or does not reach them, is itself the one to avoid.
    pub(crate) fn not_ready_reasons(&self) -> Vec<&'static str> {
        let mismatched = self.peers.iter().filter(|&&peer| peer == PeerStatus::Mismatch);
        let others = self.peers.iter().filter(|&&peer| peer != PeerStatus::Gone).count();
        let is_mismatched = self.refused || 2 * mismatched.count() > others;
        let reasons = [
            ("not_member", self.not_member),
            ("leaving", self.leaving),
            ("mismatch", is_mismatched),
            ("joining", self.joining),
            ("filling", self.filling),
            ("no_quorum", self.no_quorum && !is_mismatched && !self.joining),
            ("no_local_replicas", self.no_local_replicas),
            ("clock_skew", self.skewed),
            ("unlinked", self.unlinked),
        ];
        let holding = reasons.into_iter().filter(|(_, holds)| *holds);
        holding.map(|(reason, _)| reason).collect()
    }

    pub(crate) fn of(&self, node: NodeId) -> PeerStatus {
        self.peers.get(node.index()).copied().unwrap_or_default()
    }
}

impl PeerStatus {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            PeerStatus::Up => "up",
            PeerStatus::Suspect => "suspect",
            PeerStatus::Gone | PeerStatus::Down => "down",
            PeerStatus::Mismatch => "mismatch",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PeerStatus::{Down, Mismatch, Suspect, Up};

    #[test]
    fn the_merged_view_is_the_worst_of_all_cores() {
        let view = |peers: &[PeerStatus]| ClusterView { peers: peers.to_vec(), ..ClusterView::default() };
        let mut node = view(&[Up, Up, Suspect]);
        assert_eq!(node.status(), "ok");
        // A core that has no view yet changes nothing.
        node.merge_worst(&ClusterView::default());
        assert_eq!(node, view(&[Up, Up, Suspect]));
        node.merge_worst(&view(&[Up, Down, Up]));
        assert_eq!(node, view(&[Up, Down, Suspect]));
        assert_eq!(node.status(), "degraded");
        node.merge_worst(&ClusterView { skewed: true, ahead_tenths: -7, ..view(&[Up, Up, Up]) });
        node.merge_worst(&ClusterView { ahead_tenths: 5, ..view(&[Up, Up, Up]) });
        assert_eq!((node.status(), node.ahead_tenths), ("clock_skew", -7));
        node.merge_worst(&ClusterView { joining: true, ..view(&[Up, Up, Up]) });
        assert_eq!(node.status(), "joining");
        node.merge_worst(&view(&[Up, Up, Mismatch]));
        assert_eq!(node.status(), "mismatch");
    }

    #[test]
    fn a_node_stays_ready_unless_most_peers_mismatch_or_it_is_at_fault() {
        let view = |peers: &[PeerStatus]| ClusterView { peers: peers.to_vec(), ..ClusterView::default() };
        assert!(view(&[Up, Down, Down]).not_ready_reasons().is_empty());
        assert!(view(&[Up, Up, Mismatch]).not_ready_reasons().is_empty());
        let odd = view(&[Up, Mismatch, Mismatch]);
        assert_eq!(odd.not_ready_reasons(), ["mismatch"]);
        let lost = ClusterView { refused: true, skewed: true, ..view(&[Up, Up, Mismatch]) };
        assert_eq!(lost.not_ready_reasons(), ["mismatch", "clock_skew"]);
        // The node has no view yet.
        let new = ClusterView { joining: true, ..ClusterView::default() };
        assert_eq!(new.not_ready_reasons(), ["joining"]);
    }
}
