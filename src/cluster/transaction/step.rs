//! Pure. The change that each step of a transaction makes to one row.
//!
//! A step recognises its own effect by the transaction's id in the row, not by lineage. A preempted proposer therefore
//! simply evaluates it again.

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Output, TransactionStep, Verdict};
use crate::base::condition::record::{Record, RecordState, has_values};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;

/// True if the step has nothing left to change in this row.
pub(in crate::cluster) fn is_done(step: &TransactionStep, id: TransactionId, current: &CurrentRow<'_>) -> bool {
    let record = || Record::of_row(current.stored).filter(|record| record.id == id);
    match step {
        TransactionStep::Lock { .. } => current.intent == Some(id),
        TransactionStep::Raise(version) => current.intent != Some(id) || current.stored.version > *version,
        TransactionStep::Apply(applied) if bugs::is_active(Bug::ApplyIgnoresIntent) => {
            applied.as_entry().client_view(0).0.version == current.lineage.first
        }
        TransactionStep::Apply(_) | TransactionStep::Unlock => current.intent != Some(id),
        TransactionStep::Commit(_) | TransactionStep::Abort => {
            record().is_none_or(|record| record.state != RecordState::Pending)
        }
        TransactionStep::Release => record().is_none(),
    }
}

/// Returns the result of a step that [is done](is_done).
pub(in crate::cluster) fn verdict(step: &TransactionStep, id: TransactionId, current: &CurrentRow<'_>) -> Verdict {
    let Lineage { first, base } = current.lineage;
    let is_overwritten = match step {
        // Only a plain write replaces an intent, and it changes `base`. A lower version is also what a purge leaves.
        TransactionStep::Apply(row) => {
            let committed = row.as_entry().metadata().0.lineage;
            committed.is_some_and(|committed| base != committed.base || first < committed.first)
        }
        TransactionStep::Raise(_) => current.intent != Some(id),
        _ => false,
    };
    Verdict::new(current.stored.version, Ok(if is_overwritten { Output::OVERWRITTEN } else { Output::None }))
}

/// Returns the row that the step stores under `ballot`. It has lineage also on a standalone node.
pub(crate) fn new_row(
    step: &TransactionStep,
    id: TransactionId,
    current: &CurrentRow<'_>,
    ballot: Version,
) -> OwnedEntry {
    let Lineage { first, base } = current.lineage;
    let row = |first, meta, state: State<'_>| {
        let lineage = Some(Lineage { first, base });
        Metadata { lineage, ..meta }.wrap(ballot, state)
    };
    let with_intent = |intent| {
        let (meta, state) = current.stored.metadata();
        row(first, Metadata { intent, ..meta }, state)
    };
    match step {
        TransactionStep::Lock { .. } | TransactionStep::Raise(_) => with_intent(Some(id)),
        TransactionStep::Unlock => with_intent(None),
        TransactionStep::Apply(applied) => {
            let (meta, state) = applied.as_entry().metadata();
            row(meta.lineage.map_or(ballot, |lineage| lineage.first), meta, state)
        }
        // A record without values keeps `first`, so that a full disk accepts it as a row that is written again.
        TransactionStep::Commit(record) => {
            let first = if has_values(record) { ballot.with_meta(true) } else { first };
            row(first, Metadata::default(), record.as_entry().metadata().1)
        }
        TransactionStep::Abort => {
            let locks = Record::of_row(current.stored).map_or(Vec::new(), |record| record.locks);
            let aborted = Record::new(id, RecordState::Aborted, locks).to_row();
            row(first, Metadata::default(), aborted.as_entry().state)
        }
        TransactionStep::Release => row(ballot.with_meta(true), Metadata::default(), State::Deleted),
    }
}
