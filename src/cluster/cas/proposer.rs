//! Pure. The state machine that takes the requests of one key through the phases of Paxos.
//!
//! In a cluster, an attempt is a majority read, prepare and accept, repeated for the requests that remain. It skips the
//! read if that is unlikely to decide anything. A preempted round waits for a random backoff and starts again.
//!
//! The first attempt may be a fast round instead, which builds on the local replica's row ([`Proposer::propose_over`]).
//!
//! A standalone node needs no Paxos. It waits until earlier writes in the log are durable, reads the key and logs the
//! new row.
//!
//! ```text
//! cluster      Read ─▶ ReserveVersions ─▶ Prepare ─▶ Accept ─▶ Finished, or the next attempt
//! standalone   DrainLog ─▶ Read ─▶ ReserveVersions ─▶ Accept ─▶ Finished, or the next attempt
//! ```
//!
//! Each [`Event`] yields one [`Action`], whose result is the next event.

use std::time::Duration;

use super::current_row::CurrentRow;
use super::queue::{CasQueue, CasResult, ProposedRow};
use crate::base::condition::proposal::{Command, Needed, Proposal, TransactionStep};
use crate::base::record::{Entry, OwnedEntry};
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::base::version::Version;

/// The upper bound of the random backoff after a lost round. It doubles with each further lost round, at most
/// `BACKOFF_DOUBLINGS_MAX` times.
const BACKOFF_INITIAL: Duration = Duration::from_millis(1);
const BACKOFF_DOUBLINGS_MAX: u32 = 7;

/// The proposer's state for one key. `A` and `F` are those of [`CasQueue`].
pub(crate) struct Proposer<A, F> {
    queue: CasQueue<A, F>,
    phase: Phase,
    /// False on a standalone node.
    uses_paxos: bool,
    /// The row that was read or proposed, while a later event needs it.
    row: Option<OwnedEntry>,
    /// The highest version or ballot seen for the key. The next ballot must exceed it.
    seen: Version,
    /// While this is set, the key must get a round above it before a read may answer anything.
    floor: Option<Version>,
    /// The number of consecutive lost rounds, which determines the backoff. A slow round counts as several.
    lost_rounds: u32,
    /// When the latest prepare phase began.
    prepared_at: Instant,
    guess: Guess,
}

/// Whether the local replica's row may stand in for the read before a round. It only decides to begin the round: all
/// answers come from the rows of a majority.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guess {
    Allowed,
    /// The prepare phase in progress has had no read.
    Made,
    /// A round has been refused, so the local row is not trusted until a majority has answered.
    Suspended,
}

/// The action in progress, to which the next event belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Backoff,
    DrainLog,
    Read,
    ReserveVersions,
    /// Promises count only in the epoch in which they were requested.
    Prepare {
        ballot: Version,
        epoch: u64,
    },
    Accept {
        ballot: Version,
    },
}

/// The clocks and the membership epoch at an event.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub instant: Instant,
    /// The time against which expiry is tested.
    pub wall_ms: u64,
    pub epoch: u64,
}

/// The result of the last action.
pub(crate) enum Event<F> {
    /// The action has succeeded. This event also starts an idle proposer.
    Done,
    /// A read or a prepare phase has succeeded, and this is the newest row.
    Found(Option<OwnedEntry>),
    /// The read was skipped, because the requests would write over the local row, which has this version.
    ReadSkipped(Version),
    /// This is the highest of the reserved versions.
    Reserved(Version),
    /// A replica has a promise or a row with this higher version.
    Preempted(Version),
    /// No replica has stored the row of a fast round.
    Declined,
    /// Too few replicas have confirmed the row in time.
    Unconfirmed,
    /// The action has failed, and nothing was stored.
    Refused(F),
    /// The action has failed, and its row may have been stored.
    Failed(F),
}

