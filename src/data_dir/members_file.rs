//! The file `MEMBERS` in the data directory. It records which members this node has met, and which rows the local
//! replica is still waiting for.
//!
//! ```text
//! {"format":3,"members":{"a:8081":"9f86d081884c7d659a2feaa0c55ad015","b:8081":"18c7.."},
//!  "me":"c:8081","topology":"members=a:8081,b:8081,c:8081;zones=,,;n=3;vnodes=10",
//!  "owing":["a:8081"],"lacks":"ffff..","replaced":["b:8081"]}\n   on one line; the last three only if not empty
//! crc32:1a2b3c4d\n                                                see base/checksummed.rs
//! ```
//!
//! The members and the missing slices are in one file because they must change together. A member that is listed, and
//! has nothing to send, is never waited for again (`cluster::bootstrap`). A member is therefore left out until it has
//! reported whether it has rows to send.
//!
//! `topology` is the member list of the last start. A different list moves slices to other replicas
//! (`cluster::rebalance`). The slices to send are durably marked as dirty before this file gets the new list, so an
//! interrupted start is repeated in full.

pub(crate) mod identities;
pub(crate) mod member_list;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use self::identities::Identities;
use super::{BadFile, read_or_default};
use crate::base::checksummed;
use crate::base::checksummed::InvalidFile;
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::cluster::rebalance::Leftovers;
use crate::cluster::ring::Topology;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "MEMBERS";
/// The beginning of the error message for a backup that is started with another member list than its own.
pub(crate) const OTHER_MEMBERS: &str = "this directory is a backup of a cluster with other members";
/// The format in which the file is written. Earlier formats have the same layout.
pub(crate) const FORMAT: u32 = 3;

/// The content of the file `MEMBERS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MembersFile {
    /// The data directory identities of the members that this node has met.
    pub identities: Identities,
    /// The member list of the last start, and this node's name in it. It is `None` if this node has never started as a
    /// member, or only with a version that did not record the list.
    pub last_start: Option<(Topology, String)>,
    /// The names of the members that still had to send rows of the missing slices.
    pub pending_senders: Vec<String>,
    /// The slices for which the local replica is incomplete.
    pub missing_slices: Slices,
    /// True if the data directory is new, and not all members have reported to it yet.
    pub fresh: bool,
    /// True if the data directory began empty, and must not serve until all members have reported to it.
    pub awaits_all: bool,
    /// True if the recorded list has other names than the settled one, and not all have shown a known directory.
    pub moving: bool,
    /// True if no majority of the members has been seen with the recorded list.
    pub unconfirmed: bool,
    /// True if this is a backup whose member list was decided by a vote, so that the settings may name other members.
    pub decided: bool,
    /// The names of the members whose data directories were accepted as replacements for earlier ones.
    pub replaced: BTreeSet<String>,
    pub leftovers: Leftovers,
    /// The last confirmed list, while that of the last start is unconfirmed.
    pub confirmed: Option<ConfirmedList>,
    /// The last settled list, until that of the last start has settled.
    pub settled: Option<SettledList>,
    /// The slices that this node has given up since the last settled list, or since it was a single node.
    pub provisional: Slices,
    /// True if a release up to 0.17.0 has used the directory without a cluster since its last start as a member.
    pub ran_alone: bool,
}

/// A member list that a majority has had, with this node's name and leftovers under it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfirmedList {
    pub topology: String,
    pub me: String,
    pub leftovers: Leftovers,
}

/// A list with which this node has met all its members. A list with a mistyped name never settles, and no tombstone is
/// purged under it. So the settled list says which rows may be stale, whatever was listed after it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SettledList {
    pub list: ConfirmedList,
    /// When this node was first started with another list.
    pub left_ms: u64,
    /// True if the list is that of the backup from which this node was restored. Its members may have other names now.
    pub is_backup: bool,
}

/// The JSON form of [`MembersFile`]. The serialized field names are stored on disk, and must not change.
#[derive(Serialize, Deserialize)]
struct MembersJson {
    format: u32,
    members: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    me: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    topology: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "owing")]
    pending_senders: Vec<String>,
    #[serde(default, skip_serializing_if = "Slices::is_empty")]
    #[serde(rename = "lacks")]
    missing_slices: Slices,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    decided: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    fresh: bool,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    replaced: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Leftovers::is_empty")]
    leftovers: Leftovers,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    confirmed: Option<ConfirmedList>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settled: Option<SettledList>,
    #[serde(default, skip_serializing_if = "Slices::is_empty")]
    provisional: Slices,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ran_alone: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    awaits_all: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    moving: bool,
    /// Only a restore writes it.
    #[serde(default, skip_serializing)]
    group_separator: Option<Partitioner>,
}

impl MembersFile {
    pub(crate) fn last_confirmed(&self) -> Option<ConfirmedList> {
        if self.unconfirmed {
            return self.confirmed.clone();
        }
        let (topology, me) = self.last_start.as_ref()?;
        Some(ConfirmedList { topology: topology.fields(), me: me.clone(), leftovers: self.leftovers.clone() })
    }

