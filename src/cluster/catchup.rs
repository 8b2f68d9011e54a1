//! Pure. What this node's own copy still lacks, and whose word makes it complete.
//!
//! ```text
//!             ┌─ owes nothing ───────────────────────────────┐
//!  Unheard ───┤                                              ▼
//!             └─ owes: all of this copy is incomplete ─▶ Owing ─ owes nothing ─▶ Clear        all Clear: complete
//! ```
//!
//! A node with a new disk, or with keys that others kept before, is a replica by name but lacks the rows. From its own
//! store it would say "not found" of what the others have, and if it counted towards R it would hide what was
//! acknowledged. The members that have the rows know what is still to be sent: their marks (`hints`) stay on their
//! disks until this node has everything on stable storage. So each ping asks them, and three of their answers count:
//!
//! * the first word that a new data directory hears of a member: if that member owes something, this node came without
//!   it. A directory that was a member's before has its rows, even if a new member brings more ([`CatchUp::settle`]);
//! * the word that it has accepted this directory in place of another ([`CatchUp::on_replaced`]). It may have sent all
//!   it has before this node hears it for the first time, and what it missed itself is with others;
//! * the word that it owes nothing any more. All members must have said so, not only those that owed something: each
//!   may hold what no other does, and one that was never heard may have the rows and be out of reach.
//!
//! A debt that arises later does not count: that member has lost some hints for a copy that is otherwise complete, as
//! after any absence. If it counted, two members that were partitioned for hours would both stop answering.
//!
//! So a member that never comes back keeps an incomplete copy incomplete, until it is replaced or taken out of the
//! list. As long as no member has said that it owes anything, nothing is known to be missing: the first node of a new
//! cluster serves.

use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::slices::{Slice, Slices};

/// One per core. Each core hears the members by itself, so two cores may differ for a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// The incomplete slices; `None`: there are none. Every read asks this.
    lacks: Option<Box<Slices>>,
    /// By [`NodeId`].
    debts: Vec<Debt>,
    /// The data directory is new: no earlier process was a member with it.
    fresh: bool,
}

/// What another member has to send before this copy is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Debt {
    /// It has never said.
    Unheard,
    Owing,
    Clear,
}

impl CatchUp {
    /// Starts with no member heard and nothing known to be missing.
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

    /// Notes that this data directory was a member's before, and got what it was owed then.
    pub fn settle(&mut self) {
        self.fresh = false;
    }

    /// Whether the data directory is new and some member has not yet said what it has for it.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.fresh && self.debts.contains(&Debt::Unheard)
    }

    /// Stops waiting for a member that has left, or has come without anything for this copy.
    pub fn release(&mut self, node: NodeId) {
        self.debts
            .resize(self.debts.len().max(node.index() + 1), Debt::Clear);
        self.on(node, false);
    }

    /// Takes over what an earlier process knew of a member.
    pub fn restore(&mut self, node: NodeId, debt: Debt) {
        self.debts[node.index()] = debt;
    }

    /// Notes that these slices are incomplete until all members are clear.
    pub fn miss(&mut self, slices: &Slices) {
        if !slices.is_empty() && !self.is_clear() && !planted::is(Bug::PartialAnswers) {
            let lacks = self.lacks.get_or_insert_with(|| Box::new(Slices::NONE));
            lacks.union(slices);
        }
    }

    /// Takes a member's word on whether it has something to send. True if that changes anything.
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

    /// Takes a member's word that it has accepted this data directory in place of another. True if that changes
    /// anything.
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

    #[must_use]
    pub fn debt(&self, node: NodeId) -> Debt {
        self.debts[node.index()]
    }

    /// Whether this node's copy of a slice is incomplete.
    #[must_use]
    pub fn lacks(&self, slice: Slice) -> bool {
        self.lacks.as_ref().is_some_and(|of| of.contains(slice))
    }

    /// All slices in which it is incomplete; `None`: there are none.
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
        // What A owes from now on are hints it has lost, and C alone is waited for.
        assert!(!copy.on(A, true));
        assert!(copy.on(C, false) && copy.lacking().is_none());
        assert!(!copy.on(C, true) && !copy.lacks(slice(7)));
    }

    /// A has accepted B's new disk and sent all it has before B heard it; what A missed is with C.
    #[test]
    fn who_replaces_a_disk_waits_for_everybody() {
        let mut copy = CatchUp::new(3, B);
        assert!(copy.on_replaced() && !copy.on_replaced());
        assert!(copy.on(A, false) && copy.lacks(slice(7)), "C may have more");
        assert!(copy.on(C, false) && copy.lacking().is_none());
        assert!(!copy.on_replaced() && copy.lacking().is_none());
        // Its next process says so again to whoever has it settled.
        let mut copy = CatchUp::new(3, B);
        copy.settle();
        assert!(!copy.on_replaced() && copy.lacking().is_none());
    }

    /// C joins two members that are whole, and has rows of its own.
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
