//! Pure. The record keys that one core reuses, because a key for each transaction would leave a tombstone for each.
//!
//! Writing the next record under a key releases the previous one. A key is therefore reused only if its transaction has
//! left nothing to do. Otherwise it is dropped, and the finisher deletes its record.

use std::cell::RefCell;

use crate::base::row_meta::TransactionId;

/// The exclusive use of one record key.
pub(super) struct RecordSlot {
    number: u64,
    attempts: u32,
}

#[derive(Default)]
pub(super) struct RecordPool {
    free: RefCell<Vec<RecordSlot>>,
}

impl RecordSlot {
    /// Returns an id that no attempt has had.
    pub(super) fn next_id(&mut self, started_ms: u64) -> TransactionId {
        self.attempts += 1;
        TransactionId { started_ms, record: self.number, attempt: self.attempts }
    }
}

impl RecordPool {
    /// Takes the key that was used last, or else a new one with a random number.
    pub(super) fn take(&self, random: impl FnOnce() -> u64) -> RecordSlot {
        self.free.borrow_mut().pop().unwrap_or_else(|| RecordSlot { number: random(), attempts: 0 })
    }

    pub(super) fn put_back(&self, slot: RecordSlot) {
        // No single transaction can use up the other half of the ids.
        if slot.attempts < u32::MAX / 2 {
            self.free.borrow_mut().push(slot);
        }
    }
}
