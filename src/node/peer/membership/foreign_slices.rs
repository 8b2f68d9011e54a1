//! Pure. Collects what a start knows about the slices that this node did not replicate before, for
//! `cluster::rebalance::stale_rows` to decide on their rows.

use super::list_start::{ListStart, slices_of};
use crate::base::bugs::{self, Bug};
use crate::base::slices::{Slice, Slices};
use crate::base::time::millis;
use crate::cluster::rebalance::stale_rows::{self, GivenUp, SliceFacts, Verdict};
use crate::cluster::ring::Topology;
use crate::data_dir::members_file::SettledList;

/// The slices of which this node may have rows although it was not their replica.
#[derive(Default)]
pub(crate) struct ForeignSlices {
    /// This node replicates these now, and did not at its last start.
    gained: Slices,
    /// This node replicated these under the last settled list.
    settled: Slices,
    given_up_within_half_grace: Slices,
    given_up_within_grace: Slices,
    with_sender: Slices,
    /// These belong to other members, but the node may have taken writes for them while it ran without a cluster.
    pub served_alone: Slices,
    /// A value from before this time may have missed a deletion whose tombstone is gone.
    pub purged_ms: u64,
}

impl ForeignSlices {
    /// Compares the member list in the settings with the stored ones. `recorded_purged_ms` is from the file `PURGE`.
    pub(super) fn new(start: &ListStart<'_>, recorded_purged_ms: u64) -> ForeignSlices {
        // `PURGE` does not record what was purged by age alone, and `GC_GRACE` may have been shorter than it is now.
        let by_age_ms = start.now_ms.saturating_sub(millis(start.config.gc_grace));
        let purged_ms = recorded_purged_ms.max(by_age_ms);
        let mut foreign = ForeignSlices { purged_ms, ..ForeignSlices::default() };
        if start.stored.ran_alone {
            foreign.served_alone =
                Slice::all().filter(|slice| !start.ring.is_replica(*slice, start.config.me)).collect();
        }
        // Before any list has settled, no tombstone has been purged.
        let Some(settled) = start.settled_list() else {
            return foreign;
        };
        let Some(before) = Topology::of_fields(&settled.list.topology) else {
            return foreign;
        };
        if settled.is_backup && bugs::is_active(Bug::StaleRowsRestored) {
            return foreign;
        }
        let (last_list, last_name) = start.last_list();
        let leftovers = &settled.list.leftovers;
        foreign.gained = start.change_from(&last_list, &last_name).gained();
        foreign.settled = slices_of(&before, |name| name == settled.list.me);
        foreign.given_up_within_half_grace = leftovers.given_up_since(start.recent_ms().max(purged_ms)).clone();
        foreign.given_up_within_grace = leftovers.given_up_since(purged_ms).clone();
        // The writes that this node has taken alone are on no other member.
        if !start.stored.ran_alone && !bugs::is_active(Bug::StaleRowsRefused) {
            foreign.with_sender = slices_with_sender(start, &settled, &before);
        }
        foreign
    }

    /// Returns the gained slices that get this verdict in a shard, given the slices that the shard owes and those in
    /// which it has values from before `purged_ms`.
    pub(crate) fn with_verdict(&self, verdict: Verdict, owed: &Slices, with_old_values: &Slices) -> Slices {
        let facts = |slice| SliceFacts {
            is_owed: owed.contains(slice),
            given_up: self.given_up(slice),
            has_sender: self.with_sender.contains(slice),
            has_old_values: with_old_values.contains(slice),
        };
        self.gained.iter().filter(|slice| stale_rows::decide(facts(*slice)) == verdict).collect()
    }

    fn given_up(&self, slice: Slice) -> GivenUp {
        if self.settled.contains(slice) {
            GivenUp::SinceSettledList
        } else if self.given_up_within_half_grace.contains(slice) {
            GivenUp::WithinHalfGrace
        } else if self.given_up_within_grace.contains(slice) {
            GivenUp::WithinGrace
        } else {
            GivenUp::Earlier
        }
    }
}

/// Returns the slices of which a replica under the settled list `before` is still a member, and has its rows.
fn slices_with_sender(start: &ListStart<'_>, settled: &SettledList, before: &Topology) -> Slices {
    let Some(origin) = start.origin.filter(|_| settled.is_backup) else {
        // A new name does not count, because it may be a member that has moved or the empty replacement of a lost one.
        return slices_of(before, |name| remains(start, name) && start.stored.identities.has_met(name));
    };
    // Restored members may have other names, so they are counted.
    let omitted = before.members().len().saturating_sub(start.config.topology.members().len());
    if omitted + origin.missing.len() < before.replication_factor() {
        return Slices::ALL;
    }
    slices_of(before, |name| remains(start, name) && !origin.missing.iter().any(|missing| missing == name))
}

/// True if the settings list another member with this name, and it keeps its directory.
fn remains(start: &ListStart<'_>, name: &str) -> bool {
    let config = start.config;
    config.topology.find(name).is_some_and(|node| node != config.me && !config.accept.contains(&node))
}
