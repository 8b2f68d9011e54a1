//! Pure. Decides whether a data directory may start with the member list in the settings, as long as no vote has
//! replaced that list (docs/decisions/0080-starts.md).
//!
//! A directory that has met all its members belongs to a formed cluster, which only `kvstore cluster` and `-reform`
//! may change. Otherwise some members could serve under a list of their own, from a part of the data.

use crate::base::bugs::{self, Bug};
use crate::cluster::ring::{Member, Topology};
use crate::data_dir::members_file::MembersFile;

/// A member list, and this node's name in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct List {
    pub topology: Topology,
    pub me: String,
}

/// How a start may go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Ordinary,
    /// Members may have moved to other addresses. That is certain only once all have shown known directories.
    Move,
}

/// What a data directory records about its cluster.
pub(crate) struct Recorded<'a> {
    pub stored: &'a MembersFile,
    /// True if the directory was restored from a backup.
    pub is_restored: bool,
}

impl Recorded<'_> {
    /// Checks a start as a member with `list`. The error says what the directory expects.
    pub(crate) fn check(&self, list: &List) -> Result<Start, String> {
        let Some(last) = self.last_list() else {
            return Ok(Start::Ordinary);
        };
        if *list == last {
            return Ok(if self.stored.moving { Start::Move } else { Start::Ordinary });
        }
        let keeps_members = self.stored.identities.are_all_in(&list.topology);
        let is_return = keeps_members && self.settled_list().as_ref() == Some(list);
        if is_return || bugs::is_active(Bug::AnyListAccepted) {
            return Ok(Start::Ordinary);
        }
        let before = self.effective_list().unwrap_or(last);
        if let Some(backup) = self.backup_list() {
            // The new addresses that `-reform` has given the members may have a mistake.
            if before != backup && keeps_members && list.len() == backup.len() {
                return Ok(Start::Ordinary);
            }
        } else if !self.is_formed(&before) {
            if keeps_members && (list.me == before.me || !self.stored.identities.has_members()) {
                return Ok(Start::Ordinary);
            }
        } else if list.may_be_move_of(&before) {
            return Ok(Start::Move);
        }
        Err(format!(
            "the settings cannot change this directory's cluster: it is {} in {}, and they make it {} in {}",
            before.me,
            before.topology.fields(),
            list.me,
            list.topology.fields()
        ))
    }

    /// Checks a start without a cluster. The error names the members that the directory expects.
    pub(crate) fn check_alone(&self) -> Result<(), String> {
        let is_member = self.stored.identities.has_members() || self.backup_list().is_some();
        if !is_member || bugs::is_active(Bug::MemberRunsAlone) {
            return Ok(());
        }
        let names: Vec<String> = match self.effective_list() {
            Some(list) => list.topology.members().iter().map(|member| member.name.clone()).collect(),
            None => self.stored.identities.iter().map(|(name, _)| name.to_owned()).collect(),
        };
        Err(format!("this directory is that of a member, which cannot run alone: it needs -peers {}", names.join(",")))
    }

    fn last_list(&self) -> Option<List> {
        self.stored.last_start.clone().map(|(topology, me)| List { topology, me })
    }

    /// Returns the last list whose members were all met, or else the last that a majority has had.
    fn settled_list(&self) -> Option<List> {
        let settled = self.stored.settled.as_ref().map(|settled| settled.list.clone());
        let list = settled.or_else(|| self.stored.last_confirmed())?;
        Some(List { topology: Topology::of_fields(&list.topology)?, me: list.me })
    }

    /// Returns the list of the last start, unless that began a move which has not taken effect.
    fn effective_list(&self) -> Option<List> {
        self.settled_list().filter(|_| self.stored.moving).or_else(|| self.last_list())
    }

    /// Returns the list of the cluster from whose backup the directory was restored, until all members have met.
    fn backup_list(&self) -> Option<List> {
        let is_backup = match &self.stored.settled {
            Some(settled) => settled.is_backup,
            None => self.is_restored && self.stored.identities.is_empty(),
        };
        self.settled_list().filter(|list| is_backup && list.len() > 1)
    }

    /// True if `list` has other members, and the directory has met them all.
    fn is_formed(&self, list: &List) -> bool {
        let mut others = list.topology.members().iter().filter(|member| member.name != list.me);
        list.len() > 1 && others.all(|member| self.stored.identities.is_member(&member.name))
    }
}

impl List {
    fn len(&self) -> usize {
        self.topology.members().len()
    }

    /// True if this list differs from `before` in nothing but the names of some members.
    fn may_be_move_of(&self, before: &List) -> bool {
        let (new, old) = (&self.topology, &before.topology);
        let takes_name_of_other = self.me != before.me && old.find(&self.me).is_some();
        let keeps_place = |(at, member): (usize, &Member)| {
            old.find(&member.name).is_none_or(|node| {
                old.members()[node.index()] == *member && old.token_names()[node.index()] == new.token_names()[at]
            })
        };
        !takes_name_of_other
            && sorted_zones(new) == sorted_zones(old)
            && new.replication_factor() == old.replication_factor()
            && new.zone_replicas() == old.zone_replicas()
            && new.virtual_nodes() == old.virtual_nodes()
            && new.members().iter().enumerate().all(keeps_place)
    }
}

