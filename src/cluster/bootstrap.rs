//! Pure. Tracks whether the local replica is bootstrapping: which slices it lacks, and which members must report before
//! it is complete.
//!
//! Each other member goes through these states:
//!
//! ```text
//!             ┌─ nothing pending ─────────────────────────────────────────────────────┐
//!  Unheard ───┤                                                                       ▼
//!             └─ rows pending: a new replica is incomplete ─▶ Owing ─ nothing pending ─▶ Clear    all Clear: complete
//! ```
//!
//! A node with a new disk, or with slices that other nodes replicated before, is a replica without its rows. It would
//! answer "not found" for keys that the others have and, if it counted towards R, hide acknowledged writes. The members
//! that have the rows know what they must still send: their dirty slices ([`crate::cluster::hints`]) stay on their
//! disks until this node has all rows on stable storage. Each pong reports whether rows are pending, and three kinds of
//! report count:
//!
//! - The first report that a new data directory gets from a member. If rows are pending, the directory lacks them. A
//!   directory that has been a member's before has its rows, even if a new member brings more
//!   ([`Bootstrap::mark_established`]).
//! - The report that a member has accepted this directory in place of another ([`Bootstrap::on_replaced`]). That member
//!   may have sent all its rows before its first report, and the rows that it has missed itself are on other members.
//! - The report that nothing is pending any more. All members must have reported this, not only those that had rows
//!   pending. Each may hold rows that no other has, and a member that has never reported may have rows and be
//!   unreachable.
//!
//! Rows that become pending later do not count. They mean that a member has lost hints for a replica that is otherwise
//! complete, as after any outage. If they counted, two members that had been partitioned for hours would both stop
//! answering.
//!
//! A member that never returns therefore keeps an incomplete replica incomplete, until that member is replaced or
//! removed. A new directory that has heard of no pending rows cannot tell whether it lacks any, so it does not count as
//! a replica until all members have reported ([`Bootstrap::awaits_all`]).

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};

/// The bootstrap state of the local replica. Each core has its own and gets the members' reports itself, so two cores
/// may briefly disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bootstrap {
    /// The incomplete slices, or `None` if there are none. Every read checks this.
    incomplete: Option<Box<Slices>>,
    /// The state of each member, indexed by [`NodeId`].
    pending: Vec<PendingRows>,
    /// True if the data directory is new: no earlier process has been a member with it.
    fresh: bool,
    /// True if the data directory was empty when it was first started with other members.
    began_empty: bool,
}

/// Whether another member must still send rows before the local replica is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PendingRows {
    /// The member has not reported yet.
    Unheard,
    /// The member still has rows to send.
    Owing,
    /// The member has reported that nothing is pending. This state is final.
    Clear,
}

impl Bootstrap {
    /// Returns the initial state, in which no member has reported and nothing is known to be missing.
    #[must_use]
    pub(crate) fn new(members: usize, me: NodeId) -> Bootstrap {
        let mut pending = vec![PendingRows::Unheard; members];
        pending[me.index()] = PendingRows::Clear;
        Bootstrap { incomplete: None, pending, fresh: true, began_empty: false }
    }

    /// Records that this data directory has been a member's before, and received its rows then.
    pub(crate) fn mark_established(&mut self) {
        self.fresh = false;
    }

    /// True if the data directory is new, and some member has not yet reported whether it has rows for it.
    #[must_use]
    pub(crate) fn is_fresh(&self) -> bool {
        self.fresh && self.pending.contains(&PendingRows::Unheard)
    }

    /// Records whether the data directory was empty when it was first started with other members.
    pub(crate) fn set_began_empty(&mut self, began_empty: bool) {
        self.began_empty = began_empty && !bugs::is_active(Bug::NewDirectoryCounts);
    }

    /// True if the replica must not be used yet, because it began empty and a member that has not reported may have
    /// rows. A replica that is known to lack all slices need not wait, because no read counts on it.
    #[must_use]
    pub(crate) fn awaits_all(&self) -> bool {
        self.began_empty
            && self.pending.contains(&PendingRows::Unheard)
            && self.incomplete.as_deref() != Some(&Slices::ALL)
    }

    /// Stops waiting for a member that has left, or that has joined without any rows for this replica.
    pub(crate) fn release(&mut self, node: NodeId) {
        self.pending.resize(self.pending.len().max(node.index() + 1), PendingRows::Clear);
        self.on_report(node, false);
    }

    /// Restores the state of a member that an earlier process has persisted.
    pub(crate) fn restore(&mut self, node: NodeId, pending_rows: PendingRows) {
        self.pending[node.index()] = pending_rows;
    }

    /// Marks the given slices as incomplete until no member has rows pending. Does nothing if that is the case already.
    pub(crate) fn mark_incomplete(&mut self, slices: &Slices) {
        if !slices.is_empty() && !self.is_nothing_pending() && !bugs::is_active(Bug::ReadsWhileBootstrapping) {
            let incomplete = self.incomplete.get_or_insert_with(|| Box::new(Slices::NONE));
            incomplete.union(slices);
        }
    }

    /// Handles a member's report on whether it has rows to send. Returns true if the state has changed.
    pub(crate) fn on_report(&mut self, node: NodeId, has_pending: bool) -> bool {
        let pending_rows = &mut self.pending[node.index()];
        match (*pending_rows, has_pending) {
            (PendingRows::Unheard, true) => {
                *pending_rows = PendingRows::Owing;
                if self.fresh {
                    self.mark_incomplete(&Slices::ALL);
                }
            }
            (PendingRows::Unheard | PendingRows::Owing, false) => {
                *pending_rows = PendingRows::Clear;
                if self.is_nothing_pending() {
                    self.incomplete = None;
                }
            }
            (PendingRows::Owing, true) | (PendingRows::Clear, _) => return false,
        }
        true
    }

