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
    /// The expiry time of a value that was read.
    pub expiry_ms: Option<u64>,
}

/// An item that cannot be applied, with what was found under its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedItem {
    pub index: usize,
    pub key: Box<[u8]>,
    pub found: ItemResult,
    /// The length of a value that `found` leaves out, because of `TRANSACTION_REJECTION_BYTES_MAX`.
    pub omitted_bytes: Option<usize>,
}

/// Why the current rows do not allow a transaction. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Declined {
    /// The item at this index cannot be applied. `all` has it and every other such item, in their order. It is empty
    /// if the client does not want them, or if a key could not be read.
    Rejected { item: usize, why: Rejection, all: Vec<RejectedItem> },
    /// The values to be returned exceed `TRANSACTION_READ_BYTES_MAX`.
    ReadsTooLarge,
    /// The values of the locked keys have this total length, and could not be rewritten in time.
    LocksTooLarge { bytes: usize },
}

/// The results of all items in their order, or the reason why none was applied.
pub(crate) type TransactionResult = Result<Vec<ItemResult>, Declined>;

impl Item {
    /// The effect of the item's write. A read has the same rules for its condition as a replacement.
    pub(crate) fn effect(&self) -> Effect {
        self.write.as_ref().map_or(Effect::Replace, |write| write.effect)
    }

    pub(crate) fn adds_data(&self) -> bool {
        self.write.as_ref().is_some_and(|write| !write.change.as_entry().is_deletion())
    }

    pub(crate) fn without_condition(&self) -> Item {
        Item { condition: Condition::Any, if_present: false, ..self.clone() }
    }

    /// False if the item can be applied to any row.
    pub(crate) fn may_be_rejected(&self) -> bool {
        self.condition != Condition::Any || self.if_present || self.effect() != Effect::Replace
    }
}