/// What the driver must do next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    /// Wait for a random time of up to `max`.
    Backoff { max: Duration },
    /// Wait until the earlier writes in the local log are durable.
    DrainLog,
    /// Read the key from a majority.
    Read,
    /// Assign `count` versions with consecutive timestamps.
    ReserveVersions { above: Version, count: u64 },
    /// Ask a majority to promise the ballot. A replica with a full disk refuses if the round `only_adds_data`.
    Prepare { ballot: Version, only_adds_data: bool },
    /// Store the row, whose version is the ballot, on the `needed` replicas.
    Accept { row: &'a OwnedEntry, needed: Needed },
    /// Every request has its result, or waits for an intent to be resolved.
    Finished,
}

impl<A: Copy, F: Clone> Proposer<A, F> {
    pub(crate) fn new(uses_paxos: bool) -> Proposer<A, F> {
        Proposer {
            queue: CasQueue::default(),
            phase: Phase::Idle,
            uses_paxos,
            row: None,
            seen: Version::ZERO,
            floor: None,
            lost_rounds: 0,
            prepared_at: Instant::default(),
            guess: Guess::Allowed,
        }
    }

    /// Queues a request for the next attempt. Returns false if the queue is full.
    pub(crate) fn enqueue(&mut self, waiter: A, proposal: Proposal, deadline: Instant) -> bool {
        // The commit version comes from another clock, and no row is stored below the version that clients see.
        match &proposal.command {
            Command::Step(TransactionStep::Apply(row), _) => {
                self.seen = self.seen.max(row.as_entry().visible_version())
            }
            Command::Step(TransactionStep::Raise(version), _) => self.seen = self.seen.max(*version),
            _ => {}
        }
        let has_capacity = self.queue.has_capacity_for(&proposal.command);
        if has_capacity {
            self.queue.enqueue(waiter, proposal, deadline);
        }
        has_capacity
    }

    /// Makes the next attempt a round with a ballot above `floor`, even if no request writes.
    pub(crate) fn require_round_above(&mut self, floor: Version) {
        self.seen = self.seen.max(floor);
        self.floor = self.floor.max(Some(floor));
    }

    /// Starts an idle proposer with a fast round, and returns its row and whether that only adds data. The row builds
    /// on `local`, which the round has yet to show to be the newest of a majority.
    pub(crate) fn propose_over(
        &mut self,
        local: Option<&OwnedEntry>,
        ballot: Version,
        now: Now,
    ) -> (ProposedRow, bool) {
        debug_assert!(self.uses_paxos && self.is_idle() && !self.queue.is_in_doubt());
        self.queue.begin(now.instant);
        let only_adds_data = self.queue.only_adds_data();
        let proposed = self.queue.build_proposal(local, ballot.with_meta(true), now.wall_ms, true);
        self.seen = proposed.row.version;
        self.prepared_at = now.instant;
        self.phase = Phase::Accept { ballot: proposed.row.version };
        self.row = Some(proposed.row.clone());
        (proposed, only_adds_data)
    }

