//! The file `MEMBERS` in the data directory. It records which members this node has met, and which rows the local
//! replica is still waiting for.
//!
//! ```text
//! {"format":1,"members":{"a:8081":"9f86d081884c7d659a2feaa0c55ad015","b:8081":"18c7.."},
//!  "me":"c:8081","topology":"members=a:8081,b:8081,c:8081;zones=,,;n=3;vnodes=10",
//!  "owing":["a:8081"],"lacks":"ffff..","replaced":["b:8081"],
//!  "speaks":{"a:8081":2}}\n                                       on one line; the last four only if not empty
//! crc32:1a2b3c4d\n                                                see base/sealed.rs
//! ```
//!
//! The members and the missing slices are in one file because they must change together. A member that is listed, and
//! has nothing to send, is never waited for again (`cluster::catchup`). A member is therefore left out until it has
//! reported whether it has rows to send.
//!
//! `topology` is the member list of the last start. A different list moves slices to other replicas (`cluster::moves`).
//! The slices to send are durably marked as dirty before this file gets the new list, so an interrupted start is
//! repeated in full.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::known::Known;
use super::peers::Peers;
use super::small_file::{self, BadFile};
use crate::base::member::NodeId;
use crate::base::sealed::{self, Bad};
use crate::base::slices::{Slice, Slices};
use crate::cluster::catchup::Debt;
use crate::cluster::moves::Moves;
use crate::cluster::ring::{Ring, Topology};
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
pub(crate) struct Recalled {
    /// The data directory identities of the members that this node has met.
    pub known: Known,
    /// The member list of the last start, and this node's name in it. It is `None` if this node has never started as a
    /// member, or only with a version that did not record the list.
    pub before: Option<(Topology, String)>,
    /// The names of the members that still had to send rows of the missing slices.
    pub owing: Vec<String>,
    /// The slices for which the local replica is incomplete.
    pub lacks: Slices,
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
    pub speaks: BTreeMap<String, u16>,
}

/// The JSON form of [`Recalled`]. The serialized field names are stored on disk, and must not change.
#[derive(Serialize, Deserialize)]
struct Words {
    format: u32,
    members: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    me: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    topology: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    owing: Vec<String>,
    #[serde(default, skip_serializing_if = "Slices::is_empty")]
    lacks: Slices,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    decided: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    fresh: bool,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    replaced: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    speaks: BTreeMap<String, u16>,
}

