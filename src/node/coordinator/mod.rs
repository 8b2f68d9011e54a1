//! The coordinator: executes client requests on this node's shards and, in a cluster, on the replicas of their keys.
//!
//! A request goes to the local replica through [`Shards`], which may pass it to another core, and to remote replicas
//! through the peer links. The replies complete the pending request, which yields an [`Outcome`] for the client.
//!
//! - `write` assigns a version and waits for W replicas. `batch` writes many keys, and `split` divides a write whose
//!   rows no longer share their replicas.
//! - `quorum_query` asks a majority for its newest version, or for Paxos promises.
//! - `cas` runs compare-and-set.
//! - `read` consults R replicas and does read repair. `local_read` handles reads that the local replica answers alone.
//! - `scan` merges the rows of shards and replicas in key order.
//! - `timers` handles deadlines and hedged requests.
//! - `outcome` defines the results that clients get.
//!
//! Watches, backups and the status of the node and the cluster also run on [`Coordinator`]. Their code is in `node::watch`
//! and `node::admin`.
//!
//! This file holds the table of pending requests and dispatches replies to them. A request from another core's client
//! arrives as an [`CoreRequest`] and takes the same path as a local one. Every pending request has a slot in `Coordinator::pending`,
//! identified by a ticket, and a reply for a freed slot is dropped. When a connection closes, only its scans are freed:
//! reads and writes keep their slots until they are answered.
//!
//! Sockets and HTTP are in `node::api`, links and failure detection in `node::peer`, and hinted handoff and repair in
//! `node::repair`.

pub(super) mod batch;
mod cas;
pub(super) mod expiry;
mod local_read;
pub(super) mod outcome;
mod quorum_query;
mod read;
pub(super) mod scan;
mod split;
pub(super) mod timers;
mod write;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::{Context, Poll};

use self::batch::Batch;
use self::cas::any_of::AnyOf;
use self::cas::forward::{ForwardedCas, PreemptedWrite};
use self::cas::proposer::{CasQueues, CasRound};
use self::local_read::LocalRead;
use self::outcome::Outcome;
use self::quorum_query::QuorumQuery;
use self::read::PendingRead;
use self::scan::PendingScan;
use self::split::SplitWrite;
use self::write::PendingWrite;
use super::admin::cluster_status::ClusterStatusQuery;
use super::admin::node_status::{PendingStatus, StatusRecipient};
use super::peer::link::peers::{NotSent, ReceivedResponse};
use super::peer::link::state::{PeerResponse, RequestKind};
use super::peer::membership::Membership;
use super::reconfig::Reconfig;
use super::repair::ReplicaRepair;
use super::shards::Shards;
use super::shared::counters::WriteKind;
use super::shared::mailbox::{PeerRequestId, ReplyTo, RequestId};
use super::shared::mesh::{CoreRequest, Failure, FreeSpace, PromiseCheck, Reply};
use super::watch::Watches;
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;
use crate::base::limits::LOOP_ITERATION_BUDGET;
use crate::base::member::NodeId;
use crate::base::slab::Slab;
use crate::base::slices::Slice;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::{RequiredAcks, mask_of};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::rt::Rt;
use crate::rt::memory_pool::Grant;
use crate::rt::net::Token;
use crate::store::completions::Completion;
use crate::wire::message::Message;

/// The request coordinator of one core, with all requests that are in flight on that core.
pub(crate) struct Coordinator {
    pub shards: Shards,
    /// This core's cluster state, or `None` on a standalone node.
    pub cluster: Option<Box<ClusterState>>,
    /// The pending requests, by ticket.
    pub(super) pending: Slab<Pending>,
    cas: CasQueues,
    /// The number of client reads that wait for the disk, another core or other replicas.
    pending_reads: usize,
    /// The number of open scans.
    scans: usize,
    pub(super) watches: Watches,
    /// The deadlines of pending node status requests, with their tickets.
    pub(super) status_deadlines: VecDeque<(Instant, u64)>,
    pub(super) cluster_status: ClusterStatusQuery,
    pub(super) started: Instant,
    /// The data directory.
    pub(super) dir: PathBuf,
    /// The backup operation in progress, if any.
    pub(super) backup: Option<Box<super::admin::backup::BackupJob>>,
    /// Outcomes for this core's connections. The event loop delivers them.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// Connections whose scan or watch has output to send.
    pub writable: Vec<Token>,
    /// Connections whose large request has waited for memory. With a grant the body may be read; with `None` the
    /// request must be rejected.
    pub admitted: Vec<(Token, Option<Grant>)>,
    /// Replies to requests on this core's inbound links. The flag is true if the peer wants only a digest.
    pub peer_replies: Vec<(PeerRequestId, bool, Reply)>,
}

