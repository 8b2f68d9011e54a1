//! Connects the parts of a core, which do not know each other.
//!
//! The [`Router`] owns them and the [`Core`] that it lends to them. It passes each request, reply and response to its
//! owner, which then matches on its own tickets.
//!
//! A part answers with [`Core::reply`], which sends the reply on if it leaves the core, and otherwise queues it for the
//! router. Only the coordinator calls its own requests directly, because they are on the hot path.

use std::task::{Context, Poll};

use super::admin::Admin;
use super::coordinator::Coordinator;
use super::coordinator::read::ReadOptions;
use super::coordinator::write::WriteRequest;
use super::core::Core;
use super::core::outbox::Handover;
use super::messages::address::{ReplyTo, RequestTag};
use super::messages::mesh::{CoreRequest, Reply};
use super::peer::link::peers::ReceivedResponse;
use super::reconfig::{CoreParts, Reconfig};
use super::repair::{RepairParts, ReplicaRepair};
use super::watch::Watches;
use crate::base::limits::LOOP_ITERATION_BUDGET;
use crate::base::time::Instant;
use crate::rt::net::Net;

/// The parts of one core. On a standalone node, repair and membership changes get no work.
pub(crate) struct Router {
    pub core: Core,
    pub coordinator: Coordinator,
    pub admin: Admin,
    pub watches: Watches,
    pub repair: ReplicaRepair,
    pub reconfig: Reconfig,
}

impl Router {
    /// Passes a request to the part that serves it.
    pub(crate) fn on_request(&mut self, reply_to: ReplyTo, request: CoreRequest) {
        let Router { core, coordinator, admin, repair, reconfig, .. } = self;
        match request {
            CoreRequest::Write { shard, rows, needed, epoch, until_ms } => {
                let write = WriteRequest::new(core.shards.partitioner(), reply_to, shard, rows, needed, epoch);
                coordinator.coordinate_write(core, WriteRequest { until_ms, ..write });
            }
            CoreRequest::Cas(cas) => coordinator.start_cas(core, reply_to, *cas),
            CoreRequest::DirectRead(read) => coordinator.read_directly(core, reply_to, *read),
            CoreRequest::Read { key, needed, after } => {
                coordinator.read_key(core, reply_to, key, ReadOptions { after, ..ReadOptions::any_version(needed) });
            }
            CoreRequest::Transaction(request, popular) => {
                coordinator.queue_transaction(core, reply_to, *request, popular.into());
            }
            CoreRequest::FastStep(step) => coordinator.run_fast_step(core, reply_to, step.0, step.1),
            CoreRequest::Local(request) => core.shards.serve(reply_to, request),
            CoreRequest::Backup(request) => admin.backups.execute(core, reply_to, *request),
            CoreRequest::ClusterStatus => admin.query_cluster_status(core, reply_to),
            CoreRequest::NodeStatus => admin.report_status(core, reply_to),
            CoreRequest::NodeTop => {
                if let Err(failure) = admin.top.start(core, reply_to, false) {
                    core.reply(reply_to, Reply::Top(Err(failure)));
                }
            }
            CoreRequest::Top => admin.top.answer_core(core, reply_to),
            CoreRequest::Sizes(slices) => admin.sizes.answer(core, reply_to, slices),
            CoreRequest::Snapshot => {
                let mut snapshot = Box::new(core.shards.snapshot());
                if let Some(cluster) = core.cluster() {
                    cluster.peers.add_to(&mut snapshot);
                    repair.add_to(&core.shards, &mut snapshot);
                    reconfig.add_to(&mut snapshot);
                }
                // Without a queue, a status request has the counters of its own core before it can time out.
                self.on_reply(reply_to, Reply::Snapshot(snapshot));
            }
            CoreRequest::BeginFullPass => {
                repair.begin_full_pass(&core.shards);
                core.reply(reply_to, Reply::Done);
            }
            CoreRequest::Change(change) => {
                if let Some(cluster) = core.cluster() {
                    reconfig.request_change(&core.shards, cluster, reply_to, change.map(|change| *change));
                }
            }
            CoreRequest::CheckEpoch(number) => reconfig.check_epoch(&core.shards, reply_to, number),
            CoreRequest::EpochRpc(theirs, rpc) => reconfig.answer_rpc(&core.shards, reply_to, theirs, rpc),
            CoreRequest::Move(request) => reconfig.serve_move(&mut core.shards, reply_to, request),
        }
    }