/// Returns the zone of each member, so that the result also tells their number.
fn sorted_zones(topology: &Topology) -> Vec<&str> {
    let mut zones: Vec<&str> = topology.members().iter().map(|member| member.zone.as_str()).collect();
    zones.sort_unstable();
    zones
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::members_file::SettledList;

    const ORDINARY: Option<Start> = Some(Start::Ordinary);
    const MOVE: Option<Start> = Some(Start::Move);
    const REFUSED: Option<Start> = None;

    /// Returns a list with one member for each letter, of which this node is the first.
    fn list_with(letters: &str, n: usize, virtual_nodes: u32) -> List {
        let members = letters.chars().map(|letter| Member { name: letter.to_string(), zone: String::new() });
        List { topology: Topology::new(members.collect(), n, virtual_nodes).unwrap(), me: letters[..1].to_owned() }
    }

    fn list(letters: &str) -> List {
        list_with(letters, 3, 10)
    }

    /// Returns the `MEMBERS` of a directory that has run with the list `last`, and has met the members in `met`.
    fn stored(last: &str, met: &str) -> MembersFile {
        let List { topology, me } = list(last);
        let mut stored = MembersFile { last_start: Some((topology, me)), ..MembersFile::default() };
        for letter in met.chars() {
            stored.identities.learn(&letter.to_string(), u128::from(letter));
        }
        stored
    }

    fn settled(letters: &str, is_backup: bool) -> Option<SettledList> {
        Some(SettledList { list: stored(letters, "").last_confirmed().unwrap(), left_ms: 0, is_backup })
    }

    #[track_caller]
    fn assert_starts(recorded: &Recorded<'_>, cases: &[(&str, Option<Start>)]) {
        for (letters, expected) in cases {
            assert_eq!(recorded.check(&list(letters)).ok(), *expected, "{letters}");
        }
    }

    #[test]
    fn a_formed_cluster_can_only_move() {
        let recorded = Recorded { stored: &stored("abc", "bc"), is_restored: false };
        assert_starts(&recorded, &[("abc", ORDINARY), ("abx", MOVE), ("xyz", MOVE)]);
        assert_starts(&recorded, &[("a", REFUSED), ("ab", REFUSED), ("abcd", REFUSED), ("bac", REFUSED)]);
        let zoned = Topology::of_fields("members=a,b,c;zones=east,,;n=3;vnodes=10").unwrap();
        for edited in [list_with("abc", 2, 10), list_with("xyz", 3, 11), List { topology: zoned, ..list("a") }] {
            assert!(recorded.check(&edited).is_err(), "{edited:?}");
        }
        assert!(recorded.check_alone().unwrap_err().ends_with("-peers a,b,c"));
    }

    #[test]
    fn only_names_that_were_never_met_can_be_corrected() {
        let recorded = Recorded { stored: &stored("abx", "b"), is_restored: false };
        assert_starts(&recorded, &[("abc", ORDINARY), ("ab", ORDINARY), ("axc", REFUSED), ("ybx", REFUSED)]);
        assert!(recorded.check_alone().is_err());
        for last in ["a", "axy"] {
            let recorded = Recorded { stored: &stored(last, ""), is_restored: false };
            assert_starts(&recorded, &[("abc", ORDINARY), ("zbcde", ORDINARY)]);
            assert_eq!(recorded.check_alone(), Ok(()));
        }
    }

    #[test]
    fn an_unfinished_move_is_no_base_for_further_edits() {
        let stored = MembersFile { moving: true, settled: settled("abc", false), ..stored("abx", "bc") };
        let recorded = Recorded { stored: &stored, is_restored: false };
        assert_starts(&recorded, &[("abc", ORDINARY), ("abx", MOVE), ("aby", MOVE), ("abcx", REFUSED)]);
        assert!(recorded.check_alone().unwrap_err().ends_with("-peers a,b,c"));
    }

    #[test]
    fn an_edit_that_an_earlier_release_has_allowed_can_be_kept_or_undone() {
        let stored = MembersFile { settled: settled("abc", false), ..stored("ab", "bc") };
        let recorded = Recorded { stored: &stored, is_restored: false };
        assert_starts(&recorded, &[("ab", ORDINARY), ("abc", ORDINARY), ("a", REFUSED)]);
    }

    #[test]
    fn a_backup_keeps_its_members_although_it_has_not_met_them() {
        let half_met = MembersFile { settled: settled("abcd", true), ..stored("abcd", "b") };
        for stored in [stored("abcd", ""), half_met] {
            let recorded = Recorded { stored: &stored, is_restored: true };
            assert_starts(&recorded, &[("abcd", ORDINARY), ("ab", REFUSED), ("abxy", REFUSED)]);
            assert!(recorded.check_alone().is_err());
        }
        let reformed = MembersFile { settled: settled("abc", true), ..stored("xyq", "y") };
        assert_starts(&Recorded { stored: &reformed, is_restored: true }, &[("xyz", ORDINARY), ("xy", REFUSED)]);
        assert_starts(&Recorded { stored: &stored("a", ""), is_restored: true }, &[("abc", ORDINARY)]);
    }
}
