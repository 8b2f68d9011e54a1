//! Adapts a core's links to a new epoch, and announces the core's epoch watermark on them.
//!
//! - A joining member is connected at once.
//! - The links to a member that has a new disk are closed at once, because responses from the old disk no longer count.
//! - The links to a member that has left stay open until the old epoch is fenced, for the requests that are in flight.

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
    /// Makes `epoch` the source of this core's member table, without changing any link. Returns the members that are
    /// new to this core, including those that have joined again under the same name.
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
            // A member that joined through an epoch got its rows by streaming. If either node is such a member, this
            // node does not wait for dirty slices from the other.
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

    /// Adopts a new epoch while the node runs. It does the same as [`Peers::seat`], and also resets the links to new
    /// and lost members.
    pub(crate) fn adopt(&mut self, net: &mut Net, epoch: &Rc<Epoch>, role: Role) -> Vec<NodeId> {
        let comers = self.seat(epoch, role);
        let lost = epoch.lost.iter().filter_map(|name| self.roster.find(name));
        for node in lost.chain(comers.iter().copied()).collect::<Vec<_>>() {
            self.part(net, node);
        }
        // Reconnect now to every member without a connection, because a rejection may have applied only to the previous
        // epoch.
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

    /// Closes all links to a node and resets its state, except for its address and protocol version.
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

    /// Closes the links to all nodes that are not members in the latest epoch.
    pub(crate) fn part_with_former(&mut self, net: &mut Net) {
        for node in self.roster.nodes() {
            if !self.roster.others.contains(&node) {
                self.part(net, node);
            }
        }
    }

    /// True if there is no need to wait for a link to this member: it is reachable, or its handshake has failed for a
    /// lasting reason.
    pub(crate) fn is_found(&self, node: NodeId) -> bool {
        self.state(node) != PeerState::Down || self.peers[node.index()].has_objected
    }

    /// Announces on all open links that this core has no request of an epoch before `oldest` in flight.
    pub(crate) fn mark(&mut self, oldest: u64) {
        self.oldest = oldest;
        for node in self.roster.nodes() {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                self.mark_link(Spot { node, core });
            }
        }
    }

    /// Queues the epoch watermark on one link, if the link is open. No watermark is sent in epoch 0.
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