    /// True if a row was proposed whose outcome is not known yet.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.queue.is_in_doubt()
    }

    /// Queues the blocked requests of an idle proposer again, which must then be started.
    pub(crate) fn retry_blocked(&mut self) {
        self.queue.retry_blocked();
    }

    /// Removes and returns the next result, together with its waiter.
    pub(crate) fn next_result(&mut self) -> Option<(A, CasResult<F>)> {
        self.queue.next_result()
    }

    /// Returns the waiters of the requests whose proposal is in doubt.
    pub(crate) fn writers(&self) -> impl Iterator<Item = A> {
        self.queue.writers()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }

    /// True if requests wait for an intent, so that [`Proposer::check_blocked`] must be called periodically.
    pub(crate) fn has_blocked(&self) -> bool {
        self.queue.has_blocked()
    }

    /// See [`CasQueue::only_adds_data`].
    pub(crate) fn only_adds_data(&self) -> bool {
        self.queue.only_adds_data()
    }

    /// See [`CasQueue::blocking_intent`].
    pub(crate) fn blocking_intent(&self) -> Option<(TransactionId, bool)> {
        self.queue.blocking_intent()
    }

    /// See [`CasQueue::expect_intent`].
    pub(crate) fn expect_intent(&mut self, id: TransactionId) {
        self.queue.expect_intent(id);
    }

    /// See [`CasQueue::hand_back`].
    pub(crate) fn hand_back(&mut self) {
        self.queue.hand_back();
    }

    /// See [`CasQueue::fail_blocked`].
    pub(crate) fn fail_blocked(&mut self, why: &F) {
        self.queue.fail_blocked(why);
    }

    /// Returns the intent that blocks requests, if it is time to resolve it. An idle proposer must then be started, to
    /// read the key again.
    pub(crate) fn check_blocked(
        &mut self,
        now: Instant,
        timeout: Duration,
        is_forwarded: impl Fn(&A) -> bool,
    ) -> Option<TransactionId> {
        // Most intents are resolved through this queue before their second check.
        let is_new = self.queue.is_intent_new();
        let overdue = self.queue.check_blocked(now, timeout, is_forwarded);
        if self.is_idle() && !is_new {
            self.queue.retry_blocked();
        }
        overdue
    }

    /// True while a standalone node must hold plain writes of the key back, because the read could miss them.
    pub(crate) fn is_reading(&self) -> bool {
        matches!(self.phase, Phase::DrainLog | Phase::Read)
    }

    /// True if it is worth showing the local row to [`Proposer::skip_read`] before an [`Action::Read`].
    pub(crate) fn may_skip_read(&self) -> bool {
        self.guess == Guess::Allowed && !self.queue.has_blocked() && self.queue.has_only_conditional_writes()
    }

    /// Returns the event that replaces the read, if the row of a complete local replica suggests that all requests will
    /// write. A false condition or an intent there leaves the decision to the read, which costs no sync.
    pub(crate) fn skip_read(&self, local: Option<Entry<'_>>, now: Now) -> Option<Event<F>> {
        debug_assert!(self.uses_paxos && self.phase == Phase::Read && self.may_skip_read());
        let local = CurrentRow::of_entry(local, now.wall_ms);
        self.queue.would_write_over(&local).then_some(Event::ReadSkipped(local.stored.version))
    }

    /// Handles the result of the last action, and returns the next action.
    pub(crate) fn on(&mut self, event: Event<F>, now: Now) -> Action<'_> {
        let row = self.row.take();
        match (event, self.phase) {
            (Event::Done, Phase::DrainLog) => self.enter(Phase::Read, Action::Read),
            (Event::Done, Phase::Accept { ballot }) => {
                self.floor.take_if(|floor| *floor < ballot);
                self.lost_rounds = 0;
                let is_counting = self.queue.is_counting();
                self.queue.on_chosen(row.as_ref(), now.wall_ms);
                self.begin_attempt(is_counting || self.queue.has_active(), now)
            }
            (Event::Done, _) => self.begin_attempt(self.queue.is_in_doubt(), now),
            (Event::Found(state), _) => self.on_found(state, now),
            (Event::ReadSkipped(version), _) => {
                self.guess = Guess::Made;
                self.seen = self.seen.max(version);
                self.reserve_versions()
            }
            (Event::Reserved(version), _) if self.uses_paxos => self.prepare(version.with_meta(true), now),
            // A standalone node has no competing proposer, and so needs no promise.
            (Event::Reserved(version), _) => self.accept(row.as_ref(), version, now),
            (Event::Preempted(by), phase) => {
                self.seen = self.seen.max(by);
                match phase {
                    // A row may still be stored under the open promise. Only a round with a higher ballot settles that.
                    Phase::Read => self.begin_attempt(true, now),
                    _ if by.has_meta() && self.lost_rounds > 0 => self.yield_to_other_proposer(now),
                    // Plain writes never back off, so a longer wait does not help against them.
                    _ => self.back_off(by.has_meta()),
                }
            }
            (Event::Declined, _) => {
                self.queue.on_declined();
                self.begin_attempt(false, now)
            }
            (Event::Unconfirmed, _) => self.back_off(true),
            (Event::Refused(why), Phase::Accept { ballot }) => {
                self.queue.on_refused(ballot, why);
                self.begin_attempt(false, now)
            }
            (Event::Refused(why) | Event::Failed(why), _) if self.guess == Guess::Made => {
                // If no replica can promise, as when all disks are full, a read can still find the condition false.
                self.guess = Guess::Suspended;
                self.queue.fail_expired(now.instant, why);
                self.begin_attempt(false, now)
            }
            (Event::Refused(why) | Event::Failed(why), _) => {
                self.queue.on_failed(why);
                self.begin_attempt(false, now)
            }
        }
    }

    fn on_found(&mut self, state: Option<OwnedEntry>, now: Now) -> Action<'_> {
        self.guess = Guess::Allowed;
        if let Some(row) = &state {
            self.seen = self.seen.max(row.version);
        }
        if let Phase::Prepare { ballot, epoch } = self.phase {
            // The replicas that have promised in another epoch may not be a majority of this one.
            return if epoch == now.epoch {
                self.accept(state.as_ref(), ballot, now)
            } else {
                self.begin_attempt(true, now)
            };
        }
        // The read has met no promise, so its row is chosen, and settles the requests that need no write.
        self.queue.on_chosen(state.as_ref(), now.wall_ms);
        if !self.uses_paxos && self.queue.has_active() {
            self.row = state;
            return self.reserve_versions();
        }
        self.begin_attempt(self.queue.has_active(), now)
    }

    /// Starts a new attempt for all queued requests.
    fn begin_attempt(&mut self, skips_read: bool, now: Now) -> Action<'static> {
        if !self.queue.begin(now.instant) {
            self.enter(Phase::Idle, Action::Finished)
        } else if !self.uses_paxos {
            self.enter(Phase::DrainLog, Action::DrainLog)
        } else if skips_read || self.floor.is_some() || self.queue.expects_write() {
            self.reserve_versions()
        } else {
            self.enter(Phase::Read, Action::Read)
        }
    }

    fn reserve_versions(&mut self) -> Action<'static> {
        self.phase = Phase::ReserveVersions;
        Action::ReserveVersions { above: self.seen, count: self.queue.versions_needed() }
    }

    fn prepare(&mut self, ballot: Version, now: Now) -> Action<'static> {
        self.seen = ballot;
        self.prepared_at = now.instant;
        self.phase = Phase::Prepare { ballot, epoch: now.epoch };
        Action::Prepare { ballot, only_adds_data: self.queue.only_adds_data() }
    }

    fn accept(&mut self, state: Option<&OwnedEntry>, ballot: Version, now: Now) -> Action<'_> {
        let ballot = if self.uses_paxos { ballot.with_meta(true) } else { ballot };
        let ProposedRow { row, needed } = self.queue.build_proposal(state, ballot, now.wall_ms, self.uses_paxos);
        debug_assert!(!self.uses_paxos || matches!(self.phase, Phase::Prepare { .. }), "a row needs its promises");
        self.phase = Phase::Accept { ballot: row.version };
        let row = self.row.insert(row);
        Action::Accept { row, needed }
    }

    /// Backs off for long enough that a competitor can finish both of its phases. With slow disks or links, the two
    /// would otherwise preempt each other until the doubling has caught up, and their requests would time out.
    fn yield_to_other_proposer(&mut self, now: Now) -> Action<'static> {
        let two_phases = 2 * now.instant.since(self.prepared_at);
        while self.backoff() < two_phases && self.lost_rounds < BACKOFF_DOUBLINGS_MAX {
            self.lost_rounds += 1;
        }
        self.back_off(true)
    }

    fn backoff(&self) -> Duration {
        BACKOFF_INITIAL * (1 << self.lost_rounds.min(BACKOFF_DOUBLINGS_MAX))
    }

    fn back_off(&mut self, doubles_next: bool) -> Action<'static> {
        self.guess = Guess::Suspended;
        let max = self.backoff();
        self.lost_rounds += u32::from(doubles_next);
        self.enter(Phase::Backoff, Action::Backoff { max })
    }

    fn enter(&mut self, phase: Phase, action: Action<'static>) -> Action<'static> {
        self.phase = phase;
        action
    }
}

#[cfg(test)]
mod tests;