/// The state that a core has in addition to its shards when the node is a cluster member.
pub(crate) struct ClusterState {
    pub members: Membership,
    pub repair: ReplicaRepair,
    pub reconfig: Reconfig,
    /// The deadlines of pending requests, with their tickets. All requests have the same timeout, so a FIFO queue stays
    /// sorted.
    deadlines: VecDeque<(Instant, u64)>,
    /// The times at which reads and quorum queries send hedged requests, with their tickets.
    hedges: VecDeque<(Instant, u64)>,
    /// Picks the reads with R = 1 that also compare all replicas.
    rng: fastrand::Rng,
}

/// The state of a pending request, stored under its ticket.
pub(super) enum Pending {
    /// A disk read that the local replica answers alone.
    LocalRead(Box<LocalRead>),
    Write(Box<PendingWrite>),
    Read(Box<PendingRead>),
    QuorumQuery(Box<QuorumQuery>),
    Cas(Box<CasRound>),
    ForwardedCas(Box<ForwardedCas>),
    PreemptedWrite(Box<PreemptedWrite>),
    AnyOf(Box<AnyOf>),
    Split(Box<SplitWrite>),
    /// A request that is restarted after a short delay.
    Delayed(Box<dyn FnOnce(&mut Coordinator)>),
    Batch(Batch),
    NodeStatus(PendingStatus),
    Scan(Box<PendingScan>),
}

/// Fills the unused entries of a fixed-size array of targets.
pub(super) const NO_TARGET: Target = Target {
    node: NodeId(0),
    state: PeerState::Down,
};

impl ClusterState {
    pub(crate) fn new(rt: &Rt, members: Membership) -> ClusterState {
        ClusterState {
            repair: ReplicaRepair::new(rt, &members),
            reconfig: Reconfig::new(),
            members,
            deadlines: VecDeque::new(),
            hedges: VecDeque::new(),
            rng: fastrand::Rng::with_seed(rt.entropy()),
        }
    }
}

impl Coordinator {
    pub(crate) fn new(
        shards: Shards,
        cluster: Option<Box<ClusterState>>,
        dir: PathBuf,
    ) -> Coordinator {
        Coordinator {
            started: shards.rt.now(),
            shards,
            cluster,
            pending: Slab::new(),
            cas: CasQueues::default(),
            pending_reads: 0,
            scans: 0,
            watches: Watches::new(),
            status_deadlines: VecDeque::new(),
            cluster_status: ClusterStatusQuery::default(),
            dir,
            backup: None,
            outcomes: Vec::new(),
            writable: Vec::new(),
            admitted: Vec::new(),
            peer_replies: Vec::new(),
        }
    }

    /// Reads the wall clock, and passes the current clock skew and purge limit to the shards. Called once per iteration
    /// of the event loop.
    pub(crate) fn tick(&mut self, now: Instant) {
        let wall_ms = self.shards.rt.wall_ms();
        self.shards.wall_ms = wall_ms;
        if let Some(cluster) = &mut self.cluster {
            let peers = &mut cluster.members.peers;
            peers.check_for_clock_step(now, wall_ms);
            self.shards.skew_ms = peers.clocks.excessive_skew_ms();
            self.shards.shared.trust_clock(peers.clocks.is_confirmed());
            let limit_ms = cluster.members.purge().limit_ms;
            self.shards.shared.limit_purging(limit_ms);
        }
    }

    /// True if a local connection or another core still waits for a reply.
    pub(crate) fn is_busy(&self) -> bool {
        self.pending.len() > 0 || self.shards.is_busy() || self.backup.is_some()
    }

    pub(crate) fn now(&self) -> Instant {
        self.shards.rt.now()
    }

