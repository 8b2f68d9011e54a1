//! Pure. Validates the row of a transaction's item, and evaluates the item on it.

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Effect, Rejection};
use crate::base::condition::receipt::ReceiptHead;
use crate::base::condition::transaction::{Item, ItemResult, ItemWrite, RejectedItem};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;

/// What validation must find in a key's row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Intent(TransactionId),
    /// No intent, and the state of an earlier read. Expiry changes the presence of a value, but not its version.
    Unchanged {
        version: Version,
        is_present: bool,
    },
}

/// An item whose condition holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Evaluated {
    pub result: ItemResult,
    /// The row for the committed record, if the item changes its key.
    pub new_row: Option<OwnedEntry>,
    /// The stored version of the validated row. For a locked key, that is the ballot of the lock.
    pub stored_version: Version,
}

impl Evaluated {
    /// Gives a written key the commit version. A key whose version is beyond the clock's horizon keeps its ballot.
    pub(crate) fn set_commit_version(&mut self, version: Version) {
        let Some(row) = self.new_row.as_mut().filter(|_| version > self.stored_version) else {
            return;
        };
        let (meta, state) = row.as_entry().metadata();
        let lineage = meta.lineage.map(|lineage| Lineage { first: version, ..lineage });
        *row = Metadata { lineage, ..meta }.wrap(Version::ZERO, state);
        self.result.version = version;
    }
}

impl Expected {
    pub(crate) fn unchanged(row: &CurrentRow<'_>) -> Expected {
        Expected::Unchanged { version: row.lineage.first, is_present: row.is_present() }
    }

    pub(crate) fn is_met_by(self, row: &CurrentRow<'_>) -> bool {
        match self {
            Expected::Intent(id) => row.intent == Some(id) || bugs::is_active(Bug::LocksNotValidated),
            Expected::Unchanged { .. } => {
                self == Expected::unchanged(row)
                    && (row.intent.is_none() || bugs::is_active(Bug::OtherIntentsNotValidated))
            }
        }
    }
}

/// Returns what a read of this row shows to the client.
pub(crate) fn read_result(row: &CurrentRow<'_>) -> ItemResult {
    let value = row.value().map(Box::from);
    ItemResult { version: row.lineage.first, value, expiry_ms: row.expiry_ms, omitted_bytes: None }
}

/// Describes the item at `index`, which cannot be applied to what was `found`. Its value must fit into `bytes_left`.
pub(crate) fn describe_rejected(
    items: &[Item],
    index: usize,
    mut found: ItemResult,
    bytes_left: &mut usize,
) -> RejectedItem {
    found.limit_value(bytes_left);
    RejectedItem { index, key: items[index].key.clone(), found }
}

/// Evaluates an item on its validated row.
///
/// Until it has a commit version, a written key has the ballot of its lock. That is above the version which clients
/// have seen, and below that of any write which replaces the intent.
pub(crate) fn evaluate(item: &Item, row: &CurrentRow<'_>, now_ms: u64) -> Result<Evaluated, Rejection> {
    let effect = item.effect();
    let version = row.stored.version;
    if let Some(write) = &item.write {
        if write.until_ms.is_some_and(|until_ms| until_ms < now_ms) && !is_until_ignored() {
            return Err(Rejection::ConditionFalse);
        }
        if has_written(write, row) {
            let result = ItemResult { version: row.lineage.first, ..ItemResult::default() };
            return Ok(Evaluated { result, new_row: None, stored_version: version });
        }
    }
    row.check_item(item)?;
    let Some(write) = &item.write else {
        return Ok(Evaluated { result: read_result(row), new_row: None, stored_version: version });
    };
    let (mut meta, mut state) = row.new_content(effect, write.change.as_entry());
    let mut sum = None;
    if let Effect::Increment(increment) = effect {
        state = State::text(sum.insert(increment.add_to(row.count)?.to_string()));
        meta.expiry_ms =
            if row.is_present() { row.expiry_ms } else { increment.expiry_from(now_ms).or(meta.expiry_ms) };
    }
    let lineage = Some(Lineage { first: version, ..row.lineage });
    let new_row = Some(Metadata { lineage, ..meta }.wrap(Version::ZERO, state));
    let value = sum.map(|sum| sum.into_bytes().into());
    let result = ItemResult { version, value, ..ItemResult::default() };
    Ok(Evaluated { result, new_row, stored_version: version })
}

fn is_until_ignored() -> bool {
    bugs::is_active(Bug::UntilIgnored) || bugs::is_active(Bug::UntilCheckedOnArrival)
}

/// True if the row comes from an earlier attempt that has left no receipt, as one does beside a member of 0.18.0.
fn has_written(write: &ItemWrite, row: &CurrentRow<'_>) -> bool {
    let idempotency_hash = write.change.as_entry().metadata().0.idempotency_hash;
    idempotency_hash.is_some()
        && idempotency_hash == row.idempotency_hash
        && row.is_present() == write.value().is_some()
}

/// Stores the results of a transaction in its receipt, if its first item is one that has no answer yet. The results
/// must have their final versions.
pub(crate) fn fill_receipt(items: &[Item], evaluated: &mut [Evaluated]) {
    let (Some((first, items @ [_, ..])), [receipt, evaluated @ ..]) = (items.split_first(), evaluated) else {
        return;
    };
    let Some(row) = receipt.new_row.as_mut().filter(|_| first.is_receipt()) else {
        return;
    };
    let head = first.write.as_ref().and_then(ItemWrite::value).and_then(|value| ReceiptHead::split(value).ok());
    let (head, _) = head.expect("the item of a receipt has its head");
    if head.is_single_write
        && items[0].effect().increment().is_some()
        && let Some(counter) = &evaluated[0].new_row
    {
        // Unlike a transaction, `/incr` tells when its counter expires.
        evaluated[0].result.expiry_ms = counter.as_entry().metadata().0.expiry_ms;
    }
    let value = head.with_results(items, evaluated.iter().map(|evaluation| &evaluation.result));
    *row = row.as_entry().metadata().0.wrap(Version::ZERO, State::Live { value: &value, text: false });
}
