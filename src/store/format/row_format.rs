//! Pure. What a program must know to read the rows of a shard. The manifest's format number records it before the first
//! such row is written, so that an older program refuses the shard instead of misreading it.

use crate::base::record::Row;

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
}

impl RowFormat {
    /// Returns the oldest format that allows `row`.
    #[inline]
    pub(crate) fn of(row: &Row<'_>) -> RowFormat {
        if row.is_transactional() {
            RowFormat::Transactions
        } else if row.entry.version.has_meta() {
            RowFormat::Metadata
        } else {
            RowFormat::Plain
        }
    }
}