    /// Returns the content for a single node, if the file lists other members, none of which was ever met.
    pub(crate) fn without_unmet_members(&self) -> Option<MembersFile> {
        let (list, me) = self.last_start.as_ref().filter(|(list, _)| list.members().len() > 1)?;
        if self.identities.has_members() {
            return None;
        }
        let last_start = Some((list.only(list.find(me)?), me.clone()));
        Some(MembersFile { identities: self.identities.clone(), last_start, ..MembersFile::default() })
    }

    /// Refuses a backup whose members differ from those in the settings, because the keys of an omitted member would be
    /// missing.
    pub(crate) fn check_backup(&self, flags: &Topology) -> Result<(), BadFile> {
        let names = |list: &Topology| {
            let names = list.members().iter().map(|member| &member.name[..]);
            names.collect::<Vec<_>>().join(",")
        };
        match &self.last_start {
            Some((list, _)) if self.decided && names(list) != names(flags) => {
                Err(BadFile { why: format!("{OTHER_MEMBERS}: {}", names(list)), kind: None })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let members = self.identities.iter();

        let (topology, me) = match &self.last_start {
            Some((topology, me)) => (topology.fields(), me.clone()),
            None => Default::default(),
        };
        checksummed::encode(&MembersJson {
            format: FORMAT,
            me,
            topology,
            members: members.map(|(name, node)| (name.to_owned(), format!("{node:032x}"))).collect(),
            pending_senders: self.pending_senders.clone(),
            missing_slices: self.missing_slices.clone(),
            unconfirmed: self.unconfirmed,
            decided: self.decided,
            group_separator: None,
            fresh: self.fresh,
            replaced: self.replaced.clone(),
            leftovers: self.leftovers.clone(),
            confirmed: self.confirmed.clone(),
            settled: self.settled.clone(),
            provisional: self.provisional.clone(),
            ran_alone: self.ran_alone,
            awaits_all: self.awaits_all,
            moving: self.moving,
        })
    }

    fn decode(bytes: &[u8]) -> Result<MembersFile, InvalidFile> {
        let json: MembersJson = checksummed::decode(bytes, FORMAT)?;
        let mut identities = Identities::default();
        for (name, node) in json.members {
            let node = u128::from_str_radix(&node, 16).map_err(InvalidFile::damaged)?;
            identities.learn(&name, node);
        }

        let before = if json.topology.is_empty() {
            None
        } else {
            let topology = Topology::of_fields(&json.topology);
            let topology = topology.ok_or_else(|| InvalidFile::damaged("the topology is invalid"))?;
            Some((topology, json.me))
        };
        Ok(MembersFile {
            identities,
            last_start: before,
            pending_senders: json.pending_senders,
            missing_slices: json.missing_slices,
            unconfirmed: json.unconfirmed,
            decided: json.decided,
            fresh: json.fresh,
            replaced: json.replaced,
            leftovers: json.leftovers,
            confirmed: json.confirmed,
            settled: json.settled,
            provisional: json.provisional,
            ran_alone: json.ran_alone,
            awaits_all: json.awaits_all,
            moving: json.moving,
        })
    }

    /// Reads the file. If it does not exist, the result says that no member was ever met.
    pub(crate) async fn open(rt: &Rt, dir: &Path) -> Result<MembersFile, BadFile> {
        read_or_default(rt, &dir.join(FILE), MembersFile::decode).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::Slice;

    #[test]
    fn encoding_is_stable_and_round_trips() {
        let mut stored = MembersFile::default();
        stored.identities.learn("b:8081", 0x9f86_d081_884c_7d65_9a2f_eaa0_c55a_d015);
        stored.identities.learn("a:8081", 1);
        let bytes = stored.encode();
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            "{\"format\":3,\"members\":{\"a:8081\":\"00000000000000000000000000000001\",\
             \"b:8081\":\"9f86d081884c7d659a2feaa0c55ad015\"}}\ncrc32:953288ec\n"
        );
        assert_eq!(MembersFile::decode(&bytes), Ok(stored.clone()));
        let of_older_release = b"{\"format\":1,\"members\":{\"a:8081\":\"00000000000000000000000000000001\",\
            \"b:8081\":\"9f86d081884c7d659a2feaa0c55ad015\"},\"speaks\":{\"a:8081\":12,\"b:8081\":12}}\ncrc32:061fcbea\n";
        assert_eq!(MembersFile::decode(of_older_release), Ok(stored.clone()));
        assert!(MembersFile::decode(&bytes[1..]).is_err());
        stored.fresh = true;
        stored.replaced.insert("c:8081".to_owned());
        stored.pending_senders.push("a:8081".to_owned());
        stored.missing_slices.insert(Slice::of(0));
        let fields = "members=a:8081,b:8081;zones=,;n=2;vnodes=10";
        let topology = Topology::of_fields(fields).expect("two members");
        stored.last_start = Some((topology, "b:8081".to_owned()));
        let bytes = stored.encode();
        let text = String::from_utf8_lossy(&bytes);
        assert!(
            text.contains(&format!(
                "}},\"me\":\"b:8081\",\"topology\":\"{fields}\",\"owing\":[\"a:8081\"],\"lacks\":\"01000000"
            )),
            "{text}"
        );
        assert_eq!(MembersFile::decode(&bytes), Ok(stored));
    }
}