    /// Passes a reply from a log, a task or another core to its owner.
    pub(crate) fn on_reply(&mut self, reply_to: ReplyTo, reply: Reply) {
        let core = &mut self.core;
        core.outbox.has_replied = true;
        match reply_to {
            ReplyTo::Coordinator(ticket) => self.coordinator.on_reply(core, ticket, reply),
            ReplyTo::Admin(ticket) => self.admin.on_reply(core, ticket, reply),
            ReplyTo::Watch(ticket) => self.watches.on_reply(core, ticket, reply),
            ReplyTo::Repair(ticket) => {
                let members = core.members().expect("only a member has hints");
                self.repair.on_reply(&core.shards, members, ticket, &reply);
            }
            ReplyTo::Gather(ticket) => {
                if let Some((reply_to, reply)) = core.shards.on_gather_reply(ticket, reply) {
                    self.on_reply(reply_to, reply);
                }
            }
            _ => core.reply(reply_to, reply),
        }
    }

    /// Handles the reply of core number `from` to the request with this ticket.
    pub(crate) fn on_core_reply(&mut self, from: usize, ticket: u64, reply: Reply) {
        if let Some((reply_to, reply)) = self.core.shards.on_reply(from, ticket, reply) {
            self.on_reply(reply_to, reply);
        }
    }

    /// Passes the responses of other members to their owners. Returns true if there were any.
    pub(crate) fn deliver_peer_responses(&mut self) -> bool {
        let core = &mut self.core;
        let mut worked = false;
        while let Some(cluster) = &mut core.cluster
            && let Some(ReceivedResponse { tag, node, response }) = cluster.peers.next_response()
        {
            worked = true;
            match tag {
                RequestTag::Coordinator(tag) => self.coordinator.on_peer_response(core, tag, node, response),
                RequestTag::Admin(tag) => self.admin.on_peer_response(core, tag, node, response),
                RequestTag::Watch(ticket) => self.watches.on_peer_response(core, ticket, response),
                RequestTag::Repair(ticket) => self.repair.on_peer_response(&core.shards, ticket, node, &response),
                RequestTag::Task(ticket) => cluster.peers.task_requests.finish(ticket, response),
                RequestTag::PurgeReport(asked_at) => {
                    if let Some(controller) = &mut cluster.purging.controller {
                        controller.on_report(node, asked_at, &response);
                    }
                }
                RequestTag::Ping => {}
            }
        }
        worked
    }

