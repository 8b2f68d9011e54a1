//! The proposer for compare-and-set. It keeps one [`Queue`] for each key with conditional writes, and runs one step of
//! it at a time.
//!
//! In a cluster, the steps are a majority read, Paxos prepare and Paxos accept, repeated for the requests that remain.
//! A preempted round waits for a random backoff and starts again.
//!
//! A standalone node needs no Paxos. It waits until earlier writes in the log are durable, reads the key and logs the
//! new row. From the start of that wait until the row is in the log, plain writes of the key are held back. All later
//! plain writes queue behind them, which preserves their order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::motion::refusal;
use super::write::Draft;
use super::{Router, Waiting};
use crate::base::condition::Condition;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::record::{OwnedEntry, OwnedRow, Row};
use crate::base::slices::Slice;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::decide::{Queue, Verdict};

use crate::node::mailbox::Asker;
use crate::node::mesh::{Failure, Heed, Motion, Reply};
use crate::node::shards::Then;

/// The upper bound of the random backoff after a lost round. It doubles with each further lost round, at most
/// `PAUSE_DOUBLINGS_MAX` times.
const PAUSE_FIRST: Duration = Duration::from_millis(1);
const PAUSE_DOUBLINGS_MAX: u32 = 7;
/// The interval between checks for abandoned promises. If no row has fulfilled a promise after one or two intervals,
/// the node that made it runs a round to close it.
const SWEEP_PAUSE: Duration = Duration::from_secs(2);

/// The compare-and-set queues of one core.
#[derive(Default)]
pub(super) struct Decisions {
    /// The ticket of each key's queue.
    by_key: BTreeMap<Box<[u8]>, u64>,
    /// The plain writes that are held back on a standalone node.
    pub held: VecDeque<Draft>,
    /// The time of the last check for abandoned promises.
    swept: Instant,
}

/// The proposer's state for one key.
pub(super) struct Decision {
    key: Box<[u8]>,
    hash: KeyHash,
    shard: u16,
    queue: Queue<Mover, Failure>,
    step: Step,
    /// The highest version or ballot seen for the key. The next ballot must exceed it.
    seen: Version,
    /// The number of consecutive lost rounds, which determines the backoff.
    lost: u32,
}

/// A request that waits in a key's queue.
#[derive(Clone, Copy)]
struct Mover {
    asker: Asker,
    condition: Condition,
    /// The member that forwarded the request, if any.
    from: Option<NodeId>,
}

/// The step in progress, to which the next reply belongs.
enum Step {
    /// The queue is empty.
    Idle,
    /// Waiting after a lost round.
    Pause,
    /// On a standalone node, waiting for earlier writes in the log to become durable.
    Drain,
    /// Reading the key to test the conditions.
    Look,
    /// Paxos prepare, with the ballot and the epoch in which it was sent. Promises count only in that epoch.
    Promise(Version, u64),
    /// Storing this row: Paxos accept or, on a standalone node, the write to the log.
    Put(OwnedEntry),
}

impl Router {
    /// Queues a request with this node as the proposer. The key must belong to a shard of this core.
    pub(super) fn enqueue(
        &mut self,
        asker: Asker,
        Motion {
            key,
            proposal,
            from,
        }: Motion,
    ) {
        let timeout = self
            .cluster
            .as_ref()
            .map(|cluster| cluster.members.config.timeout);
        let deadline = timeout.map_or(Instant(u64::MAX), |timeout| self.now() + timeout);
        let condition = proposal.condition;
        let mover = Mover {
            asker,
            condition,
            from,
        };
        let ticket = self.decisions.by_key.get(&key);
        if let Some(Waiting::Decision(decision)) = ticket.and_then(|it| self.waiting.get_mut(*it)) {
            return match decision.queue.has_room_for(condition) {
                true => decision.queue.push(mover, proposal, deadline),
                false => self.reply(asker, refusal(condition, Failure::Contended)),
            };
        }
        let (ticket, hash) = (self.waiting.reserve(), KeyHash::of(&key));
        self.decisions.by_key.insert(key.clone(), ticket);
        let mut decision = Box::new(Decision {
            key,
            hash,
            shard: hash.shard(self.shards.owners.shards()),
            queue: Queue::default(),
            step: Step::Idle,
            seen: Version::ZERO,
            lost: 0,
        });
        decision.queue.push(mover, proposal, deadline);
        decision.step = self.begin(Asker::Decision(ticket), &mut decision, false);
        self.put_away(ticket, decision);
    }

