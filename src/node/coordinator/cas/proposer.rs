//! The proposer for compare-and-set. It keeps one [`CasQueue`] for each key with conditional writes, and runs one step
//! of it at a time.
//!
//! In a cluster, the steps are a majority read, Paxos prepare and Paxos accept, repeated for the requests that remain.
//! A preempted round waits for a random backoff and starts again.
//!
//! A standalone node needs no Paxos. It waits until earlier writes in the log are durable, reads the key and logs the
//! new row. From the start of that wait until the row is in the log, plain writes of the key are held back. All later
//! plain writes queue behind them, which preserves their order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::forward::failure_reply;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::record::{OwnedEntry, OwnedRow, Row};
use crate::base::slices::Slice;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::cas::{CasQueue, CasResult, Decision};
use crate::cluster::latency::proposer::Successors;
use crate::cluster::quorum::Required;
use crate::node::coordinator::write::WriteRequest;
use crate::node::coordinator::{Coordinator, Pending};

use crate::node::shards::OnCommit;
use crate::node::shared::mailbox::ReplyTo;
use crate::node::shared::mesh::{CasRequest, Failure, PromiseCheck, Reply};

/// The upper bound of the random backoff after a lost round. It doubles with each further lost round, at most
/// `BACKOFF_DOUBLINGS_MAX` times.
const BACKOFF_INITIAL: Duration = Duration::from_millis(1);
const BACKOFF_DOUBLINGS_MAX: u32 = 7;
/// The interval between checks for abandoned promises. If no row has fulfilled a promise after one or two intervals,
/// the node that made it runs a round to close it.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The compare-and-set queues of one core.
#[derive(Default)]
pub(in crate::node::coordinator) struct CasQueues {
    /// The ticket of each key's queue.
    by_key: BTreeMap<Box<[u8]>, u64>,
    /// The plain writes that are held back on a standalone node.
    pub held: VecDeque<WriteRequest>,
    /// The time of the last check for abandoned promises.
    last_sweep: Instant,
    pub(super) successors: Successors,
}

/// The proposer's state for one key.
pub(in crate::node::coordinator) struct CasRound {
    key: Box<[u8]>,
    hash: KeyHash,
    shard: u16,
    queue: CasQueue<CasWaiter, Failure>,
    step: CasStep,
    /// The highest version or ballot seen for the key. The next ballot must exceed it.
    seen: Version,
    /// The number of consecutive lost rounds, which determines the backoff.
    lost_rounds: u32,
}

/// A request that waits in a key's queue.
#[derive(Clone, Copy)]
struct CasWaiter {
    reply_to: ReplyTo,
    condition: Condition,
    /// The member that forwarded the request, if any.
    forwarded_by: Option<NodeId>,
}

/// The step in progress, to which the next reply belongs.
enum CasStep {
    /// The queue is empty.
    Idle,
    /// Waiting after a lost round.
    Backoff,
    /// On a standalone node, waiting for earlier writes in the log to become durable.
    Drain,
    /// Reading the key to test the conditions.
    Read,
    /// Paxos prepare, with the ballot and the epoch in which it was sent. Promises count only in that epoch.
    Prepare(Version, u64),
    /// Storing this row: Paxos accept or, on a standalone node, the write to the log.
    Accept(OwnedEntry),
}

