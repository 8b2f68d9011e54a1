//! Pure. One queued compare-and-set request, and its evaluation against a row of its key.

use super::current_row::CurrentRow;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, ConditionalWrite, Proposal, Rejection, TransactionStep, Verdict};
use crate::base::condition::record::has_values;
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::transaction::step;

/// One queued compare-and-set request.
#[derive(Debug)]
pub(super) struct Request<A> {
    pub waiter: A,
    pub proposal: Proposal,
    pub deadline: Instant,
    /// The rows that were proposed since this request first took part in one, and that may still take effect. Their
    /// versions ascend.
    pub attempts: Vec<Attempt>,
    /// The first check at which the request waited for an intent.
    pub blocked_since: Option<Instant>,
    /// True once a chosen row has shown that the request renews a lease, which a full disk must not refuse.
    pub is_renewal: bool,
}

/// A proposed row, from the point of view of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// The version that clients see in the row. That of a renewal lacks the ballot's metadata bit.
    pub version: Version,
    /// The request's result if this row takes effect. `None` means that the row holds neither the request nor an
    /// earlier attempt of it.
    pub applied: Option<Verdict>,
}

/// The result of evaluating one request against a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evaluation {
    /// The request is answered with the row, once that is chosen.
    Read,
    /// The condition holds, so the request's row should be proposed.
    Write,
    /// The request has already taken effect.
    Done(Verdict),
    Rejected(Rejection),
    /// The request's row was proposed, but later writes hide whether it took effect.
    Superseded,
    /// The request must wait until the row's intent is resolved.
    Blocked,
}

impl<A> Request<A> {
    /// Evaluates this request against the key's current row.
    pub(super) fn evaluate(&self, current: &CurrentRow<'_>) -> Evaluation {
        match &self.proposal.command {
            Command::Read | Command::Expire(_) if current.intent.is_some() => Evaluation::Blocked,
            Command::Read | Command::Peek => Evaluation::Read,
            Command::Measure => unreachable!("it is answered without a queue"),
            Command::Expire(version) if current.lineage.first == *version && !current.stored.is_deletion() => {
                Evaluation::Write
            }
            Command::Expire(_) => Evaluation::Done(Verdict::written(current.stored.version)),
            Command::Write(write) => self.evaluate_write(write, current),
            Command::Step(step, id) if step::is_done(step, *id, current) => {
                Evaluation::Done(step::verdict(step, *id, current))
            }
            Command::Step(TransactionStep::Lock { .. }, _) if current.intent.is_some() => Evaluation::Blocked,
            Command::Step(..) => Evaluation::Write,
        }
    }

    fn evaluate_write(&self, write: &ConditionalWrite, current: &CurrentRow<'_>) -> Evaluation {
        if let Some(evaluation) = self.find_earlier_effect(write, current) {
            return evaluation;
        }
        let ConditionalWrite { condition, if_present, effect, .. } = *write;
        match condition {
            // The preempted plain write is done: a round has built on it, or a concurrent plain write has replaced it.
            Condition::Skipped(version) if current.lineage.base >= version && !bugs::is_active(Bug::BaseIgnored) => {
                Evaluation::Done(Verdict::written(version))
            }
            // Like any plain write, it replaces an intent.
            Condition::Skipped(_) => Evaluation::Write,
            _ if current.intent.is_some() => Evaluation::Blocked,
            _ => current.check(condition, if_present, effect).map_or_else(Evaluation::Rejected, |()| Evaluation::Write),
        }
    }

    /// Returns the evaluation if the row shows or hides an effect that this request may already have had.
    fn find_earlier_effect(&self, write: &ConditionalWrite, current: &CurrentRow<'_>) -> Option<Evaluation> {
        let first = current.lineage.first;
        if let Some(attempt) = self.attempts.iter().find(|attempt| attempt.version == first) {
            return attempt.applied.map(Evaluation::Done);
        }
        let idempotency_hash = write.change.as_entry().metadata().0.idempotency_hash;
        // A retry is recognised by its idempotency key, but only while the effect lasts: a client that repeats its
        // request for a lock that has since expired does not hold the lock.
        if idempotency_hash.is_some()
            && idempotency_hash == current.idempotency_hash
            && current.is_present() == self.adds_data()
        {
            return Some(Evaluation::Done(Verdict::written(first)));
        }
        let is_superseded = self.attempts.first().is_some_and(|attempt| attempt.version < first);
        (is_superseded && !bugs::is_active(Bug::ReevaluatedAfterPreemption)).then_some(Evaluation::Superseded)
    }

