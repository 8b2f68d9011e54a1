//! Pure. What a member has given up through changes of the settings, and what it still owes.
//!
//! A member *owes* a slice that it has given up until all present replicas have its rows. That is on disk as the
//! dirty slices of each shard, which are stored by member. A start with another list therefore collects them from all
//! members of the last list, including those that it no longer names, and makes them dirty for the present replicas:
//!
//! ```text
//!  list         replica of the slice   a's dirty slices
//!  a            a
//!  a, typo      typo                   typo
//!  a, b         b                      b                  the slice is still owed, now to b
//! ```
//!
//! The new dirty slices are durable before `MEMBERS` gets the new list, and the old ones are dropped only after
//! that. An interrupted start thus forgets nothing.
//!
//! A delivery is final only once the list has settled, because an operator who corrects a list may empty its new
//! members or leave them out. Until then the slices are *provisional*: a start with another list owes them again, and
//! a member that is accepted with a new directory gets them again. That includes the slices that were still owed under
//! the settled list when it was left.

use std::collections::BTreeSet;

use super::list_start::{ListStart, own_slices, slices_of};
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::cluster::rebalance::Leftovers;
use crate::cluster::ring::Topology;
use crate::data_dir::members_file::SettledList;

/// The hand-over of one member. The default, which has nothing to do, is that of a member whose list was voted on.
#[derive(Default)]
pub(crate) struct HandOver {
    /// The last start, if its settings differed from the present ones.
    last_start: Option<LastStart>,
    /// The slices that this start must send to each member because it is a new replica, indexed by [`NodeId`].
    to_send: Vec<Slices>,
    /// The slices that this node owed when the backup was made from which it has just been restored.
    owed_in_backup: Slices,
    leftovers: Leftovers,
    /// The time since which a slice must have been given up if its rows are to be sent again.
    recent_ms: u64,
    /// The last settled list, until the present one has settled.
    settled: Option<SettledList>,
    /// The slices that this node has given up since the last settled list, or still owed when it left that list.
    provisional: Slices,
}

struct LastStart {
    /// The names of the other members. It includes those of the settled list, whose dirty slices 0.13.0 has not
    /// passed on.
    others: BTreeSet<String>,
    /// The slices that this node replicated.
    replicated: Slices,
    /// The slices that were provisional.
    provisional: Slices,
}

impl HandOver {
    pub(super) fn new(start: &ListStart<'_>) -> HandOver {
        let owed_in_backup = start.newly_restored().and_then(|origin| origin.unsent.as_deref().cloned());
        let mut hand_over = HandOver {
            owed_in_backup: owed_in_backup.unwrap_or_default(),
            leftovers: start.stored.leftovers.clone(),
            recent_ms: start.recent_ms(),
            provisional: start.provisional_slices(),
            ..HandOver::default()
        };
        if start.is_changed() {
            hand_over.apply_change(start);
        } else if start.stored.settled.is_some() || start.stored.unconfirmed || start.newly_restored().is_some() {
            hand_over.settled = start.settled_list();
        }
        if let Some(settled) = &hand_over.settled {
            hand_over.provisional.union(&own_slices(&settled.list));
        }
        hand_over.provisional.union(&hand_over.owed_in_backup);
        hand_over.provisional.subtract(&start.slices_of_member(start.config.me));
        if bugs::is_active(Bug::UnsettledDeliveryFinal) {
            if let Some(last) = &mut hand_over.last_start {
                last.provisional = Slices::NONE;
            }
            return hand_over;
        }
        for &node in &start.config.accept {
            let mut slices = start.slices_of_member(node);
            slices.intersect(&hand_over.provisional);
            hand_over.add(node, &slices);
        }
        hand_over
    }

    fn apply_change(&mut self, start: &ListStart<'_>) {
        let (last_list, last_name) = start.last_list();
        let change = start.change_from(&last_list, &last_name);
        let nodes = (0..start.config.topology.members().len() as u16).map(NodeId);
        self.to_send = nodes.map(|node| change.to_send(node)).collect();

        let mut others = other_names(&last_list, &last_name);
        // Leftovers are counted from the settled list, so that the mistakes in between leave no trace.
        self.settled = start.settled_list();
        if let Some(SettledList { list, left_ms, .. }) = &self.settled
            && let Some(before) = Topology::of_fields(&list.topology)
        {
            self.leftovers = list.leftovers.clone();
            self.leftovers.apply(&start.change_from(&before, &list.me), *left_ms, self.recent_ms);
            others.extend(other_names(&before, &list.me));
        } else {
            self.leftovers.apply(&change, start.now_ms, self.recent_ms);
        }

        let replicated = slices_of(&last_list, |name| name == last_name);
        self.last_start = Some(LastStart { others, replicated, provisional: self.provisional.clone() });
        self.provisional.union(&change.given_up());
    }

    /// True if the settings differ from those of the last start.
    pub(crate) fn is_list_changed(&self) -> bool {
        self.last_start.is_some()
    }

    /// True if the settings differ from those of the last start, and this node has not replicated all slices before.
    pub(crate) fn may_gain_slices(&self) -> bool {
        self.last_start.as_ref().is_some_and(|last| last.replicated != Slices::ALL)
    }

    /// True if a further change would make this node use its rows of slices that it has given up, however old they are.
    /// Their replicas must therefore purge no tombstone until the present list has settled.
    pub(super) fn relies_on_tombstones(&self) -> bool {
        !self.provisional.is_empty()
    }

