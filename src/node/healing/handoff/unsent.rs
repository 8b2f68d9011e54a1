//! Handles hints that are never sent: those that are too old, and those in a corrupt log. Their slices are marked as
//! dirty instead, so that the member is sent the current rows.
//!
//! A tombstone may be purged once it is older than `GC_GRACE`. A hint of about that age may be a write to a key that
//! was deleted since, and replaying it would bring the key back.
//!
//! If this node is not a replica of a slice, marking the slice does not help. The member then gets those writes from
//! other replicas, through read repair or anti-entropy.

use super::{Flight, Healing};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::base::time::millis;
use crate::base::version::Version;
use crate::node::counters::Metric;
use crate::node::healing::hint_log::Damaged;
use crate::node::healing::hint_row::Hint;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;

/// Returns the lowest version of a hint that is still sent, which is nine tenths of `GC_GRACE` old. The margin to the
/// tombstones that may have been purged allows for clock skew, and lets the member receive all newer hints before the
/// next tombstone is purged.
pub(super) fn oldest_hint(shards: &Shards, members: &Membership) -> Version {
    let grace = members.config.gc_grace;
    let age_max = millis(grace - grace / 10);
    Version::at_ms(shards.wall_ms.saturating_sub(age_max))
}

impl Healing {
    /// Drops hints that are too old to be sent. Their slices are marked as dirty, and the hints are removed from the
    /// log once that is durable.
    pub(super) fn leave_out(
        &mut self,
        shards: &Shards,
        members: &Membership,
        of: (usize, NodeId),
        hints: Vec<Hint>,
    ) {
        let own = of.1 == members.config.me;
        let count = hints.len() as u64;
        shards.counters.add(Metric::HintsDropped, count);
        let owed = self.owed(of);
        for hint in &hints {
            owed.mark(Slice::of(KeyHash::of(&hint.key).token()), own);
        }
        if own {
            return self.forget(&shards.rt, of, hints);
        }
        let noted = false;
        owed.flight = Flight::Outdated { hints, noted };
        self.save_marks(&shards.rt, of);
    }

    /// Replaces the corrupt hint log of a shard with a new one, and marks all slices for which it may have held hints
    /// as dirty.
    pub(super) fn lose_hints(&mut self, members: &Membership, at: usize, damaged: &Damaged) {
        let hints = &mut self.hints[at];
        if !hints.log.begin_anew(damaged) {
            return;
        }
        for (at, owed) in hints.owed.iter_mut().enumerate() {
            let node = NodeId(at as u16);
            let slices = match node == members.config.me {
                true => Slices::NONE,
                false => members.shared_slices(node),
            };
            owed.machine.lose_log(&slices);
            owed.unsaved = true;
        }
    }
}
