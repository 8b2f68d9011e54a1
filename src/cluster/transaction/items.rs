//! Pure. Validates the row of a transaction's item, and evaluates the item on it.

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Effect, Rejection};
use crate::base::condition::transaction::{Item, ItemResult};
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
    /// The row for the committed record, if the item writes.
    pub new_row: Option<OwnedEntry>,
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

/// Evaluates an item on its validated row.
///
/// A written key gets the stored version of its locked row. That is above the version which clients have seen, and
/// below that of any write which replaces the intent.
pub(crate) fn evaluate(item: &Item, row: &CurrentRow<'_>, now_ms: u64) -> Result<Evaluated, Rejection> {
    let effect = item.write.as_ref().map_or(Effect::Replace, |write| write.effect);
    row.check(item.condition, item.if_present, effect)?;
    let Some(write) = &item.write else {
        let result = ItemResult { version: row.lineage.first, value: row.value().map(Box::from) };
        return Ok(Evaluated { result, new_row: None });
    };
    let (mut meta, mut state) = row.new_content(effect, write.change.as_entry());
    let mut sum = None;
    if let Effect::Increment(increment) = effect {
        state = State::text(sum.insert(increment.add_to(row.count)?.to_string()));
        meta.ends_ms = if row.is_present() { row.ends_ms } else { increment.expiry_from(now_ms).or(meta.ends_ms) };
    }
    let version = row.stored.version;
    let lineage = Some(Lineage { first: version, ..row.lineage });
    let new_row = Some(Metadata { lineage, ..meta }.wrap(Version::ZERO, state));
    let value = sum.map(|sum| sum.into_bytes().into());
    let result = ItemResult { version, value };
    Ok(Evaluated { result, new_row })
}
