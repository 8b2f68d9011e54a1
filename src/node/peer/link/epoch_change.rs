//! Adapts a core's links to a new epoch, and announces the core's epoch watermark on them.
//!
//! - A joining member is connected at once.
//! - The links to a member that has a new disk are closed at once, because responses from the old disk no longer count.
//! - The links to a member that has left stay open until the old epoch is fenced, for the requests that are in flight.

use std::rc::Rc;

use super::peers::Peers;
use super::state::{Link, LinkId, Peer};
use crate::base::member::NodeId;
use crate::cluster::epoch::Epoch;
use crate::cluster::formation::Role;
use crate::rt::net::Net;
use crate::wire::protocol::Message;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::frame;

impl Peers {
    /// Makes `epoch` the source of this core's member table, without changing any link. Returns the members that are
    /// new to this core, including those that have joined again under the same name.
    pub(in crate::node::peer) fn set_epoch(&mut self, epoch: &Rc<Epoch>, role: Role) -> Vec<NodeId> {
        let before = Rc::clone(&self.member_table.epoch);
        let others = Rc::clone(&self.member_table.others);
        let was_member = self.member_table.role == Role::Member;
        self.member_table.adopt(epoch, role);
        self.generations.retain(|directory, _| epoch.members().any(|member| member.node == *directory));
        let now = self.rt.now();
        let me = self.config.me;
        let zone_of = |name: &str| epoch.member(name).map(|member| &member.zone);
        let own_zone = zone_of(self.member_table.name(me));
        let mut joiners = Vec::new();
        for node in self.member_table.nodes().filter(|node| *node != me) {
            let name = self.member_table.name(node);
            if node.index() == self.peers.len() {
                self.peers.push(Peer::new(self.config.addresses.enter(name), now));
                self.detector.add_member(node, now);
            }
            self.latencies.set_member(node, zone_of(name) != own_zone);
            let is_same = before
                .member(name)
                .zip(epoch.member(name))
                .is_some_and(|(old, new)| old.since == new.since && old.matches_directory(&new.node));
            if self.member_table.others.contains(&node) && !(was_member && others.contains(&node) && is_same) {
                joiners.push(node);
            }
        }
        self.clocks.set_members(&self.member_table.others, self.peers.len());
        let has_zone = own_zone.is_some_and(|zone| !zone.is_empty());
        let is_near = |node: &NodeId| has_zone && !self.latencies.is_in_other_zone(*node);
        let zone = self.others().filter(is_near).collect();
        self.clocks.set_zone(zone);
        joiners
    }

    /// Resets the links to the members that the latest epoch has added or declared lost. `joiners` is the result of
    /// [`Peers::set_epoch`].
    pub(in crate::node::peer) fn reset_links(&mut self, net: &mut Net, joiners: &[NodeId]) {
        let lost = self.member_table.epoch.lost.iter().filter_map(|name| self.member_table.find(name));
        for node in lost.chain(joiners.iter().copied()).collect::<Vec<_>>() {
            self.disconnect(net, node);
        }
        // Reconnect now to every member without a connection, because a rejection may have applied only to the previous
        // epoch.
        let now = self.rt.now();
        for node in self.others() {
            if !self.peers[node.index()].links.iter().any(|link| link.state.token().is_some()) {
                self.peers[node.index()].links[0] = Link::new(Some(now));
            }
        }
        self.announce_watermark(self.oldest_epoch);
    }

    /// Closes all links to a node and resets its state, except for its address.
    fn disconnect(&mut self, net: &mut Net, node: NodeId) {
        let now = self.rt.now();
        let peer = &self.peers[node.index()];
        let address = peer.address;
        for token in peer.links.iter().filter_map(|link| link.state.token()).collect::<Vec<_>>() {
            self.close_connection(net, node, token);
        }
        self.peers[node.index()] = Peer::new(address, now);
        self.detector.add_member(node, now);
    }

    /// Closes the links to all nodes that are not members in the latest epoch.
    pub(crate) fn disconnect_former_members(&mut self, net: &mut Net) {
        for node in self.member_table.nodes() {
            if !self.member_table.others.contains(&node) {
                self.disconnect(net, node);
            }
        }
    }

    /// True if there is no need to wait for a link to this member: it is reachable, or its handshake has failed for a
    /// lasting reason.
    pub(crate) fn is_connected_or_rejected(&self, node: NodeId) -> bool {
        self.is_reachable(node) || self.peers[node.index()].has_failed_handshake
    }

    /// Announces on all open links that this core has no request of an epoch before `oldest` in flight.
    pub(crate) fn announce_watermark(&mut self, oldest: u64) {
        self.oldest_epoch = oldest;
        for node in self.member_table.nodes() {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                self.send_watermark(LinkId { node, core });
            }
        }
    }

    /// Queues the epoch watermark on one link, if the link is open.
    pub(super) fn send_watermark(&mut self, link_id: LinkId) {
        let (oldest, newest) = (self.oldest_epoch, self.member_table.epoch.number);
        let link = self.link(link_id);
        if let Some(token) = link.state.token().filter(|_| link.is_open()) {
            frame::put(link.out.tail(), 0, &Message::Epoch(EpochMessage::Watermark { oldest, newest }));
            self.to_flush.push(token);
        }
    }
}