    /// Handles the result of the current step, and starts the next one.
    pub(super) fn on_step(&mut self, ticket: u64, reply: Reply) {
        let me = Asker::Decision(ticket);
        let Some(Waiting::Decision(mut decision)) = self.waiting.lend(ticket) else {
            // The step finished while it was still being started, so its reply is delivered later.
            return self.shards.reply_soon(me, reply);
        };
        let outcome = match reply {
            Reply::Got(got) => got,
            Reply::Written(Err(failure)) | Reply::Applied(Err(failure)) => Err(failure),
            _ => Ok(None),
        };
        let ended = std::mem::replace(&mut decision.step, Step::Idle);
        decision.step = match outcome {
            Ok(state) => self.step_on(me, &mut decision, ended, state.as_ref()),
            Err(failure) => self.fall_back(me, &mut decision, &ended, failure),
        };
        self.put_away(ticket, decision);
    }

    /// Replies to the requests that are decided, and then returns the key's state to its slot, or frees it if it is
    /// idle.
    fn put_away(&mut self, ticket: u64, mut decision: Box<Decision>) {
        while let Some((
            Mover {
                asker, condition, ..
            },
            verdict,
        )) = decision.queue.next_verdict()
        {
            let reply = match verdict {
                Verdict::Done(version) => Reply::Written(Ok(version)),
                Verdict::Holds(row) => Reply::Got(Ok(row)),
                Verdict::Unmet(version) => refusal(condition, Failure::Unmet(version)),
                Verdict::Contended => refusal(condition, Failure::Contended),
                Verdict::Failed(failure) => refusal(condition, failure),
                Verdict::Unknown => refusal(condition, Failure::Undecided),
            };
            match asker {
                // These recipients enqueue another write, which requires every queue to be back in its slot.
                Asker::Appeal(_) | Asker::AnyOf(_) => self.shards.reply_soon(asker, reply),
                _ => self.reply(asker, reply),
            }
        }
        if let Step::Idle = decision.step {
            self.decisions.by_key.remove(&decision.key);
            self.waiting.free(ticket);
        } else {
            self.waiting.give_back(ticket, Waiting::Decision(decision));
        }
        self.release_held();
    }

    /// Starts the step that follows a successful one. `state` is the row that a read or a prepare phase has found.
    fn step_on(
        &mut self,
        me: Asker,
        decision: &mut Decision,
        ended: Step,
        state: Option<&OwnedEntry>,
    ) -> Step {
        let now_ms = self.shards.now_ms();
        decision.seen = state.map_or(decision.seen, |row| row.version.max(decision.seen));
        match ended {
            Step::Idle | Step::Pause => self.begin(me, decision, decision.queue.is_in_doubt()),
            Step::Drain => self.look_alone(me, decision),
            Step::Look => {
                decision.queue.chosen(state, now_ms);
                if self.cluster.is_none() && decision.queue.is_serving() {
                    return self.put_alone(me, decision, state);
                }
                self.begin(me, decision, decision.queue.is_serving())
            }
            Step::Promise(_, epoch) if epoch != self.epoch() => self.begin(me, decision, true),
            Step::Promise(ballot, _) => {
                let (row, needed) = decision.queue.row(state, ballot, now_ms, true);
                let draft = Draft {
                    client: me,
                    hash: decision.hash,
                    shard: decision.shard,
                    epoch: self.epoch(),
                    needed: self.at_least_majority(needed),
                    rows: vec![OwnedRow {
                        key: decision.key.clone(),
                        entry: row.clone(),
                    }],
                };
                let door = decision.queue.writer().and_then(|mover| mover.from);
                self.start_write(draft, ballot, door.or(self.me()));
                Step::Put(row)
            }
            Step::Put(row) => {
                decision.lost = 0;
                decision.queue.chosen(Some(&row), now_ms);
                self.begin(me, decision, decision.queue.is_serving())
            }
        }
    }

    /// Starts the step that follows a failed one.
    fn fall_back(
        &mut self,
        me: Asker,
        decision: &mut Decision,
        ended: &Step,
        failure: Failure,
    ) -> Step {
        if let Failure::Outbid(by) = failure {
            decision.seen = decision.seen.max(by);
        }
        match (ended, failure) {
            (Step::Look, Failure::Outbid(_)) => return self.begin(me, decision, true),
            (_, Failure::Outbid(_) | Failure::Uncertain { .. }) => {
                let most = PAUSE_FIRST * (1 << decision.lost.min(PAUSE_DOUBLINGS_MAX));
                // Plain writes never back off, so a longer wait does not help against them.
                decision.lost +=
                    u32::from(!matches!(failure, Failure::Outbid(by) if !by.has_fields()));
                let pause_us = 1 + self.shards.rt.entropy() % most.as_micros() as u64;
                self.shards.wake_after(Duration::from_micros(pause_us), me);
                return Step::Pause;
            }
            (Step::Put(row), _) if !failure.leaves_doubt() => {
                decision.queue.refused(row.version, failure)
            }
            _ => decision.queue.failed(failure),
        }
        self.begin(me, decision, false)
    }

