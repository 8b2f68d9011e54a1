//! Drives `cluster::catchup`: a copy whose rows are still on their way to it does not count towards the R of a read.
//!
//! ```text
//!  here: marks of what this node has to send ─▶ View, to all cores ─▶ Pong: owes ─▶ there: CatchUp ─▶ MEMBERS
//!  there: what its copy lacks ─▶ Pong: lacks ─▶ here: not asked for that        ─▶ reads go to other replicas
//! ```
//!
//! Nothing depends on one message that must arrive: each answer to a ping says how things stand, so either side may
//! stop and start again at any time. The sender's marks are on its disk until everything is acknowledged, and what this
//! node waits for is in `MEMBERS` (`members_file`) before the members it waits for count as met.
//!
//! Writes count as always: what a copy lacks is old, and W promises that new rows are on W disks. A read asks R
//! complete replicas, and these meet every write that any R replicas would meet (`cluster::read`).

use std::rc::Rc;
use std::time::Duration;

use super::membership::Membership;
use super::news::Line;
use super::peers::Peers;
use super::standing::Standing;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::catchup::Debt;
use crate::cluster::cover::{NoCover, Stream};
use crate::cluster::quorum::Need;
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::node::sight::View;
use crate::wire::message::Message;

/// How long scans prefer other copies to one that is damaged. Then one of them finds out whether it still is.
const SPARED_FOR: Duration = Duration::from_secs(30);

impl Peers {
    /// Takes in whether a member has something to send to this node; `None`: it does not know yet.
    pub(super) fn told(&mut self, node: NodeId, owes: Option<bool>) {
        let lacked = self.catch_up.lacking().is_some();
        if owes.is_some_and(|owes| self.catch_up.on(node, owes)) {
            self.word_taken(node, lacked);
        }
    }

    /// Takes in that a member has accepted this node's data directory in place of another.
    pub(super) fn told_replaced(&mut self, node: NodeId) {
        let lacked = self.catch_up.lacking().is_some();
        if self.catch_up.on_replaced() {
            self.word_taken(node, lacked);
        }
    }

    /// Passes on that a member's word has changed what this copy waits for. `lacked`: it was incomplete before.
    fn word_taken(&mut self, node: NodeId, lacked: bool) {
        self.debts_changed = true;
        let lacks = self.catch_up.lacking().is_some();
        let name = self.roster.name(node);
        match (lacked, lacks) {
            (false, true) => self.tell(&[Line::Info(format!(
                "{name} is sending data that this node lacks; until all of it has arrived, other replicas answer reads"
            ))]),
            (true, false) => {
                let line = "all missing data has arrived; this node answers reads by itself";
                self.tell(&[Line::Info(line.to_owned())]);
            }
            _ => {}
        }
        self.judge_standing();
    }

    /// For a scan: by [`NodeId`], the state of each member and the slices that its copy lacks. One that is spared
    /// counts as Suspect, also this node: its damage may lie elsewhere, or be mended by now.
    pub(crate) fn readers(
        &self,
    ) -> impl Iterator<Item = (PeerState, Option<&Slices>)> + Clone + use<'_> {
        let (nodes, now) = ((0..self.peers.len() as u16).map(NodeId), self.rt.now());
        nodes.map(move |node| {
            let peer = &self.peers[node.index()];
            let lacks = match node == self.config.me {
                true => self.catch_up.lacking(),
                false => peer.lacks.as_deref(),
            };
            match self.state(node) {
                PeerState::Up if peer.spared_until > now => (PeerState::Suspect, lacks),
                state => (state, lacks),
            }
        })
    }

    /// Leaves this member, or this node itself, out of the scans that can do without it, for a while: its copy is damaged
    /// somewhere.
    pub(crate) fn spare_scans(&mut self, node: NodeId) {
        self.peers[node.index()].spared_until = self.rt.now() + SPARED_FOR;
    }
}

