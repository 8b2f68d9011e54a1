//! Pure. The items and the result of a transaction, as they pass between the HTTP API and the coordinator.

use super::Condition;
use super::proposal::{Effect, Rejection};
use crate::base::record::{OwnedEntry, State, is_receipt_key};
use crate::base::version::Version;

/// What a transaction does with one key. No key appears in two items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub key: Box<[u8]>,
    pub condition: Condition,
    /// True if the key must have a value, in addition to meeting the condition.
    pub if_present: bool,
    /// The value that the key must have, in addition to meeting the condition.
    pub if_value: Option<Box<[u8]>>,
    /// `None` if the item only reads.
    pub write: Option<ItemWrite>,
}

/// The write of one item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ItemWrite {
    pub effect: Effect,
    /// The proposed entry, with its expiry time as row metadata.
    pub change: OwnedEntry,
    /// After this time, the item is rejected like one whose condition is false.
    pub until_ms: Option<u64>,
    /// True if the write is known to change no more than the expiry of a small value, which a full disk accepts.
    pub is_renewal: bool,
}

/// What one item of a successful transaction returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ItemResult {
    /// The version that was written or read. It is zero if the key was never written.
    pub version: Version,
    /// The value that was read, or the result of an increment.
    pub value: Option<Box<[u8]>>,
    /// The expiry time of a value that was read.
    pub expiry_ms: Option<u64>,
    /// The length of a value that is left out, because a rejection or a receipt has no room for it.
    pub omitted_bytes: Option<usize>,
}

/// An item that cannot be applied, with what was found under its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedItem {
    pub index: usize,
    pub key: Box<[u8]>,
    pub found: ItemResult,
}

/// Why a transaction is not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Declined {
    /// The item at this index cannot be applied. `all` has it and every other such item, in their order. It is empty
    /// if the client does not want them, or if a key could not be read.
    Rejected { item: usize, why: Rejection, all: Vec<RejectedItem> },
    /// The values to be returned exceed `TRANSACTION_READ_BYTES_MAX`.
    ReadsTooLarge,
    /// The values of the locked keys have this total length, and could not be rewritten in time.
    LocksTooLarge { bytes: usize },
    /// The `X-KV-Until` of a request with an `Idempotency-Key` has passed, and it has no receipt.
    TooLate,
    /// The receipt for the `Idempotency-Key` belongs to a request with other content.
    KeyReused,
    /// A size limit forbids a request with an `Idempotency-Key`, and it has no receipt.
    BeyondSizeLimit,
}

/// The results of all items in their order, or the reason why none was applied.
pub(crate) type TransactionResult = Result<Vec<ItemResult>, Declined>;

impl Item {
    /// The effect of the item's write. A read has the same rules for its condition as a replacement.
    pub(crate) fn effect(&self) -> Effect {
        self.write.as_ref().map_or(Effect::Replace, |write| write.effect)
    }

    pub(crate) fn is_receipt(&self) -> bool {
        is_receipt_key(&self.key)
    }

    /// True if a full disk refuses the item. A receipt does not count, because some space is kept for those.
    pub(crate) fn adds_data(&self) -> bool {
        let has_new_value = self.write.as_ref().is_some_and(|write| write.value().is_some() && !write.is_renewal);
        has_new_value && !self.is_receipt()
    }

    /// True if a replica is to refuse the item's lock unless it has room for that kind of row.
    pub(crate) fn needs_room(&self) -> bool {
        self.adds_data() || self.is_receipt()
    }

    pub(crate) fn without_condition(&self) -> Item {
        Item { condition: Condition::Any, if_present: false, if_value: None, ..self.clone() }
    }

    /// False if the item can be applied to any row.
    pub(crate) fn may_be_rejected(&self) -> bool {
        self.condition != Condition::Any
            || self.if_present
            || self.if_value.is_some()
            || self.effect() != Effect::Replace
    }
}

impl ItemWrite {
    pub(crate) fn new(effect: Effect, change: OwnedEntry) -> ItemWrite {
        ItemWrite { effect, change, until_ms: None, is_renewal: false }
    }

    /// The proposed value, or `None` for a deletion.
    pub(crate) fn value(&self) -> Option<&[u8]> {
        match self.change.as_entry().metadata().1 {
            State::Live { value, .. } => Some(value),
            State::Deleted => None,
        }
    }
}

impl ItemResult {
    /// Leaves the value out unless it fits into `bytes_left`, from which its length is then taken.
    pub(crate) fn limit_value(&mut self, bytes_left: &mut usize) {
        self.omitted_bytes = self.value.take_if(|value| value.len() > *bytes_left).map(|value| value.len());
        *bytes_left -= self.value.as_deref().map_or(0, <[u8]>::len);
    }
}