    /// True if `level` requires more replicas than the configured W and R.
    pub(crate) fn exceeds_default_quorum(&self, level: ConsistencyLevel) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| {
            let usual = cluster.members.replicas_needed();
            let needed = level.needed(usual, cluster.members.replication_factor());
            needed.is_some_and(|needed| needed > usual)
        })
    }

    /// The replication factor N, which is 1 on a standalone node.
    fn replication_factor(&self) -> u16 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(1, |cluster| cluster.members.replication_factor())
    }

    /// True if other members also store this node's keys.
    pub(crate) fn has_other_replicas(&self) -> bool {
        self.replication_factor() > 1
    }

    /// Adds detail to `failure` if a local shard is its cause: the shard's corrupt file, or the free space on its disk.
    fn add_failure_detail(&self, failure: Failure, shard: u16) -> Failure {
        match (failure, self.shards.not_open_failure(shard)) {
            (Failure::Closed | Failure::Unavailable { alive: 0, .. }, it @ Failure::Damaged(_)) => {
                it
            }
            (Failure::Full(FreeSpace::Unknown), _) => self.shards.disk_full_failure(shard),
            _ => failure,
        }
    }

    fn me(&self) -> Option<NodeId> {
        let cluster = self.cluster.as_ref()?;
        Some(cluster.members.config.me)
    }

    fn is_me(&self, node: NodeId) -> bool {
        self.me() == Some(node)
    }

    /// True if `node` runs a release before 0.5.0, which knows neither row metadata nor Paxos promises.
    fn is_legacy_peer(&self, node: NodeId) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.members.peers.predates_paxos(node))
    }

    /// Requests to a majority must respect Paxos promises. Other requests have no ordering guarantee and ignore them.
    fn promise_check_for(&self, needed: RequiredAcks) -> PromiseCheck {
        match self.cluster.is_some() && needed.is_majority() {
            true => PromiseCheck::Enforce,
            false => PromiseCheck::Ignore,
        }
    }

    /// The replicas of a key with their current states, this node first. Empty on a standalone node.
    fn targets<'t>(&self, hash: KeyHash, out: &'t mut [Target; REPLICAS_MAX]) -> &'t [Target] {
        let slice = Slice::of(hash.token());
        let count = self
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.members.targets(slice, out));
        &out[..count]
    }

    /// The current replica placement, or `None` on a standalone node. While a request holds the returned reference, the
    /// epoch watermark of this core's links does not advance past that epoch.
    fn placement(&self) -> Option<Rc<Placement>> {
        Some(Rc::clone(&self.cluster.as_ref()?.members.placement))
    }

    fn epoch(&self) -> u64 {
        self.cluster
            .as_ref()
            .map_or(0, |cluster| cluster.members.placement.number)
    }

    /// The acknowledgements that a Paxos round needs: a majority, or `count` if that is more.
    fn at_least_majority(&self, count: u16) -> RequiredAcks {
        let RequiredAcks { count: least, of } = RequiredAcks::majority(self.replication_factor());
        RequiredAcks {
            count: count.clamp(least, of),
            of,
        }
    }

    /// Fails with `Failure::NotApplied` if too few replicas of the key are reachable for the quorum.
    fn check_quorum_alive(&self, hash: KeyHash, needed: RequiredAcks) -> Result<(), Failure> {
        let Some(cluster) = &self.cluster else {
            return Ok(());
        };
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let targets = self.targets(hash, &mut targets);
        let quorum = cluster
            .members
            .placement
            .quorum(Slice::of(hash.token()), targets, needed);
        match quorum.progress(mask_of(targets, |it| it.state != PeerState::Down)) {
            (alive, needed) if alive < needed => Err(Failure::NotApplied { alive, needed }),
            _ => Ok(()),
        }
    }

    pub(super) fn send(
        &mut self,
        node: NodeId,
        hash: Option<KeyHash>,
        request: (u64, RequestKind),
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let cluster = self.cluster.as_mut().ok_or(NotSent::Down)?;
        cluster.members.peers.send(node, hash, request, message)
    }

    /// Executes a request from another core. The reply is sent at the end of the loop iteration in which it becomes
    /// ready.
    pub(crate) fn on_core_request(&mut self, core: usize, ticket: u64, request: CoreRequest) {
        let reply_to = ReplyTo::Core { core, ticket };
        match request {
            CoreRequest::Get {
                key,
                hash,
                needed,
                after,
            } => self.coordinate_read(reply_to, key, hash, (needed, after)),
            CoreRequest::Write {
                shard,
                rows,
                needed,
                epoch,
            } => self.coordinate_write(reply_to, (shard, needed), rows, epoch),
            CoreRequest::Cas(cas) => self.start_cas(reply_to, *cas),
            CoreRequest::Local(request) => self.shards.serve(reply_to, request),
            CoreRequest::Backup(backup) => self.execute_backup_request(reply_to, *backup),
            CoreRequest::ClusterStatus => {
                self.collect_node_status(StatusRecipient::ClusterStatus(reply_to))
            }
            CoreRequest::Change(change) => self.start_membership_change(reply_to, change),
            CoreRequest::Snapshot => {
                let snapshot = Box::new(self.snapshot());
                self.reply(reply_to, Reply::Snapshot(snapshot));
            }
        }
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
        let repair = cluster.map_or(Poll::Pending, |cluster| cluster.repair.poll_any(cx));
        let reconfig = cluster.map_or(Poll::Pending, |cluster| cluster.reconfig.poll_any(cx));
        match shards.is_ready() || repair.is_ready() || reconfig.is_ready() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Delivers the results of finished tasks, and returns their number. Each may be a page with a row of 8 MiB, so
    /// after `LOOP_ITERATION_BUDGET` the rest is left for the next loop iteration.
    pub(crate) fn deliver_task_results(&mut self) -> usize {
        // Results that arrive during this call wait too, so that a long scan is spread over many loop iterations.
        let replies = self.shards.task_reply_count();
        let cluster = self.cluster.as_ref();
        let repair_results = cluster.map_or(0, |cluster| cluster.repair.finished_tasks());
        if replies + repair_results == 0 {
            return 0;
        }
        let deadline = self.now() + LOOP_ITERATION_BUDGET;
        let mut taken = 0;
        while taken < replies + repair_results {
            if taken < replies
                && let Some((reply_to, reply)) = self.shards.next_task_reply()
            {
                self.reply(reply_to, reply);
            } else if let Some(cluster) = &mut self.cluster {
                let ClusterState {
                    members, repair, ..
                } = &mut **cluster;
                repair.handle_task_result(&mut self.shards, members);
            }
            taken += 1;
            if self.now() >= deadline {
                break;
            }
        }
        self.shards.read_pages();
        taken
    }

    /// Delivers a reply to the request that waits for it.
    pub(super) fn reply(&mut self, reply_to: ReplyTo, reply: Reply) {
        match reply_to {
            ReplyTo::Client {
                request_id,
                written,
            } => self.reply_to_client(request_id, written, reply),
            ReplyTo::BatchPart { batch, items } => {
                if let Reply::Written(outcome) = reply {
                    self.finish_batch_part(batch, items, outcome.map(drop));
                }
            }
            ReplyTo::Request(ticket) => self.on_local_reply(ticket, reply),
            ReplyTo::ScanPage {
                scan,
                source: stream,
            } => {
                if let Reply::Page(page) = reply {
                    self.on_local_page(scan, stream, page);
                }
            }
            ReplyTo::Watch(ticket) => self.on_watch_reply(ticket, reply),
            ReplyTo::ReadRepair(ticket) => {
                if let Reply::Applied(outcome) = reply {
                    self.on_local_repair(ticket, outcome);
                }
            }
            ReplyTo::Cas(ticket) => self.on_cas_step(ticket, reply),
            ReplyTo::PreemptedWrite(ticket) => self.on_row_resolved(ticket, &reply),
            ReplyTo::AnyOf(ticket) => self.on_any_of(ticket, reply),
            ReplyTo::Split(ticket) => self.on_split_reply(ticket, &reply),
            ReplyTo::Discard => {}
            ReplyTo::Gather(ticket) => {
                if let Some((reply_to, reply)) = self.shards.on_gather_reply(ticket, reply) {
                    self.reply(reply_to, reply);
                }
            }
            ReplyTo::Core { core, ticket } => self.shards.send_reply(core, ticket, reply),
            ReplyTo::LocalHints { at, sent } => {
                if let Some(cluster) = &mut self.cluster {
                    let done = matches!(reply, Reply::Applied(Ok(())));
                    let (members, repair) = (&cluster.members, &mut cluster.repair);
                    repair.on_local_hints_applied(&self.shards, members, (at, sent), done);
                }
            }
            ReplyTo::Body(token) => {
                if let Reply::Memory(grant) = reply {
                    self.admitted.push((token, grant));
                }
            }
            ReplyTo::RangeRepair(asked) => {
                if let Some(cluster) = &mut self.cluster {
                    let done = matches!(reply, Reply::Applied(Ok(())));
                    let (members, repair) = (&mut cluster.members, &mut cluster.repair);
                    repair.on_gap_page_written(&self.shards, members, asked, done);
                }
            }
            ReplyTo::ClusterStatus => self.finish_cluster_status(),
            ReplyTo::Backup => self.on_backup_step(reply),
            ReplyTo::Peer(peer_request) => self.peer_replies.push((peer_request, false, reply)),
            ReplyTo::PeerDigest(peer_request) => {
                self.peer_replies.push((peer_request, true, reply))
            }
        }
    }

    /// Converts a reply into an outcome for a client of this core.
    fn reply_to_client(&mut self, request_id: RequestId, written: WriteKind, reply: Reply) {
        let outcome = match reply {
            Reply::Got(found) => {
                self.pending_reads -= 1;
                found.map(Outcome::Found)
            }
            Reply::Written(outcome) => {
                outcome.map(|version| Outcome::Written(written, Some(version)))
            }
            Reply::Json(json) => Ok(Outcome::Json(json)),
            Reply::Backup(report) => Ok(Outcome::Backup(report)),
            Reply::Changed(changed) => Ok(Outcome::Changed(changed)),
            // Scans and node status requests have their own slots, and are not answered here.
            _ => return,
        };
        let outcome = outcome.unwrap_or_else(Outcome::Failed);
        self.outcomes.push((request_id, outcome));
    }

    /// Passes a reply from this node's shards to the pending request with this ticket.
    fn on_local_reply(&mut self, ticket: u64, reply: Reply) {
        match (self.pending.get_mut(ticket), reply) {
            (Some(Pending::LocalRead(_)), Reply::Got(got)) => self.on_local_read(ticket, got),
            (Some(Pending::Read(_)), Reply::Got(got)) => self.on_local_row(ticket, got),
            (Some(Pending::Write(_)), Reply::Applied(outcome)) => {
                self.on_local_write(ticket, outcome);
            }
            (Some(Pending::Delayed(_)), _) => self.run_delayed(ticket),
            (Some(Pending::QuorumQuery(_)), reply) => self.on_query_reply(ticket, None, reply),
            (Some(Pending::NodeStatus(_)), Reply::Snapshot(snapshot)) => {
                self.on_snapshot(ticket, &snapshot);
            }
            _ => {}
        }
    }

    /// Handles the responses that peers have sent. Returns true if there were any.
    pub(crate) fn handle_peer_responses(&mut self) -> bool {
        let Some(cluster) = &mut self.cluster else {
            return false;
        };
        cluster.members.publish_identities(&mut self.shards.port);
        cluster.members.renew_clock_bound(self.shards.wall_ms);
        cluster.members.share_rollback_state(&mut self.shards.port);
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
        let ReceivedResponse {
            ticket,
            node,
            kind,
            response,
        } = arrived;
        if let PeerResponse::Preempted(by) = response {
            self.note_preempted(ticket, (node, by), kind);
        }
        match kind {
            RequestKind::Ping => {}
            RequestKind::NodeStatus => self.on_member_status(node, response),
            RequestKind::QuorumQuery => {
                self.on_query_reply(ticket, Some(node), quorum_query::reply_of(response))
            }
            RequestKind::Cas => self.on_forwarded_response(ticket, response),
            RequestKind::Write => self.on_write_event(ticket, write::event_of(node, &response)),
            RequestKind::FullRow | RequestKind::Digest | RequestKind::ReadRepair => {
                self.on_peer_read(ticket, (node, kind), response);
            }
            RequestKind::Watch => self.on_watch_response(ticket, response),
            RequestKind::Page(stream) => self.on_peer_page(ticket, (node, stream), response),
            RequestKind::Streaming
            | RequestKind::Handoff(_)
            | RequestKind::AntiEntropy
            | RequestKind::RangeRepair
            | RequestKind::IntegrityCheck
            | RequestKind::PurgeReport => self.on_background_response(ticket, node, kind, response),
        }
    }

    /// Records that the response which a read or write is about to get reported a higher Paxos promise.
    fn note_preempted(&mut self, ticket: u64, (node, by): (NodeId, Version), kind: RequestKind) {
        match self.pending.get_mut(ticket) {
            Some(Pending::Read(read)) => read.note_preempted(by, kind),
            Some(Pending::Write(pending)) => pending.note_preempted(node, by),
            _ => {}
        }
    }

    /// Passes a peer's response to the repair, streaming or purge task that sent the request.
    fn on_background_response(
        &mut self,
        ticket: u64,
        node: NodeId,
        kind: RequestKind,
        response: PeerResponse,
    ) {
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let (members, repair) = (&mut cluster.members, &mut cluster.repair);
        match kind {
            RequestKind::Handoff(at) => {
                repair.on_handoff_response(&self.shards, (at, node), ticket, &response)
            }
            RequestKind::Streaming => cluster.reconfig.on_response(ticket, response),
            RequestKind::RangeRepair => {
                repair.on_gap_page(&mut self.shards, members, ticket, response)
            }
            RequestKind::IntegrityCheck => {
                repair.on_integrity_response(&self.shards, members, ticket, &response)
            }
            RequestKind::PurgeReport => {
                if let Some(purging) = &mut repair.purging {
                    purging.on_report(node, Instant(ticket), &response);
                }
            }
            _ => repair.on_anti_entropy_response(&self.shards, members, ticket, response),
        }
    }
}
