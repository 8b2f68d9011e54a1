//! Completes the moves of rows that a release up to 0.18.0 has begun after a change of `-peers`.
//!
//! Such a release has marked the moving slices as dirty on their senders, and as missing on their receivers. Hinted
//! handoff sends the rows. Meanwhile the response to each ping says:
//!
//! - whether the responding node has dirty slices for the pinging node. A receiver is complete once each of its senders
//!   has said no.
//! - which slices the responding node is still missing, so that reads go to other replicas.
//!
//! An incomplete replica counts towards W as usual, because the rows that it lacks are old.

use super::Membership;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::log_messages::LogLine;
use crate::node::shared::cluster_view::ClusterView;
use crate::wire::protocol::Message;

/// The slices that the local replica lacks, and the members that may still send them. Each core has its own.
#[derive(Default)]
pub(crate) struct Bootstrap {
    /// `None` if the replica is complete. Every read checks this.
    incomplete: Option<Box<Slices>>,
    senders: Vec<NodeId>,
}

impl Bootstrap {
    pub(super) fn new(missing: Slices, senders: Vec<NodeId>) -> Bootstrap {
        if missing.is_empty() || senders.is_empty() {
            return Bootstrap::default();
        }
        Bootstrap { incomplete: Some(Box::new(missing)), senders }
    }

    /// Stops waiting for the members that `may_send` rejects. Returns true if that completes the replica.
    pub(super) fn retain_senders(&mut self, may_send: impl Fn(NodeId) -> bool) -> bool {
        self.senders.retain(|node| may_send(*node));
        self.senders.is_empty() && self.incomplete.take().is_some()
    }

    /// Returns the incomplete slices, or `None` if there are none.
    pub(crate) fn incomplete_slices(&self) -> Option<&Slices> {
        self.incomplete.as_deref()
    }
}

impl Membership {
    /// Handles a member's report that it has no dirty slices to send to this node.
    pub(super) fn on_nothing_pending(&mut self, peers: &Peers, node: NodeId) {
        if self.bootstrap.retain_senders(|sender| sender != node) {
            let line = "all missing data has arrived; this node answers reads by itself";
            peers.log_lines(&[LogLine::Info(line.to_owned())]);
        }
    }

    /// True if the replica of `slice` on `node`, which may be this node, is incomplete.
    #[inline]
    pub(crate) fn is_incomplete(&self, peers: &Peers, slice: Slice, node: NodeId) -> bool {
        let missing_slices =
            if node == self.config.me { &self.bootstrap.incomplete } else { &peers.peers[node.index()].missing_slices };
        missing_slices.as_ref().is_some_and(|missing_slices| missing_slices.contains(slice))
    }

    /// Fills `out` with the replicas for a read, in the order in which they are asked. Other members with an
    /// incomplete replica count as `Down`. Returns their number, and whether the local replica is incomplete.
    pub(crate) fn read_targets(&self, peers: &Peers, slice: Slice, out: &mut [Target; REPLICAS_MAX]) -> (usize, bool) {
        let count = self.targets(peers, slice, out);
        peers.latencies.sort(&mut out[..count]);
        let mut is_local_incomplete = false;
        for target in &mut out[..count] {
            if self.is_incomplete(peers, slice, target.node) {
                if target.node == self.config.me {
                    is_local_incomplete = true;
                } else {
                    target.state = PeerState::Down;
                }
            }
        }
        (count, is_local_incomplete)
    }

    /// True if former replicas may still send their rows, which only the list of an earlier release allows. No
    /// tombstone may be purged meanwhile, because such a row may be a value that it must replace.
    pub(crate) fn has_former_replicas(&self, peers: &Peers) -> bool {
        peers.member_table.epoch.is_old_list()
    }

    /// Returns the slices whose rows hinted handoff may send to a member.
    pub(crate) fn sendable_slices(&self, peers: &Peers, node: NodeId) -> Slices {
        if self.has_former_replicas(peers) && node != self.config.me {
            self.placement.slices_of(node)
        } else {
            self.shared_slices(node)
        }
    }

    /// True if the local replica is incomplete, or if this node has yet to hand over slices that it has given up.
    pub(crate) fn has_rows_under_way(&self) -> bool {
        self.bootstrap.incomplete.is_some() || self.views.iter().any(|view| view.owes_slices)
    }

    /// Returns whether any shard of this node has dirty slices to send to the member. The result is `None` if no core
    /// is known to have any, but some core has not reported yet.
    fn has_dirty_slices_for(&self, node: NodeId) -> Option<bool> {
        let reported = |view: &ClusterView| view.has_dirty_slices.get(node.index()).copied();
        if self.views.iter().any(|view| reported(view) == Some(true)) {
            Some(true)
        } else {
            self.views.iter().all(|view| reported(view).is_some()).then_some(false)
        }
    }

    /// Builds the response to a ping from the member called `name`. It reads the wall clock anew, because this
    /// iteration of the event loop may have begun before the ping was sent.
    pub(crate) fn pong(&self, peers: &Peers, name: &str) -> Message<'static> {
        Message::Pong {
            wall_ms: self.rt.wall_ms(),
            has_pending: peers.member_table.find(name).and_then(|node| self.has_dirty_slices_for(node)),
            missing_slices: self.bootstrap.incomplete.clone(),
        }
    }

    /// True if the local replica of any of these slices is incomplete, so that a peer must ask another replica.
    pub(crate) fn is_incomplete_in_any(&self, slices: &Slices) -> bool {
        self.bootstrap.incomplete_slices().is_some_and(|missing| missing.intersects(slices))
    }

    /// True if this node, although it is incomplete, may send its rows of these slices to a peer that repairs a gap.
    ///
    /// Every member that may still send rows to this node must be a replica of all the slices, so that the peer asks it
    /// too. There must also be a third replica. Otherwise the rows of the gap are certainly lost, and closing the gap
    /// would turn the errors for their keys into "not found".
    pub(crate) fn may_serve_gap_repair(&self, slices: &Slices) -> bool {
        let is_replica = |node: &NodeId| self.shared_slices(*node).includes(slices);
        self.replication_factor() > 2 && self.bootstrap.senders.iter().all(is_replica)
    }
}