    /// Starts a new attempt for all queued requests. If the last argument is true, a read cannot decide them, so the
    /// attempt begins with Paxos prepare.
    fn begin(&mut self, me: Asker, decision: &mut Decision, votes: bool) -> Step {
        if !decision.queue.begin(self.now()) {
            return Step::Idle;
        }
        if self.cluster.is_none() {
            // Otherwise a key with continuous conditional writes would hold plain writes back forever.
            self.release_held();
            let waits =
                !planted::is(Bug::LogNotDrained) && self.shards.waits_for_log(decision.shard, me);
            return if waits {
                Step::Drain
            } else {
                self.look_alone(me, decision)
            };
        }
        if !votes {
            self.read_majority(me, &decision.key, decision.hash);
            return Step::Look;
        }
        let ballot = self.shards.stamp_above(decision.seen).with_fields(true);
        decision.seen = ballot;
        self.canvass_for_round(me, &decision.key, (ballot, decision.queue.only_adds_data()));
        Step::Promise(ballot, self.epoch())
    }

    fn look_alone(&mut self, me: Asker, decision: &mut Decision) -> Step {
        match self
            .shards
            .fetch(&decision.key, decision.hash, Heed::Nothing, me)
        {
            Some(Ok(state)) => self.step_on(me, decision, Step::Look, state.as_ref()),
            Some(Err(failure)) => self.fall_back(me, decision, &Step::Look, failure),
            None => Step::Look,
        }
    }

    fn put_alone(
        &mut self,
        me: Asker,
        decision: &mut Decision,
        state: Option<&OwnedEntry>,
    ) -> Step {
        let version = self.shards.stamp_above(decision.seen);
        let (row, _) = decision
            .queue
            .row(state, version, self.shards.now_ms(), false);
        let rows = [Row {
            key: &decision.key,
            entry: row.as_entry(),
        }];
        if let Err(failure) = self.shards.log(decision.shard, &rows, me, Then::Applied) {
            self.shards.reply_soon(me, Reply::Applied(Err(failure)));
        }
        Step::Put(row)
    }

    /// True if a plain write of these keys must be held back. Used only on a standalone node.
    #[inline]
    pub(super) fn holds_back<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
        let Decisions { by_key, held, .. } = &self.decisions;
        !held.is_empty() || !by_key.is_empty() && keys.any(|key| self.is_being_judged(key))
    }

    fn is_being_judged(&self, key: &[u8]) -> bool {
        let waiting = self
            .decisions
            .by_key
            .get(key)
            .and_then(|ticket| self.waiting.get(*ticket));
        matches!(waiting, Some(Waiting::Decision(it)) if matches!(it.step, Step::Drain | Step::Look))
    }

    fn release_held(&mut self) {
        while let Some(draft) = self.decisions.held.pop_front() {
            if draft.rows.iter().any(|row| self.is_being_judged(&row.key)) {
                return self.decisions.held.push_front(draft);
            }
            self.write_alone(&draft);
        }
    }

    /// Closes the promises of abandoned rounds, so that they do not accumulate.
    pub(crate) fn sweep_promises(&mut self) {
        let now = self.now();
        let Some(members) = self.cluster.as_ref().map(|cluster| &cluster.members) else {
            return;
        };
        if now < self.decisions.swept + SWEEP_PAUSE
            || self.shards.rt.stop().is_raised()
            || !members.may_lead()
        {
            return;
        }
        self.decisions.swept = now;
        let keys = self
            .shards
            .open()
            .flat_map(|(_, store)| store.sweep_promises());
        let is_kept_here = |key: &[u8]| {
            members
                .layout
                .keeps(Slice::of(KeyHash::of(key).token()), members.config.me)
        };
        for key in keys.filter(|key| is_kept_here(key)).collect::<Vec<_>>() {
            // This node must be the proposer, because another member's majority read might not include this replica.
            self.decide(
                Asker::Nobody,
                Motion {
                    from: self.me(),
                    ..self.inquiry(key)
                },
            );
        }
    }
}
