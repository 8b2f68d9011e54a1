//! Pure. Compare-and-set for one key: the proposer's queue of conditional writes, and the rules that give each its
//! result.
//!
//! The proposer takes up to three steps:
//!
//! ```text
//!  read       Read from a majority. Requests whose condition is false are answered, and nothing is written.
//!  prepare g  A majority promises ballot g and returns its rows. The newest row is the current state of the key.
//!  accept g   Write one new row, or the current state again, with version g. The row is chosen once a majority
//!             has stored it without having promised a higher ballot.
//! ```
//!
//! This is Paxos on a single key, with versions as ballots (docs/internals/cas.md). Any node may propose at any time.
//! Queueing all requests of a key on one node only keeps proposers from preempting each other.
//!
//! Invariants:
//! - A request is answered only from a chosen row that was read or written after the request arrived.
//! - Among the rows that ever take effect, `first` and `base` ([`Lineage`]) never decrease. A chosen row therefore
//!   reveals what happened to an earlier proposal.
//! - Once a row has been proposed for a request, the request is reported neither as failed nor as having a false
//!   condition until a row with a higher ballot is chosen. The only exception is a sole proposal that no replica
//!   stored.
//!
//! Replies are counted in [`crate::cluster::quorum_tracker`], [`crate::cluster::read`] and [`crate::cluster::write`].
//! The acceptor's promises are in `store::paxos::promises`.

use std::collections::VecDeque;

use crate::base::condition::{Condition, Proposal};
use crate::base::injected_bugs;
use crate::base::injected_bugs::Bug;
use crate::base::limits::WAITING_PER_KEY_MAX;
use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::row_meta::{Lineage, RowMeta};
use crate::base::time::Instant;
use crate::base::version::Version;

/// The compare-and-set requests that wait for one key. `A` identifies the waiter that gets a request's result, and `F`
/// describes a failure of the replicas.
#[derive(Debug)]
pub struct CasQueue<A, F> {
    /// The requests that were queued when the current step began, in order of arrival. Only these may be answered from
    /// the result of that step.
    active: Vec<Request<A>>,
    /// The requests that have arrived since the current step began.
    waiting: Vec<Request<A>>,
    /// The results that the caller has not yet collected.
    results: VecDeque<(A, CasResult<F>)>,
}

/// One queued compare-and-set request.
#[derive(Debug)]
struct Request<A> {
    waiter: A,
    proposal: Proposal,
    deadline: Instant,
    /// The ballots under which this request's row was proposed and may still take effect, in ascending order.
    proposed: Vec<Version>,
}

/// The result of a compare-and-set request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CasResult<F> {
    /// The write took effect with this version.
    Done(Version),
    /// The condition is false for the key's current version, which is given. Zero means that the key was never written.
    Unmet(Version),
    /// The key's current row, if any. This answers a read, which is queued with [`Condition::Never`].
    Holds(Option<OwnedEntry>),
    /// Nothing was written: either the queue was full, or other proposers kept preempting this one until the deadline.
    Contended,
    /// Nothing was written, because of this failure of the replicas.
    Failed(F),
    /// The write may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// The row that stands in for a key that was never written: a tombstone with version zero.
const NEVER_WRITTEN: Entry<'static> = Entry {
    version: Version::ZERO,
    state: State::Deleted,
};

/// The parts of a key's current row that conditions are evaluated against.
struct CurrentRow {
    lineage: Lineage,
    /// The hash of the idempotency key of the request that wrote the row.
    idempotency_hash: Option<u64>,
    /// True if the row is a value that has not expired.
    is_present: bool,
}

/// The result of evaluating one request against a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evaluation {
    /// The condition holds, so the request's row should be proposed.
    Write,
    /// The request has already taken effect, with this version.
    Done(Version),
    /// The condition is false.
    False,
    /// The request's row was proposed, but later writes hide whether it took effect.
    Superseded,
}

impl CurrentRow {
    fn of(state: Option<&OwnedEntry>, now_ms: u64) -> CurrentRow {
        let entry = state.map_or(NEVER_WRITTEN, OwnedEntry::as_entry);
        let (meta, _) = entry.split_meta();
        let (first, base) = (entry.version, entry.version);
        CurrentRow {
            lineage: meta.lineage.unwrap_or(Lineage { first, base }),
            idempotency_hash: meta.mark,
            is_present: entry.is_live(now_ms),
        }
    }
}

