//! Tracks bootstrapping replicas, by driving `cluster::bootstrap`. A replica that is still being sent its rows does not
//! count towards the R of a read.
//!
//! The response to each ping carries two reports:
//!
//! - Whether any core of the responding node has dirty slices to send to the pinging node. From these reports the
//!   pinging node concludes when it is complete, and it stores that state in `MEMBERS`.
//! - Which slices the responding node is still missing. The pinging node sends reads of these slices to other replicas.
//!
//! No single message has to arrive, because each response reports the current state. Either side may therefore restart
//! at any time. The sender keeps its dirty slices on disk until all their rows are acknowledged. The receiver stores
//! what it waits for in `MEMBERS` (`data_dir::members_file`) before the members that it waits for count as met.
//!
//! A bootstrapping replica counts towards W as usual, because the rows that it lacks are old, and W only guarantees
//! that new rows are on W disks. A read asks R complete replicas, which see every write that any R replicas would see
//! (`cluster::read`).

use super::Membership;
use super::serving_state::ServingState;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::bootstrap::PendingRows;
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::log_messages::LogLine;
use crate::node::shared::cluster_view::ClusterView;
use crate::wire::protocol::Message;

impl Membership {
    /// Handles a member's report of whether it has dirty slices to send to this node.
    pub(super) fn on_pending_report(&mut self, peers: &Peers, node: NodeId, has_pending: bool) {
        let was_incomplete = self.bootstrap.incomplete_slices().is_some();
        if self.bootstrap.on_report(node, has_pending) {
            self.on_bootstrap_change(peers, node, was_incomplete);
        }
    }

    /// Handles a member's report that it has accepted this node's data directory as a replacement for another.
    pub(super) fn on_accepted_as_replacement(&mut self, peers: &Peers, node: NodeId) {
        let was_incomplete = self.bootstrap.incomplete_slices().is_some();
        if self.bootstrap.on_replaced() {
            self.on_bootstrap_change(peers, node, was_incomplete);
        }
    }

    /// Reacts to a report that has changed the bootstrap state: schedules a write of `MEMBERS`, logs the start or end
    /// of bootstrapping, and updates the serving state. `was_incomplete` says whether the local replica was incomplete
    /// before the report.
    fn on_bootstrap_change(&mut self, peers: &Peers, node: NodeId, was_incomplete: bool) {
        self.members_file_changed = true;
        let is_incomplete = self.bootstrap.incomplete_slices().is_some();
        let name = peers.member_table.name(node);
        match (was_incomplete, is_incomplete) {
            (false, true) => peers.log_lines(&[LogLine::Info(format!(
                "{name} is sending data that this node lacks; until all of it has arrived, other replicas answer reads"
            ))]),
            (true, false) => {
                let line = "all missing data has arrived; this node answers reads by itself";
                peers.log_lines(&[LogLine::Info(line.to_owned())]);
            }
            _ => {}
        }
        self.update_serving_state(peers);
    }

    /// True if the replica of `slice` on `node`, which may be this node, is incomplete.
    #[inline]
    pub(crate) fn is_incomplete(&self, peers: &Peers, slice: Slice, node: NodeId) -> bool {
        if node == self.config.me {
            return self.bootstrap.is_incomplete(slice) || self.is_completeness_unknown();
        }
        let missing_slices = &peers.peers[node.index()].missing_slices;
        missing_slices.as_ref().is_some_and(|missing_slices| missing_slices.contains(slice))
    }

    /// True if this node cannot know yet which slices it is missing: its data directory is new, and some member rejects
    /// it or has not reported. A member that has accepted the directory and has nothing to send cannot tell what other
    /// members have.
    fn is_completeness_unknown(&self) -> bool {
        self.serving.state != ServingState::Serving && (self.bootstrap.is_fresh() || self.bootstrap.awaits_all())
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
        let sender = peers.member_table.find(name);
        let missing = self.bootstrap.incomplete_slices();
        // A member purges no tombstone while another reports pending rows.
        let is_unsettled = self.placement.number == 0 && self.views[0].relies_on_tombstones;
        Message::Pong {
            wall_ms: self.rt.wall_ms(),
            has_pending: sender
                .and_then(|node| if is_unsettled { Some(true) } else { self.has_dirty_slices_for(node) }),
            missing_slices: missing.cloned().map(Box::new),
        }
    }

    /// True if this node may answer reads from the member called `name`. It may once that member has reported whether
    /// it has rows to send to this node.
    pub(crate) fn may_answer_reads_from(&self, peers: &Peers, name: &str) -> bool {
        let sender = peers.member_table.find(name);
        sender.is_none_or(|node| self.bootstrap.pending_rows(node) != PendingRows::Unheard)
    }

    /// True if this node must neither read nor store rows for other members, because its list may still prove wrong.
    pub(crate) fn awaits_moved_members(&self) -> bool {
        self.known_members.are_moving
    }

    /// True if the local replica of any of these slices is incomplete, so that a peer must ask another replica.
    pub(crate) fn is_incomplete_in_any(&self, slices: &Slices) -> bool {
        let missing = self.bootstrap.incomplete_slices();
        missing.is_some_and(|missing| missing.intersects(slices)) || self.is_completeness_unknown()
    }

    /// True if this node, although it is incomplete, may send its rows of these slices to a peer that repairs a gap.
    ///
    /// Every member that may still send rows to this node must be a replica of all the slices, so that the peer asks it
    /// too. There must also be a third replica. Otherwise the rows of the gap are certainly lost, and closing the gap
    /// would turn the errors for their keys into "not found".
    pub(crate) fn may_serve_gap_repair(&self, slices: &Slices) -> bool {
        let is_replica = |node| {
            let mut others = slices.clone();
            others.subtract(&self.shared_slices(node));
            others.is_empty()
        };
        self.replication_factor() > 2 && self.bootstrap.awaited().all(is_replica)
    }
}