impl Recalled {
    /// Refuses a backup whose members differ from those in the settings, because the keys of an omitted member would be
    /// missing.
    pub(crate) fn check_backup(&self, flags: &Topology) -> Result<(), BadFile> {
        let names = |list: &Topology| {
            let names = list.members().iter().map(|member| &member.name[..]);
            names.collect::<Vec<_>>().join(",")
        };
        match &self.before {
            Some((list, _)) if self.decided && names(list) != names(flags) => Err(BadFile {
                why: format!("{OTHER_MEMBERS}: {}", names(list)),
                kind: None,
            }),
            _ => Ok(()),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let members = self.known.iter();

        let (topology, me) = match &self.before {
            Some((topology, me)) => (topology.fields(), me.clone()),
            None => Default::default(),
        };
        sealed::encode(&Words {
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
            owing: self.owing.clone(),
            lacks: self.lacks.clone(),
            unconfirmed: self.unconfirmed,
            decided: self.decided,
            fresh: self.fresh,
            speaks: self.speaks.clone(),
            replaced: self.replaced.clone(),
        })
    }

    fn decode(bytes: &[u8]) -> Result<Recalled, Bad> {
        let words: Words = sealed::decode(bytes, FORMAT)?;
        let mut known = Known::default();
        for (name, node) in words.members {
            let node = u128::from_str_radix(&node, 16).map_err(Bad::damaged)?;
            known.learn(&name, node);
        }

        let before = match words.topology.is_empty() {
            true => None,
            false => {
                let topology = Topology::of_fields(&words.topology);
                let topology = topology.ok_or_else(|| Bad::damaged("the topology is invalid"))?;
                Some((topology, words.me))
            }
        };
        Ok(Recalled {
            known,
            before,
            owing: words.owing,
            lacks: words.lacks,
            unconfirmed: words.unconfirmed,
            decided: words.decided,
            fresh: words.fresh,
            replaced: words.replaced,
            speaks: words.speaks,
        })
    }

    /// Reads the file. If it does not exist, the result says that no member was ever met.
    pub(crate) async fn open(rt: &Rt, dir: &Path) -> Result<Recalled, BadFile> {
        small_file::read(rt, &dir.join(FILE), Recalled::decode).await
    }
}

impl Peers {
    /// Restores the state that an earlier process recorded in `MEMBERS`. `is_decided` says that a decided epoch applies
    /// instead of the settings. Returns the slices that must be sent to each member because the member list in the
    /// settings has changed, indexed by [`NodeId`].
    pub(super) fn recall(
        &mut self,
        mut recalled: Recalled,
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
        let met = names.clone().filter(|name| recalled.known.has_met(name));
        self.replaced = std::mem::take(&mut recalled.replaced);
        self.replaced.extend(met.map(str::to_owned));
        recalled.known.forget(names);
        for node in self.others() {
            let name = &members[node.index()].name;
            let debt = match (recalled.known.has_met(name), recalled.owing.contains(name)) {
                (false, _) => Debt::Unheard,
                (true, true) => Debt::Owing,
                (true, false) => Debt::Clear,
            };
            self.catch_up.restore(node, debt);
            let speaks = recalled.speaks.remove(name);
            // A removed member can return only with a new directory, so its protocol version is unknown.
            self.peers[node.index()].speaks = speaks
                .or(recalled.known.has_met(name).then_some(1))
                .filter(|_| !recalled.known.is_retired(name));
        }
        self.unlisted_speaks = std::mem::take(&mut recalled.speaks);
        self.catch_up.miss(&recalled.lacks);
        let was_met = recalled.known != Known::default();
        if was_met && !recalled.fresh {
            self.catch_up.settle();
        }
        self.known = recalled.known;
        let now = (self.config.topology.clone(), self.own_name());
        self.debts_changed = recalled.before.as_ref() != Some(&now);
        self.is_confirmed = !self.debts_changed && !recalled.unconfirmed;
        // Without an earlier list, either this node ran without a cluster and held all slices, or its directory is new
        // and has nothing to send.
        let alone = || {
            let me = now.0.members()[self.config.me.index()].clone();
            Some((Topology::new(vec![me], 1, 1).ok()?, self.own_name()))
        };
        let before = recalled.before.or_else(|| match was_met {
            true => Some(now.clone()),
            false => alone(),
        });
        match before {
            Some(before) if before != now && !is_decided => self.moved(&before, ring),
            _ => vec![Slices::NONE; now.0.members().len()],
        }
    }

    /// Applies a change of the member list in the settings: marks the slices that this node gains as missing. Returns
    /// the slices that must be sent to each member, indexed by [`NodeId`].
    fn moved(&mut self, (before, was_me): &(Topology, String), ring: &Ring) -> Vec<Slices> {
        let (now, me) = (&self.config.topology, self.config.me);
        let moves = Moves::new(before, was_me, now, ring, me);
        let gained = moves.gained();
        if !gained.is_empty() {
            for node in self.others() {
                // Only members of the earlier list are recorded as senders here. The others have never met this node,
                // and report by themselves what they have to send.
                let stayed = before.find(&now.members()[node.index()].name).is_some();
                if stayed && self.catch_up.debt(node) == Debt::Clear {
                    self.catch_up.restore(node, Debt::Owing);
                }
            }
            self.catch_up.miss(&gained);
        }
        let nodes = (0..now.members().len() as u16).map(NodeId);
        nodes.map(|node| moves.owed(node)).collect()
    }

