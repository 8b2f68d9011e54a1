//! Combines each core's view of the cluster into the view of the node, which is the worst that any core sees.
//!
//! Each core has its own links and failure detector, so two cores may disagree for seconds. Every core therefore sends
//! its view to all others when it changes, and `/health` reports the combination. What an operator reads then does not
//! depend on which core has accepted the connection.

use super::Membership;
use super::serving_state::ServingState;
use crate::base::consistency::ConsistencyLevel;
use crate::base::member::NodeId;
use crate::cluster::PeerState;
use crate::cluster::placement::ZoneCoverage;
use crate::node::messages::mesh::{Msg, MsgKind, broadcast};
use crate::node::peer::link::peers::Peers;
use crate::node::shared::cluster_view::{ClusterView, PeerStatus};
use crate::rt::mesh::Port;

impl Membership {
    /// Sends this core's view to the other cores if it has changed. `has_dirty_slices` says for each [`NodeId`] whether
    /// this core's shards have dirty slices to send to that member, and `owes_slices` whether they have any that this
    /// node has given up. `users` lists the members, and their cores, that use a link to this core.
    pub(crate) fn share_view<'a>(
        &mut self,
        peers: &Peers,
        has_dirty_slices: Vec<bool>,
        owes_slices: bool,
        users: impl Iterator<Item = (&'a str, u16)>,
        port: &mut Port<Msg>,
    ) {
        let core = self.rt.core();
        let users = users.filter_map(|(name, core)| {
            let node = peers.member_table.find(name)?;
            Some((node, core))
        });
        let mut users: Vec<_> = if peers.is_past_startup() { Vec::new() } else { users.collect() };
        users.sort_unstable();
        users.dedup();
        let view = ClusterView { has_dirty_slices, owes_slices, linked_cores: users, ..self.core_view(peers) };
        if view != self.views[core] {
            self.views[core] = view.clone();
            broadcast(&self.rt, port, || MsgKind::ViewChanged(view.clone()));
            self.note_users(peers);
        }
    }

    /// Records the view that another core has sent.
    pub(crate) fn on_core_view(&mut self, peers: &Peers, core: usize, view: ClusterView) {
        if core == 0 {
            self.serving.has_no_clock_bound = view.no_clock_bound;
        }
        self.views[core] = view;
        self.note_users(peers);
        let mut others = self.views.iter().enumerate().filter(|(core, _)| *core != self.rt.core());
        self.serving.has_non_member_core = others.any(|(_, view)| view.not_routing);
    }

    /// Returns the view of the node, which is the worst that any of its cores sees.
    pub(crate) fn view(&self, peers: &Peers) -> ClusterView {
        let mut view = self.core_view(peers);
        for other in &self.views {
            view.merge_worst(other);
        }
        view.unlinked = !peers.is_past_startup() && !self.is_used_by_all(peers, &view);
        view
    }

    /// True if every member that is up has begun to use this node. If an orchestrator restarted the next node before
    /// that, those members would be left with too few replicas.
    fn is_used_by_all(&self, peers: &Peers, view: &ClusterView) -> bool {
        let mut up = peers.others().filter(|node| view.of(*node) == PeerStatus::Up);
        up.all(|node| self.users.contains(&node) || self.is_used_by(peers, node))
    }

    /// True if every core of this member uses a link to this node.
    fn is_used_by(&self, peers: &Peers, node: NodeId) -> bool {
        let links = self.views.iter().flat_map(|view| &view.linked_cores);
        let mut cores: Vec<_> = links.filter(|(user, _)| *user == node).map(|(_, core)| *core).collect();
        cores.sort_unstable();
        cores.dedup();
        cores.len() >= peers.cores(node)
    }

    /// Remembers the members that use this node. Otherwise the restart of one would make all recently started nodes
    /// unready at once.
    fn note_users(&mut self, peers: &Peers) {
        if peers.is_past_startup() {
            return;
        }
        // The number of a member's cores is known only after a handshake with it.
        let is_new =
            |node: &NodeId| !self.users.contains(node) && peers.is_linked(*node) && self.is_used_by(peers, *node);
        let new: Vec<NodeId> = peers.others().filter(is_new).collect();
        self.users.extend(new);
    }

    /// Returns this core's current view of the cluster.
    fn core_view(&self, peers: &Peers) -> ClusterView {
        let nodes = (0..peers.peers.len() as u16).map(NodeId);
        let peer_status = |node| match (peers.is_mismatched(node), peers.state(node)) {
            _ if !peers.member_table.others.contains(&node) => PeerStatus::Gone,
            (true, _) => PeerStatus::Mismatch,
            (_, PeerState::Up) => PeerStatus::Up,
            (_, PeerState::Suspect) => PeerStatus::Suspect,
            (_, PeerState::Down) => PeerStatus::Down,
        };
        let epoch = &peers.member_table.epoch;
        let me = self.config.own_name();
        let is_being_removed = epoch.next.as_ref().is_some_and(|next| next.member(me).is_none());
        let is_local = self.default_level == ConsistencyLevel::LocalQuorum;
        ClusterView {
            peers: nodes.map(peer_status).collect(),
            not_member: !self.serving.routes_as_member && !self.serving.is_starting,
            not_routing: !self.serving.routes_as_member,
            leaving: self.serving.routes_as_member && is_being_removed || self.serving.drain_step.is_some(),
            joining: self.serving.state == ServingState::Starting
                || !self.serving.has_probed_peers
                || is_local && self.zone_coverage == ZoneCoverage::Filling,
            filling: peers.member_table.is_spared_while_filled(|node| peers.is_reachable(node)),
            no_local_replicas: is_local && self.serving.routes_as_member && self.zone_coverage == ZoneCoverage::Absent,
            no_quorum: self.is_cut_off(peers)
                || self.serving.routes_as_member
                    && !self.serving.has_met_half
                    && self.replicas_needed() > 1
                    && !is_local,
            refused: matches!(
                self.serving.state,
                ServingState::IdentityRejected(_) | ServingState::Outvoted(_) | ServingState::Upgrading
            ) || self.serving.is_start_refused(),
            skewed: peers.clocks.excessive_skew_ms().is_some() || self.serving.has_no_clock_bound,
            no_clock_bound: self.serving.has_no_clock_bound,
            ahead_tenths: -peers.clocks.offset_ms() / 100,
            linked_cores: Vec::new(),
            unlinked: false,
            has_dirty_slices: Vec::new(),
            owes_slices: false,
        }
    }
}
