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
//! closes the link for the moment. No client is served before core 0 has probed the peers (`peer::membership::serving_state`).

use std::rc::Rc;

use crate::base::injected_bugs;
use crate::base::injected_bugs::Bug;
use crate::base::member::NodeId;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::Link;
use crate::node::peer::log_messages::LogLine;
use crate::node::peer::membership::Membership;
use crate::node::peer::membership::member_table::Role;
use crate::node::shared::cluster_view::RollbackState;
use crate::node::shared::mesh::{Msg, MsgKind, broadcast};
use crate::rt::mesh::Port;
use crate::wire::epochs::Generation;

impl Peers {
    /// Returns the rollback state that is to be written to `CLOCK` next. The generation counter advances only while a
    /// peer is connected. Otherwise a rolled-back node could count past the value that its peers remember, and go
    /// undetected.
    pub(super) fn next_rollback_state(&self) -> RollbackState {
        let is_linked = |node: NodeId| self.peers[node.index()].links.iter().any(Link::is_open);
        let generation = match self.rollback_state.generation {
            _ if !self.others().any(is_linked) => return self.rollback_state,
            Some(generation) => generation.next(),
            None => Generation::first(self.rt.entropy()),
        };
        RollbackState {
            generation: Some(generation),
            ..self.rollback_state
        }
    }

    /// Returns the latest generation that this core has received from the member with this name.
    pub(in crate::node::peer) fn generation_of(&self, name: &str) -> Option<Generation> {
        self.peers
            .get(self.member_table.find(name)?.index())?
            .generation
    }

    /// Records a member's generation, unless a later one is known. Generations can arrive out of order, because the
    /// member's cores send them on separate links.
    pub(in crate::node::peer) fn record_generation(
        &mut self,
        node: NodeId,
        generation: Generation,
    ) {
        let known = &mut self.peers[node.index()].generation;
        if !known.is_some_and(|known| known.is_after(generation)) {
            *known = Some(generation);
        }
    }

    /// True if `seen`, the generation that a peer has seen of this node, is later than the one that this core knows.
    /// With a replication factor of 1 the result is always false, because no other node has better data.
    pub(in crate::node::peer) fn is_behind_generation(&self, seen: Option<Generation>) -> bool {
        let generations = seen.zip(self.rollback_state.generation);
        generations.is_some_and(|(seen, own)| seen.is_after(own))
            && self.member_table.epoch.list.replication_factor() > 1
            && !injected_bugs::is_active(Bug::OldCopyServes)
    }

    /// Declares a rollback, because the authenticated peer `name` has seen a later generation. It has an effect only on
    /// core 0.
    pub(in crate::node::peer) fn declare_rollback(&mut self, name: &str) {
        if self.rt.core() != 0 || self.rollback_state.is_rolled_back {
            return;
        }
        self.log_lines(&[LogLine::Warn(format!(
            "{name} has heard this node in a later state than its data directory has: this is an old copy, and serves \
             nobody; start it with an empty -dir, then kvstore cluster replace {}",
            self.config.own_name()
        ))]);
        self.set_rollback_state(RollbackState {
            is_rolled_back: true,
            ..self.rollback_state
        });
    }

    /// Adopts the rollback state that core 0 has determined.
    pub(crate) fn set_rollback_state(&mut self, rollback_state: RollbackState) {
        self.rollback_state = rollback_state;
        self.stop_serving_if_rolled_back();
    }

    /// True if the data directory was rolled back, as shown by the generation counter or by the tombstones that peers
    /// have purged.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rollback_state.is_rolled_back || self.purge.stored.outdated
    }

    /// Gives up the role of a member if the data directory was rolled back.
    pub(in crate::node::peer) fn stop_serving_if_rolled_back(&mut self) {
        if self.is_rolled_back() && self.member_table.role == Role::Member {
            self.set_epoch(&Rc::clone(&self.member_table.epoch), Role::RolledBack);
        }
    }
}

impl Membership {
    /// On core 0, sends the rollback state to the other cores if it has changed.
    pub(crate) fn share_rollback_state(&mut self, port: &mut Port<Msg>) {
        let rollback_state = self.peers.rollback_state;
        if self.rt.core() == 0
            && std::mem::replace(&mut self.shared_rollback_state, rollback_state) != rollback_state
        {
            broadcast(&self.rt, port, || MsgKind::Rollback(rollback_state));
        }
    }
}