    /// Runs `work` on the membership changes, unless this node is standalone. The other parts hear of a new epoch or
    /// placement at once, and have got all earlier handovers before it.
    pub(crate) fn with_reconfig(&mut self, net: &mut Net, work: impl FnOnce(&mut Reconfig, CoreParts<'_>)) {
        self.deliver_handovers();
        let Core { shards, cluster, outbox, .. } = &mut self.core;
        if let Some(cluster) = cluster {
            work(&mut self.reconfig, CoreParts { net, shards, cluster, outbox });
        }
        self.deliver_handovers();
    }

    /// Runs the calls that the tasks of membership changes have queued so far. Returns true if there were any.
    #[inline]
    pub(crate) fn run_reconfig_calls(&mut self, net: &mut Net) -> bool {
        let count = self.reconfig.calls.queue.len();
        for _ in 0..count {
            if let Some(call) = self.reconfig.calls.queue.pop() {
                self.with_reconfig(net, |reconfig, parts| call(&mut (reconfig, parts)));
            }
        }
        count > 0
    }

    /// Passes on what the parts have left for each other.
    #[inline]
    pub(crate) fn deliver_handovers(&mut self) {
        while let Some(handover) = self.core.outbox.handovers.pop_front() {
            self.deliver(handover);
        }
    }

    #[inline(never)]
    fn deliver(&mut self, handover: Handover) {
        match handover {
            Handover::Request(reply_to, request) => self.on_request(reply_to, request),
            Handover::Missed(write) => {
                let cluster = self.core.cluster().expect("only a member has other replicas");
                self.repair.store_hints(&self.core.shards, cluster, write.node, write.shard, &write.rows);
            }
            Handover::EpochAdopted => {
                self.repair.add_hint_targets(&self.core.shards, self.core.peers().expect("only a member has epochs"));
            }
            Handover::PlacementChanged => {
                self.repair.on_placement_change(self.core.cluster().expect("only a member has a placement"));
                self.watches.on_placement_change(&self.core);
            }
            Handover::HoldTransactions { until, aborts, ticket } => {
                let transactions = &mut self.coordinator.transactions;
                transactions.hold_until(until);
                let reply = move |core: &mut Core, result| core.reply(ticket.into(), Reply::TransactionsHeld(result));
                if aborts {
                    transactions.abort_pending(&self.core.shards, reply);
                } else {
                    reply(&mut self.core, Ok(()));
                }
            }
        }
    }

    /// Runs the calls of transactions and repair, delivers the replies of tasks, and returns the number of all these.
    /// Each may be a page with a row of 8 MiB, so after `LOOP_ITERATION_BUDGET` the rest is left for the next loop
    /// iteration.
    pub(crate) fn deliver_task_results(&mut self) -> usize {
        self.deliver_handovers();
        let calls = self.coordinator.run_transaction_calls(&mut self.core);
        // Results that arrive during this call wait too, so that the call always ends.
        let replies = self.core.shards.task_reply_count();
        let repair_calls = self.repair.calls.queue.len();
        if replies + repair_calls == 0 {
            return calls;
        }
        let deadline = self.core.now() + LOOP_ITERATION_BUDGET;
        let mut taken = 0;
        while taken < replies + repair_calls {
            if taken < replies
                && let Some((reply_to, reply)) = self.core.shards.next_task_reply()
            {
                self.on_reply(reply_to, reply);
            } else if let Some(cluster) = &mut self.core.cluster
                && let Some(call) = self.repair.calls.queue.pop()
            {
                call(&mut RepairParts { repair: &mut self.repair, shards: &mut self.core.shards, cluster });
            }
            taken += 1;
            if self.core.now() >= deadline {
                break;
            }
        }
        calls + taken
    }

    /// Reads the wall clock, and tells the shards the trusted time and what they must know of the cluster. Called once
    /// per iteration of the event loop.
    pub(crate) fn tick(&mut self, now: Instant) {
        let shards = &mut self.core.shards;
        shards.wall_ms = shards.rt.wall_ms();
        let mut confirms_steps = false;
        if let Some(cluster) = &mut self.core.cluster {
            let peers = &mut cluster.peers;
            peers.check_for_clock_step(now, shards.wall_ms);
            shards.skew_ms = peers.clocks.excessive_skew_ms();
            shards.shared.confirm_clock(peers.clocks.is_confirmed());
            shards.shared.limit_purging(cluster.purging.state().limit_ms);
            shards.shared.set_has_other_replicas(cluster.members.placement.has_redundancy);
            confirms_steps = peers.clocks.confirms_steps();
        }
        self.core.trusted_time.poll(shards, now, confirms_steps);
        self.coordinator.poll_history(&self.core, now);
    }

    /// Handles the timers of requests and watches that are due.
    pub(crate) fn poll_timers(&mut self) {
        let core = &mut self.core;
        let now = core.now();
        if self.admin.wake_at().is_some_and(|at| at <= now) {
            self.admin.poll_timers(core, now);
        }
        self.watches.poll(core, now);
        core.shards.poll_subscribers(now);
        self.coordinator.poll_timers(core, now);
    }

    /// The next time at which a timer of any part is due.
    pub(crate) fn wake_at(&mut self) -> Option<Instant> {
        let times = [
            self.coordinator.wake_at(&mut self.core),
            self.admin.wake_at(),
            self.watches.wake_at(&self.core),
            Some(self.core.trusted_time.wake_at()),
            self.core.shards.subscribers_due_at(),
            self.core.peers().map(|peers| peers.wake_at()),
            self.core.cluster().and(self.reconfig.wake_at()),
        ];
        times.into_iter().flatten().min()
    }

    /// Ready when a write-ahead log, a task or another core has a result for this core.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        // All must be polled, so that each registers the waker.
        let mut is_ready = self.core.shards.poll_any(cx).is_ready();
        if self.core.cluster.is_some() {
            is_ready |= self.repair.calls.queue.poll_any(cx).is_ready();
            is_ready |= self.reconfig.calls.queue.poll_any(cx).is_ready();
        }
        is_ready |= self.coordinator.transactions.poll_any(cx).is_ready();
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }

    /// True if a local connection or another core still waits for a reply.
    pub(crate) fn is_busy(&self) -> bool {
        self.coordinator.is_busy()
            || self.admin.is_busy()
            || self.core.shards.is_busy()
            || !self.core.outbox.handovers.is_empty()
    }
}
