//! Pure. The conditional writes that wait for one key, and the rules that give each its result.

use std::collections::VecDeque;
use std::time::Duration;

use super::blocked::Blocked;
use super::current_row::CurrentRow;
use super::increments::SharedIncrements;
use super::request::{Attempt, Evaluation, Request};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, Needed, Proposal, TransactionStep, Verdict};
use crate::base::limits::{INCREMENTS_PER_KEY_MAX, WAITING_PER_KEY_MAX};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::time::Instant;
use crate::base::version::Version;

/// The compare-and-set requests that wait for one key. `A` identifies the waiter that gets a request's result, and `F`
/// describes a failure of the replicas.
#[derive(Debug)]
pub(crate) struct CasQueue<A, F> {
    /// The requests that were queued when the current step began, in order of arrival. Only these may be answered from
    /// the result of that step.
    active: Vec<Request<A>>,
    /// The requests that have arrived since the current step began.
    waiting: Vec<Request<A>>,
    /// The requests that wait for an intent. Any later chosen row may answer them.
    blocked: Blocked<A>,
    /// The results that the caller has not yet collected.
    results: VecDeque<(A, CasResult<F>)>,
    /// True once [`CasQueue::hand_back`] has been called.
    hands_back: bool,
}

/// The result of a compare-and-set request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CasResult<F> {
    Decided(Verdict),
    /// The key's current row, if any. This answers a read, and the commit or abort of a transaction.
    Read(Option<OwnedEntry>),
    /// Nothing was written: either the queue was full, or other proposers kept preempting this one until the deadline.
    Contended,
    /// Nothing was written, because of this failure of the replicas.
    Failed(F),
    /// Nothing was written, and the request must find its proposer again.
    HandedBack(Proposal),
    /// The write may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// A row to store under a ballot.
pub(crate) struct ProposedRow {
    pub row: OwnedEntry,
    /// The most that any of the writing requests needs.
    pub needed: Needed,
}

impl<A, F> Default for CasQueue<A, F> {
    fn default() -> CasQueue<A, F> {
        CasQueue {
            active: Vec::new(),
            waiting: Vec::new(),
            blocked: Blocked::new(None),
            results: VecDeque::new(),
            hands_back: false,
        }
    }
}

impl<A: Copy, F: Clone> CasQueue<A, F> {
    /// True if the queue can take such a request. Reads and plain writes that have met a promise are always taken,
    /// because they are limited elsewhere. So are the steps that finish a transaction, for which others wait.
    pub(crate) fn has_capacity_for<E>(&self, command: &Command<E>) -> bool {
        let queued = self.active.len() + self.waiting.len() + self.blocked.requests.len();
        match command {
            Command::Write(write) if write.effect.increment().is_some() => queued < INCREMENTS_PER_KEY_MAX,
            Command::Write(write) if matches!(write.condition, Condition::Skipped(_)) => true,
            Command::Write(_) | Command::Step(TransactionStep::Lock { .. }, _) => {
                let others = self.active.iter().chain(&self.waiting).chain(&self.blocked.requests);
                queued < WAITING_PER_KEY_MAX
                    || others.filter(|request| !request.is_increment()).count() < WAITING_PER_KEY_MAX
            }
            Command::Read | Command::Peek | Command::Measure | Command::Expire(_) | Command::Step(..) => true,
        }
    }

    /// Queues a request. It takes part from the next call of [`CasQueue::begin`].
    ///
    /// A lock joins the blocked requests if there are any, because its read would only delay the owner of the intent.
    /// It may be evaluated on a row from before its arrival, since it takes effect only by a round of its own.
    pub(crate) fn enqueue(&mut self, waiter: A, proposal: Proposal, deadline: Instant) {
        let request =
            Request { waiter, proposal, deadline, attempts: Vec::new(), blocked_since: None, is_renewal: false };
        if self.has_blocked() && request.locks_for().is_some() {
            self.blocked.requests.push(request);
        } else {
            self.waiting.push(request);
        }
    }

    /// Removes and returns the next result, together with its waiter.
    pub(crate) fn next_result(&mut self) -> Option<(A, CasResult<F>)> {
        self.results.pop_front()
    }

