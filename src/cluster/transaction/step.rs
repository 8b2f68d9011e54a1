//! Pure. The change that each step of a transaction makes to one row.
//!
//! A step recognises its own effect by the transaction's id in the row, not by lineage. A preempted proposer therefore
//! simply evaluates it again.

use super::record::{Record, RecordState};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::TransactionStep;
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;

/// True if the step has nothing left to change in this row.
pub(in crate::cluster) fn is_done(step: &TransactionStep, id: TransactionId, current: &CurrentRow<'_>) -> bool {
    let record = || Record::of_row(current.stored).filter(|record| record.id == id);
    match step {
        TransactionStep::Lock { .. } => current.intent == Some(id),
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

/// Returns the row that the step stores under `ballot`. It has lineage also on a standalone node.
pub(in crate::cluster) fn new_row(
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
        TransactionStep::Lock { .. } => with_intent(Some(id)),
        TransactionStep::Unlock => with_intent(None),
        TransactionStep::Apply(applied) => {
            let (meta, state) = applied.as_entry().metadata();
            row(meta.lineage.map_or(ballot, |lineage| lineage.first), meta, state)
        }
        TransactionStep::Commit(record) => {
            row(ballot.with_meta(true), Metadata::default(), record.as_entry().metadata().1)
        }
        // An abort keeps `first`, so that a full disk accepts it as a row that is written again.
        TransactionStep::Abort => {
            let locks = Record::of_row(current.stored).map_or(Vec::new(), |record| record.locks);
            let state = RecordState::Aborted;
            let aborted = Record { id, state, locks }.to_row();
            row(first, Metadata::default(), aborted.as_entry().state)
        }
        TransactionStep::Release => row(ballot.with_meta(true), Metadata::default(), State::Deleted),
    }
}
