//! Detects that this node runs on a rolled-back data directory, such as a snapshot of its disk.
//!
//! Such a directory has the identity of the member, but lacks the writes that the member has acknowledged since. It is
//! detected with a generation counter:
//!
//! 1. Core 0 advances the counter and writes it to `CLOCK`. Once it is durable, core 0 passes it to all cores.
//! 2. The cores send it to the peers with each response to a ping, and the peers keep the latest value in their
//!    own `CLOCK`.
//! 3. The peers report that value back in each handshake. If it is later than the directory's own, or one that the
//!    directory has skipped (`peer::skipped_generations`), the node stops serving.
//!
//! No generation is sent before it is durable, so a peer that has seen a later one has seen a later state of this
//! directory.
//!
//! A new cluster forgets all generations, so snapshots of all members serve again after `-reform`.
//!
//! A detected rollback is recorded in `CLOCK`. Without that file, the node begins a new sequence of generations that no
//! peer knows, so an operator can delete it to make a rolled-back directory serve anyway.
//!
//! A directory is also unusable if it is outdated: a peer says in its handshake that it has purged tombstones which the
//! directory has never received (`peer::purging`).
//!
//! Only core 0 declares a rollback. Another core may be one generation behind what the peers have seen, so it only
//! closes the link for the moment. No client is served before core 0 has probed the peers
//! (`peer::membership::serving_state`).

use super::skipped_generations::SkippedGenerations;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::time::show_time;
use crate::cluster::change::START_EMPTY;
use crate::cluster::formation::Role;
use crate::node::messages::mesh::{Msg, MsgKind, broadcast};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::Handshake;
use crate::node::peer::log_messages::LogLine;
use crate::node::shared::cluster_view::RollbackState;
use crate::rt::Rt;
use crate::rt::mesh::Port;
use crate::wire::epochs::Generation;

/// What one core compares in handshakes to detect a rollback of the data directory.
#[derive(Default)]
pub(crate) struct RollbackGuard {
    /// The generation counter, as far as it is durable and this core has been notified of it, and whether it has
    /// revealed a rollback.
    pub state: RollbackState,
    /// The state that was last sent to the other cores.
    shared: RollbackState,
    /// Only core 0 knows these.
    pub(super) skipped: SkippedGenerations,
    pub(super) tombstones: TombstoneHistory,
    /// The latest time up to which a peer has purged tombstones, according to its handshake.
    pub(super) peers_purged_ms: u64,
}

/// Which tombstones the data directory has had, according to its durable watermarks.
#[derive(Clone, Copy, Default)]
pub(super) struct TombstoneHistory {
    /// The time up to which the directory is assumed to have received all tombstones.
    pub age_ms: u64,
    /// The time up to which this node may have purged tombstones.
    pub purged_ms: u64,
    /// True if the directory held no rows when this process started, so that it cannot be outdated.
    pub started_empty: bool,
    /// True if a peer has purged tombstones that the directory may lack.
    pub is_outdated: bool,
}

