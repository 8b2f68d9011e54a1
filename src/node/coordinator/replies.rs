//! Passes each reply to the request that waits for it. Replies come from write-ahead logs, tasks, other cores and
//! peers.
//!
//! A reply for a ticket that has been freed is dropped. A request from another core's client arrives here too, and
//! takes the same path as a local one.

use std::task::{Context, Poll};

use super::outcome::Outcome;
use super::read::ReadOptions;
use super::write::WriteRequest;
use super::{ClusterState, Coordinator, Pending, quorum_query, write};
use crate::base::limits::LOOP_ITERATION_BUDGET;
use crate::base::member::NodeId;
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::latency::proposer::ReplicaOrder;
use crate::node::admin::change_membership;
use crate::node::peer::link::peers::ReceivedResponse;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::repair::RepairParts;
use crate::node::shared::logging::Logger;
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::{CoreRequest, Msg, MsgKind, Reply};
use crate::node::shared::request_batch::{self, RequestBatch};
use crate::store::completions::Completion;

impl Coordinator {
    /// Executes a request from another core. The reply is sent in the loop iteration in which it becomes ready.
    pub(crate) fn on_core_request(&mut self, core: usize, ticket: u64, request: CoreRequest) {
        let reply_to = ReplyTo::Core { core, ticket };
        match request {
            CoreRequest::Write { shard, rows, needed, epoch } => self.coordinate_write(WriteRequest::new(
                self.shards.partitioner(),
                reply_to,
                shard,
                rows,
                needed,
                epoch,
            )),
            CoreRequest::Cas(cas) => self.start_cas(reply_to, *cas),
            CoreRequest::DirectRead(read) => self.read_directly(reply_to, *read),
            CoreRequest::Transaction(request, popular) => self.queue_transaction(reply_to, *request, popular.into()),
            CoreRequest::Local(request) => self.shards.serve(reply_to, request),
            CoreRequest::Backup(backup) => {
                self.with_admin(|admin, core| admin.backups.execute(core, reply_to, *backup))
            }
            CoreRequest::ClusterStatus => self.with_admin(|admin, core| admin.query_cluster_status(core, reply_to)),
            CoreRequest::Change(change) => self.with_admin(|_, core| change_membership(core, reply_to, change)),
            CoreRequest::CheckEpoch(number) => self.check_epoch(reply_to, number),
            CoreRequest::Move(request) => {
                let cluster = self.cluster.as_ref().expect("only a member gets requests from peers");
                cluster.reconfig.serve_move(&mut self.shards, reply_to, request);
            }
            CoreRequest::Top => self.with_admin(|admin, core| admin.top.answer_core(core, reply_to)),
            CoreRequest::Sizes(slices) => self.with_admin(|admin, core| admin.sizes.answer(core, reply_to, slices)),
            CoreRequest::Snapshot => {
                let snapshot = Box::new(self.with_admin(|_, core| core.snapshot()));
                self.reply(reply_to, Reply::Snapshot(snapshot));
            }
        }
    }

    /// Starts the requests in another core's batch, in their order, and returns the batch.
    pub(crate) fn on_core_batch(&mut self, core: usize, mut batch: Box<RequestBatch>) {
        let RequestBatch { requests, answers, .. } = &mut *batch;
        let prefetches = requests.as_slice().len() > 1 && self.shards.is_worth_prefetching();
        for chunk in requests.as_slice().chunks(PREFETCH_KEYS_MAX) {
            if prefetches {
                self.shards.prefetch(chunk.iter().filter(|request| request.is_read()).map(|read| requests.key(read)));
            }
            for request in chunk {
                match request.kind {
                    request_batch::RequestKind::Read { client, hash, needed, after, is_memory_only } => {
                        let options = ReadOptions { needed, after, is_memory_only };
                        self.coordinate_read((core, client), requests.key(request), hash, options, answers);
                    }
                    request_batch::RequestKind::Write { ticket, shard, needed, epoch } => {
                        let reply_to = ReplyTo::Core { core, ticket };
                        let started = requests
                            .with_rows(request, |rows| self.write_to_own_shard(reply_to, shard, rows, needed, epoch));
                        if let Err(failure) = started {
                            self.reply(reply_to, Reply::Written(Err(failure)));
                        }
                    }
                }
            }
        }
        self.shards.return_batch(core, batch);
    }

    /// Ends the reads that another core has answered in a batch. The caller delivers the answers.
    pub(crate) fn on_batch_answers(&mut self, from: usize, count: usize) {
        self.shards.on_reads_answered(from, count);
        self.waiting_reads.release(count);
    }

