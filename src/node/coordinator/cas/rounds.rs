//! Drives one [`Proposer`] for each key whose conditional writes this node decides.
//!
//! On a standalone node, plain writes of a key are held back while its proposer reads it. All later plain writes queue
//! behind them, which preserves their order.

use std::time::Duration;

use super::forward::RoutedCas;
use super::{Cas, failure_reply};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Command, Needed, TransactionStep};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::member::NodeId;
use crate::base::record::{OwnedEntry, OwnedRow, Row, is_receipt_key};
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::cas::blocked::BLOCKED_CHECK_INTERVAL;
use crate::cluster::cas::proposer::{Action, Event, Now, Proposer};
use crate::cluster::cas::queue::CasResult;
use crate::cluster::standing::Standing;
use crate::node::coordinator::fast_round::{DECLINED, FastRound};
use crate::node::coordinator::write::WriteRequest;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo};
use crate::node::messages::mesh::{CasRequest, PromiseCheck, Reply};
use crate::node::shards::{OnCommit, Shards};
use crate::node::shared::failure::Failure;

/// A key with its proposer.
pub(super) struct Round {
    ticket: u64,
    pub key: Box<[u8]>,
    pub hash: PlacementHash,
    proposer: Proposer<Waiter, Failure>,
    /// True while a check of the blocked requests is scheduled.
    pub has_timer: bool,
    began: Instant,
    /// True if the sweep has begun the round, which does so whoever the key's proposer is.
    is_of_sweep: bool,
    /// True if this node is not the key's proposer. It tries one fast round, settles that, and hands the rest back.
    is_guest: bool,
    /// The ballot of the fast round, until its outcome is known.
    fast_ballot: Option<Version>,
    /// The last intent for whose apply the round has asked to be woken.
    watched_intent: Option<TransactionId>,
    /// True if requests are held back until this round has ended, so that another replica can take the key over.
    is_awaited: bool,
}

/// A request that waits in a key's queue.
#[derive(Clone, Copy)]
struct Waiter {
    reply_to: ReplyTo,
    is_read: bool,
    /// The member that forwarded the request, if any.
    forwarded_by: Option<NodeId>,
    /// See [`CasRequest::held_for`].
    held_for: Duration,
}

/// A round that needs the replicas. Once its request has been started, it must be returned with [`Cas::suspend`].
pub(in crate::node::coordinator) struct Step {
    pub(super) round: Box<Round>,
    pub(super) request: ReplicaRequest,
}

/// An [`Action`] that involves the replicas.
pub(super) enum ReplicaRequest {
    Read,
    Prepare { ballot: Version, only_adds_data: bool },
    Accept { write: WriteRequest, ballot: Version },
    FastRound(FastRound),
}

impl Waiter {
    fn of(reply_to: ReplyTo, cas: &CasRequest) -> Waiter {
        let is_read = cas.proposal.command.is_read();
        Waiter { reply_to, is_read, forwarded_by: cas.forwarded_by, held_for: cas.held_for }
    }
}

impl Round {
    /// The recipient of the results of the round's actions.
    pub(super) fn address(&self) -> ReplyTo {
        CoordinatorTicket::Cas(self.ticket).into()
    }

    /// True if this node has been absent since the round began, so that another replica may have taken the key over.
    fn has_outlasted_absence(&self, core: &Core) -> bool {
        let absence = core.peers().and_then(|peers| peers.detector.own_absence(core.now()));
        absence.is_some_and(|at| self.began < at) && core.replicas().has_others()
    }

    /// See [`Proposer::skip_read`].
    fn skip_read(&self, core: &Core, now: Now) -> Option<Event<Failure>> {
        let replicas = core.replicas();
        // Just after a start, the others may refuse as incomplete. A read waits for them, but a prepare would fail.
        let is_ready = || !replicas.has_just_started() && replicas.is_complete_replica(&core.shards, self.hash);
        if !self.proposer.may_skip_read() || !is_ready() {
            return None;
        }
        core.shards.inspect_in_memory(&self.key, self.hash, |row| self.proposer.skip_read(row, now))
    }

