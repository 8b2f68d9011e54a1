//! Stops this node from serving when its data directory turns out to be rolled back. A peer reveals that in its
//! handshake, either by the generation that it has seen (`rollback_guard`) or by the tombstones that it has
//! purged (`peer::purging`).

use std::rc::Rc;

use super::Membership;
use super::member_table::Role;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::time::show_time;
use crate::node::peer::link::state::Handshake;
use crate::node::peer::log_messages::LogLine;
use crate::node::shared::cluster_view::RollbackState;
use crate::node::shared::purge_status::PurgeState;

impl Membership {
    /// Adopts the rollback state that core 0 has determined.
    pub(crate) fn set_rollback_state(&mut self, state: RollbackState) {
        self.rollback_guard.state = state;
        self.stop_serving_if_rolled_back();
    }

    /// True if the data directory was rolled back, as shown by the generation counter or by the tombstones that peers
    /// have purged.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rollback_guard.state.is_rolled_back || self.purge.stored.outdated
    }

    /// Returns true if the handshake response of the authenticated peer `name` shows that this node's data directory
    /// was rolled back. In that case the node stops serving.
    pub(super) fn detect_rollback(&mut self, name: &str, handshake: &Handshake) -> bool {
        let is_behind = self.rollback_guard.is_behind(&self.peers, handshake.seen_generation);
        let is_outdated = self.may_lack_purged_tombstones(handshake.purged_ms);
        let known = (self.rollback_guard.state, self.purge.stored.outdated);
        if is_behind {
            self.rollback_guard.declare_rollback(&self.peers, name);
        }
        if is_outdated {
            self.declare_outdated(name, handshake.purged_ms);
        }
        if known != (self.rollback_guard.state, self.purge.stored.outdated) {
            self.stop_serving_if_rolled_back();
        }
        is_behind || is_outdated
    }

    /// Adopts the purge state that core 0 has decided.
    pub(crate) fn adopt_purge_state(&mut self, state: PurgeState) {
        self.purge = state;
        self.stop_serving_if_rolled_back();
    }

    /// True if a peer that has purged up to `purged_ms` may have dropped tombstones that this data directory has never
    /// received.
    pub(super) fn may_lack_purged_tombstones(&self, purged_ms: u64) -> bool {
        self.purge.stored.age_ms() < purged_ms
            && !self.purge.started_empty
            && self.peers.member_table.epoch.list.replication_factor() > 1
            && !bugs::is_active(Bug::OutdatedServes)
    }

    /// Stops serving permanently, because `peer` has purged tombstones that this data directory may lack. It has an
    /// effect only on core 0, because the watermarks of another core may be behind those that core 0 has reported.
    fn declare_outdated(&mut self, peer: &str, purged_ms: u64) {
        if self.rt.core() != 0 || self.purge.stored.outdated {
            return;
        }
        self.peers.log_lines(&[LogLine::Warn(format!(
            "{peer} has purged tombstones up to {}, but this data directory is only known to have those up to {}; it \
             could bring deleted keys back, so it neither serves nor sends its rows; to refill it, start it with an \
             empty -dir, then run kvstore cluster replace {}",
            show_time(purged_ms),
            show_time(self.purge.stored.age_ms()),
            self.config.own_name()
        ))]);
        self.purge.stored.outdated = true;
    }

    /// Gives up the role of a member if the data directory was rolled back.
    fn stop_serving_if_rolled_back(&mut self) {
        if self.is_rolled_back() && self.peers.member_table.role == Role::Member {
            self.set_epoch(&Rc::clone(&self.peers.member_table.epoch), Role::RolledBack);
        }
    }
}
