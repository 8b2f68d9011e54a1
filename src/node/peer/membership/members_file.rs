//! The file `MEMBERS` in the data directory. It records which members this node has met, and which rows the local
//! replica is still waiting for.
//!
//! ```text
//! {"format":1,"members":{"a:8081":"9f86d081884c7d659a2feaa0c55ad015","b:8081":"18c7.."},
//!  "me":"c:8081","topology":"members=a:8081,b:8081,c:8081;zones=,,;n=3;vnodes=10",
//!  "owing":["a:8081"],"lacks":"ffff..","replaced":["b:8081"],
//!  "speaks":{"a:8081":2}}\n                                       on one line; the last four only if not empty
//! crc32:1a2b3c4d\n                                                see base/checksummed.rs
//! ```
//!
//! The members and the missing slices are in one file because they must change together. A member that is listed, and
//! has nothing to send, is never waited for again (`cluster::bootstrap`). A member is therefore left out until it has
//! reported whether it has rows to send.
//!
//! `topology` is the member list of the last start. A different list moves slices to other replicas (`cluster::rebalance`).
//! The slices to send are durably marked as dirty before this file gets the new list, so an interrupted start is
//! repeated in full.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::identities::Identities;
use crate::base::checksummed;
use crate::base::checksummed::InvalidFile;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::bootstrap::PendingRows;
use crate::cluster::rebalance::Rebalance;
use crate::cluster::ring::{Ring, Topology};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::small_file;
use crate::node::peer::small_file::BadFile;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "MEMBERS";
/// The beginning of the error message for a backup that is started with another member list than its own.
pub(crate) const OTHER_MEMBERS: &str = "this directory is a backup of a cluster with other members";
/// The newest format of the file. It is written only for a backup whose list has members that inherited the tokens of
/// others.
const FORMAT: u32 = 2;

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
    /// True if no majority of the members has been seen with the recorded list.
    pub unconfirmed: bool,
    /// True if this is a backup whose member list was decided by a vote, so that the settings may name other members.
    pub decided: bool,
    /// The names of the members whose data directories were accepted as replacements for earlier ones.
    pub replaced: BTreeSet<String>,
    /// The protocol version that each member last reported. A member that was met, has not been removed and is not
    /// listed here had version 1.
    pub protocol_versions: BTreeMap<String, u16>,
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
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "speaks")]
    protocol_versions: BTreeMap<String, u16>,
}

impl MembersFile {
    /// Refuses a backup whose members differ from those in the settings, because the keys of an omitted member would be
    /// missing.
    pub(crate) fn check_backup(&self, flags: &Topology) -> Result<(), BadFile> {
        let names = |list: &Topology| {
            let names = list.members().iter().map(|member| &member.name[..]);
            names.collect::<Vec<_>>().join(",")
        };
        match &self.last_start {
            Some((list, _)) if self.decided && names(list) != names(flags) => Err(BadFile {
                why: format!("{OTHER_MEMBERS}: {}", names(list)),
                kind: None,
            }),
            _ => Ok(()),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let members = self.identities.iter();

        let (topology, me) = match &self.last_start {
            Some((topology, me)) => (topology.fields(), me.clone()),
            None => Default::default(),
        };
        checksummed::encode(&MembersJson {
            format: if topology.contains(";places=") {
                FORMAT
            } else {
                1
            },
            me,
            topology,
            members: members
                .map(|(name, node)| (name.to_owned(), format!("{node:032x}")))
                .collect(),
            pending_senders: self.pending_senders.clone(),
            missing_slices: self.missing_slices.clone(),
            unconfirmed: self.unconfirmed,
            decided: self.decided,
            fresh: self.fresh,
            protocol_versions: self.protocol_versions.clone(),
            replaced: self.replaced.clone(),
        })
    }

    fn decode(bytes: &[u8]) -> Result<MembersFile, InvalidFile> {
        let json: MembersJson = checksummed::decode(bytes, FORMAT)?;
        let mut identities = Identities::default();
        for (name, node) in json.members {
            let node = u128::from_str_radix(&node, 16).map_err(InvalidFile::damaged)?;
            identities.learn(&name, node);
        }

        let before = match json.topology.is_empty() {
            true => None,
            false => {
                let topology = Topology::of_fields(&json.topology);
                let topology =
                    topology.ok_or_else(|| InvalidFile::damaged("the topology is invalid"))?;
                Some((topology, json.me))
            }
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
            protocol_versions: json.protocol_versions,
        })
    }

