//! Reads the member list that a data directory or a backup records in `MEMBERS`.

use std::path::Path;

use serde_json::Value;

use super::{FILE, MembersFile, MembersJson};
use crate::base::checksummed;
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::cluster::ring::Topology;
use crate::data_dir::read_checksummed;

/// The cluster configuration in `MEMBERS`, and the place of the directory's own member in it.
pub(crate) struct MemberList {
    /// The configuration of the last start or, in a backup, the one in force when the backup was made.
    pub topology: Topology,
    /// The name of the member that owns the directory.
    pub me: String,
    /// True if the directory is an unused backup of a cluster whose configuration was chosen by a membership vote.
    pub is_decided: bool,
    /// The slices for which the member is still bootstrapping.
    pub missing: Slices,
    /// The group separator for the first start of a member that the backup has left out, which has no `NODE` yet.
    pub group_separator: Option<Partitioner>,
}

impl MemberList {
    /// Reads `MEMBERS`. Returns `None` if the directory belongs to a standalone node, or is too old to record a member
    /// list.
    pub(crate) fn read(dir: &Path) -> Result<Option<MemberList>, String> {
        let Some(fields) = read_checksummed::<MembersJson>(&dir.join(FILE))? else { return Ok(None) };
        Ok(Topology::of_fields(&fields.topology).map(|topology| MemberList {
            topology,
            me: fields.me,
            is_decided: fields.decided,
            missing: fields.missing_slices,
            group_separator: fields.group_separator,
        }))
    }

    /// Returns the `MEMBERS` of a member that lacks all rows.
    pub(crate) fn encode_empty(&self) -> Vec<u8> {
        let members = MembersFile {
            last_start: Some((self.topology.clone(), self.me.clone())),
            decided: self.is_decided,
            missing_slices: Slices::ALL,
            ..MembersFile::default()
        };
        let mut fields: Value = checksummed::decode(&members.encode(), u32::MAX).expect("it was just encoded");
        if let Some(separator) = self.group_separator {
            fields["group_separator"] = String::from(separator).into();
        }
        checksummed::encode(&fields)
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

    /// Returns the (member, token name) pairs of the members whose token name is not their own.
    pub(crate) fn token_names(&self) -> Vec<(String, String)> {
        let pairs = self.names().into_iter().zip(self.topology.token_names().iter().cloned());
        pairs.filter(|(name, token_name)| name != token_name).collect()
    }
}