impl RollbackGuard {
    /// True if the data directory was rolled back, as shown by the generation counter or by the tombstones that peers
    /// have purged.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.state.is_rolled_back || self.tombstones.is_outdated
    }

    /// Returns the time up to which the directory has all tombstones, and that up to which it may have purged them.
    pub(crate) fn tombstone_times_ms(&self) -> (u64, u64) {
        let TombstoneHistory { age_ms, purged_ms, started_empty, .. } = self.tombstones;
        (if started_empty { u64::MAX } else { age_ms }, purged_ms)
    }

    /// Returns true if the handshake response of the authenticated peer `name` shows a rollback. Core 0 then declares
    /// it.
    pub(super) fn check_handshake(&mut self, peers: &Peers, name: &str, handshake: &Handshake) -> bool {
        self.peers_purged_ms = self.peers_purged_ms.max(handshake.purged_ms);
        let is_behind = self.is_behind(peers, handshake.seen_generation);
        let is_outdated = self.may_lack_purged_tombstones(peers, handshake.purged_ms);
        if is_behind {
            self.declare_rollback(peers, name);
        }
        if is_outdated {
            self.declare_outdated(peers, name, handshake.purged_ms);
        }
        is_behind || is_outdated
    }

    /// Returns the state that is to be written to `CLOCK` next. The generation counter advances only while a peer is
    /// connected, and `has_met_half` of the members. Otherwise a rolled-back node could count past the value that its
    /// peers remember, and go undetected.
    pub(super) fn next_state(&self, peers: &Peers, has_met_half: bool) -> RollbackState {
        let generation = match self.state.generation {
            _ if !has_met_half || !peers.others().any(|node| peers.is_linked(node)) => return self.state,
            Some(generation) => self.skipped.next_after(generation),
            None => Generation::first(peers.rt.entropy()),
        };
        RollbackState { generation: Some(generation), ..self.state }
    }

    /// True if `seen`, the generation that a peer has seen of this node, is later than the one that this core knows,
    /// or was skipped.
    /// With a replication factor of 1 the result is always false, because no other node has better data.
    pub(super) fn is_behind(&self, peers: &Peers, seen: Option<Generation>) -> bool {
        let is_later = |seen: Generation| match self.state.generation {
            Some(own) if own.is_of_same_counter(seen) => seen.is_after(own) || self.skipped.contains(seen),
            _ => self.state.is_first_counter,
        };
        seen.is_some_and(is_later)
            && peers.member_table.role == Role::Member
            && peers.member_table.epoch.list.replication_factor() > 1
            && !bugs::is_active(Bug::OldCopyServes)
    }

    /// True if a peer that has purged up to `purged_ms` may have dropped tombstones that this data directory has never
    /// received.
    pub(super) fn may_lack_purged_tombstones(&self, peers: &Peers, purged_ms: u64) -> bool {
        self.tombstones.age_ms < purged_ms
            && peers.member_table.role == Role::Member
            && !self.tombstones.started_empty
            && peers.member_table.epoch.list.replication_factor() > 1
            && !bugs::is_active(Bug::OutdatedServes)
    }

    /// Declares a rollback, because the authenticated peer `name` has seen a later generation. It has an effect only on
    /// core 0.
    fn declare_rollback(&mut self, peers: &Peers, name: &str) {
        if peers.rt.core() != 0 || self.state.is_rolled_back {
            return;
        }
        peers.log_lines(&[LogLine::Warn(format!(
            "{name} has heard this node in a later state than its data directory has: this is an old copy, and serves \
             nobody; {START_EMPTY}, then kvstore cluster replace {}; if all members were put back to snapshots, start \
             all of them once with -reform",
            peers.config.own_name()
        ))]);
        self.state.is_rolled_back = true;
    }

    /// Declares the data directory outdated, because the peer `name` has purged tombstones that it may lack. It has an
    /// effect only on core 0, because the watermarks of another core may be behind those that core 0 has reported.
    fn declare_outdated(&mut self, peers: &Peers, name: &str, purged_ms: u64) {
        if peers.rt.core() != 0 || self.tombstones.is_outdated {
            return;
        }
        peers.log_lines(&[LogLine::Warn(format!(
            "{name} has purged tombstones up to {}, but this data directory is only known to have those up to {}; it \
             could bring deleted keys back, so it neither serves nor sends its rows; to refill it, \
             {START_EMPTY}, then run kvstore cluster replace {}",
            show_time(purged_ms),
            show_time(self.tombstones.age_ms),
            peers.config.own_name()
        ))]);
        self.tombstones.is_outdated = true;
    }

    /// On core 0, sends the state to the other cores if it has changed.
    pub(crate) fn share(&mut self, rt: &Rt, port: &mut Port<Msg>) {
        let state = self.state;
        if rt.core() == 0 && std::mem::replace(&mut self.shared, state) != state {
            broadcast(rt, port, || MsgKind::Rollback(state));
        }
    }
}
