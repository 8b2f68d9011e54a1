//! Forwards compare-and-set requests to the proposer of their key.
//!
//! Three kinds of request take this path:
//!
//! - A client's conditional write.
//! - A plain write that was preempted by a promise, with `Condition::Missed`.
//! - A read that was preempted by a promise, with `Condition::Never`.
//!
//! A request goes to the core that owns its key, and from there to the proposer that `choice` finds. If that
//! replica refuses, the next one is tried, and finally this node proposes itself. A forwarded write is sent again only
//! after a definite refusal, because it could otherwise be applied twice.

use super::choice::RemoteProposer;
use crate::base::condition::update::Update;
use crate::base::condition::{Condition, Proposal};
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;
use crate::base::record::{OwnedEntry, OwnedRow, OwnedState};
use crate::base::version::Version;
use crate::cluster::majority;
use crate::cluster::quorum::{Required, RequiredAcks};
use crate::node::coordinator::outcome::Denied;
use crate::node::coordinator::write::WriteRequest;
use crate::node::coordinator::{Coordinator, Pending};
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::shared::mailbox::ReplyTo;
use crate::node::shared::mesh::{CasRequest, CoreRequest, Failure, Reply};
use crate::wire::protocol::RefusalReason;
use crate::wire::protocol::paxos::CasVerdict;

/// When Paxos promises have preempted a plain write, the proposer confirms or rewrites each of its rows. This is the
/// maximum number of rows of one write that the proposer works on at a time.
const CONCURRENT_RESOLUTIONS_MAX: usize = 64;

/// A compare-and-set request that was forwarded to another member.
pub(in crate::node::coordinator) struct ForwardedCas {
    reply_to: ReplyTo,
    cas: CasRequest,
    proposer: RemoteProposer,
}

/// A plain write that enough replicas have stored, but too few of them without a higher promise. For each row, the
/// proposer either confirms that it took effect or writes it again.
pub(in crate::node::coordinator) struct PreemptedWrite {
    /// The write, with the rows that have not been sent to the proposer yet.
    request: WriteRequest,
    /// The number of rows whose outcome is not known yet.
    unanswered: usize,
}

impl Coordinator {
    /// Fails if requests may not have a condition or a TTL at present. Both need rows with metadata.
    pub(crate) fn may_use_row_meta(&self) -> Result<(), Denied> {
        let may = self
            .cluster
            .as_ref()
            .map_or(Ok(()), |cluster| cluster.members.may_write_row_meta());
        may.map_err(|why| Denied::NotServing { why, write: true })
    }

    /// Fails if requests may not have an [`Update`] at present.
    pub(crate) fn may_update(&self) -> Result<(), Denied> {
        let may = self
            .cluster
            .as_ref()
            .map_or(Ok(()), |cluster| cluster.members.may_update());
        may.map_err(|why| Denied::NotServing { why, write: true })
    }

    /// Like [`Coordinator::write_quorum`], but for a conditional write, which needs at least a majority of all
    /// replicas even if the node's default is `local_quorum`.
    pub(crate) fn cas_quorum(&self, level: ConsistencyLevel) -> Result<RequiredAcks, Denied> {
        if level == ConsistencyLevel::LocalQuorum {
            return Err(Denied::LocalCondition);
        }
        let (needed, least) = (
            self.required_acks(level, self.default_write_quorum()?)?
                .count,
            majority(self.replication_factor()),
        );
        if needed < least && level != ConsistencyLevel::Default {
            return Err(Denied::Minority { least });
        }
        self.may_use_row_meta()
            .map(|()| self.at_least_majority(needed))
    }

    /// True if a write at this level can be made conditional without needing more replicas than it already does.
    pub(crate) fn can_deduplicate(&self, level: ConsistencyLevel) -> bool {
        self.write_quorum(level).is_ok_and(Required::is_majority) && self.may_use_row_meta().is_ok()
    }

    /// Starts a compare-and-set, on any core. The outcome is delivered as a reply.
    pub(crate) fn start_cas(&mut self, reply_to: ReplyTo, cas: CasRequest) {
        let hash = KeyHash::of(&cas.key);
        let shard = hash.shard(self.shards.owners.shards());
        let failure = match self.shards.owns(shard) {
            true => {
                let needed = self.at_least_majority(cas.proposal.needed);
                match self.check_quorum_alive(hash, Required::Global(needed)) {
                    Ok(()) => return self.forward_cas(reply_to, cas, 0),
                    Err(failure) => failure,
                }
            }
            false => match self.shards.remote_owner(shard) {
                Ok(core) => {
                    return self.shards.send_request(
                        core,
                        reply_to,
                        CoreRequest::Cas(Box::new(cas)),
                    );
                }
                Err(failure) => failure,
            },
        };
        self.reply(reply_to, failure_reply(cas.proposal.condition, failure));
    }

    /// Builds a request that only reads a key through its proposer, which also closes the key's open promises.
    pub(in crate::node::coordinator) fn read_only_cas(&self, key: Box<[u8]>) -> CasRequest {
        let proposal = Proposal {
            condition: Condition::Never,
            needed: majority(self.replication_factor()),
            change: OwnedEntry {
                version: Version::ZERO,
                state: OwnedState::Deleted,
            },
        };
        CasRequest {
            key,
            proposal,
            update: Update::default(),
            forwarded_by: None,
        }
    }