    /// Reads the file. If it does not exist, the result says that no member was ever met.
    pub(crate) async fn open(rt: &Rt, dir: &Path) -> Result<MembersFile, BadFile> {
        small_file::read(rt, &dir.join(FILE), MembersFile::decode).await
    }
}

impl Peers {
    /// Restores the state that an earlier process recorded in `MEMBERS`. `is_decided` says that a decided epoch applies
    /// instead of the settings. Returns the slices that must be sent to each member because the member list in the
    /// settings has changed, indexed by [`NodeId`].
    pub(super) fn restore(
        &mut self,
        mut stored: MembersFile,
        ring: &Ring,
        is_decided: bool,
    ) -> Vec<Slices> {
        let config = std::rc::Rc::clone(&self.config);
        let members = config.topology.members();
        let names = config
            .accept
            .iter()
            .filter(|_| !is_decided)
            .map(|node| &members[node.index()].name[..]);
        let met = names.clone().filter(|name| stored.identities.has_met(name));
        self.replaced = std::mem::take(&mut stored.replaced);
        self.replaced.extend(met.map(str::to_owned));
        stored.identities.forget(names);
        for node in self.others() {
            let name = &members[node.index()].name;
            let pending = match (
                stored.identities.has_met(name),
                stored.pending_senders.contains(name),
            ) {
                (false, _) => PendingRows::Unheard,
                (true, true) => PendingRows::Owing,
                (true, false) => PendingRows::Clear,
            };
            self.catch_up.restore(node, pending);
            let version = stored.protocol_versions.remove(name);
            // A removed member can return only with a new directory, so its protocol version is unknown.
            self.peers[node.index()].protocol_version = version
                .or(stored.identities.has_met(name).then_some(1))
                .filter(|_| !stored.identities.is_retired(name));
        }
        self.unlisted_protocol_versions = std::mem::take(&mut stored.protocol_versions);
        self.catch_up.mark_incomplete(&stored.missing_slices);
        let was_met = stored.identities != Identities::default();
        if was_met && !stored.fresh {
            self.catch_up.mark_established();
        }
        self.identities = stored.identities;
        let now = (self.config.topology.clone(), self.own_name());
        self.members_file_changed = stored.last_start.as_ref() != Some(&now);
        self.is_list_confirmed = !self.members_file_changed && !stored.unconfirmed;
        // Without an earlier list, either this node ran without a cluster and held all slices, or its directory is new
        // and has nothing to send.
        let alone = || {
            let me = now.0.members()[self.config.me.index()].clone();
            Some((Topology::new(vec![me], 1, 1).ok()?, self.own_name()))
        };
        let before = stored.last_start.or_else(|| match was_met {
            true => Some(now.clone()),
            false => alone(),
        });
        match before {
            Some(before) if before != now && !is_decided => self.rebalance(&before, ring),
            _ => vec![Slices::NONE; now.0.members().len()],
        }
    }

    /// Applies a change of the member list in the settings: marks the slices that this node gains as missing. Returns
    /// the slices that must be sent to each member, indexed by [`NodeId`].
    fn rebalance(&mut self, (before, old_name): &(Topology, String), ring: &Ring) -> Vec<Slices> {
        let (now, me) = (&self.config.topology, self.config.me);
        let moves = Rebalance::new(before, old_name, now, ring, me);
        let gained = moves.gained();
        if !gained.is_empty() {
            for node in self.others() {
                // Only members of the earlier list are recorded as senders here. The others have never met this node,
                // and report by themselves what they have to send.
                let stayed = before.find(&now.members()[node.index()].name).is_some();
                if stayed && self.catch_up.pending_rows(node) == PendingRows::Clear {
                    self.catch_up.restore(node, PendingRows::Owing);
                }
            }
            self.catch_up.mark_incomplete(&gained);
        }
        let nodes = (0..now.members().len() as u16).map(NodeId);
        nodes.map(|node| moves.to_send(node)).collect()
    }