    /// Makes the slices that the shards have found `owed` provisional, if this start has changed the list. `replicated`
    /// has the slices that this node replicates now.
    pub(crate) fn make_provisional(&mut self, owed: &Slices, replicated: &Slices) {
        if self.is_list_changed() {
            self.provisional.union(owed);
            self.provisional.subtract(replicated);
        }
    }

    /// Returns the slices whose delivery is not final until the present list has settled.
    pub(super) fn provisional_slices(&self) -> &Slices {
        &self.provisional
    }

    /// Returns the other members of the last start that are not among the `present` names.
    pub(crate) fn removed_members(&self, present: &[String]) -> Vec<String> {
        let others = self.last_start.iter().flat_map(|last| &last.others);
        others.filter(|name| !present.contains(name)).cloned().collect()
    }

    /// True if the dirty slices that are stored under this name stem from a list that was left long ago. Their rows
    /// may be stale by now.
    pub(crate) fn has_obsolete_marks(&self, name: &str) -> bool {
        self.last_start.as_ref().is_some_and(|last| !last.others.contains(name))
    }

    /// Returns the owed slices that a shard must mark for all their present replicas at this start. `dirty` has its
    /// dirty slices for all members of the last start, and `are_marks_lost` says that some could not be read.
    pub(crate) fn owed_slices(&self, dirty: &Slices, are_marks_lost: bool) -> Slices {
        let mut owed = Slices::NONE;
        if let Some(last) = &self.last_start
            && !bugs::is_active(Bug::DebtForgotten)
        {
            owed.union(dirty);
            owed.union(&last.provisional);
            // Slices that this node replicated itself are sent to their new replicas anyway.
            owed.subtract(&last.replicated);
        }
        if are_marks_lost {
            owed.union(self.leftovers.given_up_since(self.recent_ms));
        }
        owed.union(&self.owed_in_backup);
        owed
    }

    /// Returns the slices that this start must send to a member, apart from those that were owed before it.
    pub(crate) fn slices_for(&self, node: NodeId) -> &Slices {
        self.to_send.get(node.index()).unwrap_or(&Slices::NONE)
    }

    /// Has this start send further slices to a member.
    pub(super) fn add(&mut self, node: NodeId, slices: &Slices) {
        if self.to_send.len() <= node.index() {
            self.to_send.resize(node.index() + 1, Slices::NONE);
        }
        self.to_send[node.index()].union(slices);
    }

    /// Returns the slices that changes of the settings have lately taken from this node.
    pub(super) fn leftovers(&self) -> &Leftovers {
        &self.leftovers
    }

    /// Records that the directory has no rows, so that it has given up nothing.
    pub(crate) fn forget_leftovers(&mut self) {
        self.leftovers = Leftovers::default();
        self.provisional = Slices::NONE;
    }

    /// Returns the last settled list, unless that is the present one.
    pub(super) fn settled_list(&self) -> Option<&SettledList> {
        self.settled.as_ref()
    }

    /// Records that all members have been met with the present list. Returns true if `MEMBERS` must be written.
    pub(super) fn settle(&mut self) -> bool {
        let provisional = std::mem::take(&mut self.provisional);
        self.settled.take().is_some() || !provisional.is_empty()
    }
}

fn other_names(list: &Topology, me: &str) -> BTreeSet<String> {
    list.members().iter().map(|member| member.name.clone()).filter(|name| name != me).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::Slice;
    use crate::cluster::rebalance::Rebalance;
    use crate::cluster::ring::Ring;

    fn slices(numbers: &[usize]) -> Slices {
        Slice::all().filter(|slice| numbers.contains(&slice.index())).collect()
    }

    #[test]
    fn a_changed_list_passes_on_the_dirty_slices_that_were_given_up() {
        let others = ["b:1", "typo:1"].map(str::to_owned).into();
        let last_start = Some(LastStart { others, replicated: slices(&[1]), provisional: slices(&[3]) });
        let hand_over = HandOver { last_start, ..HandOver::default() };
        let present = ["a:1", "b:1", "c:1"].map(str::to_owned);
        assert_eq!(hand_over.removed_members(&present), ["typo:1"]);
        assert!(hand_over.has_obsolete_marks("c:1") && !hand_over.has_obsolete_marks("b:1"));
        assert_eq!(hand_over.owed_slices(&slices(&[1, 2]), false), slices(&[2, 3]));
        assert_eq!(HandOver::default().owed_slices(&slices(&[1, 2]), false), Slices::NONE, "the marks are in place");
    }

    #[test]
    fn lost_marks_are_replaced_by_the_slices_that_were_given_up_lately() {
        let before = Topology::of_fields("members=a:1;zones=;n=1;vnodes=4").expect("valid");
        let now = Topology::of_fields("members=a:1,b:1;zones=,;n=1;vnodes=4").expect("valid");
        let ring = Ring::new(&now);
        let mut leftovers = Leftovers::default();
        leftovers.apply(&Rebalance::new(&before, "a:1", &now, &ring, NodeId(0)), 1000, 0);
        let mut hand_over = HandOver { leftovers, recent_ms: 1000, ..HandOver::default() };
        assert_eq!(hand_over.owed_slices(&Slices::NONE, true), slices_of(&now, |name| name == "b:1"));
        assert_eq!(hand_over.owed_slices(&Slices::NONE, false), Slices::NONE);
        hand_over.recent_ms += 1;
        assert_eq!(hand_over.owed_slices(&Slices::NONE, true), Slices::NONE, "their tombstones may be purged");
    }
}
