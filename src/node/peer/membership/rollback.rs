//! Stops this node from serving when its data directory turns out to be rolled back (`peer::rollback_guard`).

use std::rc::Rc;

use super::Membership;
use crate::cluster::formation::Role;
use crate::node::peer::link::peers::Peers;
use crate::node::shared::cluster_view::RollbackState;

impl Membership {
    /// Adopts the rollback state that core 0 has determined.
    pub(crate) fn set_rollback_state(&mut self, peers: &mut Peers, state: RollbackState) {
        self.rollback_guard.state = state;
        self.stop_serving_if_rolled_back(peers);
    }

    /// Gives up the role of a member if the data directory was rolled back.
    pub(in crate::node::peer) fn stop_serving_if_rolled_back(&mut self, peers: &mut Peers) {
        if self.rollback_guard.is_rolled_back() && peers.member_table.role == Role::Member {
            self.set_epoch(peers, &Rc::clone(&peers.member_table.epoch), Role::RolledBack);
        }
    }
}