    /// Handles the result of a read that another core could not answer in its batch.
    pub(crate) fn on_read_reply(&mut self, from: usize, client: RequestId, reply: Reply) {
        self.has_replied = true;
        self.shards.on_reads_answered(from, 1);
        self.reply_to_client(client, reply);
    }

    /// Handles a reply from another core.
    pub(crate) fn on_core_reply(&mut self, from: usize, ticket: u64, reply: Reply) {
        if let Some((reply_to, reply)) = self.shards.on_reply(from, ticket, reply) {
            self.reply(reply_to, reply);
        }
    }

    /// Handles the completion of a write to a shard's write-ahead log.
    pub(crate) fn on_log_completion(&mut self, done: Completion) {
        if let Some((reply_to, reply)) = self.shards.on_log_completion(done) {
            self.reply(reply_to, reply);
        }
    }

    /// Ready when a write-ahead log, a task or another core has a result for this core.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        // All must be polled, so that each registers the waker.
        let shards = self.shards.poll_any(cx);
        let cluster = self.cluster.as_ref();
        let repair = cluster.map_or(Poll::Pending, |cluster| cluster.repair.calls.queue.poll_any(cx));
        let reconfig = cluster.map_or(Poll::Pending, |cluster| cluster.reconfig.calls.queue.poll_any(cx));
        let transactions = self.transactions.poll_any(cx);
        if shards.is_ready() || transactions.is_ready() || repair.is_ready() || reconfig.is_ready() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Runs the calls of transactions and repair, delivers the replies of tasks, and returns the number of all these.
    /// Each may be a page with a row of 8 MiB, so after `LOOP_ITERATION_BUDGET` the rest is left for the next loop
    /// iteration.
    pub(crate) fn deliver_task_results(&mut self) -> usize {
        let calls = self.run_transaction_calls();
        // Results that arrive during this call wait too, so that the call always ends.
        let replies = self.shards.task_reply_count();
        let cluster = self.cluster.as_ref();
        let repair_calls = cluster.map_or(0, |cluster| cluster.repair.calls.queue.len());
        if replies + repair_calls == 0 {
            return calls;
        }
        let deadline = self.now() + LOOP_ITERATION_BUDGET;
        let mut taken = 0;
        while taken < replies + repair_calls {
            if taken < replies
                && let Some((reply_to, reply)) = self.shards.next_task_reply()
            {
                self.reply(reply_to, reply);
            } else if let Some(cluster) = &mut self.cluster
                && let Some(call) = cluster.repair.calls.queue.pop()
            {
                let ClusterState { members, repair, .. } = &mut **cluster;
                call(&mut RepairParts { repair, shards: &mut self.shards, members });
            }
            taken += 1;
            if self.now() >= deadline {
                break;
            }
        }
        calls + taken
    }

    /// Delivers a reply to the request that waits for it.
    pub(super) fn reply(&mut self, reply_to: ReplyTo, reply: Reply) {
        self.has_replied = true;
        match (reply_to, reply) {
            (ReplyTo::Client(request_id), reply) => self.reply_to_client(request_id, reply),
            (ReplyTo::WritingClient { request_id, written }, Reply::Written(result)) => {
                let succeeded = |version| Outcome::Written(written, Some(version));
                self.outcomes.push((request_id, result.map_or_else(Outcome::Failed, succeeded)));
            }
            (ReplyTo::WritingClient { request_id, written }, Reply::Verdict(verdict)) => {
                self.outcomes.push((request_id, Outcome::Verdict(written, verdict)));
            }
            (ReplyTo::BatchPart { batch, items }, Reply::Written(outcome)) => {
                self.finish_batch_part(batch, items, outcome.map(drop));
            }
            (ReplyTo::Request(ticket), reply) => self.on_local_reply(ticket, reply),
            (ReplyTo::ScanPage { scan, source }, Reply::Page(page)) => {
                let (scans, mut core) = self.scans();
                scans.on_local_page(&mut core, scan, source, page)
            }
            (ReplyTo::ReadRepair(ticket), Reply::Applied(outcome)) => self.on_local_repair(ticket, outcome),
            (ReplyTo::Query(ticket), reply) => self.on_query_reply(ticket, None, reply),
            (ReplyTo::Split(ticket), reply) => self.on_split_reply(ticket, &reply),
            (ReplyTo::Discard, _) => {}
            (ReplyTo::Gather(ticket), reply) => {
                if let Some((reply_to, reply)) = self.shards.on_gather_reply(ticket, reply) {
                    self.reply(reply_to, reply);
                }
            }
            (ReplyTo::Core { core, ticket }, reply) => self.shards.send_reply(core, ticket, reply),
            (ReplyTo::CoreClient { core, client }, reply) => {
                self.shards.port.send(core, Msg(MsgKind::ReadReply { client, reply }));
            }
            (ReplyTo::Body(token), Reply::Memory(grant)) => self.admitted.push((token, grant)),
            (ReplyTo::Peer(request), reply) => self.peer_replies.push((request, false, reply)),
            (ReplyTo::PeerDigest(request), reply) => self.peer_replies.push((request, true, reply)),
            (reply_to, reply) => self.pass_reply_on(reply_to, reply),
        }
    }

