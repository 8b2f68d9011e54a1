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
//! Replies are counted in [`super::tally`], [`super::read`] and [`super::write`]. The acceptor's promises are in
//! `store::promises`.

use std::collections::VecDeque;

use crate::base::condition::{Condition, Proposal};
use crate::base::fields::{Fields, Lineage};
use crate::base::limits::WAITING_PER_KEY_MAX;
use crate::base::planted::{self, Bug};
use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::time::Instant;
use crate::base::version::Version;

/// The compare-and-set requests that wait for one key. `A` identifies the waiter that gets a request's result, and `F`
/// describes a failure of the replicas.
#[derive(Debug)]
pub struct Queue<A, F> {
    /// The requests that were queued when the current step began, in order of arrival. Only these may be answered from
    /// the result of that step.
    served: Vec<Request<A>>,
    /// The requests that have arrived since the current step began.
    later: Vec<Request<A>>,
    /// The results that the caller has not yet collected.
    verdicts: VecDeque<(A, Verdict<F>)>,
}

/// One queued compare-and-set request.
#[derive(Debug)]
struct Request<A> {
    asker: A,
    proposal: Proposal,
    deadline: Instant,
    /// The ballots under which this request's row was proposed and may still take effect, in ascending order.
    sent: Vec<Version>,
}

/// The result of a compare-and-set request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<F> {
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
const NOTHING: Entry<'static> = Entry {
    version: Version::ZERO,
    state: State::Deleted,
};

/// The parts of a key's current row that conditions are evaluated against.
struct Held {
    lineage: Lineage,
    /// The hash of the idempotency key of the request that wrote the row.
    mark: Option<u64>,
    /// True if the row is a value that has not expired.
    is_present: bool,
}

/// The result of evaluating one request against a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Judgement {
    /// The condition holds, so the request's row should be proposed.
    Write,
    /// The request has already taken effect, with this version.
    Done(Version),
    /// The condition is false.
    False,
    /// The request's row was proposed, but later writes hide whether it took effect.
    Overtaken,
}

impl Held {
    fn of(state: Option<&OwnedEntry>, now_ms: u64) -> Held {
        let entry = state.map_or(NOTHING, OwnedEntry::as_entry);
        let (fields, _) = entry.unwrapped();
        let (first, base) = (entry.version, entry.version);
        Held {
            lineage: fields.lineage.unwrap_or(Lineage { first, base }),
            mark: fields.mark,
            is_present: entry.is_live(now_ms),
        }
    }
}

impl<A> Request<A> {
    /// Evaluates this request against the key's current row.
    fn judge(&self, held: &Held) -> Judgement {
        let Lineage { first, base } = held.lineage;
        let mark = self.proposal.change.as_entry().unwrapped().0.mark;
        // A retry is recognised by its idempotency key, but only while the effect lasts: a client that repeats its
        // request for a lock that has since expired does not hold the lock.
        let is_repeated =
            mark.is_some() && mark == held.mark && held.is_present == self.adds_data();
        if self.sent.contains(&first) || is_repeated {
            return Judgement::Done(first);
        }
        if self.sent.first().is_some_and(|sent| *sent < first) && !planted::is(Bug::OvertakenAgain)
        {
            return Judgement::Overtaken;
        }
        let holds = match self.proposal.condition {
            // The preempted plain write is done: a round has built on it, or a concurrent plain write has replaced it.
            Condition::Missed(version) if base >= version && !planted::is(Bug::BaseIgnored) => {
                return Judgement::Done(version);
            }
            Condition::Any | Condition::Missed(_) => true,
            Condition::Absent => !held.is_present,
            Condition::Present => held.is_present,
            Condition::Is(version) => first == version,
            Condition::Never => false,
        };
        if holds {
            Judgement::Write
        } else {
            Judgement::False
        }
    }

    /// True if a row was proposed for this request and its outcome is still unknown.
    fn is_sent(&self) -> bool {
        !self.sent.is_empty()
    }

    /// True if the request writes a value rather than a tombstone.
    fn adds_data(&self) -> bool {
        !self.proposal.change.as_entry().is_deletion()
    }
}

impl<A, F> Default for Queue<A, F> {
    fn default() -> Queue<A, F> {
        Queue {
            served: Vec::new(),
            later: Vec::new(),
            verdicts: VecDeque::new(),
        }
    }
}

impl<A: Copy, F: Clone> Queue<A, F> {
    /// True if the queue can take a request with this condition. Reads and plain writes that have met a promise are
    /// always taken, because they are limited elsewhere.
    #[must_use]
    pub fn has_room_for(&self, condition: Condition) -> bool {
        let is_plain = matches!(condition, Condition::Never | Condition::Missed(_));
        is_plain || self.served.len() + self.later.len() < WAITING_PER_KEY_MAX
    }

    /// Queues a request. It takes part from the next call of [`Queue::begin`].
    pub fn push(&mut self, asker: A, proposal: Proposal, deadline: Instant) {
        self.later.push(Request {
            asker,
            proposal,
            deadline,
            sent: Vec::new(),
        });
    }