impl Membership {
    /// For a scan: who reads which slices, so that each is read often enough by each list. `is_barred`: who is not
    /// asked.
    pub(crate) fn cover(
        &mut self,
        need: Need,
        is_barred: impl Fn(NodeId) -> bool + Clone,
    ) -> Result<Vec<Stream>, NoCover> {
        let (layout, mut all) = (&self.layout, Vec::<Stream>::new());
        for (covers, ring) in self.covers.iter_mut().zip(
            [Some(&layout.ring), layout.next.as_ref()]
                .into_iter()
                .flatten(),
        ) {
            let (is_old, is_barred) = (Rc::ptr_eq(ring, &layout.ring), is_barred.clone());
            let readers = self
                .peers
                .readers()
                .zip(0..)
                .map(move |((state, lacks), at)| {
                    let is_lost = is_old && layout.lost.contains(&NodeId(at));
                    (
                        if is_lost || is_barred(NodeId(at)) {
                            PeerState::Down
                        } else {
                            state
                        },
                        lacks,
                    )
                });
            for stream in covers.of(usize::from(need.among(ring.copies())), readers)? {
                match all.iter_mut().find(|known| known.node == stream.node) {
                    Some(known) => known.slices.union(&stream.slices),
                    None => all.push(stream.clone()),
                }
            }
        }
        Ok(all)
    }

    /// Whether a member's copy of a slice, or this node's own, is incomplete.
    pub(crate) fn is_partial(&self, slice: Slice, node: NodeId) -> bool {
        if node == self.config.me {
            return self.peers.catch_up.lacks(slice) || self.is_untold();
        }
        let lacks = &self.peers.peers[node.index()].lacks;
        lacks.as_ref().is_some_and(|lacks| lacks.contains(slice))
    }

    /// Whether this node cannot know yet what its copy lacks: its data directory is new, and some member refuses it or
    /// has not been heard. One that has accepted it and owes it nothing cannot tell what others have for it.
    fn is_untold(&self) -> bool {
        self.peers.standing != Standing::Good && self.peers.catch_up.is_fresh()
    }

    /// As [`Membership::targets`], for a read: other members whose copy is incomplete count as Down. Also returns whether
    /// this node's own copy is incomplete.
    pub(crate) fn readers(&self, slice: Slice, out: &mut [Target; REPLICAS_MAX]) -> (usize, bool) {
        let count = self.targets(slice, out);
        let mut own = false;
        for target in &mut out[..count] {
            if self.is_partial(slice, target.node) {
                match target.node == self.config.me {
                    true => own = true,
                    false => target.state = PeerState::Down,
                }
            }
        }
        (count, own)
    }

    /// Whether shards of this node have marked slices to send to that member; `None`: no core is known to have any, but
    /// some core has not said yet.
    fn owes(&self, node: NodeId) -> Option<bool> {
        let told = |view: &View| view.owing.get(node.index()).copied();
        match self.views.iter().any(|view| told(view) == Some(true)) {
            true => Some(true),
            false => self
                .views
                .iter()
                .all(|view| told(view).is_some())
                .then_some(false),
        }
    }

    /// The answer to a ping of this member. `wall_ms`: the wall clock of this turn.
    pub(crate) fn pong(&self, name: &str, wall_ms: u64) -> Message<'static> {
        let asks = self.peers.roster.find(name);
        let lacking = self.peers.catch_up.lacking();
        Message::Pong {
            wall_ms,
            owes: asks.and_then(|node| self.owes(node)),
            lacks: lacking.cloned().map(Box::new),
        }
    }

    /// Whether reads of this member may be answered: only once it has said whether it owes this node anything.
    pub(crate) fn may_answer(&self, name: &str) -> bool {
        let asks = self.peers.roster.find(name);
        asks.is_none_or(|node| self.peers.catch_up.debt(node) != Debt::Unheard)
    }

    /// Whether this node's own copy of any of these slices is incomplete, so that a peer must ask another replica.
    pub(crate) fn is_partial_in(&self, slices: &Slices) -> bool {
        let lacking = self.peers.catch_up.lacking();
        lacking.is_some_and(|lacking| lacking.meets(slices)) || self.is_untold()
    }
}
