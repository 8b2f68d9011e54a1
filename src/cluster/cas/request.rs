//! Pure. One queued compare-and-set request, and its evaluation against a row of its key.

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Effect, Proposal, Rejection, Verdict, parse_integer};
use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata};
use crate::base::time::Instant;
use crate::base::version::Version;

/// One queued compare-and-set request.
#[derive(Debug)]
pub(super) struct Request<A> {
    pub waiter: A,
    pub proposal: Proposal,
    pub deadline: Instant,
    /// The rows that were proposed since this request first took part in one, and that may still take effect. Their
    /// ballots ascend.
    pub attempts: Vec<Attempt>,
}

/// A proposed row, from the point of view of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub ballot: Version,
    /// The request's result if this row takes effect. `None` means that the row holds neither the request nor an
    /// earlier attempt of it.
    pub applied: Option<Verdict>,
}

/// The row that stands in for a key that was never written: a tombstone with version zero.
pub(super) const NEVER_WRITTEN: Entry<'static> = Entry {
    version: Version::ZERO,
    state: State::Deleted,
};

/// The parts of a key's current row that requests are evaluated against.
pub(super) struct CurrentRow<'a> {
    pub lineage: Lineage,
    /// The hash of the idempotency key of the request that wrote the row.
    idempotency_hash: Option<u64>,
    /// The value that clients see. It is `Deleted` if the value has expired.
    state: State<'a>,
    /// The expiry time of that value.
    pub ends_ms: Option<u64>,
    /// The value as a counter: 0 if there is no value, and `None` if the value is not an integer.
    pub count: Option<i64>,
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
}

impl<'a> CurrentRow<'a> {
    pub(super) fn of(row: Option<&'a OwnedEntry>, now_ms: u64) -> CurrentRow<'a> {
        let entry = row.map_or(NEVER_WRITTEN, OwnedEntry::as_entry);
        let (meta, _) = entry.metadata();
        let (first, base) = (entry.version, entry.version);
        let (visible, ends_ms) = entry.client_view(now_ms);
        CurrentRow {
            lineage: meta.lineage.unwrap_or(Lineage { first, base }),
            idempotency_hash: meta.mark,
            state: visible.state,
            ends_ms,
            count: visible.value().map_or(Some(0), parse_integer),
        }
    }

    pub(super) fn is_present(&self) -> bool {
        matches!(self.state, State::Live { .. })
    }
}

impl<A> Request<A> {
    /// Evaluates this request against the key's current row.
    pub(super) fn evaluate(&self, current: &CurrentRow<'_>) -> Evaluation {
        if let Some(evaluation) = self.find_earlier_effect(current) {
            return evaluation;
        }
        let Lineage { first, base } = current.lineage;
        let holds = match self.proposal.condition {
            // The preempted plain write is done: a round has built on it, or a concurrent plain write has replaced it.
            Condition::Missed(version) if base >= version && !bugs::is_active(Bug::BaseIgnored) => {
                return Evaluation::Done(Verdict::written(version));
            }
            Condition::Any | Condition::Missed(_) => true,
            Condition::Absent => !current.is_present(),
            Condition::Present => current.is_present(),
            Condition::Is(version) => first == version,
            Condition::Never => false,
        };
        match self.proposal.effect {
            Effect::KeepValue if !current.is_present() => Evaluation::Rejected(Rejection::NoValue),
            _ if !holds || self.proposal.if_present && !current.is_present() => {
                Evaluation::Rejected(Rejection::ConditionFalse)
            }
            Effect::Increment(increment) => increment
                .add_to(current.count)
                .map_or_else(Evaluation::Rejected, |_| Evaluation::Write),
            Effect::Replace | Effect::KeepExpiry | Effect::KeepValue => Evaluation::Write,
        }
    }

    /// Returns the evaluation if the row shows or hides an effect that this request may already have had.
    fn find_earlier_effect(&self, current: &CurrentRow<'_>) -> Option<Evaluation> {
        let first = current.lineage.first;
        if let Some(attempt) = self.attempts.iter().find(|it| it.ballot == first) {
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
        let is_superseded = self.attempts.first().is_some_and(|it| it.ballot < first);
        (is_superseded && !bugs::is_active(Bug::ReevaluatedAfterPreemption))
            .then_some(Evaluation::Superseded)
    }

    /// Returns the metadata and the value or tombstone that this request writes over `current`. Increments are handled
    /// by [`super::increments`] instead.
    pub(super) fn new_content<'a>(&'a self, current: &CurrentRow<'a>) -> (Metadata, State<'a>) {
        let (meta, state) = self.proposal.change.as_entry().metadata();
        let with_current_expiry = Metadata {
            ends_ms: current.ends_ms,
            ..meta
        };
        match self.proposal.effect {
            // An expiry time in the past has turned the request into a deletion.
            _ if state == State::Deleted => (meta, state),
            Effect::KeepExpiry => (with_current_expiry, state),
            Effect::KeepValue if bugs::is_active(Bug::ExpiryUnchanged) => {
                (with_current_expiry, current.state)
            }
            Effect::KeepValue => (meta, current.state),
            Effect::Replace | Effect::Increment(_) => (meta, state),
        }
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

    /// True if the request writes a value rather than a tombstone.
    pub(super) fn adds_data(&self) -> bool {
        !self.proposal.change.as_entry().is_deletion()
    }
}
