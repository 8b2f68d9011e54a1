//! Combines each core's view of the cluster into the view of the node, which is the worst that any core sees.
//!
//! Each core has its own links and failure detector, so two cores may disagree for seconds. Every core therefore sends
//! its view to all others when it changes, and `/health` reports the combination. What an operator reads then does not
//! depend on which core has accepted the connection.

use super::membership::Membership;
use super::peers::Peers;
use super::standing::Standing;
use crate::base::member::NodeId;
use crate::cluster::PeerState;
use crate::node::mesh::{Kind, Msg, tell_others};
use crate::node::sight::{Sight, View};
use crate::rt::mesh::Port;
use crate::wire::hello::{SPEAKS_CURRENT, SPEAKS_OBSERVE};

impl Membership {
    /// Sends this core's view to the other cores if it has changed. `owing` says for each [`NodeId`] whether this
    /// core's shards have dirty slices to send to that member. `users` lists the members, and their cores, that use a
    /// link to this core.
    pub(crate) fn share_view<'a>(
        &mut self,
        owing: Vec<bool>,
        users: impl Iterator<Item = (&'a str, Option<u16>)>,
        port: &mut Port<Msg>,
    ) {
        let core = self.rt.core();
        let users = users.filter_map(|(name, core)| {
            let node = self.peers.roster.find(name)?;
            Some((node, core))
        });
        let mut users: Vec<_> = match self.peers.is_settled() {
            true => Vec::new(),
            false => users.collect(),
        };
        users.sort_unstable();
        users.dedup();
        let view = View {
            owing,
            users,
            ..self.peers.view()
        };
        if view != self.views[core] {
            self.views[core] = view.clone();
            tell_others(&self.rt, port, || Kind::Saw(view.clone()));
        }
    }

    /// Records the view that another core has sent.
    pub(crate) fn saw(&mut self, core: usize, view: View) {
        if core == 0 {
            self.peers.is_unbounded = view.unbounded;
        }
        self.views[core] = view;
        let mut others = self
            .views
            .iter()
            .enumerate()
            .filter(|(core, _)| *core != self.rt.core());
        self.is_partly_outside = others.any(|(_, view)| view.outside);
    }

    /// Returns the view of the node, which is the worst that any of its cores sees.
    pub(crate) fn view(&self) -> View {
        let mut view = self.peers.view();
        for other in &self.views {
            view.worsen(other);
        }
        view.unlinked = !self.peers.is_settled() && !self.is_used_by_all(&view);
        view
    }

    /// True if every core of every member that is up uses a link to this node. If an orchestrator restarted the next
    /// node before that, those members would be left with too few replicas.
    fn is_used_by_all(&self, view: &View) -> bool {
        let of = |node: NodeId| view.users.iter().filter(move |(user, _)| *user == node);
        let mut up = self
            .peers
            .others()
            .filter(|node| view.of(*node) == Sight::Up);
        up.all(|node| {
            let mut cores: Vec<_> = of(node).map(|(_, core)| *core).collect();
            cores.sort_unstable();
            cores.dedup();
            cores.contains(&None) || cores.len() >= self.peers.cores(node)
        })
    }
}

impl Peers {
    /// True if the protocol version that the member last reported supports status and watch messages.
    pub(crate) fn is_observable(&self, node: NodeId) -> bool {
        self.peers[node.index()].speaks >= Some(SPEAKS_OBSERVE)
    }

    /// True if the protocol version that the member last reported supports membership changes.
    pub(crate) fn knows_epochs(&self, node: NodeId) -> bool {
        self.peers[node.index()].speaks >= Some(SPEAKS_CURRENT)
    }

    /// Returns the last error of a link to the member. It is empty once a link is open.
    pub(crate) fn trouble(&self, node: NodeId) -> &str {
        &self.peers[node.index()].trouble
    }

    /// Returns this core's current view of the cluster.
    fn view(&self) -> View {
        let nodes = (0..self.peers.len() as u16).map(NodeId);
        let sight = |node| match (self.is_mismatched(node), self.state(node)) {
            _ if !self.roster.others.contains(&node) => Sight::Gone,
            (true, _) => Sight::Mismatch,
            (_, PeerState::Up) => Sight::Up,
            (_, PeerState::Suspect) => Sight::Suspect,
            (_, PeerState::Down) => Sight::Down,
        };
        let (epoch, me) = (&self.roster.epoch, self.config.own_name());
        View {
            peers: nodes.map(sight).collect(),
            outside: !self.serves,
            leaving: self.serves
                && epoch
                    .next
                    .as_ref()
                    .is_some_and(|next| next.seat(me).is_none()),
            joining: self.standing == Standing::Unsure || !self.looked_around,
            refused: matches!(self.standing, Standing::Refused(_) | Standing::Outvoted(_)),
            skewed: self.clocks.fenced().is_some() || self.is_unbounded,
            unbounded: self.is_unbounded,
            ahead_tenths: -self.clocks.offset_ms() / 100,
            users: Vec::new(),
            unlinked: false,
            owing: Vec::new(),
        }
    }
}