    /// Has the blocked requests woken when the local replica gets the apply of a fast transaction, which does not pass
    /// through their queue. If that has arrived already, they are woken at once.
    fn watch_intent(&mut self, shards: &mut Shards) {
        let intent = self.proposer.blocking_intent().map(|(id, _)| id);
        if intent.is_none() || intent == self.watched_intent || !self.proposer.is_idle() {
            return;
        }
        self.watched_intent = intent;
        let reply_to = CoordinatorTicket::UnblockedCas(self.ticket).into();
        shards.intent_waiters.insert(self.hash.whole_key().fingerprint(), reply_to);
        let store = shards.local(self.hash.shard(shards.owners.shards()));
        let is_queued = store.is_some_and(|store| store.holds_reads_of(self.hash.whole_key()));
        let version = shards.inspect_in_memory(&self.key, self.hash, |row| Some(row?.version));
        if is_queued || version.is_some_and(Version::is_reserved) {
            shards.reply_soon(reply_to, Reply::Done);
        }
    }

    /// The nodes that have the connections of the clients whose row is proposed, or else this node.
    pub(super) fn client_nodes(&self, me: Option<NodeId>) -> impl Iterator<Item = NodeId> {
        let mut writers = self.proposer.writers().peekable();
        let if_no_writer = me.filter(|_| writers.peek().is_none());
        writers.filter_map(move |writer| writer.forwarded_by.or(me)).chain(if_no_writer)
    }
}

impl Cas {
    /// Queues a request with this node as the proposer. The key must belong to a shard of this core.
    pub(super) fn enqueue(&mut self, core: &mut Core, reply_to: ReplyTo, cas: CasRequest) -> Option<Step> {
        if cas.proposal.command == Command::Measure {
            core.shards.measure(cas.key, reply_to);
            return None;
        }
        let deadline = deadline(core);
        let waiter = Waiter::of(reply_to, &cas);
        let ticket = self.by_key.get(&cas.key);
        if let Some(round) = ticket.and_then(|ticket| self.rounds.get_mut(*ticket)) {
            let ticket = round.ticket;
            if let Some(floor) = cas.floor {
                round.proposer.require_round_above(floor);
            }
            return if !round.proposer.enqueue(waiter, cas.proposal, deadline) {
                self.answer(reply_to, failure_reply(waiter.is_read, Failure::Contended))
            } else if round.proposer.is_idle() {
                let round = self.rounds.take(ticket)?;
                self.resume(core, round, Event::Done)
            } else {
                None
            };
        }
        let round = self.new_round(core, reply_to, cas);
        self.resume(core, round, Event::Done)
    }

    /// Proposes a request in a fast round over the `local` row. The key must have no round on this core.
    pub(super) fn begin_fast_round(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        cas: CasRequest,
        local: Option<&OwnedEntry>,
        is_proposer: bool,
    ) -> Step {
        let client_node =
            cas.forwarded_by.filter(|node| core.peers().is_some_and(|peers| !peers.detector.is_hung(*node)));
        let mut round = self.new_round(core, reply_to, cas);
        let over = local.map_or(Version::ZERO, |row| row.version);
        let ballot = reserve_ballot(core, over, 1);
        let (proposed, only_adds_data) = round.proposer.propose_over(local, ballot, now_of(core));
        round.fast_ballot = Some(proposed.row.version);
        if !is_proposer {
            round.is_guest = true;
            round.proposer.hand_back();
        }
        let write =
            write_of(core, round.address(), OwnedRow { key: round.key.clone(), entry: proposed.row }, proposed.needed);
        // Like a fast write, it ends as unknown if the peer that may have its row falls silent at a bad moment.
        let fast_round = FastRound { write, over, only_adds_data, standing: Standing::Responsive, client_node };
        Step { round, request: ReplicaRequest::FastRound(fast_round) }
    }

    /// Returns the round of a key that has none, with its first request.
    fn new_round(&mut self, core: &Core, reply_to: ReplyTo, cas: CasRequest) -> Box<Round> {
        let waiter = Waiter::of(reply_to, &cas);
        let mut round = Box::new(Round {
            ticket: self.rounds.reserve(),
            hash: core.shards.partitioner().hash(&cas.key),
            key: cas.key,
            proposer: Proposer::new(core.cluster.is_some()),
            has_timer: false,
            began: core.now(),
            is_of_sweep: reply_to == CoordinatorTicket::Sweep.into(),
            is_guest: false,
            fast_ballot: None,
            watched_intent: None,
            is_awaited: false,
        });
        debug_assert!(core.shards.owns(round.hash.shard(core.shards.owners.shards())), "another core has the key");
        self.by_key.insert(round.key.clone(), round.ticket);
        if let Command::Step(TransactionStep::Lock { .. }, _) = cas.proposal.command
            && let Some(id) = core.shards.inspect_in_memory(&round.key, round.hash, |row| row?.intent())
        {
            round.proposer.expect_intent(id);
        }
        if let Some(floor) = cas.floor {
            round.proposer.require_round_above(floor);
        }
        round.proposer.enqueue(waiter, cas.proposal, deadline(core));
        round
    }

