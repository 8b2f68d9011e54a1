//! A barrier that detects when all operations that this core has started on the local replica so far have finished:
//! writes are durable, and reads have read their rows.

use std::rc::{Rc, Weak};

use super::{PendingOp, Shards};

/// The operations that were in flight when the barrier was created.
pub(crate) struct Barrier {
    tickets: Vec<u64>,
    reads: Vec<Weak<()>>,
}

impl Shards {
    /// Creates a barrier for the operations now in flight, including those for which `earlier` still waits.
    pub(crate) fn barrier(&mut self, earlier: Option<Barrier>) -> Barrier {
        let mut reads = earlier.map(|barrier| barrier.reads).unwrap_or_default();
        reads.push(Rc::downgrade(&std::mem::take(&mut self.generation)));
        let tickets = self.tickets.tickets(|ticket| !matches!(ticket, PendingOp::CoreRequest(_, false)));
        Barrier { tickets, reads }
    }

    /// True if all operations of the barrier have finished.
    pub(crate) fn has_passed(&self, barrier: &Barrier) -> bool {
        let is_open = |ticket: &u64| self.tickets.get(*ticket).is_some();
        barrier.reads.iter().all(|reads| reads.strong_count() == 0) && !barrier.tickets.iter().any(is_open)
    }
}