    /// Returns the row that this request writes over `current`. Increments are handled by [`super::increments`]
    /// instead.
    pub(super) fn new_row(&self, current: &CurrentRow<'_>, ballot: Version, lineage: Option<Lineage>) -> OwnedEntry {
        match &self.proposal.command {
            Command::Write(write) => {
                let (meta, content) = current.new_content(write.effect, write.change.as_entry());
                let base = match write.condition {
                    // The owner of the intent learns from `base` that a plain write has replaced it.
                    Condition::Skipped(version) if current.intent.is_some() => version,
                    _ => current.lineage.base,
                };
                let lineage = lineage.map(|lineage| Lineage { base, ..lineage });
                Metadata { lineage, ..meta }.wrap(ballot, content)
            }
            Command::Expire(_) => {
                let expired_ms = current.stored.metadata().0.expiry_ms;
                Metadata { lineage: Some(current.lineage), expired_ms, ..Metadata::default() }
                    .wrap(ballot, State::Deleted)
            }
            Command::Step(step, id) => step::new_row(step, *id, current, ballot),
            Command::Read | Command::Peek | Command::Measure => unreachable!("a read never evaluates to a write"),
        }
    }

    /// The transaction whose intent this request is to put on the key, if any.
    pub(super) fn locks_for(&self) -> Option<TransactionId> {
        match self.proposal.command {
            Command::Step(TransactionStep::Lock { .. }, id) => Some(id),
            _ => None,
        }
    }

    /// True if the request commits or aborts a transaction. It is answered with the record, which has the outcome.
    pub(super) fn decides_transaction(&self) -> bool {
        matches!(self.proposal.command, Command::Step(TransactionStep::Commit(_) | TransactionStep::Abort, _))
    }

    pub(super) fn as_write(&self) -> Option<&ConditionalWrite> {
        match &self.proposal.command {
            Command::Write(write) => Some(write),
            _ => None,
        }
    }

    pub(super) fn renews(&self, current: &CurrentRow<'_>) -> bool {
        self.as_write().is_some_and(|write| current.is_renewed_by(write))
    }

    /// Returns the version that clients are to see, if this request renews `current` under `ballot`. It lies just below
    /// the stored version, so that the row counts as rewritten, and a full disk accepts it ([`Entry::adds_no_data`]).
    ///
    /// [`Entry::adds_no_data`]: crate::base::record::Entry::adds_no_data
    pub(super) fn renewal_version(&self, current: &CurrentRow<'_>, ballot: Version) -> Option<Version> {
        let version = ballot.with_meta(false);
        (self.renews(current) && version > current.stored.version).then_some(version)
    }

    pub(super) fn wants_expiry(&self) -> bool {
        self.as_write().is_some_and(|write| write.wants_expiry)
    }

    /// True if a row was proposed for this request and its outcome is still unknown.
    pub(super) fn is_proposed(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(super) fn is_increment(&self) -> bool {
        self.as_write().is_some_and(|write| write.effect.increment().is_some())
    }

    /// True if the request writes a value rather than a tombstone. A committed value does not count, because a full
    /// disk must not refuse it.
    pub(super) fn adds_data(&self) -> bool {
        match &self.proposal.command {
            Command::Write(write) => !write.change.as_entry().is_deletion(),
            Command::Step(TransactionStep::Lock { adds_data }, _) => *adds_data,
            Command::Step(TransactionStep::Commit(record), _) => has_values(record),
            Command::Read | Command::Peek | Command::Measure | Command::Expire(_) | Command::Step(..) => false,
        }
    }
}