    /// Handles the result of a round's action.
    pub(in crate::node::coordinator) fn on_step(&mut self, core: &mut Core, ticket: u64, reply: Reply) -> Option<Step> {
        let Some(round) = self.rounds.take(ticket) else {
            // The step finished while it was still being started, so its reply is delivered later.
            core.shards.reply_soon(CoordinatorTicket::Cas(ticket).into(), reply);
            return None;
        };
        self.resume(core, round, event_of(reply))
    }

    /// Checks the requests of a round that wait for an intent.
    pub(in crate::node::coordinator) fn check_blocked(&mut self, core: &mut Core, ticket: u64) -> Option<Step> {
        let mut round = self.rounds.take(ticket)?;
        round.has_timer = false;
        if let Some((id, is_overdue)) = round.proposer.blocking_intent()
            && let Err(failure) = self.records.check(core, id, is_overdue)
        {
            round.proposer.fail_blocked(&failure);
        }
        let is_forwarded = |waiter: &Waiter| waiter.forwarded_by.is_some();
        let overdue = round.proposer.check_blocked(core.now(), core.replicas().timeout(), is_forwarded);
        self.overdue_intent = overdue.map(|id| (round.key.clone(), id));
        if round.proposer.is_idle() {
            return self.resume(core, round, Event::Done);
        }
        self.suspend(core, round);
        None
    }

    /// Evaluates the blocked requests of a round again, because their intent is being replaced.
    pub(in crate::node::coordinator) fn unblock(&mut self, core: &mut Core, ticket: u64) -> Option<Step> {
        let round = self.rounds.get_mut(ticket)?;
        if !round.proposer.is_idle() {
            // The step in progress may still find the intent, and then looks for the apply itself.
            round.watched_intent.take();
            return None;
        }
        let mut round = self.rounds.take(ticket)?;
        round.proposer.retry_blocked();
        self.resume(core, round, Event::Done)
    }

    fn resume(&mut self, core: &mut Core, mut round: Box<Round>, event: Event<Failure>) -> Option<Step> {
        if round.has_outlasted_absence(core) {
            round.proposer.hand_back();
        }
        let Some(request) = self.run_actions(core, &mut round, event) else {
            self.suspend(core, round);
            return None;
        };
        Some(Step { round, request })
    }

    /// Executes the proposer's actions until one has to wait or needs the replicas.
    fn run_actions(&mut self, core: &mut Core, round: &mut Round, mut event: Event<Failure>) -> Option<ReplicaRequest> {
        let reply_to = round.address();
        let key = &round.key[..];
        let hash = round.hash;
        let shard = hash.shard(core.shards.owners.shards());
        let is_standalone = core.cluster.is_none();
        let now = now_of(core);
        loop {
            let shards = &mut core.shards;
            event = match round.proposer.on(event, now) {
                Action::Finished => return None,
                Action::Backoff { max } => {
                    let delay_us = 1 + shards.rt.entropy() % max.as_micros() as u64;
                    shards.wake_after(Duration::from_micros(delay_us), reply_to);
                    return None;
                }
                Action::DrainLog => {
                    // Otherwise a key with continuous conditional writes would hold plain writes back forever.
                    self.release_held_writes(shards);
                    let drains = !bugs::is_active(Bug::LogNotDrained);
                    if drains && shards.waits_for_log(shard, reply_to) {
                        return None;
                    }
                    Event::Done
                }
                Action::Read if is_standalone => {
                    let got = shards.fetch(key, hash, PromiseCheck::Ignore, reply_to)?;
                    event_of(Reply::Got(got))
                }
                Action::Read => match round.skip_read(core, now) {
                    Some(skipped) => skipped,
                    None => return Some(ReplicaRequest::Read),
                },
                Action::ReserveVersions { above, count } if is_standalone => {
                    // Plain writes go by this clock alone, so it must follow a commit version of another core.
                    shards.clock.observe(above);
                    // In a cluster, the prepare phase refuses the lock of a receipt that has no room.
                    let needs_room = is_receipt_key(key) && round.proposer.only_adds_data();
                    if needs_room && let Err(failure) = shards.check_room_for(shard, key) {
                        Event::Refused(failure)
                    } else {
                        Event::Reserved(reserve_ballot(core, above, count))
                    }
                }
                Action::ReserveVersions { above, count } => Event::Reserved(reserve_ballot(core, above, count)),
                Action::Prepare { ballot, only_adds_data } => {
                    return Some(ReplicaRequest::Prepare { ballot, only_adds_data });
                }
                Action::Accept { row, .. } if is_standalone => {
                    let entry = row.as_entry();
                    append_to_log(shards, shard, Row { key, entry }, reply_to);
                    return None;
                }
                Action::Accept { row, needed } => {
                    let ballot = row.version;
                    let write = write_of(core, reply_to, OwnedRow::of(&Row { key, entry: row.as_entry() }), needed);
                    return Some(ReplicaRequest::Accept { write, ballot });
                }
            };
        }
    }

