//! Reads the file `MEMBERS`, in which releases up to 0.18.0 kept the member list until the first vote, and a backup
//! kept its configuration (docs/internals/cluster-files.md). A node removes it once it has an epoch and all its rows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;

use super::backup::label::Origin;
use super::epoch_file::EpochFile;
use super::{BadFile, read_checksummed, read_or_default};
use crate::base::checksummed;
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::{Slice, Slices};
use crate::cluster::epoch::{Configuration, Epoch, format_node_id};
use crate::cluster::formation::{MemberCopy, OldList};
use crate::cluster::ring::{Ring, Topology};
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "MEMBERS";
/// The last format that was written. Earlier ones have the same layout.
const FORMAT: u32 = 3;

/// The content of `MEMBERS`, as far as it is still needed.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct OldMembers {
    /// The directory of each member that was met, by name. It is all zeros for one that was removed.
    members: BTreeMap<String, String>,
    #[serde(flatten)]
    last: NamedList,
    /// The members that had yet to send the rows of `lacks`.
    owing: Vec<String>,
    /// The slices in which the replica was incomplete.
    pub lacks: Slices,
    /// True if no majority has had the last list. `confirmed` is then the last one that it had.
    unconfirmed: bool,
    confirmed: Option<NamedList>,
    /// The last list whose members have all met, unless that is the last list.
    settled: Option<SettledList>,
    /// The slices that were given up since the settled list.
    provisional: Slices,
    /// True in a backup of a cluster that had voted.
    decided: bool,
    /// True if the directory has taken writes without a cluster since.
    ran_alone: bool,
    /// True if the directory began empty, and has not served.
    awaits_all: bool,
    /// True if the last list has other names than the settled one, and has not taken effect.
    moving: bool,
    group_separator: Option<Partitioner>,
}

/// A member list, and the name of this directory in it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NamedList {
    topology: String,
    me: String,
}

#[derive(Clone, Debug, Deserialize)]
struct SettledList {
    list: NamedList,
    is_backup: bool,
}

/// What the settings and the other files say about the directory.
pub(crate) struct Context<'a> {
    pub node: u128,
    /// The configured replication factor. The file has it only up to the number of members.
    pub n: u16,
    /// The backup that the directory was, if any.
    pub origin: Option<&'a Origin>,
    /// The list and the name in the settings, which apply if the file is too old to have them.
    pub settings: Option<(&'a Topology, &'a str)>,
}

impl NamedList {
    fn parse(&self) -> Option<(Topology, &str)> {
        Some((Topology::of_fields(&self.topology)?, &self.me))
    }
}

impl OldMembers {
    pub(crate) async fn open(rt: &Rt, dir: &Path) -> Result<Option<OldMembers>, BadFile> {
        read_or_default(rt, &dir.join(FILE), |bytes| checksummed::decode(bytes, FORMAT).map(Some)).await
    }

    pub(super) fn read(dir: &Path) -> Result<Option<OldMembers>, String> {
        read_checksummed(&dir.join(FILE))
    }

    /// Returns the list of the last start, and the name of this directory in it.
    pub(super) fn last_list(&self) -> Option<(Topology, &str)> {
        self.last.parse()
    }

    /// Returns the names of the members, including this directory, if it has met any.
    pub(crate) fn names_if_met(&self) -> Vec<&str> {
        let met = self.members.keys().map(String::as_str).filter(|name| self.directory_of(name).is_some());
        let mut names: Vec<&str> = met.collect();
        if !names.is_empty() {
            names.push(&self.last.me);
            names.sort_unstable();
        }
        names
    }

    /// True if the member with this name may still have to send the rows that the replica lacks.
    pub(crate) fn awaits(&self, name: &str) -> bool {
        !self.members.contains_key(name) || self.owing.iter().any(|sender| sender == name)
    }

    /// Fills in what `file` would have if this release had written the directory. A list that the members have served
    /// by becomes epoch 0. Rows of slices that the directory has given up are marked for cleanup.
    pub(crate) fn convert(&self, file: &mut EpochFile, context: &Context<'_>) {
        if file.epoch.is_some() || file.backup.is_some() {
            return;
        }
        let settings = context.settings.filter(|_| !self.members.is_empty());
        let last = self.last.parse().or(settings.map(|(list, me)| (list.clone(), me)));
        let Some((last_list, last_name)) = last else {
            return;
        };
        let settled = self.settled.as_ref().and_then(|settled| settled.list.parse());
        let confirmed = self.confirmed.as_ref().and_then(NamedList::parse);
        let mut current_slices = self.provisional.clone();
        for (list, me) in [&settled, &confirmed].into_iter().flatten().chain([&(last_list.clone(), last_name)]) {
            current_slices.union(&slices_of(list, me));
            file.former.extend(list.members().iter().map(|member| member.name.clone()));
        }
        let met = self.met();
        let copy = self.as_backup(&met, context);
        let was_single_node = copy.is_none() && (met.is_empty() || self.unconfirmed && confirmed.is_none());
        if !was_single_node && !self.ran_alone {
            file.to_clean = Slices::ALL;
            file.to_clean.subtract(&current_slices);
        }
        if copy.is_some() {
            file.backup = copy;
            return;
        }
        let (list, me) = settled.filter(|_| self.moving).unwrap_or((last_list, last_name));
        let directory = |name: &str| if name == me { Some(context.node) } else { self.directory_of(name) };
        let epoch = Epoch::of(list.digest() ^ file.salt, Configuration::of(&list, context.n, directory));
        let has_served = (self.moving || !self.unconfirmed) && !self.awaits_all && !self.ran_alone && !met.is_empty();
        let has_met_all = epoch.members().all(|seat| !seat.node.is_empty());
        let is_unfinished = !met.is_empty() && !(has_served && has_met_all);
        file.old_list = Some(OldList { met, is_unfinished });
        file.epoch = has_served.then_some(epoch);
    }

    /// Returns the directory of a member that was met, and has not been removed.
    fn directory_of(&self, name: &str) -> Option<u128> {
        u128::from_str_radix(self.members.get(name)?, 16).ok().filter(|node| *node != 0)
    }

    fn met(&self) -> BTreeSet<String> {
        self.members.keys().filter_map(|name| self.directory_of(name)).map(format_node_id).collect()
    }

    /// Returns the member of which the directory is a backup, unless it has served since the restore.
    fn as_backup(&self, met: &BTreeSet<String>, context: &Context<'_>) -> Option<MemberCopy> {
        let is_left_out = context.origin.is_none() && self.lacks == Slices::ALL && met.is_empty();
        let (list, me) = match self.settled.as_ref().filter(|settled| settled.is_backup) {
            Some(settled) if met.is_empty() || self.unconfirmed => settled.list.parse()?,
            None if met.is_empty() && (context.origin.is_some() || self.decided || is_left_out) => self.last.parse()?,
            _ => return None,
        };
        let n = context.origin.and_then(|origin| origin.replication).map_or(context.n, |recorded| recorded.in_force.n);
        Some(MemberCopy {
            list: Configuration::of(&list, n, |_| None),
            name: me.to_owned(),
            is_left_out,
            owes_rows: !met.is_empty(),
            group_separator: self.group_separator,
        })
    }
}

/// Returns the slices that the member `me` replicates under `list`.
fn slices_of(list: &Topology, me: &str) -> Slices {
    let ring = Ring::new(list);
    let node = list.find(me);
    Slice::all().filter(|slice| node.is_some_and(|node| ring.is_replica(*slice, node))).collect()
}
