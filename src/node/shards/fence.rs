//! Tells when all that this core has begun on its own copy so far is over: writes are durable, reads have read.

use std::rc::{Rc, Weak};

use super::{Shards, Ticket};

/// What was under way at one moment.
pub(crate) struct Fence {
    tickets: Vec<u64>,
    reads: Vec<Weak<()>>,
}

impl Shards {
    /// Includes what an `earlier` one still waits for.
    pub(crate) fn fence(&mut self, earlier: Option<Fence>) -> Fence {
        let mut reads = earlier.map(|fence| fence.reads).unwrap_or_default();
        reads.push(Rc::downgrade(&std::mem::take(&mut self.generation)));
        let tickets = self
            .tickets
            .tickets(|ticket| !matches!(ticket, Ticket::Asked(_, false)));
        Fence { tickets, reads }
    }

    pub(crate) fn is_past(&self, fence: &Fence) -> bool {
        let is_open = |ticket: &u64| self.tickets.get(*ticket).is_some();
        fence.reads.iter().all(|reads| reads.strong_count() == 0)
            && !fence.tickets.iter().any(is_open)
    }
}
