//! Tracks bootstrapping replicas, by driving `cluster::catchup`. A replica that is still being sent its rows does not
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
//! what it waits for in `MEMBERS` (`members_file`) before the members that it waits for count as met.
//!
//! A bootstrapping replica counts towards W as usual, because the rows that it lacks are old, and W only guarantees
//! that new rows are on W disks. A read asks R complete replicas, which see every write that any R replicas would see
//! (`cluster::read`).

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

/// How long scans prefer other replicas to one with corrupt data. After that, a scan finds out whether the corruption
/// remains.
const SPARED_FOR: Duration = Duration::from_secs(30);

impl Peers {
    /// Handles a member's report of whether it has dirty slices to send to this node. `None` means that the member does
    /// not know yet.
    pub(super) fn told(&mut self, node: NodeId, owes: Option<bool>) {
        let lacked = self.catch_up.lacking().is_some();
        if owes.is_some_and(|owes| self.catch_up.on(node, owes)) {
            self.word_taken(node, lacked);
        }
    }

    /// Handles a member's report that it has accepted this node's data directory as a replacement for another.
    pub(super) fn told_replaced(&mut self, node: NodeId) {
        let lacked = self.catch_up.lacking().is_some();
        if self.catch_up.on_replaced() {
            self.word_taken(node, lacked);
        }
    }

    /// Reacts to a report that has changed the bootstrap state: schedules a write of `MEMBERS`, logs the start or end
    /// of bootstrapping, and updates the serving state. `lacked` says whether the local replica was incomplete before
    /// the report.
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

    /// Returns the input for planning a scan: the state and the missing slices of each node, in the order of
    /// [`NodeId`]. A node that scans avoid because of corruption counts as `Suspect`, even if it is this node. It
    /// remains usable, because the corruption may lie outside the scanned range or may have been repaired.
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

    /// Makes scans prefer other replicas to `node` for a while, because it has corrupt data somewhere. `node` may be
    /// this node.
    pub(crate) fn spare_scans(&mut self, node: NodeId) {
        self.peers[node.index()].spared_until = self.rt.now() + SPARED_FOR;
    }
}

impl Membership {
    /// Plans a scan: chooses which members read which slices, so that each slice is read from enough replicas in each
    /// configuration. Members for which `is_barred` returns true are not used.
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

    /// True if the replica of `slice` on `node`, which may be this node, is incomplete.
    pub(crate) fn is_partial(&self, slice: Slice, node: NodeId) -> bool {
        if node == self.config.me {
            return self.peers.catch_up.lacks(slice) || self.is_untold();
        }
        let lacks = &self.peers.peers[node.index()].lacks;
        lacks.as_ref().is_some_and(|lacks| lacks.contains(slice))
    }

    /// True if this node cannot know yet which slices it is missing: its data directory is new, and some member rejects
    /// it or has not reported. A member that has accepted the directory and has nothing to send cannot tell what other
    /// members have.
    fn is_untold(&self) -> bool {
        self.peers.standing != Standing::Good && self.peers.catch_up.is_fresh()
    }

    /// Fills `out` with the replicas for a read, like [`Membership::targets`], except that other members with an
    /// incomplete replica count as `Down`. Returns their number, and whether the local replica is incomplete.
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

    /// Returns whether any shard of this node has dirty slices to send to the member. The result is `None` if no core
    /// is known to have any, but some core has not reported yet.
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

    /// Builds the response to a ping from the member called `name`. `wall_ms` is the wall clock of this iteration of
    /// the event loop.
    pub(crate) fn pong(&self, name: &str, wall_ms: u64) -> Message<'static> {
        let asks = self.peers.roster.find(name);
        let lacking = self.peers.catch_up.lacking();
        Message::Pong {
            wall_ms,
            owes: asks.and_then(|node| self.owes(node)),
            lacks: lacking.cloned().map(Box::new),
        }
    }

    /// True if this node may answer reads from the member called `name`. It may once that member has reported whether
    /// it has rows to send to this node.
    pub(crate) fn may_answer(&self, name: &str) -> bool {
        let asks = self.peers.roster.find(name);
        asks.is_none_or(|node| self.peers.catch_up.debt(node) != Debt::Unheard)
    }

    /// True if the local replica of any of these slices is incomplete, so that a peer must ask another replica.
    pub(crate) fn is_partial_in(&self, slices: &Slices) -> bool {
        let lacking = self.peers.catch_up.lacking();
        lacking.is_some_and(|lacking| lacking.meets(slices)) || self.is_untold()
    }
}
