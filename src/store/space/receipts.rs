//! Pure. Limits the space of the receipts that a shard stores while it refuses puts, so that most of what is kept for
//! deletions stays free for those.

use std::cell::Cell;

use super::disk_space::SpaceNeeds;
use crate::base::limits::RECEIPT_SPACE_DIVISOR;
use crate::base::record::{Row, is_receipt_key};

/// The receipts of one shard since it has begun to refuse puts.
#[derive(Default)]
pub(crate) struct ReceiptSpace {
    bytes: Cell<u64>,
    bytes_max: Cell<u64>,
}

impl ReceiptSpace {
    pub(crate) fn has_room(&self) -> bool {
        self.bytes.get() < self.bytes_max.get()
    }

    /// Takes note of a check of the shard's `free` space.
    pub(crate) fn on_space_check(&self, free: u64, needs: &SpaceNeeds, refuses_puts: bool) {
        if !refuses_puts {
            self.bytes.set(0);
        }
        // Less than is meant for deletions may be left, because other programs have it, or receipts from before a
        // restart.
        let kept = needs.kept_bytes().min(free.saturating_add(self.bytes.get()));
        self.bytes_max.set(kept / RECEIPT_SPACE_DIVISOR);
    }

    /// Counts a row that is stored while puts are refused.
    pub(crate) fn on_stored(&self, row: Row<'_>) {
        self.bytes.update(|bytes| bytes + receipt_bytes(row));
    }

    pub(crate) fn on_dropped(&self, row: Row<'_>) {
        self.bytes.update(|bytes| bytes.saturating_sub(receipt_bytes(row)));
    }
}

/// Returns the length of a receipt, and 0 for any other row, such as the lock that precedes it.
fn receipt_bytes(row: Row<'_>) -> u64 {
    let is_receipt = is_receipt_key(row.key) && row.entry.intent().is_none() && !row.entry.is_deletion();
    let value = row.entry.value().filter(|_| is_receipt);
    value.map_or(0, |value| (row.key.len() + value.len()) as u64)
}