impl Coordinator {
    /// Queues a request with this node as the proposer. The key must belong to a shard of this core.
    pub(super) fn enqueue_cas(
        &mut self,
        reply_to: ReplyTo,
        CasRequest {
            key,
            proposal,
            update,
            forwarded_by,
        }: CasRequest,
    ) {
        let timeout = self
            .cluster
            .as_ref()
            .map(|cluster| cluster.members.config.timeout);
        let deadline = timeout.map_or(Instant(u64::MAX), |timeout| self.now() + timeout);
        let condition = proposal.condition;
        let waiter = CasWaiter {
            reply_to,
            condition,
            forwarded_by,
        };
        let ticket = self.cas.by_key.get(&key);
        if let Some(Pending::Cas(round)) = ticket.and_then(|it| self.pending.get_mut(*it)) {
            return match round.queue.has_capacity_for(condition, update) {
                true => round.queue.enqueue(waiter, (proposal, update), deadline),
                false => self.reply(reply_to, failure_reply(condition, Failure::Contended)),
            };
        }
        let (ticket, hash) = (self.pending.reserve(), KeyHash::of(&key));
        self.cas.by_key.insert(key.clone(), ticket);
        let mut round = Box::new(CasRound {
            key,
            hash,
            shard: hash.shard(self.shards.owners.shards()),
            queue: CasQueue::default(),
            step: CasStep::Idle,
            seen: Version::ZERO,
            lost_rounds: 0,
        });
        round.queue.enqueue(waiter, (proposal, update), deadline);
        round.step = self.begin_attempt(ReplyTo::Cas(ticket), &mut round, false);
        self.reply_and_save_round(ticket, round);
    }

    /// Handles the result of the current step, and starts the next one.
    pub(in crate::node::coordinator) fn on_cas_step(&mut self, ticket: u64, reply: Reply) {
        let this_round = ReplyTo::Cas(ticket);
        let Some(Pending::Cas(mut round)) = self.pending.take(ticket) else {
            // The step finished while it was still being started, so its reply is delivered later.
            return self.shards.reply_soon(this_round, reply);
        };
        let outcome = match reply {
            Reply::Got(got) => got,
            Reply::Written(Err(failure)) | Reply::Applied(Err(failure)) => Err(failure),
            _ => Ok(None),
        };
        let ended = std::mem::replace(&mut round.step, CasStep::Idle);
        round.step = match outcome {
            Ok(state) => self.after_step_success(this_round, &mut round, ended, state.as_ref()),
            Err(failure) => self.after_step_failure(this_round, &mut round, &ended, failure),
        };
        self.reply_and_save_round(ticket, round);
    }

    /// Replies to the requests that are decided, and then returns the key's state to its slot, or frees it if it is
    /// idle.
    fn reply_and_save_round(&mut self, ticket: u64, mut round: Box<CasRound>) {
        while let Some((
            CasWaiter {
                reply_to,
                condition,
                ..
            },
            result,
        )) = round.queue.next_result()
        {
            let reply = reply_of(result, condition);
            match reply_to {
                // These recipients enqueue another write, which requires every queue to be back in its slot.
                ReplyTo::PreemptedWrite(_) | ReplyTo::AnyOf(_) => {
                    self.shards.reply_soon(reply_to, reply)
                }
                _ => self.reply(reply_to, reply),
            }
        }
        if let CasStep::Idle = round.step {
            self.cas.by_key.remove(&round.key);
            self.pending.free(ticket);
        } else {
            self.pending.put_back(ticket, Pending::Cas(round));
        }
        self.release_held_writes();
    }

    /// Starts the step that follows a successful one. `state` is the row that a read or a prepare phase has found.
    fn after_step_success(
        &mut self,
        this_round: ReplyTo,
        round: &mut CasRound,
        ended: CasStep,
        state: Option<&OwnedEntry>,
    ) -> CasStep {
        let now_ms = self.shards.now_ms();
        round.seen = state.map_or(round.seen, |row| row.version.max(round.seen));
        match ended {
            CasStep::Idle | CasStep::Backoff => {
                self.begin_attempt(this_round, round, round.queue.is_in_doubt())
            }
            CasStep::Drain => self.read_for_cas_standalone(this_round, round),
            CasStep::Read => {
                round.queue.on_chosen(state, now_ms);
                if self.cluster.is_none() && round.queue.has_active() {
                    return self.write_cas_standalone(this_round, round, state);
                }
                self.begin_attempt(this_round, round, round.queue.has_active())
            }
            CasStep::Prepare(_, epoch) if epoch != self.epoch() => {
                self.begin_attempt(this_round, round, true)
            }
            CasStep::Prepare(ballot, _) => {
                let (row, needed) = round.queue.build_proposal(state, ballot, now_ms, true);
                let request = WriteRequest {
                    client: this_round,
                    hash: round.hash,
                    shard: round.shard,
                    epoch: self.epoch(),
                    needed: Required::Global(self.at_least_majority(needed)),
                    rows: vec![OwnedRow {
                        key: round.key.clone(),
                        entry: row.clone(),
                    }],
                };
                let me = self.me();
                let client_nodes = round.queue.writers().map(|it| it.forwarded_by.or(me));
                let if_no_writer = me.filter(|_| !round.queue.is_in_doubt());
                self.start_replication(request, ballot, client_nodes.flatten().chain(if_no_writer));
                CasStep::Accept(row)
            }
            CasStep::Accept(row) => {
                round.lost_rounds = 0;
                let is_counting = round.queue.is_counting();
                round.queue.on_chosen(Some(&row), now_ms);
                self.begin_attempt(this_round, round, is_counting || round.queue.has_active())
            }
        }
    }

