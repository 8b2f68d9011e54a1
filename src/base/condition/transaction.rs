//! Pure. The items and the result of a transaction, as they pass between the HTTP API and the coordinator.

use super::Condition;
use super::proposal::{Effect, Rejection};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;

/// What a transaction does with one key. No key appears in two items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub key: Box<[u8]>,
    pub condition: Condition,
    /// True if the key must have a value, in addition to meeting the condition.
    pub if_present: bool,
    /// `None` if the item only reads.
    pub write: Option<ItemWrite>,
}

/// The write of one item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ItemWrite {
    pub effect: Effect,
    /// The proposed entry, with its expiry time as row metadata.
    pub change: OwnedEntry,
}

/// What one item of a successful transaction returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ItemResult {
    /// The version that was written or read. It is zero if the key was never written.
    pub version: Version,
    /// The value that was read, or the result of an increment.
    pub value: Option<Box<[u8]>>,
}

/// Why the current rows do not allow a transaction. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Declined {
    /// The item at this index cannot be applied.
    Rejected { item: usize, why: Rejection },
    /// The values to be returned exceed `TRANSACTION_READ_BYTES_MAX`.
    ReadsTooLarge,
}

/// The results of all items in their order, or the reason why none was applied.
pub(crate) type TransactionResult = Result<Vec<ItemResult>, Declined>;
