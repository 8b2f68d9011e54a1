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
//! A read or a step of a transaction stops waiting for a proposer that has become suspect. A client's write waits on,
//! because its outcome would be unknown.

use std::time::Duration;

use super::choice::{RemoteProposer, send_cas};
use super::rounds::Step;
use super::{Cas, failure_reply};
use crate::base::condition::proposal::{Command, TransactionStep};
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::cas::blocked::shortened_wait;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTag, ReplyTo, Timer};
use crate::node::messages::mesh::{CasRequest, CoreRequest, Reply};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::failure::Failure;
use crate::wire::protocol::RefusalReason;

/// The interval at which a forwarded request checks whether its proposer has become suspect.
const PROPOSER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A compare-and-set request that was forwarded to another member.
pub(super) struct ForwardedCas {
    reply_to: ReplyTo,
    pub cas: CasRequest,
    proposer: RemoteProposer,
    /// When the request was first forwarded.
    began: Instant,
}

impl Cas {
    /// Starts a request, on any core.
    pub(super) fn start(&mut self, core: &mut Core, reply_to: ReplyTo, cas: CasRequest) -> Option<Step> {
        let hash = core.shards.partitioner().hash(&cas.key);
        let shard = hash.shard(core.shards.owners.shards());
        let failure = if core.shards.owns(shard) {
            let replicas = core.replicas();
            match replicas.check_quorum_alive(hash, replicas.paxos_quorum(cas.proposal.needed)) {
                Ok(()) => return self.forward(core, reply_to, cas, 0, None),
                Err(failure) => failure,
            }
        } else {
            match core.shards.remote_owner(shard) {
                Ok(owner) => {
                    let request = CoreRequest::Cas(Box::new(cas));
                    core.shards.send_request(owner, reply_to, request);
                    return None;
                }
                Err(failure) => failure,
            }
        };
        self.answer(reply_to, failure_reply(cas.proposal.command.is_read(), failure))
    }

    /// Sends the request to the best proposer at or after position `from`, or else queues it on this node. A request
    /// that another member has forwarded is queued or refused, but never forwarded again.
    fn forward(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        cas: CasRequest,
        from: usize,
        began: Option<Instant>,
    ) -> Option<Step> {
        let Some(proposer) = self.find_proposer(core, &cas, from) else {
            return self.enqueue(core, reply_to, cas);
        };
        if cas.forwarded_by.is_some() {
            let refusal = failure_reply(cas.proposal.command.is_read(), Failure::Busy);
            return self.answer(reply_to, refusal);
        }
        let ticket = self.forwarded.reserve();
        if send_cas(core, proposer.node, CoordinatorTag::Cas(ticket), &cas).is_err() {
            self.forwarded.free(ticket);
            return self.forward(core, reply_to, cas, proposer.position + 1, began);
        }
        if !matches!(cas.proposal.command, Command::Write(_)) {
            schedule_check(core, ticket);
        }
        let forwarded = ForwardedCas { reply_to, cas, proposer, began: began.unwrap_or_else(|| core.now()) };
        self.forwarded.put_back(ticket, forwarded);
        core.set_deadline(Timer::ForwardedCas(ticket), core.now());
        None
    }

    /// Gives up on the proposer of a forwarded request if it is no longer up, and otherwise checks again later.
    pub(in crate::node::coordinator) fn check_proposer(&mut self, core: &mut Core, ticket: u64) -> Option<Step> {
        let forwarded = self.forwarded.get(ticket)?;
        if core.replicas().members?.peers.state(forwarded.proposer.node) == PeerState::Up {
            schedule_check(core, ticket);
            return None;
        }
        // The caller must learn that one of these may have taken effect. Any other step may simply be repeated.
        if let Command::Step(TransactionStep::Lock { .. } | TransactionStep::Commit(_), _) =
            forwarded.cas.proposal.command
        {
            return self.on_forwarded_response(core, ticket, PeerResponse::Lost);
        }
        let ForwardedCas { reply_to, cas, proposer, began } = self.forwarded.remove(ticket)?;
        self.forward(core, reply_to, cas, proposer.position + 1, Some(began))
    }

    /// Handles the proposer's response to a forwarded request.
    pub(in crate::node::coordinator) fn on_forwarded_response(
        &mut self,
        core: &mut Core,
        ticket: u64,
        response: PeerResponse,
    ) -> Option<Step> {
        let ForwardedCas { reply_to, cas, proposer, began } = self.forwarded.remove(ticket)?;
        if let Some(order) = proposer.successor_for {
            self.on_successor_response(order, proposer.node, &response, core.now());
        }
        let reply = match response {
            PeerResponse::Got(row) => Reply::Got(Ok(row)),
            // A read has no effect, so it goes to the next replica whatever has become of it.
            _ if cas.proposal.command.is_read() => {
                return self.forward(core, reply_to, cas, proposer.position + 1, Some(began));
            }
            PeerResponse::Verdict(verdict) => {
                // The client's next write through this node must get a higher version, whatever its consistency level.
                core.shards.observe(verdict.version);
                Reply::Verdict(verdict)
            }
            PeerResponse::Refused(RefusalReason::Contended) => {
                // The proposer stops waiting for an intent before the client's time is up.
                let timeout = core.replicas().timeout();
                let has_ended_early = (shortened_wait(timeout)..timeout).contains(&core.now().since(began));
                if has_ended_early && matches!(cas.proposal.command, Command::Write(_)) {
                    return self.forward(core, reply_to, cas, proposer.position, Some(began));
                }
                Reply::Written(Err(Failure::Contended))
            }
            PeerResponse::Refused(why) if why != RefusalReason::Unknown => {
                return self.forward(core, reply_to, cas, proposer.position + 1, Some(began));
            }
            PeerResponse::Lost if !matches!(cas.proposal.command, Command::Write(_)) => {
                let name = core.replicas().members?.peers.member_table.name(proposer.node);
                Reply::Written(Err(Failure::Unanswered(self.records.intern(name))))
            }
            // The proposer may have applied the write, and another one would apply it again.
            _ => Reply::Written(Err(Failure::Undecided)),
        };
        self.answer(reply_to, reply)
    }
}

fn schedule_check(core: &mut Core, ticket: u64) {
    let due = core.now() + PROPOSER_CHECK_INTERVAL;
    core.timers.schedule_check(due, Timer::ForwardedCas(ticket));
}