    /// Delivers a reply for which a compare-and-set, a watch, an operator's request or a repair waits.
    fn pass_reply_on(&mut self, reply_to: ReplyTo, reply: Reply) {
        match (reply_to, reply, &mut self.cluster) {
            (ReplyTo::Cas(ticket), reply, _) => self.with_cas(|cas, core| cas.on_step(core, ticket, reply)),
            (ReplyTo::BlockedCas(ticket), ..) => self.with_cas(|cas, core| cas.check_blocked(core, ticket)),
            (ReplyTo::Sweep, reply, _) => self.on_promise_swept(&reply),
            (ReplyTo::Task(ticket), reply, _) => self.shards.task_requests.finish(ticket, reply),
            (ReplyTo::Transaction(ticket), reply, _) => self.transactions.on_reply(ticket, reply),
            (ReplyTo::PreemptedWrite(ticket), reply, _) => {
                self.with_cas(|cas, core| cas.on_row_resolved(core, ticket, &reply))
            }
            (ReplyTo::AnyOf(ticket), reply, _) => self.with_cas(|cas, core| cas.on_any_of(core, ticket, reply)),
            (ReplyTo::Watch(ticket), reply, _) => {
                let (watches, mut core) = self.watches();
                watches.on_reply(&mut core, ticket, reply);
            }
            (ReplyTo::NodeStatus(ticket), Reply::Snapshot(snapshot), _) => {
                self.with_admin(|admin, core| admin.on_snapshot(core, ticket, &snapshot));
            }
            (ReplyTo::Top(ticket), reply, _) => self.with_admin(|admin, core| admin.top.on_reply(core, ticket, reply)),
            (ReplyTo::ClusterStatus, ..) => self.with_admin(|admin, core| admin.cluster_status.finish(core)),
            (ReplyTo::Backup, Reply::Backup(result), _) => {
                self.with_admin(|admin, core| admin.backups.on_step(core, *result));
            }
            (ReplyTo::BackupHold(ticket), Reply::Backup(result), _) => {
                self.with_admin(|admin, core| admin.backups.on_core_held(core, ticket, *result));
            }
            (ReplyTo::LocalHints { at, sent }, Reply::Applied(result), Some(cluster)) => {
                let members = &cluster.members;
                let repair = &mut cluster.repair;
                repair.on_local_hints_applied(&self.shards, members, (at, sent), result.is_ok());
            }
            _ => on_mismatched_reply(&self.shards.logger, reply_to),
        }
    }

    /// Converts a reply into an outcome for a client of this core.
    fn reply_to_client(&mut self, request_id: RequestId, reply: Reply) {
        let outcome = match reply {
            Reply::Got(found) => {
                self.waiting_reads.release(1);
                found.map_or_else(Outcome::Failed, Outcome::Found)
            }
            Reply::Json(json) => Outcome::Json(json),
            Reply::Top(top) => Outcome::Json(top.to_json()),
            Reply::Compaction(status) => Outcome::Json(format!("{}\n", serde_json::json!(status))),
            Reply::Backup(report) => Outcome::Backup(report),
            Reply::Changed(changed) => Outcome::Changed(changed),
            _ => return on_mismatched_reply(&self.shards.logger, ReplyTo::Client(request_id)),
        };
        self.outcomes.push((request_id, outcome));
    }

    /// Passes a reply from this node's shards to the pending request with this ticket.
    fn on_local_reply(&mut self, ticket: u64, reply: Reply) {
        match (self.pending.get_mut(ticket), reply) {
            (Some(Pending::LocalRead(_)), Reply::Got(got)) => self.on_local_read(ticket, got),
            (Some(Pending::Read(_)), Reply::Got(got)) => self.on_local_row(ticket, got),
            (Some(Pending::Read(_)), Reply::Applied(checked)) => self.on_epoch_checked(ticket, checked.is_ok()),
            (Some(Pending::Write(_)), Reply::Applied(outcome)) => {
                self.on_local_write(ticket, outcome);
            }
            (Some(Pending::Delayed(_)), _) => self.run_delayed(ticket),
            // The request has finished without this reply.
            (None, _) => {}
            (Some(_), _) => on_mismatched_reply(&self.shards.logger, ReplyTo::Request(ticket)),
        }
    }

