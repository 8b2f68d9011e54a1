//! Pure. The row of a key, as conditional writes and transactions see it.

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{ConditionalWrite, Effect, Rejection, parse_integer};
use crate::base::condition::transaction::Item;
use crate::base::limits::RENEWAL_BYTES_MAX;
use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;

/// The row that stands in for a key that was never written: a tombstone with version zero.
const NEVER_WRITTEN: Entry<'static> = Entry { version: Version::ZERO, state: State::Deleted };

/// The parts of a key's current row that requests are evaluated against.
pub(crate) struct CurrentRow<'a> {
    pub stored: Entry<'a>,
    pub lineage: Lineage,
    pub intent: Option<TransactionId>,
    /// The hash of the idempotency key of the request that wrote the row.
    pub idempotency_hash: Option<u64>,
    /// What clients see. It is a tombstone if the value has expired.
    visible: Entry<'a>,
    /// The expiry time of that value.
    pub expiry_ms: Option<u64>,
    /// The value as a counter: 0 if there is no value, and `None` if the value is not an integer.
    pub count: Option<i64>,
}

impl<'a> CurrentRow<'a> {
    pub(crate) fn of(row: Option<&'a OwnedEntry>, now_ms: u64) -> CurrentRow<'a> {
        CurrentRow::of_entry(row.map(OwnedEntry::as_entry), now_ms)
    }

    pub(crate) fn of_entry(row: Option<Entry<'a>>, now_ms: u64) -> CurrentRow<'a> {
        let stored = row.unwrap_or(NEVER_WRITTEN);
        let (meta, _) = stored.metadata();
        let first = stored.version;
        let base = stored.version;
        let (visible, expiry_ms) = stored.client_view(now_ms);
        CurrentRow {
            stored,
            lineage: meta.lineage.unwrap_or(Lineage { first, base }),
            intent: meta.intent,
            idempotency_hash: meta.idempotency_hash,
            visible,
            expiry_ms,
            count: visible.value().map_or(Some(0), parse_integer),
        }
    }

    pub(crate) fn value(&self) -> Option<&'a [u8]> {
        self.visible.value()
    }

    pub(crate) fn is_present(&self) -> bool {
        self.value().is_some()
    }

    /// True if the last write of the key was a plain one, or if there was none.
    pub(crate) fn is_plain(&self) -> bool {
        self.stored.metadata().0.lineage.is_none()
    }

    /// Fails if a write with this condition and effect cannot be applied to the row.
    pub(crate) fn check(&self, condition: Condition, if_present: bool, effect: Effect) -> Result<(), Rejection> {
        let holds = match condition {
            Condition::Any | Condition::Skipped(_) => true,
            Condition::Absent => !self.is_present(),
            Condition::Present => self.is_present(),
            Condition::Is(version) => self.lineage.first == version,
        };
        match effect {
            Effect::KeepValue if !self.is_present() => Err(Rejection::NoValue),
            _ if !holds || if_present && !self.is_present() => Err(Rejection::ConditionFalse),
            Effect::Increment(increment) => increment.add_to(self.count).map(drop),
            _ => Ok(()),
        }
    }

    /// Fails if this item of a transaction cannot be applied to the row.
    pub(crate) fn check_item(&self, item: &Item) -> Result<(), Rejection> {
        if item.if_value.as_deref().is_some_and(|expected| self.value() != Some(expected)) {
            return Err(Rejection::ConditionFalse);
        }
        self.check(item.condition, item.if_present, item.effect())
    }

    /// True if `write` can be applied to the row now, and is not a retry of the request that has written it.
    pub(crate) fn is_replaced_by(&self, write: &ConditionalWrite) -> bool {
        let idempotency_hash = write.change.as_entry().metadata().0.idempotency_hash;
        let is_retry = idempotency_hash.is_some() && idempotency_hash == self.idempotency_hash;
        self.intent.is_none() && !is_retry && self.check(write.condition, write.if_present, write.effect).is_ok()
    }

    /// True if `write` renews a lease: it names the version of a small value that expires, and changes only the expiry.
    pub(crate) fn is_renewed_by(&self, write: &ConditionalWrite) -> bool {
        if self.expiry_ms.is_none() || write.condition != Condition::Is(self.lineage.first) {
            return false;
        }
        let (meta, state) = self.new_content(write.effect, write.change.as_entry());
        let small_value = self.value().filter(|value| value.len() <= RENEWAL_BYTES_MAX);
        let is_same_small_value = matches!(state, State::Live { value, .. } if Some(value) == small_value);
        matches!(write.effect, Effect::Replace | Effect::KeepValue) && meta.expiry_ms.is_some() && is_same_small_value
    }

    /// True if a size limit allows `write`, because it makes the value shorter or renews it.
    pub(crate) fn is_shrunk_or_renewed_by(&self, write: &ConditionalWrite) -> bool {
        let new_bytes = write.change.as_entry().client_view(0).0.value().map_or(0, <[u8]>::len);
        self.value().is_some_and(|value| new_bytes < value.len()) || self.is_renewed_by(write)
    }

    /// Returns the metadata and the value or tombstone that `change` writes over this row. The caller adds an
    /// increment.
    pub(crate) fn new_content(&self, effect: Effect, change: Entry<'a>) -> (Metadata, State<'a>) {
        let (meta, state) = change.metadata();
        let with_current_expiry = Metadata { expiry_ms: self.expiry_ms, ..meta };
        match effect {
            // An expiry time in the past has turned the request into a deletion.
            _ if state == State::Deleted => (meta, state),
            Effect::KeepExpiry => (with_current_expiry, state),
            Effect::KeepValue if bugs::is_active(Bug::ExpiryUnchanged) => (with_current_expiry, self.visible.state),
            Effect::KeepValue => (meta, self.visible.state),
            _ => (meta, state),
        }
    }
}