    /// Begins a step (a read or a Paxos round) for all queued requests, after ending those whose deadline has passed.
    /// Returns false if no request is left.
    pub(crate) fn begin(&mut self, now: Instant) -> bool {
        self.active.append(&mut self.waiting);
        if bugs::is_active(Bug::IncrementsAppliedTwice) {
            self.active.iter_mut().for_each(|request| request.attempts.clear());
        }
        self.give_up(|request| request.deadline <= now, &CasResult::Contended);
        if self.hands_back {
            let unproposed = self.active.extract_if(.., |request| !request.is_proposed());
            self.results.extend(self.blocked.requests.drain(..).chain(unproposed).map(handed_back));
        }
        !self.active.is_empty()
    }

    /// Leaves the key to another proposer. From now on no new value is proposed, which could hide the outcome of that
    /// proposer's write. Rounds only settle the proposals that are in doubt, and all other requests are handed back.
    pub(crate) fn hand_back(&mut self) {
        self.hands_back = true;
        self.results.extend(self.blocked.requests.drain(..).map(handed_back));
    }

    /// True if a client request that the current attempt has taken from the queue is still unanswered.
    pub(crate) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// True if requests wait for an intent to be resolved.
    pub(crate) fn has_blocked(&self) -> bool {
        !self.blocked.requests.is_empty()
    }

    /// Returns the intent for which requests wait, and whether its resolution has been started.
    pub(crate) fn blocking_intent(&self) -> Option<(TransactionId, bool)> {
        self.blocked.intent.filter(|_| self.has_blocked()).map(|id| (id, self.blocked.was_overdue))
    }

    /// True if the intent has appeared since the last call of [`CasQueue::check_blocked`].
    pub(crate) fn is_intent_new(&self) -> bool {
        self.blocked.since.is_none()
    }

    /// Takes note of an intent that the key probably has, before any row is chosen.
    pub(crate) fn expect_intent(&mut self, id: TransactionId) {
        self.blocked.intent = Some(id);
    }

    /// Ends the blocked requests, because their intent cannot be resolved.
    pub(crate) fn fail_blocked(&mut self, why: &F) {
        let failed = self.blocked.requests.drain(..);
        self.results.extend(failed.map(|request| (request.waiter, CasResult::Failed(why.clone()))));
    }

    /// Ends the blocked requests that have waited too long. Returns the intent if it is time to resolve it.
    pub(crate) fn check_blocked(
        &mut self,
        now: Instant,
        timeout: Duration,
        is_forwarded: impl Fn(&A) -> bool,
    ) -> Option<TransactionId> {
        let expired = self.blocked.take_expired(now, timeout, is_forwarded);
        self.results.extend(expired.map(|request| (request.waiter, CasResult::Contended)));
        self.blocked.take_overdue(now, timeout)
    }

    /// Queues the blocked requests again, because a plain write or another proposer may have removed the intent.
    pub(crate) fn retry_blocked(&mut self) {
        self.waiting.splice(..0, self.blocked.requests.drain(..));
    }

    /// True if a request of this step will almost certainly write, so that a read before its round would only delay it.
    pub(crate) fn expects_write(&self) -> bool {
        use TransactionStep::{Apply, Commit, Raise, Unlock};
        let mut commands = self.active.iter().map(|request| &request.proposal.command);
        // A round that finds an intent would delay its owner, and a new intent would block the other requests.
        let can_lock = self.blocked.intent.is_none() && self.active.iter().all(|request| request.locks_for().is_some());
        can_lock
            || commands.any(|command| matches!(command, Command::Step(Apply(_) | Commit(_) | Raise(_) | Unlock, _)))
    }

    /// True if all requests of this step are conditional writes of clients.
    pub(crate) fn has_only_conditional_writes(&self) -> bool {
        let mut writes = self.active.iter().map(Request::as_write);
        writes.all(|write| write.is_some_and(|write| !matches!(write.condition, Condition::Skipped(_))))
    }

    /// True if each request of this step would write if `row` were the current row. A renewal does not count, because
    /// only the read before its round makes a full disk accept it.
    pub(crate) fn would_write_over(&self, row: &CurrentRow<'_>) -> bool {
        self.active.iter().all(|request| request.evaluate(row) == Evaluation::Write && !request.renews(row))
    }