    /// Handles a member's report that it has accepted this data directory in place of another. Returns true if the
    /// state has changed.
    pub(crate) fn on_replaced(&mut self) -> bool {
        if !self.fresh || self.is_nothing_pending() || self.incomplete.as_deref() == Some(&Slices::ALL) {
            return false;
        }
        self.mark_incomplete(&Slices::ALL);
        true
    }

    fn is_nothing_pending(&self) -> bool {
        self.pending.iter().all(|pending_rows| *pending_rows == PendingRows::Clear)
    }

    /// Returns whether this member must still send rows.
    #[must_use]
    pub(crate) fn pending_rows(&self, node: NodeId) -> PendingRows {
        self.pending[node.index()]
    }

    /// Returns the members that have not reported yet that they have nothing left to send.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        let states = self.pending.iter().zip(0..);
        states.filter_map(|(rows, node)| (*rows != PendingRows::Clear).then_some(NodeId(node)))
    }

    /// True if the local replica of the slice is incomplete.
    #[must_use]
    pub(crate) fn is_incomplete(&self, slice: Slice) -> bool {
        self.incomplete.as_ref().is_some_and(|of| of.contains(slice))
    }

    /// Returns the incomplete slices, or `None` if there are none.
    #[must_use]
    pub(crate) fn incomplete_slices(&self) -> Option<&Slices> {
        self.incomplete.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(0);
    const B: NodeId = NodeId(1);
    const C: NodeId = NodeId(2);

    fn slice(number: usize) -> Slice {
        Slice::all().nth(number).expect("a slice below 4096")
    }

    #[test]
    fn a_new_disk_is_complete_when_no_member_has_rows_pending() {
        let mut replica = Bootstrap::new(3, B);
        assert_eq!((replica.pending_rows(A), replica.pending_rows(B)), (PendingRows::Unheard, PendingRows::Clear));
        assert!(replica.on_report(A, true) && replica.is_incomplete(slice(7)));
        assert!(!replica.on_report(A, true), "nothing new");
        assert!(replica.on_report(A, false) && replica.is_incomplete(slice(7)), "C may have more");
        assert!(replica.on_report(C, true) && replica.is_incomplete(slice(7)));
        // Rows that A has pending from now on are lost hints, so only C is waited for.
        assert!(!replica.on_report(A, true));
        assert!(replica.on_report(C, false) && replica.incomplete_slices().is_none());
        assert!(!replica.on_report(C, true) && !replica.is_incomplete(slice(7)));
    }

    /// A has accepted B's new disk and sent all its rows before its first report. The rows that A has missed are on C.
    #[test]
    fn a_replacement_disk_waits_for_all_members() {
        let mut replica = Bootstrap::new(3, B);
        assert!(replica.on_replaced() && !replica.on_replaced());
        assert!(replica.on_report(A, false) && replica.is_incomplete(slice(7)), "C may have more");
        assert!(replica.on_report(C, false) && replica.incomplete_slices().is_none());
        assert!(!replica.on_replaced() && replica.incomplete_slices().is_none());
        // After a restart, A repeats the report. A directory that has been a member's ignores it.
        let mut replica = Bootstrap::new(3, B);
        replica.mark_established();
        assert!(!replica.on_replaced() && replica.incomplete_slices().is_none());
    }

    /// C joins two complete members, and brings rows with it.
    #[test]
    fn a_joining_member_with_rows_leaves_others_complete() {
        let mut replica = Bootstrap::new(3, B);
        replica.restore(A, PendingRows::Clear);
        replica.mark_established();
        assert!(replica.on_report(C, true) && replica.incomplete_slices().is_none());
        assert!(replica.on_report(C, false) && replica.incomplete_slices().is_none());
    }

    #[test]
    fn nodes_of_a_new_cluster_are_complete() {
        let mut replica = Bootstrap::new(3, A);
        assert!(replica.on_report(B, false) && replica.on_report(C, false) && replica.incomplete_slices().is_none());
    }

    #[test]
    fn an_empty_directory_awaits_all_members_unless_it_is_known_to_be_incomplete() {
        for (node, has_pending) in [(C, false), (B, true)] {
            let mut replica = Bootstrap::new(4, A);
            replica.set_began_empty(true);
            replica.on_report(NodeId(3), false);
            if !has_pending {
                replica.on_report(B, false);
            }
            assert!(replica.awaits_all());
            replica.on_report(node, has_pending);
            assert!(!replica.awaits_all());
        }
    }

    #[test]
    fn bootstrapping_continues_after_a_restart() {
        let mut replica = Bootstrap::new(3, B);
        let gained: Slices = [slice(9)].into_iter().collect();
        replica.restore(A, PendingRows::Clear);
        replica.restore(C, PendingRows::Clear);
        replica.mark_incomplete(&gained);
        assert_eq!(replica.incomplete_slices(), None, "nobody could end it");
        replica.restore(C, PendingRows::Owing);
        replica.mark_incomplete(&gained);
        assert!(replica.is_incomplete(slice(9)) && !replica.is_incomplete(slice(8)));
        assert!(!replica.on_report(A, false) && replica.on_report(C, false) && replica.incomplete_slices().is_none());
    }
}