    /// Applies `-reform`. No node knows which epoch the others were in, so each sends all its rows to their replicas
    /// and waits for the rows of the others. Returns the slices that must be sent to each member, indexed by
    /// [`NodeId`].
    pub(super) fn reform(&mut self, ring: &Ring) -> Vec<Slices> {
        let slices_of = |node| {
            Slice::all()
                .filter(|slice| ring.is_replica(*slice, node))
                .collect::<Slices>()
        };
        self.others()
            .for_each(|node| self.catch_up.restore(node, PendingRows::Owing));
        self.catch_up.mark_incomplete(&slices_of(self.config.me));
        (self.members_file_changed, self.is_list_confirmed) = (true, false);
        self.member_table
            .nodes()
            .map(|node| {
                if node == self.config.me {
                    Slices::NONE
                } else {
                    slices_of(node)
                }
            })
            .collect()
    }

    fn own_name(&self) -> String {
        self.config.own_name().to_owned()
    }

    /// Returns this node's name and the content of `MEMBERS` for a backup. The content has only the member list,
    /// because the backups of the other members get new identities too. An error explains why a backup made now would
    /// be incomplete without any sign of it.
    pub(crate) fn for_backup(&self) -> Result<(String, Vec<u8>), String> {
        let epoch = &self.member_table.epoch;
        if let Some(why) = self.member_table.exclusion_reason() {
            return Err(why);
        }
        if self.catch_up.incomplete_slices().is_some() {
            return Err("this node is still being sent rows that it lacks".to_owned());
        }
        if epoch.next.is_some() {
            return Err(format!(
                "epoch {} is moving: {}; wait for its end",
                epoch.number, epoch.what
            ));
        }
        let stored = MembersFile {
            last_start: Some((epoch.list.topology()?, self.own_name())),
            decided: epoch.number > 0,
            ..MembersFile::default()
        };
        Ok((self.own_name(), stored.encode()))
    }

    /// Returns the state that the next process needs, as the content of `MEMBERS`.
    pub(super) fn to_members_file(&self) -> MembersFile {
        let with = |pending: PendingRows| {
            let nodes = self.others();
            let of = nodes.filter(move |node| self.catch_up.pending_rows(*node) == pending);
            of.map(|node| self.member_table.name(node))
        };
        let mut identities = self.identities.clone();
        identities.forget(with(PendingRows::Unheard));
        let versions = self
            .member_table
            .names()
            .iter()
            .zip(&self.peers)
            .filter_map(|(name, peer)| Some((name.clone(), peer.protocol_version?)));
        let mut unlisted = self.unlisted_protocol_versions.clone();
        unlisted.retain(|name, _| identities.has_met(name) && !identities.is_retired(name));
        MembersFile {
            identities,
            last_start: Some((self.config.topology.clone(), self.own_name())),
            pending_senders: with(PendingRows::Owing).map(str::to_owned).collect(),
            missing_slices: self
                .catch_up
                .incomplete_slices()
                .cloned()
                .unwrap_or(Slices::NONE),
            fresh: self.catch_up.is_fresh(),
            unconfirmed: !self.is_list_confirmed,
            decided: false,
            protocol_versions: unlisted.into_iter().chain(versions).collect(),
            replaced: self.replaced.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::Slice;

    #[test]
    fn encoding_is_stable_and_round_trips() {
        let mut stored = MembersFile::default();
        stored
            .identities
            .learn("b:8081", 0x9f86_d081_884c_7d65_9a2f_eaa0_c55a_d015);
        stored.identities.learn("a:8081", 1);
        let bytes = stored.encode();
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            "{\"format\":1,\"members\":{\"a:8081\":\"00000000000000000000000000000001\",\
             \"b:8081\":\"9f86d081884c7d659a2feaa0c55ad015\"}}\ncrc32:8485237a\n"
        );
        assert_eq!(MembersFile::decode(&bytes), Ok(stored.clone()));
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