    /// Replies to the requests that are decided, and then returns the round to its slot, or frees it if none is left.
    pub(super) fn suspend(&mut self, core: &mut Core, mut round: Box<Round>) {
        if round.is_awaited && round.proposer.is_idle() {
            round.proposer.hand_back();
            self.held.retry_soon(core);
        }
        while let Some((waiter, result)) = round.proposer.next_result() {
            let is_for_proposer = round.is_guest && matches!(result, CasResult::HandedBack(_));
            self.deliver(core, &round.key, waiter, result);
            if is_for_proposer {
                self.held.retry_soon(core);
            }
            if is_for_proposer && !waiter.is_read {
                self.busy_keys.insert(core, round.hash);
            }
        }
        let shards = &mut core.shards;
        if let Some(ballot) = round.fast_ballot.take_if(|_| !round.proposer.is_in_doubt())
            && let Some(store) = shards.local(round.hash.shard(shards.owners.shards()))
        {
            store.acceptor.end_own_round(&round.key, ballot);
        }
        round.watch_intent(shards);
        if round.proposer.has_blocked() && !std::mem::replace(&mut round.has_timer, true) {
            shards.wake_after(BLOCKED_CHECK_INTERVAL, CoordinatorTicket::BlockedCas(round.ticket).into());
        }
        if round.proposer.is_idle() && !round.proposer.has_blocked() {
            self.by_key.remove(&round.key);
            shards.intent_waiters.remove(&round.hash.whole_key().fingerprint());
            self.rounds.free(round.ticket);
        } else {
            self.rounds.put_back(round.ticket, round);
        }
        self.release_held_writes(shards);
    }

    /// Replies to a request with its result, or routes it again if it was handed back.
    fn deliver(&mut self, core: &mut Core, key: &[u8], waiter: Waiter, result: CasResult<Failure>) {
        let Waiter { reply_to, is_read, forwarded_by, held_for } = waiter;
        let reply = match result {
            CasResult::Decided(verdict) => Reply::Verdict(verdict),
            CasResult::Read(row) => Reply::Got(Ok(row)),
            CasResult::Contended => failure_reply(is_read, Failure::Contended),
            CasResult::Failed(failure) => failure_reply(is_read, failure),
            CasResult::Unknown => failure_reply(is_read, Failure::Undecided),
            CasResult::HandedBack(proposal) => {
                // It is not routed at once, because the next round might hand it back just as quickly.
                let cas = CasRequest { forwarded_by, held_for, ..CasRequest::new(key.into(), proposal) };
                return self.hold(core, RoutedCas::handed_back(reply_to, cas), None);
            }
        };
        match reply_to {
            // These recipients start another request, so a direct reply would recurse for each of their requests.
            ReplyTo::Coordinator(
                CoordinatorTicket::PreemptedWrite(_) | CoordinatorTicket::AnyOf(_) | CoordinatorTicket::Sweep,
            ) => core.shards.reply_soon(reply_to, reply),
            _ => self.replies.push_back((reply_to, reply)),
        }
    }

    /// True if the key's round has begun after this node's last absence, and so after all later replicas have refused.
    pub(super) fn has_taken_back(&self, key: &[u8], absent_at: Instant) -> bool {
        let round = self.by_key.get(key).and_then(|ticket| self.rounds.get(*ticket));
        round.is_some_and(|round| round.began > absent_at && !round.is_of_sweep && !round.is_guest)
    }

