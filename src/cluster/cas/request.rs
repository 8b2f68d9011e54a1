//! Pure. One queued compare-and-set request, and its evaluation against a row of its key.

use super::current_row::CurrentRow;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Effect, Proposal, Rejection, TransactionStep, Verdict};
use crate::base::record::OwnedEntry;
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
    /// ballots ascend.
    pub attempts: Vec<Attempt>,
    /// The first check at which the request waited for an intent.
    pub blocked_since: Option<Instant>,
}

/// A proposed row, from the point of view of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub ballot: Version,
    /// The request's result if this row takes effect. `None` means that the row holds neither the request nor an
    /// earlier attempt of it.
    pub applied: Option<Verdict>,
}

/// The result of evaluating one request against a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evaluation {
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
        let Proposal { condition, if_present, effect, .. } = self.proposal;
        if let Effect::Step(step, id) = effect {
            return if step::is_done(step, id, self.proposal.change.as_entry(), current) {
                Evaluation::Done(Verdict::written(current.stored.version))
            } else if step == TransactionStep::Lock && current.intent.is_some() {
                Evaluation::Blocked
            } else {
                Evaluation::Write
            };
        }
        if let Some(evaluation) = self.find_earlier_effect(current) {
            return evaluation;
        }
        match condition {
            // The preempted plain write is done: a round has built on it, or a concurrent plain write has replaced it.
            Condition::Missed(version) if current.lineage.base >= version && !bugs::is_active(Bug::BaseIgnored) => {
                Evaluation::Done(Verdict::written(version))
            }
            // Like any plain write, it replaces an intent.
            Condition::Missed(_) => Evaluation::Write,
            _ if current.intent.is_some() && effect != Effect::Peek => Evaluation::Blocked,
            _ => current.check(condition, if_present, effect).map_or_else(Evaluation::Rejected, |()| Evaluation::Write),
        }
    }

    /// Returns the evaluation if the row shows or hides an effect that this request may already have had.
    fn find_earlier_effect(&self, current: &CurrentRow<'_>) -> Option<Evaluation> {
        let first = current.lineage.first;
        if let Some(attempt) = self.attempts.iter().find(|attempt| attempt.ballot == first) {
            return attempt.applied.map(Evaluation::Done);
        }
        let idempotency_hash = self.proposed_meta().mark;
        // A retry is recognised by its idempotency key, but only while the effect lasts: a client that repeats its
        // request for a lock that has since expired does not hold the lock.
        if idempotency_hash.is_some()
            && idempotency_hash == current.idempotency_hash
            && current.is_present() == self.adds_data()
        {
            return Some(Evaluation::Done(Verdict::written(first)));
        }
        let is_superseded = self.attempts.first().is_some_and(|attempt| attempt.ballot < first);
        (is_superseded && !bugs::is_active(Bug::ReevaluatedAfterPreemption)).then_some(Evaluation::Superseded)
    }

    /// Returns the row that this request writes over `current`. Increments are handled by [`super::increments`]
    /// instead.
    pub(super) fn new_row(&self, current: &CurrentRow<'_>, ballot: Version, lineage: Option<Lineage>) -> OwnedEntry {
        let change = self.proposal.change.as_entry();
        if let Effect::Step(step, id) = self.proposal.effect {
            return step::new_row(step, id, change, current, ballot);
        }
        let (meta, content) = current.new_content(self.proposal.effect, change);
        Metadata { lineage, ..meta }.wrap(ballot, content)
    }

    /// The transaction whose intent this request is to put on the key, if any.
    pub(super) fn locks_for(&self) -> Option<TransactionId> {
        match self.proposal.effect {
            Effect::Step(TransactionStep::Lock, id) => Some(id),
            _ => None,
        }
    }

    /// True if the request is answered with the chosen row instead of a verdict.
    pub(super) fn returns_row(&self) -> bool {
        self.proposal.condition == Condition::Never
            || matches!(self.proposal.effect.step(), Some(TransactionStep::Commit | TransactionStep::Abort))
    }

    pub(super) fn proposed_meta(&self) -> Metadata {
        self.proposal.change.as_entry().metadata().0
    }

    /// True if a row was proposed for this request and its outcome is still unknown.
    pub(super) fn is_proposed(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(super) fn is_increment(&self) -> bool {
        self.proposal.effect.increment().is_some()
    }

    /// True if the request writes a value rather than a tombstone. A committed value does not count, because a full
    /// disk must not refuse it.
    pub(super) fn adds_data(&self) -> bool {
        !self.proposal.change.as_entry().is_deletion() && self.proposal.effect.step() != Some(TransactionStep::Apply)
    }
}
