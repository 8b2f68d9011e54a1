//! Detects that this node runs on a rolled-back data directory, such as a snapshot of its disk.
//!
//! Such a directory has the identity of the member, but lacks the writes that the member has acknowledged since. It is
//! detected with a generation counter:
//!
//! 1. Core 0 advances the counter and writes it to `CLOCK`. Once it is durable, core 0 passes it to all cores.
//! 2. The cores send it to the peers with each response to a ping, and the peers remember the latest value.
//! 3. The peers report that value back in each handshake. If it is later than the directory's own, the node stops
//!    serving.
//!
//! No generation is sent before it is durable, so a peer that has seen a later one has seen a later state of this
//! directory.
//!
//! Peers remember generations only in memory. Snapshots of all members can therefore be restored together, although
//! they were not taken at the same moment. A detected rollback is recorded in `CLOCK`. Without that file, the node
//! begins a new sequence of generations that no peer knows, so an operator can delete it to make a rolled-back
//! directory serve anyway.
//!
//! Only core 0 declares a rollback. Another core may be one generation behind what the peers have seen, so it only
//! closes the link for the moment. No client is served before core 0 has probed the peers (`peer::standing`).

use std::rc::Rc;

use super::links::Link;
use super::membership::Membership;
use super::news::Line;
use super::peers::Peers;
use super::roster::Role;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::node::mesh::{Kind, Msg, tell_others};
use crate::node::sight::Pulse;
use crate::rt::mesh::Port;
use crate::wire::epochs::Beat;

impl Peers {
    /// Returns the rollback state that is to be written to `CLOCK` next. The generation counter advances only while a
    /// peer is connected. Otherwise a rolled-back node could count past the value that its peers remember, and go
    /// undetected.
    pub(super) fn next_pulse(&self) -> Pulse {
        let is_linked = |node: NodeId| self.peers[node.index()].links.iter().any(Link::is_open);
        let beat = match self.pulse.beat {
            _ if !self.others().any(is_linked) => return self.pulse,
            Some(beat) => beat.next(),
            None => Beat::first(self.rt.entropy()),
        };
        Pulse {
            beat: Some(beat),
            ..self.pulse
        }
    }

    /// Returns the latest generation that this core has received from the member with this name.
    pub(super) fn beat_of(&self, name: &str) -> Option<Beat> {
        self.peers.get(self.roster.find(name)?.index())?.beat
    }

    /// Records a member's generation, unless a later one is known. Generations can arrive out of order, because the
    /// member's cores send them on separate links.
    pub(super) fn hear_beat(&mut self, node: NodeId, beat: Beat) {
        let known = &mut self.peers[node.index()].beat;
        if !known.is_some_and(|known| known.is_after(beat)) {
            *known = Some(beat);
        }
    }

    /// True if `heard`, the generation that a peer has seen of this node, is later than the one that this core knows.
    /// With a replication factor of 1 the result is always false, because no other node has better data.
    pub(super) fn is_behind(&self, heard: Option<Beat>) -> bool {
        let beats = heard.zip(self.pulse.beat);
        beats.is_some_and(|(heard, own)| heard.is_after(own))
            && self.roster.epoch.list.copies() > 1
            && !planted::is(Bug::OldCopyServes)
    }

    /// Declares a rollback, because the authenticated peer `name` has seen a later generation. It has an effect only on
    /// core 0.
    pub(super) fn fall_behind(&mut self, name: &str) {
        if self.rt.core() != 0 || self.pulse.outrun {
            return;
        }
        self.tell(&[Line::Warn(format!(
            "{name} has heard this node in a later state than its data directory has: this is an old copy, and serves \
             nobody; start it with an empty -dir, then kvstore cluster replace {}",
            self.config.own_name()
        ))]);
        self.take_pulse(Pulse {
            outrun: true,
            ..self.pulse
        });
    }

    /// Adopts the rollback state that core 0 has determined.
    pub(crate) fn take_pulse(&mut self, pulse: Pulse) {
        self.pulse = pulse;
        self.step_back_if_old_copy();
    }

    /// True if the data directory was rolled back, as shown by the generation counter or by the tombstones that peers
    /// have purged.
    pub(crate) fn is_old_copy(&self) -> bool {
        self.pulse.outrun || self.purge.stored.outdated
    }

    /// Gives up the role of a member if the data directory was rolled back.
    pub(super) fn step_back_if_old_copy(&mut self) {
        if self.is_old_copy() && self.roster.role == Role::Member {
            self.seat(&Rc::clone(&self.roster.epoch), Role::Stale);
        }
    }
}

impl Membership {
    /// On core 0, sends the rollback state to the other cores if it has changed.
    pub(crate) fn share_pulse(&mut self, port: &mut Port<Msg>) {
        let pulse = self.peers.pulse;
        if self.rt.core() == 0 && std::mem::replace(&mut self.shared_pulse, pulse) != pulse {
            tell_others(&self.rt, port, || Kind::Pulse(pulse));
        }
    }
}
