//! Reads the member list that a data directory or a backup records in `MEMBERS`.

use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::base::checksummed;
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::cluster::ring::Topology;
use crate::node::peer::membership::members_file::{self, MembersFile};
use crate::rt::blocking_fs;

/// The cluster configuration in `MEMBERS`, and the place of the directory's own member in it.
pub(in crate::cli) struct MemberList {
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

/// The JSON fields of `MEMBERS` that are needed here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MembersRecord {
    topology: String,
    me: String,
    decided: bool,
    lacks: Slices,
    group_separator: Option<Partitioner>,
}

/// Reads a checksummed JSON file. Returns `None` if it does not exist. The error names the file.
pub(super) fn read_checksummed<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    let named = |why: String| format!("{}: {why}", path.display());
    let bytes = blocking_fs::read_small(path).map_err(|error| named(error.to_string()))?;
    let decoded = bytes.map(|bytes| checksummed::decode(&bytes, u32::MAX));
    decoded.transpose().map_err(|bad| named(bad.to_string()))
}

impl MemberList {
    /// Reads `MEMBERS`. Returns `None` if the directory belongs to a standalone node, or is too old to record a member
    /// list.
    pub(in crate::cli) fn read(dir: &Path) -> Result<Option<MemberList>, String> {
        let fields: MembersRecord = read_checksummed(&dir.join(members_file::FILE))?.unwrap_or_default();
        Ok(Topology::of_fields(&fields.topology).map(|topology| MemberList {
            topology,
            me: fields.me,
            is_decided: fields.decided,
            missing: fields.lacks,
            group_separator: fields.group_separator,
        }))
    }

    /// Returns the `MEMBERS` of a member that lacks all rows.
    pub(super) fn encode_empty(&self) -> Vec<u8> {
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
    pub(in crate::cli) fn names(&self) -> Vec<String> {
        let members = self.topology.members().iter();
        members.map(|member| member.name.clone()).collect()
    }

    /// Returns the (member, zone) pairs of the members that have a zone.
    pub(super) fn zones(&self) -> Vec<(String, String)> {
        let members = self.topology.members().iter();
        let zoned = members.filter(|member| !member.zone.is_empty());
        zoned.map(|member| (member.name.clone(), member.zone.clone())).collect()
    }

    /// Returns the (member, token name) pairs of the members whose token name is not their own.
    pub(super) fn token_names(&self) -> Vec<(String, String)> {
        let pairs = self.names().into_iter().zip(self.topology.token_names().iter().cloned());
        pairs.filter(|(name, token_name)| name != token_name).collect()
    }
}
