//! Reads the members that a stopped data directory or a backup records, for the commands.

use std::path::Path;

use super::backup::label::Origin;
use super::epoch_file::{self, EpochFile};
use super::old_members::{Context, OldMembers};
use super::{identity, read_checksummed};
use crate::base::slices::{Slice, Slices};
use crate::cluster::epoch::{Configuration, format_node_id};
use crate::cluster::formation::MemberCopy;
use crate::cluster::ring::{Ring, Topology};

/// The configuration of a directory's cluster, and the place of the directory in it.
pub(crate) struct MemberList {
    /// During a change, this is the old configuration, whose members still have all their rows.
    pub topology: Topology,
    /// The configured replication factor, which may exceed the number of members.
    pub n: u16,
    /// The name of the directory in `topology`, or `None` if it is not a member.
    pub me: Option<String>,
    /// The slices of which the directory may lack rows.
    pub missing: Slices,
    /// True if the directory may have current rows of slices that `topology` does not give it.
    pub is_changing: bool,
    /// Set while the directory is a backup, and has not become a member.
    pub backup: Option<MemberCopy>,
}

impl MemberList {
    /// Returns `None` if the directory belongs to a single node, or is too old to record a member list.
    pub(crate) fn read(dir: &Path) -> Result<Option<MemberList>, String> {
        let mut file: EpochFile = read_checksummed(&dir.join(epoch_file::FILE))?.unwrap_or_default();
        let old = OldMembers::read(dir)?.unwrap_or_default();
        let node = identity::inspect(dir).ok().and_then(|files| files.identity).map_or(0, |found| found.node_uuid);
        let origin = Origin::read(dir);
        old.convert(&mut file, &Context { node, n: 0, origin: origin.as_ref(), settings: None });
        let old_name = old.last_list().map_or("", |(_, name)| name);
        let mut missing = old.lacks.clone();
        let (list, me, is_changing) = match (&file.epoch, &file.backup, old.last_list()) {
            (Some(epoch), ..) => {
                let list = epoch.next.as_ref().filter(|_| epoch.is_forced).unwrap_or(&epoch.list);
                let seat = epoch.seat_of(old_name, &format_node_id(node));
                let seat = seat.filter(|seat| epoch.is_forced || epoch.voters().any(|voter| voter == *seat));
                if epoch.is_forced {
                    missing = Slices::ALL;
                }
                (list.clone(), seat.map(|seat| seat.name.clone()), epoch.next.is_some() || epoch.is_old_list())
            }
            (None, Some(backup), _) => {
                if backup.is_left_out {
                    missing = Slices::ALL;
                }
                (backup.list.clone(), Some(backup.name.clone()), backup.owes_rows)
            }
            (None, None, Some((list, me))) => (Configuration::of(&list, 0, |_| None), Some(me.to_owned()), true),
            (None, None, None) => return Ok(None),
        };
        Ok(Some(MemberList { topology: list.topology()?, n: list.n, me, missing, is_changing, backup: file.backup }))
    }

    /// Returns the slices that the directory replicates.
    pub(crate) fn replicated(&self) -> Slices {
        let ring = Ring::new(&self.topology);
        let me = self.me.as_ref().and_then(|me| self.topology.find(me));
        Slice::all().filter(|slice| me.is_some_and(|me| ring.is_replica(*slice, me))).collect()
    }

    /// Returns the content of `EPOCH` for a copy of the directory that has another identity, or `None` if it is not a
    /// member.
    pub(crate) fn for_copy(&self) -> Option<EpochFile> {
        let copy = MemberCopy {
            list: Configuration::of(&self.topology, self.n, |_| None),
            name: self.me.clone()?,
            is_left_out: false,
            owes_rows: self.is_changing,
            group_separator: None,
        };
        let mut to_clean = if self.is_changing { Slices::NONE } else { Slices::ALL };
        to_clean.subtract(&self.replicated());
        Some(EpochFile::of_copy(copy, to_clean))
    }

    /// Returns the sorted names of all members.
    pub(crate) fn names(&self) -> Vec<String> {
        let members = self.topology.members().iter();
        members.map(|member| member.name.clone()).collect()
    }

    /// Returns the (member, zone) pairs of the members that have a zone.
    pub(crate) fn zones(&self) -> Vec<(String, String)> {
        let members = self.topology.members().iter();
        let zoned = members.filter(|member| !member.zone.is_empty());
        zoned.map(|member| (member.name.clone(), member.zone.clone())).collect()
    }
}
