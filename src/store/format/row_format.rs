//! Pure. What a program must know to read the rows of a shard. The manifest's format number records it before the first
//! such row is written, so that an older program refuses the shard instead of misreading it.

use crate::base::record::{Row, is_receipt_key};

/// The kinds of rows that a shard may hold. Each format includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RowFormat {
    /// Values and tombstones.
    #[default]
    Plain,
    /// Rows with metadata, and Paxos promises.
    Metadata,
    /// Intents and transaction records.
    Transactions,
    /// Receipts, and the intents on their keys.
    Receipts,
}

impl RowFormat {
    /// Returns the oldest format that allows `row`.
    #[inline]
    pub(crate) fn of(row: &Row<'_>) -> RowFormat {
        if row.entry.version.has_meta() {
            if is_receipt_key(row.key) {
                RowFormat::Receipts
            } else if row.is_transactional() {
                RowFormat::Transactions
            } else {
                RowFormat::Metadata
            }
        } else if row.is_transactional() {
            RowFormat::Transactions
        } else {
            RowFormat::Plain
        }
    }
}