    /// Applies `-reform`. No node knows which epoch the others were in, so each sends all its rows to their replicas
    /// and waits for the rows of the others. Returns the slices that must be sent to each member, indexed by
    /// [`NodeId`].
    pub(super) fn reform(&mut self, ring: &Ring) -> Vec<Slices> {
        let kept = |node| {
            Slice::all()
                .filter(|slice| ring.is_replica(*slice, node))
                .collect::<Slices>()
        };
        self.others()
            .for_each(|node| self.catch_up.restore(node, Debt::Owing));
        self.catch_up.miss(&kept(self.config.me));
        (self.debts_changed, self.is_confirmed) = (true, false);
        self.roster
            .nodes()
            .map(|node| {
                if node == self.config.me {
                    Slices::NONE
                } else {
                    kept(node)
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
        let epoch = &self.roster.epoch;
        if let Some(why) = self.roster.exclusion() {
            return Err(why);
        }
        if self.catch_up.lacking().is_some() {
            return Err("this node is still being sent rows that it lacks".to_owned());
        }
        if epoch.next.is_some() {
            return Err(format!(
                "epoch {} is moving: {}; wait for its end",
                epoch.number, epoch.what
            ));
        }
        let recalled = Recalled {
            before: Some((epoch.list.topology()?, self.own_name())),
            decided: epoch.number > 0,
            ..Recalled::default()
        };
        Ok((self.own_name(), recalled.encode()))
    }

    /// Returns the state that the next process needs, as the content of `MEMBERS`.
    pub(super) fn to_recall(&self) -> Recalled {
        let with = |debt: Debt| {
            let nodes = self.others();
            let of = nodes.filter(move |node| self.catch_up.debt(*node) == debt);
            of.map(|node| self.roster.name(node))
        };
        let mut known = self.known.clone();
        known.forget(with(Debt::Unheard));
        let speaks = self
            .roster
            .names()
            .iter()
            .zip(&self.peers)
            .filter_map(|(name, peer)| Some((name.clone(), peer.speaks?)));
        let mut unlisted = self.unlisted_speaks.clone();
        unlisted.retain(|name, _| known.has_met(name) && !known.is_retired(name));
        Recalled {
            known,
            before: Some((self.config.topology.clone(), self.own_name())),
            owing: with(Debt::Owing).map(str::to_owned).collect(),
            lacks: self.catch_up.lacking().cloned().unwrap_or(Slices::NONE),
            fresh: self.catch_up.is_fresh(),
            unconfirmed: !self.is_confirmed,
            decided: false,
            speaks: unlisted.into_iter().chain(speaks).collect(),
            replaced: self.replaced.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::Slice;

    #[test]
    fn the_bytes_are_golden_and_read_back() {
        let mut recalled = Recalled::default();
        recalled
            .known
            .learn("b:8081", 0x9f86_d081_884c_7d65_9a2f_eaa0_c55a_d015);
        recalled.known.learn("a:8081", 1);
        let bytes = recalled.encode();
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            "{\"format\":1,\"members\":{\"a:8081\":\"00000000000000000000000000000001\",\
             \"b:8081\":\"9f86d081884c7d659a2feaa0c55ad015\"}}\ncrc32:8485237a\n"
        );
        assert_eq!(Recalled::decode(&bytes), Ok(recalled.clone()));
        assert!(Recalled::decode(&bytes[1..]).is_err());
        recalled.fresh = true;
        recalled.replaced.insert("c:8081".to_owned());
        recalled.owing.push("a:8081".to_owned());
        recalled.lacks.insert(Slice::of(0));
        let fields = "members=a:8081,b:8081;zones=,;n=2;vnodes=10";
        let topology = Topology::of_fields(fields).expect("two members");
        recalled.before = Some((topology, "b:8081".to_owned()));
        let bytes = recalled.encode();
        let text = String::from_utf8_lossy(&bytes);
        assert!(
            text.contains(&format!(
                "}},\"me\":\"b:8081\",\"topology\":\"{fields}\",\"owing\":[\"a:8081\"],\"lacks\":\"01000000"
            )),
            "{text}"
        );
        assert_eq!(Recalled::decode(&bytes), Ok(recalled));
    }
}
