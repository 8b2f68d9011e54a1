//! Pure. The identities of the other members' data directories, as `MEMBERS` records them.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::change::START_EMPTY;
use crate::cluster::ring::Topology;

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
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if this node has met a member with this name that has not been removed.
    pub(crate) fn is_member(&self, name: &str) -> bool {
        self.get(name).is_some_and(|node| node != RETIRED)
    }

    /// True if this node has met any member that has not been removed.
    pub(crate) fn has_members(&self) -> bool {
        self.0.values().any(|node| *node != RETIRED)
    }

    /// True if `topology` has a name for the directory of each member that was met and has not been removed.
    pub(crate) fn are_all_in(&self, topology: &Topology) -> bool {
        let listed: BTreeSet<u128> = topology.members().iter().filter_map(|member| self.get(&member.name)).collect();
        self.0.values().all(|node| *node == RETIRED || listed.contains(node))
    }

    /// True if a member with this name was removed from the member list in the settings.
    pub(crate) fn is_retired(&self, name: &str) -> bool {
        self.get(name) == Some(RETIRED)
    }

    /// Returns the identity that is recorded for the member with this name.
    pub(crate) fn get(&self, name: &str) -> Option<u128> {
        self.0.get(name).copied()
    }

    /// Marks all members that are not in `topology` as removed, so that they are rejected if they return. Returns true
    /// if there was any.
    pub(crate) fn retire(&mut self, topology: &Topology) -> bool {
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
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, u128)> {
        self.0.iter().map(|(name, node)| (&name[..], *node))
    }

    /// Forgets these members, as if they had never been met.
    pub(crate) fn forget<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in names {
            self.0.remove(name);
        }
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
