//! Forwards compare-and-set requests to the proposer of their key.
//!
//! Four kinds of request take this path:
//!
//! - A client's conditional write.
//! - A plain write that was preempted by a promise, with `Condition::Skipped`.
//! - A read that was preempted by a promise or has met an intent.
//! - A read or a step of a transaction.
//!
//! A request goes to the core that owns its key, and from there to the proposer that `choice` finds. If that
//! replica refuses, the next one is tried, and finally this node proposes itself. A forwarded write is sent again only
//! after a definite refusal, because it could otherwise be applied twice.
//!
//! A client's write of a free key is first tried in a fast round on this node, and is forwarded only if no replica has
//! got its row.
//!
//! A forwarded read or step of a transaction stops waiting for a proposer that has become suspect. A client's write
//! waits on, because its outcome would be unknown.

use super::choice::{NextHop, RemoteProposer, send_cas};
use super::free_key::KeyState;
use super::rounds::Step;
use super::{Cas, failure_reply};

use crate::base::condition::proposal::{Command, Needed, Proposal, TransactionStep};
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::cas::blocked::shortened_wait;
use crate::cluster::standing::RECHECK_INTERVAL;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTag, ReplyTo, Timer};
use crate::node::messages::mesh::{CasRequest, CoreRequest, Reply};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::failure::Failure;
use crate::wire::protocol::RefusalReason;

/// A compare-and-set request on its way to a proposer.
pub(super) struct RoutedCas {
    reply_to: ReplyTo,
    pub cas: CasRequest,
    /// The position of the first replica that has not refused it.
    from: usize,
    /// When it was first forwarded.
    forwarded_at: Option<Instant>,
    /// False once a round has handed it back. It would otherwise be declined again and again.
    may_be_fast: bool,
}

/// A compare-and-set request that was forwarded to another member.
pub(super) struct ForwardedCas {
    pub request: RoutedCas,
    proposer: RemoteProposer,
    sent_at: Instant,
}

impl RoutedCas {
    pub(super) fn new(reply_to: ReplyTo, cas: CasRequest) -> RoutedCas {
        RoutedCas { reply_to, cas, from: 0, forwarded_at: None, may_be_fast: true }
    }

    pub(super) fn handed_back(reply_to: ReplyTo, cas: CasRequest) -> RoutedCas {
        RoutedCas { may_be_fast: false, ..RoutedCas::new(reply_to, cas) }
    }
}

impl Cas {
    /// Starts a request, on any core.
    pub(super) fn start(&mut self, core: &mut Core, reply_to: ReplyTo, cas: CasRequest) -> Option<Step> {
        let shard = core.shards.partitioner().hash(&cas.key).shard(core.shards.owners.shards());
        if core.shards.owns(shard) {
            return self.forward_if_alive(core, RoutedCas::new(reply_to, cas));
        }
        match core.shards.remote_owner(shard) {
            Ok(owner) => {
                core.shards.send_request(owner, reply_to, CoreRequest::Cas(Box::new(cas)));
                None
            }
            Err(failure) => self.fail(&RoutedCas::new(reply_to, cas), failure),
        }
    }

    /// Like [`Cas::forward`], but fails the request if too few of its replicas are alive.
    pub(super) fn forward_if_alive(&mut self, core: &mut Core, request: RoutedCas) -> Option<Step> {
        let hash = core.shards.partitioner().hash(&request.cas.key);
        let replicas = core.replicas();
        match replicas.check_quorum_alive(hash, replicas.paxos_quorum(request.cas.proposal.needed)) {
            Ok(()) => self.forward(core, request),
            Err(failure) => self.fail(&request, failure),
        }
    }

    /// Sends the request to its proposer, queues it on this node, or holds it back.
    fn forward(&mut self, core: &mut Core, request: RoutedCas) -> Option<Step> {
        let is_own = request.cas.forwarded_by.is_none();
        if is_own && self.has_guest_round(&request.cas.key) {
            // The proposer's round would collide with that one, which hands the request back when it is over.
            return self.enqueue(core, request.reply_to, request.cas);
        }
        let next_hop = self.find_next_hop(core, &request.cas, request.from);
        let is_proposer = matches!(next_hop, NextHop::Local);
        if request.may_be_fast && (is_proposer || is_own && request.from == 0) {
            match self.inspect_key(core, &request.cas, is_proposer) {
                KeyState::Free(row) => {
                    return Some(self.begin_fast_round(core, request.reply_to, request.cas, row.as_ref(), is_proposer));
                }
                KeyState::Syncing => {
                    self.hold(core, request, None);
                    return None;
                }
                KeyState::Unsuitable => {}
            }
        }
        match next_hop {
            NextHop::Local => self.enqueue(core, request.reply_to, request.cas),
            NextHop::Remote(proposer) => self.send(core, request, proposer),
            NextHop::Refuse => self.fail(&request, Failure::Busy),
            NextHop::AwaitMember(node) => {
                let now = core.now();
                core.peers_mut()?.probe(now, node);
                self.hold(core, request, Some(node));
                None
            }
            NextHop::AwaitRound => {
                self.await_round(&request.cas.key);
                self.hold(core, request, None);
                None
            }
        }
    }

    fn forward_past(&mut self, core: &mut Core, request: RoutedCas, proposer: RemoteProposer) -> Option<Step> {
        self.forward(core, RoutedCas { from: proposer.position + 1, ..request })
    }

