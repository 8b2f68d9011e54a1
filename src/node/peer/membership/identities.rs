//! Checks the identity of each member's data directory. The identities are stored in `MEMBERS` (`members_file`).
//!
//! Each handshake carries the identity of the peer, which is checked against the one that is known for its name:
//!
//! - The same identity is accepted.
//! - The identity of a member that was never met is accepted. Core 0 passes it to the other cores and writes the file.
//! - Any other identity is rejected. The member counts as down, and `/health` reports a mismatch.
//!
//! A member whose disk was wiped, or that was started on the wrong directory, has the name and settings of a member but
//! not its data. If it counted as a replica, it would answer reads as if it had every write, and the rows that it lacks
//! would be lost when other replicas fail. It is therefore rejected until an operator accepts it as the old member's
//! replacement, by starting each node that knows the old one with `-accept-member name`. Such a start first records on
//! disk that the new member lacks everything that this node has (`node::event_loop::start`), and hinted handoff then
//! sends those rows.
//!
//! An identity is learned only on outbound links. A connecting node proves only later that it knows the secret, so
//! anybody could otherwise connect under a member's name and lock the real member out.
//!
//! Only core 0 writes the file. No two members may have the same identity. The names of former members stay in the file
//! without their identities, because a directory that has missed deletions in the meantime would bring deleted keys
//! back. Such a name is accepted again only with a directory that has remained a member under another name.
//!
//! From epoch 1 on, the identities in the epoch are used instead.

use std::collections::{BTreeMap, BTreeSet};

use super::Membership;
use super::members_file::FILE;
use crate::cluster::change::START_EMPTY;
use crate::cluster::epoch::format_node_id;
use crate::cluster::ring::Topology;
use crate::node::messages::mesh::{Msg, MsgKind, broadcast};
use crate::node::peer::link::peers::Peers;
use crate::rt::mesh::Port;

/// The placeholder identity of a member that was removed from the member list in the settings.
const RETIRED: u128 = 0;

/// The data directory identities of the members that this node has met, by name. Each core has its own map, and the
/// maps differ only briefly after a member is first met.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identities(BTreeMap<String, u128>);

impl Identities {
    /// Checks whether the member called `name` may have the identity `node`. The error tells the operator what to do.
    pub(crate) fn validate(&self, topology: &Topology, me: &str, name: &str, node: u128) -> Result<(), String> {
        match self.0.get(name) {
            Some(known) if *known == node => return Ok(()),
            // The directory has remained a member under another name, and returns to its former address.
            Some(&RETIRED) if self.0.values().any(|known| *known == node) => {}
            Some(&RETIRED) => {
                return Err(format!(
                    "{name} was taken out of the list and has missed what was deleted since; check -peers; to take it \
                     back, {START_EMPTY}, and {me} once with -accept-member {name}"
                ));
            }
            Some(known) => {
                return Err(format!(
                    "{name} has a new or another data directory, {node:032x}; {me} knows it with {known:032x}; \
                     mend its -dir or, if it is empty, run kvstore cluster replace {name}; to take it in with \
                     what it has, start {me} once with -accept-member {name}"
                ));
            }
            None => {}
        }
        let duplicate =
            self.0.iter().find(|(other, known)| **known == node && *other != name && topology.find(other).is_some());
        match duplicate {
            Some((other, _)) => Err(format!("{name} and {other} have one data directory, {node:032x}: it was copied")),
            None => Ok(()),
        }
    }

    /// True if this node has ever met a member with this name.
    pub(crate) fn has_met(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// True if this node has never met a member.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if this node has met a member with this name that has not been removed.
    pub(super) fn is_member(&self, name: &str) -> bool {
        self.get(name).is_some_and(|node| node != RETIRED)
    }

    /// True if this node has met any member that has not been removed.
    pub(super) fn has_members(&self) -> bool {
        self.0.values().any(|node| *node != RETIRED)
    }

    /// True if `topology` has a name for the directory of each member that was met and has not been removed.
    pub(super) fn are_all_in(&self, topology: &Topology) -> bool {
        let listed: BTreeSet<u128> = topology.members().iter().filter_map(|member| self.get(&member.name)).collect();
        self.0.values().all(|node| *node == RETIRED || listed.contains(node))
    }

    /// True if a member with this name was removed from the member list in the settings.
    pub(super) fn is_retired(&self, name: &str) -> bool {
        self.get(name) == Some(RETIRED)
    }

    /// Returns the identity that is recorded for the member with this name.
    pub(crate) fn get(&self, name: &str) -> Option<u128> {
        self.0.get(name).copied()
    }

    /// Marks all members that are not in `topology` as removed, so that they are rejected if they return. Returns true
    /// if there was any.
    pub(super) fn retire(&mut self, topology: &Topology) -> bool {
        let mut has_changed = false;
        for (name, node) in &mut self.0 {
            if *node != RETIRED && topology.find(name).is_none() {
                *node = RETIRED;
                has_changed = true;
            }
        }
        has_changed
    }

    /// Records an identity that has been validated. Returns false if it was already recorded.
    pub(crate) fn learn(&mut self, name: &str, node: u128) -> bool {
        self.0.insert(name.to_owned(), node) != Some(node)
    }

    /// Iterates over the names and identities, sorted by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, u128)> {
        self.0.iter().map(|(name, node)| (&name[..], *node))
    }

    /// Forgets these members, as if they had never been met.
    pub(super) fn forget<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in names {
            self.0.remove(name);
        }
    }
}

