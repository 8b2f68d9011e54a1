//! Handles hints that are never sent: those that are too old, and those in a corrupt log. Their slices are marked as
//! dirty instead, so that the member is sent the current rows.
//!
//! A tombstone may be purged once it is older than `GC_GRACE`. A hint of about that age may be a write to a key that
//! was deleted since, and replaying it would bring the key back.
//!
//! If this node is not a replica of a slice, that slice is not marked. The member then gets those writes from
//! other replicas, through read repair or anti-entropy.

use super::{InFlight, ReplicaRepair};
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::base::time::millis;
use crate::base::version::Version;
use crate::cluster::hints::Event;
use crate::data_dir::hint_row::Hint;
use crate::node::peer::membership::Membership;
use crate::node::repair::hint_log::Damaged;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;

/// Returns the lowest version of a hint that is still sent, which is nine tenths of `GC_GRACE` old. The margin to the
/// tombstones that may have been purged allows for clock skew, and lets the member receive all newer hints before the
/// next tombstone is purged.
pub(super) fn min_hint_version(now_ms: u64, members: &Membership) -> Version {
    let grace = members.config.gc_grace;
    let age_max = millis(grace - grace / 10);
    Version::at_ms(now_ms.saturating_sub(age_max))
}

impl ReplicaRepair {
    /// Drops hints that are too old to be sent. Their slices are marked as dirty, and the hints are removed from the
    /// log once that is durable.
    ///
    /// A hint that no dirty slice can replace must also be too old by the trusted time. Until it is, or until the wall
    /// clock is corrected, it is neither sent nor dropped.
    pub(super) fn drop_expired_hints(
        &mut self,
        shards: &Shards,
        members: &Membership,
        pair: (usize, NodeId),
        mut hints: Vec<Hint>,
    ) {
        let trusted_from = min_hint_version(shards.shared.trusted_ms(&shards.rt), members);
        let target = self.target_mut(pair);
        let may_drop = |hint: &&Hint| {
            let slice = shards.partitioner().hash(&hint.key).slice();
            hint.entry.version < trusted_from || target.can_send_slice(members, pair.1, slice)
        };
        hints.truncate(hints.iter().take_while(may_drop).count());
        if hints.is_empty() {
            return self.finish_step(shards, pair, Event::Failed);
        }
        let is_local = pair.1 == members.config.me;
        let count = hints.len() as u64;
        shards.counters.add(Metric::HintsDropped, count);
        let target = self.target_mut(pair);
        for hint in &hints {
            target.mark_dirty(members, pair.1, shards.partitioner().hash(&hint.key).slice());
        }
        if is_local {
            return self.remove_hints(&shards.rt, pair, hints);
        }
        // Only a save ends this step, and none is due if this node replicates none of the slices.
        target.unsaved = true;
        let is_in_save = false;
        target.in_flight = InFlight::Expired { hints, is_in_save };
        self.save_dirty_slices(&shards.rt, pair);
    }

    /// Replaces the corrupt hint log of a shard with a new one, and marks all slices for which it may have held hints
    /// as dirty.
    pub(super) fn replace_corrupt_log(&mut self, members: &Membership, shard_index: usize, damaged: &Damaged) {
        let hints = &mut self.hints[shard_index];
        if !hints.log.replace_corrupt(damaged) {
            return;
        }
        for (node_index, target) in hints.targets.iter_mut().enumerate() {
            let node = NodeId(node_index as u16);
            let slices = if node == members.config.me { Slices::NONE } else { members.shared_slices(node) };
            target.state.on_log_lost(&slices);
            target.unsaved = true;
        }
    }
}
