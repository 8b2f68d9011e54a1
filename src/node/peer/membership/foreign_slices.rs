//! Decides what a start does with rows of slices that this node did not replicate (docs/decisions/0058-stale-rows.md).
//!
//! A former replica hears of no deletions, so its stale rows could bring deleted keys back if it gained their slices.

use super::Membership;
use super::identities::Identities;
use super::members_file::MembersFile;
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::base::time::millis;
use crate::cluster::ring::{Ring, Topology};
use crate::node::peer::purge_file;
use crate::node::peer::small_file::BadFile;
use crate::node::shared::backup_files::Origin;

/// The slices that a start must search for rows, which this node may have although it was not their replica.
#[derive(Default)]
pub(crate) struct ForeignSlices {
    /// The node gains these, and their last replicas will send them. It removes the rows that it has handed over.
    pub replaceable: Slices,
    /// The node gains these, and may have the only copy of their rows.
    pub irreplaceable: Slices,
    /// These belong to other members, but the node may have taken writes for them while it ran without a cluster.
    pub served_alone: Slices,
    /// A value from before this time may have missed a deletion whose tombstone is gone.
    pub purged_ms: u64,
    /// The members that this start adds. Their dirty slices stem from an abandoned list, and may be stale by now.
    pub added_members: Vec<NodeId>,
}

impl ForeignSlices {
    pub(crate) fn gained(&self) -> Slices {
        let mut gained = self.replaceable.clone();
        gained.union(&self.irreplaceable);
        gained
    }
}

impl Membership {
    /// Compares the member list in the settings with the stored ones.
    pub(crate) async fn find_foreign_slices(&self, stored: &MembersFile) -> Result<ForeignSlices, BadFile> {
        let mut foreign = ForeignSlices::default();
        let Some((last_list, last_name)) = &stored.last_start else {
            return Ok(foreign);
        };
        if *last_list == self.config.topology && last_name == self.config.own_name() && !stored.ran_alone {
            return Ok(foreign);
        }
        // `PURGE` does not record what was purged by age alone, and `GC_GRACE` may have been shorter than it is now.
        let recorded_ms = purge_file::read(&self.rt, &self.dir).await?.unwrap_or_default().purged_ms;
        let by_age_ms = self.rt.wall_ms().saturating_sub(millis(self.config.gc_grace));
        foreign.purged_ms = recorded_ms.max(by_age_ms);
        let own = self.placement.slices_of(self.config.me);
        if stored.ran_alone {
            foreign.served_alone = Slice::all().filter(|slice| !own.contains(*slice)).collect();
        }
        let Some(confirmed) = stored.last_confirmed() else {
            return Ok(foreign);
        };
        let Some(before) = Topology::of_fields(&confirmed.topology) else {
            return Ok(foreign);
        };
        let is_added = |name: &str| before.find(name).is_none() && last_list.find(name).is_none();
        foreign.added_members =
            self.peers.others().filter(|node| is_added(self.peers.member_table.name(*node))).collect();
        let mut gained = own;
        gained.subtract(&slices_of(&before, |name| name == confirmed.me));
        // The last start has searched its slices, and other members may have sent their rows since.
        gained.subtract(&slices_of(last_list, |name| name == last_name));
        gained.subtract(confirmed.leftovers.given_up_since(self.recent_ms().max(foreign.purged_ms)));
        gained.subtract(&self.unsent_in_backup(stored));
        if self.restored_from(stored).is_none() {
            // A name that was never met, such as a mistyped one, has taken neither rows nor deletions.
            gained.intersect(&slices_of(&before, |name| stored.identities.has_met(name)));
        } else if bugs::is_active(Bug::StaleRowsRestored) {
            return Ok(foreign);
        }
        if !stored.ran_alone && !bugs::is_active(Bug::StaleRowsRefused) {
            foreign.replaceable = self.slices_with_sender(stored, &before);
            foreign.replaceable.intersect(&gained);
        }
        gained.subtract(&foreign.replaceable);
        gained.subtract(confirmed.leftovers.given_up_since(foreign.purged_ms));
        foreign.irreplaceable = gained;
        Ok(foreign)
    }

    /// Returns the slices of which a replica under the list `before` is still a member, and has its rows.
    fn slices_with_sender(&self, stored: &MembersFile, before: &Topology) -> Slices {
        let now = &self.config.topology;
        let remains = |name: &str| {
            now.find(name).is_some_and(|node| node != self.config.me && !self.config.accept.contains(&node))
        };
        let Some(origin) = self.restored_from(stored) else {
            return slices_of(before, |name| remains(name) && stored.identities.has_met(name));
        };
        // Restored members may have other names, so they are counted.
        let omitted = before.members().len().saturating_sub(now.members().len());
        if omitted + origin.missing.len() < before.replication_factor() {
            return Slices::ALL;
        }
        slices_of(before, |name| remains(name) && !origin.missing.iter().any(|missing| missing == name))
    }

    /// Returns the backup from which the directory was restored, unless it has met a member since.
    fn restored_from(&self, stored: &MembersFile) -> Option<&Origin> {
        self.origin.as_ref().filter(|_| stored.last_start.is_some() && stored.identities == Identities::default())
    }

    /// Returns the slices whose hand-over a newly restored member must resume.
    pub(super) fn unsent_in_backup(&self, stored: &MembersFile) -> Slices {
        self.restored_from(stored).and_then(|origin| origin.unsent.as_deref().cloned()).unwrap_or_default()
    }

    /// Returns the time since which a slice must have been given up if its rows are to be used again. The other half of
    /// `GC_GRACE` is left for sending the tombstones.
    pub(super) fn recent_ms(&self) -> u64 {
        self.rt.wall_ms().saturating_sub(millis(self.config.gc_grace / 2))
    }
}

/// Returns the slices that have a replica whose name `is_chosen` accepts.
fn slices_of(list: &Topology, is_chosen: impl Fn(&str) -> bool) -> Slices {
    let chosen: Vec<bool> = list.members().iter().map(|member| is_chosen(&member.name)).collect();
    let ring = Ring::new(list);
    Slice::all().filter(|slice| ring.replicas(*slice).iter().any(|node| chosen[node.index()])).collect()
}
