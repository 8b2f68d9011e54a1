//! Determines which keys of a cluster are covered by a set of data directories or backups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::base::slices::{Slice, Slices};
use crate::cluster::majority;
use crate::data_dir::member_list::MemberList;

/// The coverage that the given directories of one cluster have together.
pub(in crate::cli) struct Coverage {
    /// All members in the member lists of these directories.
    members: BTreeSet<String>,
    /// The members whose directories were given, each with the slices of which it holds a complete replica.
    present: BTreeMap<String, Slices>,
    /// The highest replication factor in these lists.
    replication_factor: u16,
    /// The slices that at least one directory replicates, completely or not.
    replicated: Slices,
}

impl Coverage {
    /// Returns the coverage of each cluster among `dirs`. Directories belong to the same cluster if their member lists
    /// overlap. A standalone node gets no entry. The error names a file that cannot be read.
    pub(in crate::cli) fn of_clusters<'a>(dirs: impl IntoIterator<Item = &'a Path>) -> Result<Vec<Coverage>, String> {
        let mut clusters: Vec<Coverage> = Vec::new();
        for dir in dirs {
            let Some(mut merged) = Coverage::of_dir(dir)? else {
                continue;
            };
            clusters.retain(|other| {
                let is_disjoint = other.members.is_disjoint(&merged.members);
                if !is_disjoint {
                    merged.members.extend(other.members.iter().cloned());
                    for (name, slices) in &other.present {
                        merged.present.entry(name.clone()).or_default().union(slices);
                    }
                    merged.replication_factor = merged.replication_factor.max(other.replication_factor);
                    merged.replicated.union(&other.replicated);
                }
                is_disjoint
            });
            clusters.push(merged);
        }
        Ok(clusters)
    }

    fn of_dir(dir: &Path) -> Result<Option<Coverage>, String> {
        let Some(list) = MemberList::read(dir)? else {
            return Ok(None);
        };
        let replicated = list.replicated();
        let mut slices = replicated.clone();
        slices.subtract(&list.missing);
        Ok(Some(Coverage {
            members: list.names().into_iter().collect(),
            replication_factor: list.topology.replication_factor() as u16,
            present: list.me.map(|me| (me, slices)).into_iter().collect(),
            replicated,
        }))
    }

    /// Returns the slices that the member in `dir` does not replicate. Returns `None` if it is not a member.
    pub(in crate::cli) fn foreign_slices(dir: &Path) -> Option<Slices> {
        let own = Coverage::of_dir(dir).ok()?.filter(|own| !own.present.is_empty())?;
        let mut slices = Slices::ALL;
        slices.subtract(&own.replicated);
        Some(slices)
    }

    /// Returns the slices that other directories replicate, and `dir` does not. Returns `None` if `dir` belongs to
    /// another cluster.
    pub(in crate::cli) fn slices_of_others(&self, dir: &Path) -> Option<Slices> {
        let own = Coverage::of_dir(dir).ok()?.filter(|own| own.members.is_subset(&self.members))?;
        Some(Slice::all().filter(|slice| self.replicas(*slice) > 0 && own.replicas(*slice) == 0).collect())
    }

    /// True if the directories are a majority of the replicas of each of these slices, or those of all members. They
    /// then have every write that a majority has acknowledged.
    pub(in crate::cli) fn has_majorities(&self, slices: &Slices) -> bool {
        let needed = usize::from(majority(self.replication_factor));
        self.absent().is_empty() || slices.iter().all(|slice| self.replicas(slice) >= needed)
    }

    /// Counts the members whose directories hold a complete replica of the slice.
    fn replicas(&self, slice: Slice) -> usize {
        self.present.values().filter(|slices| slices.contains(slice)).count()
    }

    /// Returns the members whose directories were not given.
    pub(in crate::cli) fn absent(&self) -> Vec<&str> {
        let absent = self.members.iter().filter(|name| !self.present.contains_key(*name));
        absent.map(String::as_str).collect()
    }

    /// Formats the share of members that are present, such as "2 of 3 members".
    pub(in crate::cli) fn share(&self) -> String {
        format!("{} of {} members", self.present.len(), self.members.len())
    }
}