impl<A> Request<A> {
    /// Evaluates this request against the key's current row.
    fn evaluate(&self, current: &CurrentRow) -> Evaluation {
        let Lineage { first, base } = current.lineage;
        let idempotency_hash = self.proposal.change.as_entry().split_meta().0.mark;
        // A retry is recognised by its idempotency key, but only while the effect lasts: a client that repeats its
        // request for a lock that has since expired does not hold the lock.
        let is_repeated = idempotency_hash.is_some()
            && idempotency_hash == current.idempotency_hash
            && current.is_present == self.adds_data();
        if self.proposed.contains(&first) || is_repeated {
            return Evaluation::Done(first);
        }
        if self
            .proposed
            .first()
            .is_some_and(|proposed| *proposed < first)
            && !injected_bugs::is_active(Bug::OvertakenAgain)
        {
            return Evaluation::Superseded;
        }
        let holds = match self.proposal.condition {
            // The preempted plain write is done: a round has built on it, or a concurrent plain write has replaced it.
            Condition::Missed(version)
                if base >= version && !injected_bugs::is_active(Bug::BaseIgnored) =>
            {
                return Evaluation::Done(version);
            }
            Condition::Any | Condition::Missed(_) => true,
            Condition::Absent => !current.is_present,
            Condition::Present => current.is_present,
            Condition::Is(version) => first == version,
            Condition::Never => false,
        };
        if holds {
            Evaluation::Write
        } else {
            Evaluation::False
        }
    }

    /// True if a row was proposed for this request and its outcome is still unknown.
    fn is_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// True if the request writes a value rather than a tombstone.
    fn adds_data(&self) -> bool {
        !self.proposal.change.as_entry().is_deletion()
    }
}

impl<A, F> Default for CasQueue<A, F> {
    fn default() -> CasQueue<A, F> {
        CasQueue {
            active: Vec::new(),
            waiting: Vec::new(),
            results: VecDeque::new(),
        }
    }
}

impl<A: Copy, F: Clone> CasQueue<A, F> {
    /// True if the queue can take a request with this condition. Reads and plain writes that have met a promise are
    /// always taken, because they are limited elsewhere.
    #[must_use]
    pub fn has_capacity_for(&self, condition: Condition) -> bool {
        let is_plain = matches!(condition, Condition::Never | Condition::Missed(_));
        is_plain || self.active.len() + self.waiting.len() < WAITING_PER_KEY_MAX
    }

    /// Queues a request. It takes part from the next call of [`CasQueue::begin`].
    pub fn push(&mut self, waiter: A, proposal: Proposal, deadline: Instant) {
        self.waiting.push(Request {
            waiter,
            proposal,
            deadline,
            proposed: Vec::new(),
        });
    }

    /// Removes and returns the next result, together with its waiter.
    pub fn next_result(&mut self) -> Option<(A, CasResult<F>)> {
        self.results.pop_front()
    }

    /// Begins a step (a read or a Paxos round) for all queued requests, after ending those whose deadline has passed.
    /// Returns false if no request is left.
    pub fn begin(&mut self, now: Instant) -> bool {
        self.active.append(&mut self.waiting);
        self.give_up(|request| request.deadline <= now, &CasResult::Contended);
        !self.active.is_empty()
    }