/// What one core knows about the data directories of the other members.
#[derive(Default)]
pub(crate) struct KnownMembers {
    /// The data directory identities of the members that this node has met.
    pub identities: Identities,
    /// The names of the members whose data directories were accepted as replacements for earlier ones.
    pub replaced: BTreeSet<String>,
    /// True while the settings have other names for some members, and not all of those have shown a known directory.
    /// No other directory is accepted meanwhile.
    pub(super) are_moving: bool,
    /// The names and identities of newly met members. [`Membership::publish_identities`] drains this list.
    newly_met: Vec<(String, u128)>,
}

impl KnownMembers {
    /// Records the identity that a member has reported on an outbound link. It must have been validated.
    pub(super) fn meet(&mut self, name: &str, node: u128) {
        if self.identities.learn(name, node) {
            self.newly_met.push((name.to_owned(), node));
        }
    }

    /// Checks whether the member called `name` may have the identity `node` and be in `epoch`. An epoch that is older
    /// than one that the member is known to have stored reveals a rolled-back directory.
    pub(super) fn validate(&self, peers: &Peers, name: &str, node: u128, epoch: u64) -> Result<(), String> {
        let me = peers.config.own_name();
        match peers.member_table.epoch.member(name) {
            Some(member) if !member.matches_directory(&format_node_id(node)) => Err(format!(
                "{name} has a new or another data directory, {node:032x}; it is a member with {}; mend its -dir, or \
                 take an empty one in with kvstore cluster replace {name}",
                member.node
            )),
            Some(member) if epoch < member.had => Err(format!(
                "{name} is in epoch {epoch} and has been in {}: it runs on an old copy of its data directory; \
                 {START_EMPTY}, then kvstore cluster replace {name}",
                member.had
            )),
            Some(member) if !member.node.is_empty() => Ok(()),
            None if peers.member_table.epoch.number > 0 => Ok(()),
            _ if self.are_moving && !self.identities.iter().any(|(_, known)| known == node) => Err(format!(
                "{name} has the data directory {node:032x}, which {me} knows for no member; -peers can only move \
                 members with their directories, so correct its -dir, or go back to the earlier -peers and use \
                 kvstore cluster add or replace"
            )),
            _ => self.identities.validate(&peers.config.topology, me, name, node),
        }
    }
}

impl Membership {
    /// On core 0, sends the identities of newly met members to the other cores, and writes `MEMBERS` if it has changed.
    pub(crate) fn publish_identities(&mut self, peers: &Peers, port: &mut Port<Msg>) {
        let newly_met = std::mem::take(&mut self.known_members.newly_met);
        if self.rt.core() != 0 {
            return;
        }
        let changed = std::mem::take(&mut self.members_file_changed);
        if changed || !newly_met.is_empty() {
            self.members_file.schedule_write(self.rt.now());
        }
        for (name, node) in newly_met {
            broadcast(&self.rt, port, || MsgKind::MemberIdentity(name.clone(), node));
        }
        let written = self.write_members_file_if_due(peers);
        let has_ended = written.is_err() || self.members_file.is_idle() && self.members_file.is_unscheduled();
        self.serving.is_stored_as_awaiting &= self.bootstrap.awaits_all() || !has_ended;
        if let Err(why) = written {
            let line = format!("{why}; members just met may be forgotten");
            self.logger.warn_once_a_minute(FILE, &line);
        }
    }

    /// Records the identity of a member that core 0 has met.
    pub(crate) fn on_member_met(&mut self, name: &str, node: u128) {
        self.known_members.identities.learn(name, node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ring;

    fn topology(names: &[&str]) -> Topology {
        let member = |name: &&str| ring::Member { name: (*name).to_owned(), zone: String::new() };
        Topology::new(names.iter().map(member).collect(), 3, 10).unwrap()
    }

    #[test]
    fn a_retired_name_is_accepted_only_with_a_directory_that_has_remained_a_member() {
        let mut known = Identities::default();
        for (name, node) in [("b:1", 2), ("c:1", 3), ("b:2", 2)] {
            known.learn(name, node);
        }
        assert!(known.retire(&topology(&["a:1", "b:2"])));
        let former = topology(&["a:1", "b:1", "c:1"]);
        assert_eq!(known.validate(&former, "a:1", "b:1", 2), Ok(()));
        let removed = known.validate(&former, "a:1", "c:1", 3).unwrap_err();
        assert!(removed.contains("taken out of the list") && removed.contains("keep its directory"), "{removed}");
        let copied = known.validate(&topology(&["a:1", "b:1", "b:2"]), "a:1", "b:1", 2).unwrap_err();
        assert!(copied.contains("it was copied"), "{copied}");
    }

    #[test]
    fn names_and_identities_map_one_to_one() {
        let members = topology(&["a:1", "b:1", "c:1"]);
        let mut known = Identities::default();
        let validate = |known: &Identities, name: &str, node| known.validate(&members, "a:1", name, node);
        assert_eq!(validate(&known, "b:1", 2), Ok(()));
        assert!(known.learn("b:1", 2) && !known.learn("b:1", 2));
        assert_eq!(validate(&known, "b:1", 2), Ok(()));
        assert_eq!(validate(&known, "c:1", 3), Ok(()));
        let wiped = validate(&known, "b:1", 9).unwrap_err();
        assert!(wiped.contains("start a:1 once with -accept-member b:1"), "{wiped}");
        let copied = validate(&known, "c:1", 2).unwrap_err();
        assert!(copied.contains("c:1 and b:1 have one data directory"), "{copied}");
        // A renamed member is not mistaken for a duplicate of its own data directory.
        let renamed = topology(&["a:1", "b2:1", "c:1"]);
        assert_eq!(known.validate(&renamed, "a:1", "b2:1", 2), Ok(()));
        known.forget(["b:1"].into_iter());
        assert_eq!(validate(&known, "b:1", 9), Ok(()));
    }
}