    /// True if this node has a fast round for a key whose proposer is another member.
    pub(super) fn has_guest_round(&self, key: &[u8]) -> bool {
        self.by_key.get(key).and_then(|ticket| self.rounds.get(*ticket)).is_some_and(|round| round.is_guest)
    }

    /// Has the key's round end once only requests that wait for an intent are left, and wake the held requests then.
    pub(super) fn await_round(&mut self, key: &[u8]) {
        if let Some(round) = self.by_key.get(key).and_then(|ticket| self.rounds.get_mut(*ticket)) {
            round.is_awaited = true;
        }
    }

    /// True if a standalone node must pass a plain write of these keys to [`Cas::hold_write`].
    #[inline]
    pub(in crate::node::coordinator) fn must_hold_write<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
        !self.held_writes.is_empty() || !self.by_key.is_empty() && keys.any(|key| self.is_reading(key))
    }

    pub(in crate::node::coordinator) fn hold_write(&mut self, request: WriteRequest) {
        self.held_writes.push_back(request);
    }

    fn is_reading(&self, key: &[u8]) -> bool {
        let round = self.by_key.get(key).and_then(|ticket| self.rounds.get(*ticket));
        round.is_some_and(|round| round.proposer.is_reading())
    }

    fn release_held_writes(&mut self, shards: &mut Shards) {
        while let Some(request) = self.held_writes.pop_front() {
            if request.keys().any(|key| self.is_reading(key)) {
                return self.held_writes.push_front(request);
            }
            if let Err(failure) = request.write_standalone(shards) {
                self.answer(request.client, Reply::Written(Err(failure)));
            }
        }
    }
}

fn now_of(core: &Core) -> Now {
    Now { instant: core.now(), wall_ms: core.shards.now_ms(), epoch: core.replicas().epoch() }
}

/// Returns the deadline of a request that is queued now.
fn deadline(core: &Core) -> Instant {
    core.members().map_or(Instant(u64::MAX), |members| core.now() + members.config.timeout)
}

/// Returns the write of a proposed row to the replicas of one of this core's keys.
fn write_of(core: &Core, reply_to: ReplyTo, row: OwnedRow, needed: Needed) -> WriteRequest {
    let hash = core.shards.partitioner().hash(&row.key);
    let shard = hash.shard(core.shards.owners.shards());
    let needed = core.replicas().paxos_quorum(needed);
    WriteRequest {
        client: reply_to,
        rows: vec![row],
        hash,
        shard,
        needed,
        epoch: core.replicas().epoch(),
        until_ms: None,
    }
}

/// Assigns `count` consecutive versions above `seen`, and returns the highest as a ballot.
fn reserve_ballot(core: &mut Core, seen: Version, count: u64) -> Version {
    let ballot = core.shards.reserve_versions_above(seen, count);
    if is_ahead(core, ballot) { ballot.marked_ahead() } else { ballot }
}

/// True if the clocks of other members show that a ballot lies in the future. Reads of the past need to know that.
fn is_ahead(core: &Core, ballot: Version) -> bool {
    let shards = &core.shards;
    ballot.wall_ms() > shards.now_ms() + CLOCK_SPREAD_MS
        && core.cluster.is_some()
        && (shards.shared.clock_is_confirmed() || shards.skew_ms.is_some())
}

/// Logs the row of a standalone node. The result is delivered later, even if the log refuses it.
fn append_to_log(shards: &mut Shards, shard: u16, row: Row<'_>, reply_to: ReplyTo) {
    if let Err(failure) = shards.append_to_log(shard, &[row], reply_to, OnCommit::Applied) {
        shards.reply_soon(reply_to, Reply::Applied(Err(failure)));
    }
}

/// Converts the reply to an action into an event for the proposer.
fn event_of(reply: Reply) -> Event<Failure> {
    match reply {
        Reply::Got(Ok(row)) => Event::Found(row),
        Reply::Got(Err(why)) | Reply::Written(Err(why)) | Reply::Applied(Err(why)) => match why {
            Failure::Preempted(by) => Event::Preempted(by),
            DECLINED => Event::Declined,
            Failure::Uncertain { .. } => Event::Unconfirmed,
            _ if why.may_have_applied() => Event::Failed(why),
            _ => Event::Refused(why),
        },
        _ => Event::Done,
    }
}