    /// Starts the step that follows a failed one.
    fn after_step_failure(
        &mut self,
        this_round: ReplyTo,
        round: &mut CasRound,
        ended: &CasStep,
        failure: Failure,
    ) -> CasStep {
        if let Failure::Preempted(by) = failure {
            round.seen = round.seen.max(by);
        }
        match (ended, failure) {
            (CasStep::Read, Failure::Preempted(_)) => {
                return self.begin_attempt(this_round, round, true);
            }
            (_, Failure::Preempted(_) | Failure::Uncertain { .. }) => {
                let backoff_max =
                    BACKOFF_INITIAL * (1 << round.lost_rounds.min(BACKOFF_DOUBLINGS_MAX));
                // Plain writes never back off, so a longer wait does not help against them.
                round.lost_rounds +=
                    u32::from(!matches!(failure, Failure::Preempted(by) if !by.has_meta()));
                let backoff_us = 1 + self.shards.rt.entropy() % backoff_max.as_micros() as u64;
                self.shards
                    .wake_after(Duration::from_micros(backoff_us), this_round);
                return CasStep::Backoff;
            }
            (CasStep::Accept(row), _) if !failure.may_have_applied() => {
                round.queue.on_refused(row.version, failure)
            }
            _ => round.queue.on_failed(failure),
        }
        self.begin_attempt(this_round, round, false)
    }

    /// Starts a new attempt for all queued requests. If `needs_paxos` is true, a read cannot decide them, so the
    /// attempt begins with Paxos prepare.
    fn begin_attempt(
        &mut self,
        this_round: ReplyTo,
        round: &mut CasRound,
        needs_paxos: bool,
    ) -> CasStep {
        if !round.queue.begin(self.now()) {
            return CasStep::Idle;
        }
        if self.cluster.is_none() {
            // Otherwise a key with continuous conditional writes would hold plain writes back forever.
            self.release_held_writes();
            let waits = !bugs::is_active(Bug::LogNotDrained)
                && self.shards.waits_for_log(round.shard, this_round);
            return if waits {
                CasStep::Drain
            } else {
                self.read_for_cas_standalone(this_round, round)
            };
        }
        if !needs_paxos {
            self.read_majority(this_round, &round.key, round.hash);
            return CasStep::Read;
        }
        let ballot = self.reserve_versions(round).with_meta(true);
        round.seen = ballot;
        self.send_prepare(
            this_round,
            &round.key,
            (ballot, round.queue.only_adds_data()),
        );
        CasStep::Prepare(ballot, self.epoch())
    }

    /// Reserves a version for each request that may share the next row, and returns the highest.
    fn reserve_versions(&mut self, round: &CasRound) -> Version {
        let count = round.queue.versions_needed();
        self.shards.reserve_versions_above(round.seen, count)
    }

