//! Pure. The inputs of a start at which the member list in the settings applies, because no vote has replaced it.

use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::base::time::millis;
use crate::cluster::rebalance::Rebalance;
use crate::cluster::ring::{Ring, Topology};
use crate::data_dir::backup::label::Origin;
use crate::data_dir::members_file::{ConfirmedList, MembersFile, SettledList};
use crate::node::peer::config::ClusterSettings;

/// The present settings, and what the data directory records about earlier ones.
pub(super) struct ListStart<'a> {
    pub config: &'a ClusterSettings,
    /// The ring of the list in the settings.
    pub ring: &'a Ring,
    pub stored: &'a MembersFile,
    /// The backup from which the directory was restored, if any.
    pub origin: Option<&'a Origin>,
    pub now_ms: u64,
}

impl ListStart<'_> {
    /// Returns the list of the last start, and this node's name in it.
    pub(super) fn last_list(&self) -> (Topology, String) {
        if let Some(last) = &self.stored.last_start {
            return last.clone();
        }
        let name = self.config.own_name().to_owned();
        if self.has_met_members() {
            // The directory is from a version that did not record the list.
            return (self.config.topology.clone(), name);
        }
        // Either this node ran without a cluster and held all slices, or its directory is new and has nothing to send.
        (self.config.topology.only(self.config.me), name)
    }

    /// True if the settings have another list, or another name for this node, than the last start had.
    pub(super) fn is_changed(&self) -> bool {
        let (list, name) = self.last_list();
        list != self.config.topology || name != self.config.own_name()
    }

    /// Returns the last list whose members this node has all met, or that of its backup. If `MEMBERS` records none, as
    /// after a single node, `-reform` or version 0.13.0, the last confirmed list stands in for it.
    pub(super) fn settled_list(&self) -> Option<SettledList> {
        if let Some(settled) = &self.stored.settled {
            return Some(settled.clone());
        }
        let list = self.stored.last_confirmed()?;
        Some(SettledList { list, left_ms: self.now_ms, is_backup: self.newly_restored().is_some() })
    }

    /// Returns the slices that were provisional under the list of the last start.
    pub(super) fn provisional_slices(&self) -> Slices {
        let mut slices = self.stored.provisional.clone();
        // Version 0.14.0 records only the settled list.
        if let Some(settled) = &self.stored.settled {
            let (last_list, last_name) = self.last_list();
            slices.union(&own_slices(&settled.list));
            slices.subtract(&slices_of(&last_list, |name| name == last_name));
        }
        slices
    }

    /// Returns the slices that a member replicates under the list in the settings.
    pub(super) fn slices_of_member(&self, node: NodeId) -> Slices {
        Slice::all().filter(|slice| self.ring.is_replica(*slice, node)).collect()
    }

    /// Compares the list `before`, in which this node was called `old_name`, with that in the settings.
    pub(super) fn change_from(&self, before: &Topology, old_name: &str) -> Rebalance<'_> {
        Rebalance::new(before, old_name, &self.config.topology, self.ring, self.config.me)
    }

    /// Returns the backup from which the directory was restored, unless it has met a member since.
    pub(super) fn newly_restored(&self) -> Option<&Origin> {
        self.origin.filter(|_| self.stored.last_start.is_some() && !self.has_met_members())
    }

    /// True if the directory is listed with other members for the first time, as far as they can know. It is then
    /// either empty or that of a single node.
    pub(super) fn is_newcomer(&self) -> bool {
        self.is_changed() && !self.stored.identities.has_members() && self.origin.is_none()
    }

    /// Returns the time since which a slice must have been given up if its rows are to be used again. The other half of
    /// `GC_GRACE` is left for sending the tombstones.
    pub(super) fn recent_ms(&self) -> u64 {
        self.now_ms.saturating_sub(millis(self.config.gc_grace / 2))
    }

    fn has_met_members(&self) -> bool {
        !self.stored.identities.is_empty()
    }
}

/// Returns the slices that have a replica under `list` whose name `is_chosen` accepts.
pub(super) fn slices_of(list: &Topology, is_chosen: impl Fn(&str) -> bool) -> Slices {
    let chosen: Vec<bool> = list.members().iter().map(|member| is_chosen(&member.name)).collect();
    let ring = Ring::new(list);
    Slice::all().filter(|slice| ring.replicas(*slice).iter().any(|node| chosen[node.index()])).collect()
}

/// Returns the slices that this node replicated under an earlier list.
pub(super) fn own_slices(list: &ConfirmedList) -> Slices {
    Topology::of_fields(&list.topology).map_or(Slices::NONE, |topology| slices_of(&topology, |name| name == list.me))
}