    /// True if a proposal was sent and its outcome is unknown. A quorum read cannot settle that; a full Paxos round is
    /// needed.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.active.iter().any(Request::is_proposed)
    }

    /// Returns the waiters of the requests whose proposal is in doubt.
    pub(crate) fn writers(&self) -> impl Iterator<Item = A> {
        let writers = self.active.iter().filter(|request| request.is_proposed());
        writers.map(|request| request.waiter)
    }

    /// True if increments have been proposed and further ones wait. Those will probably be written too, so a read
    /// before their round would only delay them.
    pub(crate) fn is_counting(&self) -> bool {
        let is_proposed_increment = |request: &Request<A>| request.is_proposed() && request.is_increment();
        self.active.iter().any(is_proposed_increment) && self.waiting.iter().any(Request::is_increment)
    }

    /// The number of consecutive timestamps that the proposer must reserve for this step. The last one is the ballot.
    pub(crate) fn versions_needed(&self) -> u64 {
        let increments = self.active.iter().filter(|request| request.is_increment());
        (increments.count() as u64).max(1)
    }

    /// True if every request of this step writes a new value and none has a proposal in doubt. A round is then useful
    /// only if the replicas have free disk space.
    pub(crate) fn only_adds_data(&self) -> bool {
        self.active.iter().all(|request| request.adds_data() && !request.is_renewal && !request.is_proposed())
    }

    /// Answers every request that the chosen row `state` decides. The row comes from a majority read or from a
    /// successful accept phase. Requests whose condition holds stay queued for the next round.
    pub(crate) fn on_chosen(&mut self, state: Option<&OwnedEntry>, now_ms: u64) {
        let current = CurrentRow::of(state, now_ms);
        let earlier = self.blocked.on_chosen(current.intent);
        for mut request in earlier.into_iter().chain(std::mem::take(&mut self.active)) {
            let evaluation = request.evaluate(&current);
            request.attempts.clear();
            let result = match evaluation {
                Evaluation::Write => {
                    request.is_renewal = request.renews(&current);
                    self.active.push(request);
                    continue;
                }
                Evaluation::Blocked => {
                    self.blocked.requests.push(request);
                    continue;
                }
                Evaluation::Read => CasResult::Read(state.cloned()),
                Evaluation::Done(_) if request.decides_transaction() => CasResult::Read(state.cloned()),
                Evaluation::Done(verdict) => CasResult::Decided(verdict),
                Evaluation::Rejected(why) => CasResult::Decided(Verdict {
                    expiry_ms: current.expiry_ms.filter(|_| request.wants_expiry()),
                    ..Verdict::rejected(why, current.lineage.first)
                }),
                Evaluation::Superseded => CasResult::Unknown,
            };
            self.results.push_back((request.waiter, result));
        }
    }

    /// Builds the row to propose under `ballot`, given the newest row `state` from the prepare phase. The row is the
    /// change of one request, that of several increments or, if no request may write now, `state` again.
    ///
    /// `stores_lineage` may be false on a node without a cluster, where no row is ever in doubt.
    pub(crate) fn build_proposal(
        &mut self,
        state: Option<&OwnedEntry>,
        ballot: Version,
        now_ms: u64,
        stores_lineage: bool,
    ) -> ProposedRow {
        if bugs::is_active(Bug::ConditionFailsOnMinorityRow) {
            self.on_chosen(state, now_ms);
        }
        let current = CurrentRow::of(state, now_ms);
        let Lineage { first, base } = current.lineage;
        let lineage_from = |first| stores_lineage.then_some(Lineage { first, base });
        let newest = current.stored;
        let row = match self.next_writer(&current) {
            Some(at) if self.active[at].is_increment() => {
                // Only the reserved timestamps above the current row can be versions of its successors.
                let count_max = ballot.hlc.saturating_sub(newest.version.hlc).max(1);
                let needed = self.active[at].proposal.needed;
                let increments = SharedIncrements::collect(&self.active, &current, needed, count_max, now_ms);
                increments.propose(&mut self.active, ballot, lineage_from(ballot))
            }
            Some(at) => {
                let request = &mut self.active[at];
                let renewed = request.renewal_version(&current, ballot);
                let lineage = renewed.map(|first| Lineage { first, base }).or(lineage_from(ballot));
                let row = request.new_row(&current, ballot, lineage);
                let version = renewed.unwrap_or(row.version);
                request.attempts.push(Attempt { version, applied: Some(Verdict::written(version)) });
                row
            }
            None => {
                let is_lost = bugs::is_active(Bug::RewriteChangesVersion);
                let lineage = lineage_from(if is_lost { ballot } else { first });
                let (meta, content) = newest.metadata();
                Metadata { lineage, ..meta }.wrap(ballot, content)
            }
        };
        let writers = self.active.iter().filter(|request| request.is_proposed());
        let needed = writers.map(|request| request.proposal.needed).max().unwrap_or(Needed::Majority);
        ProposedRow { row, needed }
    }

    /// Returns the position of the first request that may write over `current`. If that is a lock, a write that
    /// has already waited for an intent goes first, and then the oldest transaction.
    fn next_writer(&self, current: &CurrentRow<'_>) -> Option<usize> {
        // If a request has already taken effect, the current row must be chosen first: a new row of another request
        // would hide that outcome.
        let is_done = |request: &Request<A>| matches!(request.evaluate(current), Evaluation::Done(_));
        if self.hands_back || self.active.iter().any(is_done) {
            return None;
        }
        let is_in_doubt = self.is_in_doubt();
        let writers = self.active.iter().enumerate().filter(|(_, request)| {
            request.is_proposed() == is_in_doubt && request.evaluate(current) == Evaluation::Write
        });
        let (at, first) = writers.clone().next()?;
        if first.locks_for().is_none() {
            return Some(at);
        }
        let rivals = writers.filter(|(_, request)| request.locks_for().is_some() || request.blocked_since.is_some());
        rivals.min_by_key(|(_, request)| request.locks_for()).map(|(at, _)| at)
    }

    /// Forgets the proposal of a fast round that no replica has stored. It was the first of its request.
    pub(crate) fn on_declined(&mut self) {
        for request in &mut self.active {
            debug_assert!(request.attempts.len() <= 1, "no earlier proposal is in doubt");
            request.attempts.clear();
        }
    }

    /// Handles an accept phase in which no replica stored the row of `ballot`. Each writing request fails with `why`,
    /// or ends as unknown if an earlier proposal of it is in doubt. If no request was writing, all requests of the step
    /// fail.
    pub(crate) fn on_refused(&mut self, ballot: Version, why: F) {
        if !self.is_in_doubt() {
            return self.on_failed(why);
        }
        for writer in self.active.extract_if(.., |request| request.is_proposed()) {
            let is_refused = |attempt: &Attempt| attempt.version.with_meta(true) == ballot.with_meta(true);
            let result = if writer.attempts.iter().all(is_refused) {
                CasResult::Failed(why.clone())
            } else {
                CasResult::Unknown
            };
            self.results.push_back((writer.waiter, result));
        }
    }

    /// Ends all requests of the current step, because the step cannot be completed. Requests with a proposal in doubt
    /// end as unknown.
    pub(crate) fn on_failed(&mut self, why: F) {
        self.give_up(|_| true, &CasResult::Failed(why));
    }

    /// Like [`CasQueue::on_failed`], but keeps the requests that have time for another attempt.
    pub(crate) fn fail_expired(&mut self, now: Instant, why: F) {
        self.give_up(|request| request.deadline <= now, &CasResult::Failed(why));
    }

    /// Ends the matching requests of the current step with the given result, or as unknown if they have a proposal in
    /// doubt.
    fn give_up(&mut self, predicate: impl Fn(&Request<A>) -> bool, result: &CasResult<F>) {
        for request in self.active.extract_if(.., |request| predicate(request)) {
            let result = if request.is_proposed() { CasResult::Unknown } else { result.clone() };
            self.results.push_back((request.waiter, result));
        }
    }
}

fn handed_back<A, F>(request: Request<A>) -> (A, CasResult<F>) {
    assert!(!request.is_proposed(), "another proposer would apply it again");
    (request.waiter, CasResult::HandedBack(request.proposal))
}

#[cfg(test)]
mod tests;