    fn read_for_cas_standalone(&mut self, this_round: ReplyTo, round: &mut CasRound) -> CasStep {
        match self
            .shards
            .fetch(&round.key, round.hash, PromiseCheck::Ignore, this_round)
        {
            Some(Ok(state)) => {
                self.after_step_success(this_round, round, CasStep::Read, state.as_ref())
            }
            Some(Err(failure)) => {
                self.after_step_failure(this_round, round, &CasStep::Read, failure)
            }
            None => CasStep::Read,
        }
    }

    fn write_cas_standalone(
        &mut self,
        this_round: ReplyTo,
        round: &mut CasRound,
        state: Option<&OwnedEntry>,
    ) -> CasStep {
        let version = self.reserve_versions(round);
        let (row, _) = round
            .queue
            .build_proposal(state, version, self.shards.now_ms(), false);
        let rows = [Row {
            key: &round.key,
            entry: row.as_entry(),
        }];
        if let Err(failure) =
            self.shards
                .append_to_log(round.shard, &rows, this_round, OnCommit::Applied)
        {
            self.shards
                .reply_soon(this_round, Reply::Applied(Err(failure)));
        }
        CasStep::Accept(row)
    }

    /// True if a plain write of these keys must be held back. Used only on a standalone node.
    #[inline]
    pub(in crate::node::coordinator) fn must_hold_write<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        let CasQueues { by_key, held, .. } = &self.cas;
        !held.is_empty() || !by_key.is_empty() && keys.any(|key| self.is_condition_pending(key))
    }

    fn is_condition_pending(&self, key: &[u8]) -> bool {
        let pending = self
            .cas
            .by_key
            .get(key)
            .and_then(|ticket| self.pending.get(*ticket));
        matches!(pending, Some(Pending::Cas(it)) if matches!(it.step, CasStep::Drain | CasStep::Read))
    }

    fn release_held_writes(&mut self) {
        while let Some(request) = self.cas.held.pop_front() {
            if request
                .rows
                .iter()
                .any(|row| self.is_condition_pending(&row.key))
            {
                return self.cas.held.push_front(request);
            }
            self.write_standalone(&request);
        }
    }

    /// Runs a round for each abandoned promise. This settles the write of a proposer that has died, and lets streaming
    /// begin.
    pub(crate) fn sweep_promises(&mut self) {
        let now = self.now();
        let Some(members) = self.cluster.as_ref().map(|cluster| &cluster.members) else {
            return;
        };
        if now < self.cas.last_sweep + SWEEP_INTERVAL
            || self.shards.rt.stop().is_raised()
            || !members.may_propose()
        {
            return;
        }
        self.cas.last_sweep = now;
        let keys = self
            .shards
            .open()
            .flat_map(|(_, store)| store.sweep_promises());
        let is_local_replica = |key: &[u8]| {
            members
                .placement
                .is_replica(Slice::of(KeyHash::of(key).token()), members.config.me)
        };
        for key in keys.filter(|key| is_local_replica(key)).collect::<Vec<_>>() {
            // This node must be the proposer, because another member's majority read might not include this replica.
            self.start_cas(
                ReplyTo::Discard,
                CasRequest {
                    forwarded_by: self.me(),
                    ..self.read_only_cas(key)
                },
            );
        }
    }
}

/// Converts the result of a request with this condition into its reply.
fn reply_of(decision: Decision<Failure>, condition: Condition) -> Reply {
    let failure = match decision {
        Decision::Counted(version, count) => return Reply::Counted(version, count),
        Decision::Cas(CasResult::Done(version)) => return Reply::Written(Ok(version)),
        Decision::Cas(CasResult::Holds(row)) => return Reply::Got(Ok(row)),
        Decision::Rejected(why, version) => Failure::Rejected(why, version),
        Decision::Cas(CasResult::Unmet(version)) => Failure::ConditionFailed(version),
        Decision::Cas(CasResult::Contended) => Failure::Contended,
        Decision::Cas(CasResult::Failed(failure)) => failure,
        Decision::Cas(CasResult::Unknown) => Failure::Undecided,
    };
    failure_reply(condition, failure)
}
