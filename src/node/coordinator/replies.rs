//! Passes each reply to the request that waits for it. A reply for a ticket that has been freed is dropped.

use super::{Coordinator, quorum_query};
use crate::base::member::NodeId;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTag, CoordinatorTicket, ReplyTo};
use crate::node::messages::mesh::Reply;
use crate::node::messages::outcome::Outcome;
use crate::node::peer::link::state::PeerResponse;

impl Coordinator {
    /// Answers a request. A request of the coordinator itself continues before this returns.
    #[inline]
    pub(super) fn reply(&mut self, core: &mut Core, reply_to: ReplyTo, reply: Reply) {
        match reply_to {
            ReplyTo::Coordinator(ticket) => self.on_reply(core, ticket, reply),
            _ => core.reply(reply_to, reply),
        }
    }

    /// Handles a reply from a shard, a task, another core or another request.
    pub(crate) fn on_reply(&mut self, core: &mut Core, ticket: CoordinatorTicket, reply: Reply) {
        use CoordinatorTicket as To;

        core.outbox.has_replied = true;
        match (ticket, reply) {
            (To::ReadingClient(request_id), Reply::Got(found)) => {
                self.waiting_reads.release(1);
                core.outbox.outcomes.push((request_id, found.map_or_else(Outcome::Failed, Outcome::Found)));
            }
            (To::WritingClient { request_id, written }, Reply::Written(result)) => {
                let succeeded = |version| Outcome::Written(written, Some(version));
                core.outbox.outcomes.push((request_id, result.map_or_else(Outcome::Failed, succeeded)));
            }
            (To::WritingClient { request_id, written }, Reply::Verdict(verdict)) => {
                core.outbox.outcomes.push((request_id, Outcome::Verdict(written, verdict)));
            }
            (To::BatchPart { batch, items }, Reply::Written(outcome)) => {
                self.finish_batch_part(core, batch, items, outcome.map(drop));
            }
            (To::LocalRead(ticket), Reply::Got(got)) => self.on_local_read(core, ticket, got),
            (To::Read(ticket), Reply::Got(got)) => self.on_local_row(core, ticket, got),
            (To::Read(ticket), Reply::EpochChecked { is_current }) => self.on_epoch_checked(core, ticket, is_current),
            (To::ReadRepair(ticket), Reply::Applied(outcome)) => self.on_local_repair(core, ticket, outcome),
            (To::Write(ticket), Reply::Applied(outcome)) => self.on_local_write(core, ticket, outcome),
            (To::Write(ticket), Reply::Done) => self.retry_own_copy(core, ticket),
            (To::FastRound(ticket), reply) => self.on_fast_round_reply(core, ticket, &reply),
            (To::Split(ticket), reply) => self.on_split_reply(core, ticket, &reply),
            (To::Delayed(ticket), Reply::Done) => self.run_delayed(core, ticket),
            (To::Query(ticket), reply) => self.on_query_reply(core, ticket, None, reply),
            (To::ScanPage { scan, source }, Reply::Page(page)) => self.scans.on_local_page(core, scan, source, page),
            (To::Cas(ticket), reply) => self.with_cas(core, |cas, core| cas.on_step(core, ticket, reply)),
            (To::BlockedCas(ticket), Reply::Done) => self.with_cas(core, |cas, core| cas.check_blocked(core, ticket)),
            (To::UnblockedCas(ticket), Reply::Done) => self.with_cas(core, |cas, core| cas.unblock(core, ticket)),
            (To::HeldCas, Reply::Done) => self.cas.held.retry_soon(core),
            (To::PreemptedWrite(ticket), reply) => {
                self.with_cas(core, |cas, core| cas.on_row_resolved(core, ticket, &reply));
            }
            (To::AnyOf(ticket), reply) => self.with_cas(core, |cas, core| cas.on_any_of(core, ticket, reply)),
            (To::Sweep, reply) => self.on_promise_swept(core, &reply),
            (To::Transaction(ticket), reply) => self.transactions.registers.on_reply(ticket, reply),
            _ => core.on_mismatched_reply(ticket.into()),
        }
    }

    /// Handles the response of another member.
    #[inline]
    pub(crate) fn on_peer_response(
        &mut self,
        core: &mut Core,
        tag: CoordinatorTag,
        node: NodeId,
        response: PeerResponse,
    ) {
        match tag {
            CoordinatorTag::Read(ticket, step) => self.on_peer_read(core, ticket, node, step, response),
            CoordinatorTag::MultiRead { ticket, request } => {
                self.on_multi_read_response(core, ticket, request.into(), response);
            }
            CoordinatorTag::Write(ticket) => self.on_peer_write(core, ticket, node, &response),
            CoordinatorTag::Query(ticket) => {
                self.on_query_reply(core, ticket, Some(node), quorum_query::reply_of(response));
            }
            CoordinatorTag::Cas(ticket) => {
                self.with_cas(core, |cas, core| cas.on_forwarded_response(core, ticket, response));
            }
            CoordinatorTag::Probe => self.cas.held.retry_soon(core),
            CoordinatorTag::SuccessorSearch(order) => {
                self.cas.on_successor_response(order, node, &response, core.now())
            }
            CoordinatorTag::ScanPage { scan, source } => self.scans.on_peer_page(core, scan, source, response),
        }
    }
}