    /// Sends the request to the best proposer at or after position `from`, or else queues it on this node. A request
    /// that another member has forwarded is queued or refused, but never forwarded again.
    fn forward_cas(&mut self, reply_to: ReplyTo, cas: CasRequest, from: usize) {
        let Some(proposer) = self.find_proposer(&cas, from) else {
            return self.enqueue_cas(reply_to, cas);
        };
        if cas.forwarded_by.is_some() {
            let refusal = failure_reply(cas.proposal.condition, Failure::Busy);
            return self.reply(reply_to, refusal);
        }
        let ticket = self.pending.reserve();
        if self
            .send_cas(proposer.node, (ticket, RequestKind::Cas), &cas)
            .is_err()
        {
            self.pending.free(ticket);
            return self.forward_cas(reply_to, cas, proposer.position + 1);
        }
        let forwarded = Box::new(ForwardedCas {
            reply_to,
            cas,
            proposer,
        });
        self.pending
            .put_back(ticket, Pending::ForwardedCas(forwarded));
        self.set_deadline(ticket);
    }

    /// Handles the proposer's response to a forwarded request.
    pub(in crate::node::coordinator) fn on_forwarded_response(
        &mut self,
        ticket: u64,
        response: PeerResponse,
    ) {
        let Some(Pending::ForwardedCas(forwarded)) = self.pending.remove(ticket) else {
            return;
        };
        let ForwardedCas {
            reply_to,
            cas,
            proposer,
        } = *forwarded;
        if let Some(order) = proposer.successor_for {
            self.on_successor_response(order, proposer.node, &response);
        }
        if let PeerResponse::CasResult { version, .. } = response {
            // The client's next write through this node must get a higher version, whatever its consistency level.
            self.shards.observe(version);
        }
        let outcome = match response {
            PeerResponse::Got(row) => return self.reply(reply_to, Reply::Got(Ok(row))),
            _ if cas.proposal.condition == Condition::Never => {
                return self.forward_cas(reply_to, cas, proposer.position + 1);
            }
            PeerResponse::CasResult { version, verdict } => match verdict {
                CasVerdict::Written => Ok(version),
                CasVerdict::Counted(count) => {
                    return self.reply(reply_to, Reply::Counted(version, count));
                }
                CasVerdict::Unmet => Err(Failure::ConditionFailed(version)),
                CasVerdict::Rejected(why) => Err(Failure::Rejected(why, version)),
            },
            PeerResponse::Refused(RefusalReason::Contended) => Err(Failure::Contended),
            PeerResponse::Refused(why) if why != RefusalReason::Unknown => {
                return self.forward_cas(reply_to, cas, proposer.position + 1);
            }
            _ => Err(Failure::Undecided),
        };
        self.reply(reply_to, Reply::Written(outcome));
    }

    /// Resolves a preempted plain write through the proposers of its keys.
    pub(in crate::node::coordinator) fn resolve_preempted_write(&mut self, request: WriteRequest) {
        let unanswered = request.rows.len();
        let ticket = self
            .pending
            .insert(Pending::PreemptedWrite(Box::new(PreemptedWrite {
                request,
                unanswered,
            })));
        (0..unanswered.min(CONCURRENT_RESOLUTIONS_MAX)).for_each(|_| self.resolve_next_row(ticket));
    }

    fn resolve_next_row(&mut self, ticket: u64) {
        if let Some(Pending::PreemptedWrite(preempted)) = self.pending.get_mut(ticket)
            && let Some(OwnedRow { key, entry }) = preempted.request.rows.pop()
        {
            let proposal = Proposal {
                condition: Condition::Missed(entry.version),
                needed: preempted.request.needed.count(),
                change: entry,
            };
            self.start_cas(
                ReplyTo::PreemptedWrite(ticket),
                CasRequest {
                    key,
                    proposal,
                    update: Update::default(),
                    forwarded_by: None,
                },
            );
        }
    }

    pub(in crate::node::coordinator) fn on_row_resolved(&mut self, ticket: u64, reply: &Reply) {
        let Some(Pending::PreemptedWrite(preempted)) = self.pending.get_mut(ticket) else {
            return;
        };
        preempted.unanswered -= 1;
        let outcome = match reply {
            Reply::Written(Ok(_)) if preempted.unanswered > 0 => {
                return self.resolve_next_row(ticket);
            }
            Reply::Written(Ok(version)) => Ok(*version),
            // Replicas have stored the row, so the outcome is unknown even if this step was refused.
            _ => Err(Failure::Undecided),
        };
        let client = preempted.request.client;
        self.pending.remove(ticket);
        self.reply(client, Reply::Written(outcome));
    }
}

/// Wraps a failure in the reply type that the requester expects: that of a read for `Condition::Never`, and otherwise
/// that of a write.
pub(super) fn failure_reply(condition: Condition, failure: Failure) -> Reply {
    match (condition, failure) {
        (Condition::Never, _) => Reply::Got(Err(failure)),
        (
            _,
            Failure::Unavailable { alive, needed }
            | Failure::TimedOut {
                answered: alive,
                needed,
            },
        ) => Reply::Written(Err(Failure::NotApplied {
            alive: alive.min(needed - 1),
            needed,
        })),
        _ => Reply::Written(Err(failure)),
    }
}
