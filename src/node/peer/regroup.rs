//! What becomes of a core's links when it hears of a new epoch.
//!
//! ```text
//!  who comes            is dialled at once
//!  who has a new disk   loses its links at once: what the old disk says counts no more
//!  who has left         keeps them until the door closes, for the requests under way
//! ```

use std::rc::Rc;

use super::links::{Link, Peer, Spot};
use super::peers::Peers;
use super::roster::Role;
use crate::base::member::NodeId;
use crate::cluster::PeerState;
use crate::cluster::epoch::Epoch;
use crate::rt::net::Net;
use crate::wire::epochs::Epochs;
use crate::wire::frame;
use crate::wire::hello::SPEAKS_CURRENT;
use crate::wire::message::Message;

impl Peers {
    /// Makes this the epoch by which members are known. Returns those with whom this core has had no links so far.
    pub(super) fn seat(&mut self, epoch: &Rc<Epoch>, role: Role) -> Vec<NodeId> {
        let (before, others) = (
            Rc::clone(&self.roster.epoch),
            Rc::clone(&self.roster.others),
        );
        self.roster.adopt(epoch, role);
        let (now, me) = (self.rt.now(), self.config.me);
        let mut comers = Vec::new();
        for node in self.roster.nodes().filter(|node| *node != me) {
            let name = self.roster.name(node);
            if node.index() == self.peers.len() {
                self.peers
                    .push(Peer::new(self.config.addresses.enter(name), now));
                self.detector.welcome(node, now);
                self.catch_up.release(node);
            }
            let since = |epoch: &Epoch| epoch.seat(name).map(|seat| seat.since);
            if self.roster.others.contains(&node)
                && (!others.contains(&node) || since(&before) != since(epoch))
            {
                comers.push(node);
            }
            // Members that came by an epoch were filled by a hand-over, and are owed nothing in the other way.
            let came = self.roster.own_seat().is_some_and(|seat| seat.since > 0);
            if epoch.number > 0 && (came || since(epoch) != Some(0)) {
                self.catch_up.release(node);
            }
            if epoch.number > 0 {
                self.peers[node.index()].speaks = Some(SPEAKS_CURRENT);
            }
        }
        self.clocks.regroup(&self.roster.others, self.peers.len());
        self.is_confirmed |= epoch.number > 0;
        self.serves &= role == Role::Member;
        self.judge_standing();
        comers
    }

    /// The same while the node runs.
    pub(crate) fn adopt(&mut self, net: &mut Net, epoch: &Rc<Epoch>, role: Role) -> Vec<NodeId> {
        let comers = self.seat(epoch, role);
        let lost = epoch.lost.iter().filter_map(|name| self.roster.find(name));
        for node in lost.chain(comers.iter().copied()).collect::<Vec<_>>() {
            self.part(net, node);
        }
        // A refusal may have been for the epoch before.
        let now = self.rt.now();
        for node in self.others() {
            if !self.peers[node.index()]
                .links
                .iter()
                .any(|link| link.phase.token().is_some())
            {
                self.peers[node.index()].links[0] = Link::new(Some(now));
            }
        }
        self.debts_changed = true;
        self.mark(self.oldest);
        self.judge_standing();
        comers
    }

    /// Ends the links to a member, and forgets what it has said.
    fn part(&mut self, net: &mut Net, node: NodeId) {
        let (now, peer) = (self.rt.now(), &self.peers[node.index()]);
        let (address, speaks) = (peer.address, peer.speaks);
        for token in peer
            .links
            .iter()
            .filter_map(|link| link.phase.token())
            .collect::<Vec<_>>()
        {
            self.hang_up(net, node, token);
        }
        self.peers[node.index()] = Peer {
            speaks,
            ..Peer::new(address, now)
        };
        self.detector.welcome(node, now);
    }

    pub(crate) fn part_with_former(&mut self, net: &mut Net) {
        for node in self.roster.nodes() {
            if !self.roster.others.contains(&node) {
                self.part(net, node);
            }
        }
    }

    /// Whether this member can be asked, or need not be waited for.
    pub(crate) fn is_found(&self, node: NodeId) -> bool {
        self.state(node) != PeerState::Down || self.peers[node.index()].has_objected
    }

    /// Tells all that this core has no request of an epoch before `oldest` under way.
    pub(crate) fn mark(&mut self, oldest: u64) {
        self.oldest = oldest;
        for node in self.roster.nodes() {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                self.mark_link(Spot { node, core });
            }
        }
    }

    pub(super) fn mark_link(&mut self, spot: Spot) {
        let (oldest, newest) = (self.oldest, self.roster.epoch.number);
        let link = self.link(spot);
        if let Some(token) = link.phase.token().filter(|_| link.is_open() && newest > 0) {
            frame::put(
                link.out.end(),
                0,
                &Message::Epochs(Epochs::Mark { oldest, newest }),
            );
            self.dirty.push(token);
        }
    }
}