    fn send(&mut self, core: &mut Core, mut request: RoutedCas, proposer: RemoteProposer) -> Option<Step> {
        let ticket = self.forwarded.reserve();
        if send_cas(core, proposer.node, CoordinatorTag::Cas(ticket), &request.cas).is_err() {
            self.forwarded.free(ticket);
            return self.forward_past(core, request, proposer);
        }
        if !matches!(request.cas.proposal.command, Command::Write(_)) {
            schedule_check(core, ticket);
        }
        let now = core.now();
        request.forwarded_at.get_or_insert(now);
        self.forwarded.put_back(ticket, ForwardedCas { request, proposer, sent_at: now });
        core.set_deadline(Timer::ForwardedCas(ticket), now);
        None
    }

    /// Ends a request that has waited too long for a member, and has had no effect.
    pub(super) fn give_up_on(&mut self, core: &Core, request: &RoutedCas, node: NodeId) -> Option<Step> {
        let name = self.records.intern(core.peers()?.member_table.name(node));
        self.fail(request, Failure::MemberSilent(name))
    }

    /// Ends a request that has had no effect.
    pub(super) fn fail(&mut self, request: &RoutedCas, failure: Failure) -> Option<Step> {
        self.answer(request.reply_to, failure_reply(request.cas.proposal.command.is_read(), failure))
    }

    /// Gives up on the proposer of a forwarded request if it is no longer up, and otherwise checks again later.
    pub(in crate::node::coordinator) fn check_proposer(&mut self, core: &mut Core, ticket: u64) -> Option<Step> {
        let forwarded = self.forwarded.get(ticket)?;
        if core.peers()?.standing(core.now(), forwarded.proposer.node).remains_proposer() {
            schedule_check(core, ticket);
            return None;
        }
        // The caller must learn that one of these may have taken effect. Any other step may simply be repeated.
        if let Command::Step(TransactionStep::Lock { .. } | TransactionStep::Commit(_), _) =
            forwarded.request.cas.proposal.command
        {
            return self.abandon(core, ticket);
        }
        let ForwardedCas { request, proposer, .. } = self.forwarded.remove(ticket)?;
        self.forward_past(core, request, proposer)
    }

    /// Stops waiting for the response to a forwarded request.
    pub(in crate::node::coordinator) fn abandon(&mut self, core: &mut Core, ticket: u64) -> Option<Step> {
        let cas = &self.forwarded.get(ticket)?.request.cas;
        if let Command::Step(TransactionStep::Lock { .. }, id) = cas.proposal.command {
            self.abandoned_locks.insert(ticket, (cas.key.clone(), id));
        }
        self.finish_forwarded(core, ticket, PeerResponse::Lost)
    }

    /// Handles the proposer's response to a forwarded request. A link gives exactly one, however late.
    pub(in crate::node::coordinator) fn on_forwarded_response(
        &mut self,
        core: &mut Core,
        ticket: u64,
        response: PeerResponse,
    ) -> Option<Step> {
        match (self.abandoned_locks.remove(&ticket), response) {
            (None, response) => self.finish_forwarded(core, ticket, response),
            // The attempt is over, and others would wait for its intent until they take its owner for dead.
            (Some((key, id)), PeerResponse::Verdict(_)) => {
                let unlock = Proposal { command: Command::Step(TransactionStep::Unlock, id), needed: Needed::Majority };
                self.start(core, ReplyTo::Discard, CasRequest::new(key, unlock))
            }
            (Some(_), _) => None,
        }
    }

    fn finish_forwarded(&mut self, core: &mut Core, ticket: u64, response: PeerResponse) -> Option<Step> {
        let ForwardedCas { mut request, proposer, sent_at } = self.forwarded.remove(ticket)?;
        if let Some(order) = proposer.successor_for {
            self.on_successor_response(order, proposer.node, &response, core.now());
        }
        let command = &request.cas.proposal.command;
        let is_write = matches!(command, Command::Write(_));
        let reply = match response {
            PeerResponse::Got(row) => Reply::Got(Ok(row)),
            // A read has no effect, so it goes to the next replica whatever has become of it.
            _ if command.is_read() => return self.forward_past(core, request, proposer),
            PeerResponse::Verdict(verdict) => {
                // The client's next write through this node must get a higher version, whatever its consistency level.
                core.shards.observe(verdict.version);
                Reply::Verdict(verdict)
            }
            PeerResponse::Refused(RefusalReason::Contended) => {
                // The proposer stops waiting for an intent before the client's time is up.
                let timeout = core.replicas().timeout();
                let waited = request.forwarded_at.map_or(timeout, |at| core.now().since(at));
                let has_ended_early = (shortened_wait(timeout)..timeout).contains(&waited);
                if has_ended_early && is_write && request.cas.forwarded_by.is_none() {
                    return self.forward(core, RoutedCas { from: proposer.position, ..request });
                }
                Reply::Written(Err(Failure::Contended))
            }
            PeerResponse::Refused(why) if why != RefusalReason::Unknown => {
                // A replica that refuses late has held the request back itself.
                request.cas.held_for += core.now().since(sent_at);
                if request.cas.held_for >= core.replicas().timeout() {
                    return self.give_up_on(core, &request, proposer.node);
                }
                return self.forward_past(core, request, proposer);
            }
            PeerResponse::Lost if !is_write => {
                let name = core.peers()?.member_table.name(proposer.node);
                Reply::Written(Err(Failure::Unanswered(self.records.intern(name))))
            }
            // The proposer may have applied the write, and another one would apply it again.
            _ => Reply::Written(Err(Failure::Undecided)),
        };
        self.answer(request.reply_to, reply)
    }
}

fn schedule_check(core: &mut Core, ticket: u64) {
    let due = core.now() + RECHECK_INTERVAL;
    core.timers.schedule_check(due, Timer::ForwardedCas(ticket));
}