    /// Handles the responses that peers have sent. Returns true if there were any.
    pub(crate) fn handle_peer_responses(&mut self) -> bool {
        let Some(cluster) = &mut self.cluster else {
            return false;
        };
        cluster.members.publish_identities(&mut self.shards.port);
        cluster.clock_writer.renew(&mut cluster.members, self.shards.wall_ms);
        cluster.members.rollback_guard.share(&self.shards.rt, &mut self.shards.port);
        let mut worked = false;
        while let Some(arrived) = self.next_peer_response() {
            worked = true;
            self.on_peer_response(arrived);
        }
        worked
    }

    fn next_peer_response(&mut self) -> Option<ReceivedResponse> {
        self.cluster.as_mut()?.members.peers.next_response()
    }

    fn on_peer_response(&mut self, arrived: ReceivedResponse) {
        let ReceivedResponse { ticket, node, kind, response } = arrived;
        if let PeerResponse::Preempted(by) = response {
            self.note_preempted(ticket, node, by, kind);
        }
        match kind {
            RequestKind::Ping => {}
            RequestKind::NodeStatus => {
                self.with_admin(|admin, core| admin.cluster_status.on_member_status(core, node, response))
            }
            RequestKind::Top => {
                self.with_admin(|admin, core| admin.top.on_member_response(core, ticket, node, &response))
            }
            RequestKind::Sizes => self.admin.sizes.on_member_response(node, ticket, &response),
            RequestKind::QuorumQuery => self.on_query_reply(ticket, Some(node), quorum_query::reply_of(response)),
            RequestKind::Cas => self.with_cas(|cas, core| cas.on_forwarded_response(core, ticket, response)),
            RequestKind::SuccessorSearch => {
                let order = ReplicaOrder(ticket);
                let now = self.now();
                self.cas.on_successor_response(order, node, &response, now)
            }
            RequestKind::Write => self.on_write_event(ticket, write::event_of(node, &response)),
            RequestKind::FullRow | RequestKind::Digest | RequestKind::ReadRepair => {
                self.on_peer_read(ticket, node, kind, response);
            }
            RequestKind::Watch => {
                let (watches, mut core) = self.watches();
                watches.on_peer_response(&mut core, ticket, response);
            }
            RequestKind::Page(source) => {
                let (scans, mut core) = self.scans();
                scans.on_peer_page(&mut core, ticket, source, response)
            }
            RequestKind::Task | RequestKind::Handoff(_) | RequestKind::PurgeReport => {
                self.on_background_response(ticket, node, kind, response)
            }
        }
    }

    /// Records that the response which a read or write is about to get reported a higher Paxos promise.
    pub(super) fn note_preempted(&mut self, ticket: u64, node: NodeId, by: Version, kind: RequestKind) {
        // The ticket of any other kind of request does not refer to `pending`.
        match (kind, self.pending.get_mut(ticket)) {
            (RequestKind::FullRow | RequestKind::Digest | RequestKind::ReadRepair, Some(Pending::Read(read))) => {
                read.note_preempted(by, kind)
            }
            (RequestKind::Write, Some(Pending::Write(write))) => write.note_preempted(node, by),
            _ => {}
        }
    }

    /// Passes a peer's response to the hinted handoff, the purging or the task that sent the request.
    fn on_background_response(&mut self, ticket: u64, node: NodeId, kind: RequestKind, response: PeerResponse) {
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let repair = &mut cluster.repair;
        match kind {
            RequestKind::Handoff(at) => repair.on_handoff_response(&self.shards, (at, node), ticket, &response),
            RequestKind::PurgeReport => {
                if let Some(controller) = &mut repair.purging.controller {
                    controller.on_report(node, Instant(ticket), &response);
                }
            }
            _ => cluster.members.peers.task_requests.finish(ticket, response),
        }
    }
}

/// Handles a reply of a kind that its recipient never asks for. That is a bug, which would leave a request unanswered.
#[cold]
fn on_mismatched_reply(logger: &Logger, reply_to: ReplyTo) {
    let line = format!("internal error: {reply_to:?} got a reply of the wrong kind; please report this");
    logger.warn_once_a_minute("reply of the wrong kind", &line);
    debug_assert!(false, "{line}");
}
