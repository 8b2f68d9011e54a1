//! How one core sees the cluster, and the view of the node: the worst that any of its cores sees.
//!
//! ```text
//!  core 0 ── Saw(view), when it has changed ──▶ every other core        /health on any core: all views together
//! ```
//!
//! Each core has its own links and failure detector, so two of them may disagree for seconds. With one view for all,
//! what an operator reads does not depend on which core took the connection.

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
    /// Sends this core's view to the other cores if it has changed. `owing`: by [`NodeId`], whether shards of this core
    /// have marked slices to send to that member. `users`: which cores of other members use a link to this core.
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

    /// Takes in the view of another core.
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

    /// The worst that any core of this node sees.
    pub(crate) fn view(&self) -> View {
        let mut view = self.peers.view();
        for other in &self.views {
            view.worsen(other);
        }
        view.unlinked = !self.peers.is_settled() && !self.is_used_by_all(&view);
        view
    }

    /// Whether all cores of the members that are up use this node: an orchestrator that restarts the next node earlier
    /// would leave them with too few replicas.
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
    /// Whether a member knew how to be observed when it was last heard.
    pub(crate) fn is_observable(&self, node: NodeId) -> bool {
        self.peers[node.index()].speaks >= Some(SPEAKS_OBSERVE)
    }

    /// The same for changes of members.
    pub(crate) fn knows_epochs(&self, node: NodeId) -> bool {
        self.peers[node.index()].speaks >= Some(SPEAKS_CURRENT)
    }

    /// What last went wrong with a link to a member; empty once one is open.
    pub(crate) fn trouble(&self, node: NodeId) -> &str {
        &self.peers[node.index()].trouble
    }

    /// How this core sees the cluster now.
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
