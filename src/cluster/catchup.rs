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
//! that have the rows know what they must still send: their dirty slices ([`super::hints`]) stay on their disks until
//! this node has all rows on stable storage. Each pong reports whether rows are pending, and three kinds of report
//! count:
//!
//! - The first report that a new data directory gets from a member. If rows are pending, the directory lacks them. A
//!   directory that has been a member's before has its rows, even if a new member brings more ([`CatchUp::settle`]).
//! - The report that a member has accepted this directory in place of another ([`CatchUp::on_replaced`]). That member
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
//! removed. As long as no member has reported pending rows, nothing is known to be missing, so the first node of a new
//! cluster can serve.

use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::slices::{Slice, Slices};

/// The bootstrap state of the local replica. Each core has its own and gets the members' reports itself, so two cores
/// may briefly disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// The incomplete slices, or `None` if there are none. Every read checks this.
    lacks: Option<Box<Slices>>,
    /// The state of each member, indexed by [`NodeId`].
    debts: Vec<Debt>,
    /// True if the data directory is new: no earlier process has been a member with it.
    fresh: bool,
}

/// Whether another member must still send rows before the local replica is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Debt {
    /// The member has not reported yet.
    Unheard,
    /// The member still has rows to send.
    Owing,
    /// The member has reported that nothing is pending. This state is final.
    Clear,
}

impl CatchUp {
    /// Returns the initial state, in which no member has reported and nothing is known to be missing.
    #[must_use]
    pub fn new(members: usize, me: NodeId) -> CatchUp {
        let mut debts = vec![Debt::Unheard; members];
        debts[me.index()] = Debt::Clear;
        CatchUp {
            lacks: None,
            debts,
            fresh: true,
        }
    }

    /// Records that this data directory has been a member's before, and received its rows then.
    pub fn settle(&mut self) {
        self.fresh = false;
    }

    /// True if the data directory is new, and some member has not yet reported whether it has rows for it.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.fresh && self.debts.contains(&Debt::Unheard)
    }

    /// Stops waiting for a member that has left, or that has joined without any rows for this replica.
    pub fn release(&mut self, node: NodeId) {
        self.debts
            .resize(self.debts.len().max(node.index() + 1), Debt::Clear);
        self.on(node, false);
    }

    /// Restores the state of a member that an earlier process has persisted.
    pub fn restore(&mut self, node: NodeId, debt: Debt) {
        self.debts[node.index()] = debt;
    }

    /// Marks the given slices as incomplete until no member has rows pending. Does nothing if that is the case already.
    pub fn miss(&mut self, slices: &Slices) {
        if !slices.is_empty() && !self.is_clear() && !planted::is(Bug::PartialAnswers) {
            let lacks = self.lacks.get_or_insert_with(|| Box::new(Slices::NONE));
            lacks.union(slices);
        }
    }

    /// Handles a member's report on whether it has rows to send. Returns true if the state has changed.
    pub fn on(&mut self, node: NodeId, owes: bool) -> bool {
        let debt = &mut self.debts[node.index()];
        match (*debt, owes) {
            (Debt::Unheard, true) => {
                *debt = Debt::Owing;
                if self.fresh {
                    self.miss(&Slices::ALL);
                }
            }
            (Debt::Unheard | Debt::Owing, false) => {
                *debt = Debt::Clear;
                if self.is_clear() {
                    self.lacks = None;
                }
            }
            (Debt::Owing, true) | (Debt::Clear, _) => return false,
        }
        true
    }

    /// Handles a member's report that it has accepted this data directory in place of another. Returns true if the
    /// state has changed.
    pub fn on_replaced(&mut self) -> bool {
        if !self.fresh || self.is_clear() || self.lacks.as_deref() == Some(&Slices::ALL) {
            return false;
        }
        self.miss(&Slices::ALL);
        true
    }

    fn is_clear(&self) -> bool {
        self.debts.iter().all(|debt| *debt == Debt::Clear)
    }

    /// Returns whether this member must still send rows.
    #[must_use]
    pub fn debt(&self, node: NodeId) -> Debt {
        self.debts[node.index()]
    }

    /// True if the local replica of the slice is incomplete.
    #[must_use]
    pub fn lacks(&self, slice: Slice) -> bool {
        self.lacks.as_ref().is_some_and(|of| of.contains(slice))
    }

    /// Returns the incomplete slices, or `None` if there are none.
    #[must_use]
    pub fn lacking(&self) -> Option<&Slices> {
        self.lacks.as_deref()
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
    fn a_new_disk_is_complete_when_nobody_owes_anything() {
        let mut copy = CatchUp::new(3, B);
        assert_eq!((copy.debt(A), copy.debt(B)), (Debt::Unheard, Debt::Clear));
        assert!(copy.on(A, true) && copy.lacks(slice(7)));
        assert!(!copy.on(A, true), "nothing new");
        assert!(copy.on(A, false) && copy.lacks(slice(7)), "C may have more");
        assert!(copy.on(C, true) && copy.lacks(slice(7)));
        // Rows that A has pending from now on are lost hints, so only C is waited for.
        assert!(!copy.on(A, true));
        assert!(copy.on(C, false) && copy.lacking().is_none());
        assert!(!copy.on(C, true) && !copy.lacks(slice(7)));
    }

    /// A has accepted B's new disk and sent all its rows before its first report. The rows that A has missed are on C.
    #[test]
    fn who_replaces_a_disk_waits_for_everybody() {
        let mut copy = CatchUp::new(3, B);
        assert!(copy.on_replaced() && !copy.on_replaced());
        assert!(copy.on(A, false) && copy.lacks(slice(7)), "C may have more");
        assert!(copy.on(C, false) && copy.lacking().is_none());
        assert!(!copy.on_replaced() && copy.lacking().is_none());
        // After a restart, A repeats the report. A directory that has been a member's ignores it.
        let mut copy = CatchUp::new(3, B);
        copy.settle();
        assert!(!copy.on_replaced() && copy.lacking().is_none());
    }

    /// C joins two complete members, and brings rows with it.
    #[test]
    fn who_brings_rows_makes_nobody_else_incomplete() {
        let mut copy = CatchUp::new(3, B);
        copy.restore(A, Debt::Clear);
        copy.settle();
        assert!(copy.on(C, true) && copy.lacking().is_none());
        assert!(copy.on(C, false) && copy.lacking().is_none());
    }

    #[test]
    fn nodes_of_a_new_cluster_lack_nothing() {
        let mut copy = CatchUp::new(3, A);
        assert!(copy.on(B, false) && copy.on(C, false) && copy.lacking().is_none());
    }

    #[test]
    fn what_an_earlier_process_waited_for_is_waited_for() {
        let mut copy = CatchUp::new(3, B);
        let gained: Slices = [slice(9)].into_iter().collect();
        copy.restore(A, Debt::Clear);
        copy.restore(C, Debt::Clear);
        copy.miss(&gained);
        assert_eq!(copy.lacking(), None, "nobody could end it");
        copy.restore(C, Debt::Owing);
        copy.miss(&gained);
        assert!(copy.lacks(slice(9)) && !copy.lacks(slice(8)));
        assert!(!copy.on(A, false) && copy.on(C, false) && copy.lacking().is_none());
    }
}