    /// True if a client request that the current attempt has taken from the queue is still unanswered.
    #[must_use]
    pub fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// True if a proposal was sent and its outcome is unknown. A quorum read cannot settle that; a full Paxos round is
    /// needed.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.active.iter().any(Request::is_proposed)
    }

    /// Returns the waiter of the request whose proposal is in doubt, if there is one.
    #[must_use]
    pub fn writer(&self) -> Option<A> {
        self.active
            .iter()
            .find(|it| it.is_proposed())
            .map(|it| it.waiter)
    }

    /// True if every request of this step writes a value and none has a proposal in doubt. A round is then useful only
    /// if the replicas have free disk space.
    #[must_use]
    pub fn only_adds_data(&self) -> bool {
        self.active
            .iter()
            .all(|request| request.adds_data() && !request.is_proposed())
    }

    /// Answers every request that the chosen row `state` decides. The row comes from a majority read or from a
    /// successful accept phase. Requests whose condition holds stay queued for the next round.
    pub fn on_chosen(&mut self, state: Option<&OwnedEntry>, now_ms: u64) {
        let current = CurrentRow::of(state, now_ms);
        self.active.retain_mut(|request| {
            let evaluation = request.evaluate(&current);
            request.proposed.clear();
            let result = match (evaluation, request.proposal.condition) {
                (Evaluation::Write, _) => return true,
                (Evaluation::Done(version), _) => CasResult::Done(version),
                (Evaluation::False, Condition::Never) => CasResult::Holds(state.cloned()),
                (Evaluation::False, _) => CasResult::Unmet(current.lineage.first),
                (Evaluation::Superseded, _) => CasResult::Unknown,
            };
            self.results.push_back((request.waiter, result));
            false
        });
    }

    /// Builds the row to propose under `ballot`, given the newest row `state` from the prepare phase. The row is the
    /// change of one request or, if no request may write now, `state` again.
    ///
    /// Also returns the number of acknowledgements that the writing request needs, or 0 if there is no such request.
    /// `uses_paxos` is false on a node without a cluster, where no row is ever in doubt and rows need no lineage.
    pub fn build_proposal(
        &mut self,
        state: Option<&OwnedEntry>,
        ballot: Version,
        now_ms: u64,
        uses_paxos: bool,
    ) -> (OwnedEntry, u16) {
        if injected_bugs::is_active(Bug::FalseUnheld) {
            self.on_chosen(state, now_ms);
        }
        let current = CurrentRow::of(state, now_ms);
        let Lineage { first, base } = current.lineage;
        // If a request has already taken effect, `state` must be chosen first: a new row of another request would hide
        // that outcome.
        let is_done =
            |request: &Request<A>| matches!(request.evaluate(&current), Evaluation::Done(_));
        let (any_done, any_proposed) = (self.active.iter().any(is_done), self.is_in_doubt());
        let writer = self.active.iter_mut().find(|request| {
            !any_done
                && request.is_proposed() == any_proposed
                && request.evaluate(&current) == Evaluation::Write
        });
        let wrap = |entry: Entry<'_>, first| {
            let (meta, state) = entry.split_meta();
            let lineage = uses_paxos.then_some(Lineage { first, base });
            RowMeta { lineage, ..meta }.wrap(ballot, state)
        };
        let row = match writer {
            Some(writer) => {
                let row = wrap(writer.proposal.change.as_entry(), ballot);
                writer.proposed.push(row.version);
                row
            }
            None => {
                let first = if injected_bugs::is_active(Bug::FirstLost) {
                    ballot
                } else {
                    first
                };
                wrap(state.map_or(NEVER_WRITTEN, OwnedEntry::as_entry), first)
            }
        };
        let writers = self.active.iter().filter(|request| request.is_proposed());
        (
            row,
            writers
                .map(|request| request.proposal.needed)
                .max()
                .unwrap_or(0),
        )
    }

    /// Handles an accept phase in which no replica stored the row of `ballot`. The writing request fails with `why`, or
    /// ends as unknown if an earlier proposal of it is in doubt. If no request was writing, all requests of the step
    /// fail.
    pub fn on_refused(&mut self, ballot: Version, why: F) {
        let Some(at) = self.active.iter().position(Request::is_proposed) else {
            return self.on_failed(why);
        };
        let writer = self.active.remove(at);
        let result = match writer.proposed == [ballot] {
            true => CasResult::Failed(why),
            false => CasResult::Unknown,
        };
        self.results.push_back((writer.waiter, result));
    }

    /// Ends all requests of the current step, because the step cannot be completed. Requests with a proposal in doubt
    /// end as unknown.
    pub fn on_failed(&mut self, why: F) {
        self.give_up(|_| true, &CasResult::Failed(why));
    }

    /// Ends the matching requests of the current step with the given result, or as unknown if they have a proposal in
    /// doubt.
    fn give_up(&mut self, predicate: impl Fn(&Request<A>) -> bool, result: &CasResult<F>) {
        for request in self.active.extract_if(.., |request| predicate(request)) {
            let result = match request.is_proposed() {
                true => CasResult::Unknown,
                false => result.clone(),
            };
            self.results.push_back((request.waiter, result));
        }
    }
}