    /// Removes and returns the next result, together with its waiter.
    pub fn next_verdict(&mut self) -> Option<(A, Verdict<F>)> {
        self.verdicts.pop_front()
    }

    /// Begins a step (a read or a Paxos round) for all queued requests, after ending those whose deadline has passed.
    /// Returns false if no request is left.
    pub fn begin(&mut self, now: Instant) -> bool {
        self.served.append(&mut self.later);
        self.give_up(|request| request.deadline <= now, &Verdict::Contended);
        !self.served.is_empty()
    }

    /// True if the last step has left any of its requests unanswered.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        !self.served.is_empty()
    }

    /// True if a proposal was sent and its outcome is unknown. A quorum read cannot settle that; a full Paxos round is
    /// needed.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.served.iter().any(Request::is_sent)
    }

    /// Returns the waiter of the request whose proposal is in doubt, if there is one.
    #[must_use]
    pub fn writer(&self) -> Option<A> {
        self.served
            .iter()
            .find(|it| it.is_sent())
            .map(|it| it.asker)
    }

    /// True if every request of this step writes a value and none has a proposal in doubt. A round is then useful only
    /// if the replicas have free disk space.
    #[must_use]
    pub fn only_adds_data(&self) -> bool {
        self.served
            .iter()
            .all(|request| request.adds_data() && !request.is_sent())
    }

    /// Answers every request that the chosen row `state` decides. The row comes from a majority read or from a
    /// successful accept phase. Requests whose condition holds stay queued for the next round.
    pub fn chosen(&mut self, state: Option<&OwnedEntry>, now_ms: u64) {
        let held = Held::of(state, now_ms);
        self.served.retain_mut(|request| {
            let judgement = request.judge(&held);
            request.sent.clear();
            let verdict = match (judgement, request.proposal.condition) {
                (Judgement::Write, _) => return true,
                (Judgement::Done(version), _) => Verdict::Done(version),
                (Judgement::False, Condition::Never) => Verdict::Holds(state.cloned()),
                (Judgement::False, _) => Verdict::Unmet(held.lineage.first),
                (Judgement::Overtaken, _) => Verdict::Unknown,
            };
            self.verdicts.push_back((request.asker, verdict));
            false
        });
    }

    /// Builds the row to propose under `ballot`, given the newest row `state` from the prepare phase. The row is the
    /// change of one request or, if no request may write now, `state` again.
    ///
    /// Also returns the number of acknowledgements that the writing request needs, or 0 if there is no such request.
    /// `is_voted` is false on a node without a cluster, where no row is ever in doubt and rows need no lineage.
    pub fn row(
        &mut self,
        state: Option<&OwnedEntry>,
        ballot: Version,
        now_ms: u64,
        is_voted: bool,
    ) -> (OwnedEntry, u16) {
        if planted::is(Bug::FalseUnheld) {
            self.chosen(state, now_ms);
        }
        let held = Held::of(state, now_ms);
        let Lineage { first, base } = held.lineage;
        // If a request has already taken effect, `state` must be chosen first: a new row of another request would hide
        // that outcome.
        let is_done = |request: &Request<A>| matches!(request.judge(&held), Judgement::Done(_));
        let (any_done, any_sent) = (self.served.iter().any(is_done), self.is_in_doubt());
        let writer = self.served.iter_mut().find(|request| {
            !any_done && request.is_sent() == any_sent && request.judge(&held) == Judgement::Write
        });
        let wrap = |entry: Entry<'_>, first| {
            let (fields, state) = entry.unwrapped();
            let lineage = is_voted.then_some(Lineage { first, base });
            Fields { lineage, ..fields }.wrap(ballot, state)
        };
        let row = match writer {
            Some(writer) => {
                let row = wrap(writer.proposal.change.as_entry(), ballot);
                writer.sent.push(row.version);
                row
            }
            None => {
                let first = if planted::is(Bug::FirstLost) {
                    ballot
                } else {
                    first
                };
                wrap(state.map_or(NOTHING, OwnedEntry::as_entry), first)
            }
        };
        let writers = self.served.iter().filter(|request| request.is_sent());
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
    pub fn refused(&mut self, ballot: Version, why: F) {
        let Some(at) = self.served.iter().position(Request::is_sent) else {
            return self.failed(why);
        };
        let writer = self.served.remove(at);
        let verdict = match writer.sent == [ballot] {
            true => Verdict::Failed(why),
            false => Verdict::Unknown,
        };
        self.verdicts.push_back((writer.asker, verdict));
    }

    /// Ends all requests of the current step, because the step cannot be completed. Requests with a proposal in doubt
    /// end as unknown.
    pub fn failed(&mut self, why: F) {
        self.give_up(|_| true, &Verdict::Failed(why));
    }

    /// Ends the matching requests of the current step with the given result, or as unknown if they have a proposal in
    /// doubt.
    fn give_up(&mut self, on: impl Fn(&Request<A>) -> bool, verdict: &Verdict<F>) {
        for request in self.served.extract_if(.., |request| on(request)) {
            let verdict = match request.is_sent() {
                true => Verdict::Unknown,
                false => verdict.clone(),
            };
            self.verdicts.push_back((request.asker, verdict));
        }
    }
}
