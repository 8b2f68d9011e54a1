//! The coordinator: executes client requests on this node's shards and, in a cluster, on the replicas of their keys.
//!
//! A request goes to the local replica through [`Shards`], which may pass it to another core, and to remote replicas
//! through the peer links. The replies complete the pending request, which yields an [`Outcome`] for the client.
//!
//! - `admission` checks a request and finds its quorum. `replicas` describes the replicas of keys.
//! - `write` assigns a version and waits for W replicas. `batch` writes many keys, and `split` divides a write whose
//!   rows no longer share their replicas.
//! - `quorum_query` asks a majority for its newest version, or for Paxos promises.
//! - `cas` runs compare-and-set, and `transaction` builds transactions on it.
//! - `read` consults R replicas and does read repair. `local_read` handles reads that the local replica answers alone.
//! - `median_read` continues a read whose repair full disks have refused. `read_machine` holds either state machine.
//! - `waiting_reads` limits the reads that wait, and paces those of a multi-get.
//! - `scan` merges the rows of shards and replicas in key order. `readers` says which replicas it asks.
//! - `past` reads keys as they were at an earlier time, and keeps the history of the local shards complete.
//! - `backup` does what backups need of transactions.
//! - `timers` handles deadlines and hedged requests.
//! - `replies` passes each reply to the request that waits for it.
//! - `waits` finds out what the pending requests wait for.
//! - `outcome` defines the results that clients get.
//!
//! The coordinator also holds the core's [`Scans`], [`Watches`] and [`Admin`], because all replies pass through it. It
//! lends them the shards and the cluster state, and passes their replies on.
//!
//! Every pending read and write has a slot in `Coordinator::pending`, identified by a ticket. It keeps that slot until
//! it is answered, even if its connection closes.
//!
//! Sockets and HTTP are in `node::api`, links and failure detection in `node::peer`, and hinted handoff and repair in
//! `node::repair`.

pub(super) mod admission;
mod backup;
pub(super) mod batch;
mod cas;
mod context;
pub(super) mod expiry;
mod local_read;
mod median_read;
pub(super) mod outcome;
pub(super) mod past;
mod quorum_query;
pub(super) mod read;
mod read_machine;
pub(super) mod readers;
mod replicas;
mod replies;
pub(super) mod scan;
mod small_key;
mod split;
mod steps;
pub(super) mod timers;
pub(super) mod transaction;
pub(super) mod waiting_reads;
mod waits;
mod write;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use self::admission::Admission;
use self::batch::Batch;
use self::cas::Cas;
use self::context::{RequestContext, Timer};
use self::local_read::LocalRead;
use self::outcome::Outcome;
use self::quorum_query::QuorumQueries;
use self::read::PendingRead;
use self::replicas::Replicas;
use self::scan::{ScanContext, Scans};
use self::split::SplitWrite;
use self::steps::SpareSteps;
use self::transaction::Transactions;
use self::waiting_reads::WaitingReads;
use self::write::PendingWrite;
use super::admin::Admin;
use super::admin::context::{AdminContext, Answer, ClusterParts};
use super::admin::top::sampler::Sampler;
use super::peer::clock_bound::ClockWriter;
use super::peer::membership::Membership;
use super::reconfig::Reconfig;
use super::repair::ReplicaRepair;
use super::shards::Shards;
use super::shared::epoch_msg::DrainStep;
use super::shared::mailbox::{PeerRequestId, RequestId};
use super::shared::mesh::{Failure, FreeSpace, MsgKind, Reply, broadcast};
use super::shared::prefix_usage::PrefixUsage;
use super::sources::planner::SourcePlanner;
use super::watch::{WatchContext, Watches};
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::cluster;
use crate::node::coordinator::past::Past;
use crate::rt::memory_pool::Grant;
use crate::rt::net::Token;

/// The request coordinator of one core, with all requests that are in flight on that core.
pub(crate) struct Coordinator {
    pub shards: Shards,
    /// This core's cluster state, or `None` on a standalone node.
    pub cluster: Option<Box<ClusterState>>,
    /// The pending requests, by ticket.
    pending: Slab<Pending>,
    read_steps: SpareSteps<cluster::read::Action, cluster::read::Event>,
    write_steps: SpareSteps<cluster::write::Action, cluster::write::Event>,
    queries: QuorumQueries,
    cas: Cas,
    transactions: Transactions,
    past: Past,
    pub waiting_reads: WaitingReads,
    scans: Scans,
    watches: Watches,
    /// Chooses the replicas from which scans and watches read.
    planner: SourcePlanner,
    admin: Admin,
    data_dir: PathBuf,
    /// Outcomes for this core's connections. The event loop delivers them.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// Connections whose scan or watch has output to send.
    pub writable: Vec<Token>,
    /// Connections whose large request has waited for memory. With a grant the body may be read; with `None` the
    /// request must be rejected.
    pub admitted: Vec<(Token, Option<Grant>)>,
    /// Replies to requests on this core's inbound links. The flag is true if the peer wants only a digest.
    pub peer_replies: Vec<(PeerRequestId, bool, Reply)>,
    /// Set by every reply. The event loop clears it, and so notices when requests make no progress.
    pub has_replied: bool,
    /// `OVERLOAD_CONTROL`.
    pub controls_overload: bool,
}

/// The state that a core has in addition to its shards when the node is a cluster member.
pub(crate) struct ClusterState {
    pub members: Membership,
    pub clock_writer: ClockWriter,
    pub repair: ReplicaRepair,
    pub reconfig: Reconfig,
    /// The deadlines of pending requests. All requests have the same timeout, so a FIFO queue stays sorted.
    deadlines: VecDeque<(Instant, Timer)>,
    /// The times at which reads and quorum queries send hedged requests, in ascending order.
    hedges: VecDeque<(Instant, Timer)>,
    /// Picks the reads with R = 1 that also compare all replicas.
    rng: fastrand::Rng,
}

/// The state of a pending request, stored under its ticket. Reads and writes need no allocation for it, and are
/// updated in place.
enum Pending {
    /// A disk read that the local replica answers alone.
    LocalRead(LocalRead),
    Write(PendingWrite),
    Read(PendingRead),
    Split(Box<SplitWrite>),
    /// A request that is restarted after a short delay.
    Delayed(Box<dyn FnOnce(&mut Coordinator)>),
    Batch(Batch),
}

impl ClusterState {
    pub(crate) fn new(shards: &Shards, members: Membership, repair_full_interval: Option<Duration>) -> ClusterState {
        ClusterState {
            clock_writer: ClockWriter::new(&members.dir),
            repair: ReplicaRepair::start(shards, &members, repair_full_interval),
            reconfig: Reconfig::new(),
            members,
            deadlines: VecDeque::new(),
            hedges: VecDeque::new(),
            rng: fastrand::Rng::with_seed(shards.rt.entropy()),
        }
    }
}

impl Coordinator {
    pub(crate) fn new(shards: Shards, cluster: Option<Box<ClusterState>>, data_dir: PathBuf) -> Coordinator {
        Coordinator {
            transactions: Transactions::new(&shards, cluster.as_deref()),
            admin: Admin::new(shards.rt.now()),
            shards,
            cluster,
            pending: Slab::new(),
            read_steps: SpareSteps::NONE,
            write_steps: SpareSteps::NONE,
            queries: QuorumQueries::new(),
            cas: Cas::new(),
            past: Past::new(),
            waiting_reads: WaitingReads::new(),
            scans: Scans::new(),
            watches: Watches::new(),
            planner: SourcePlanner::default(),
            data_dir,
            outcomes: Vec::new(),
            writable: Vec::new(),
            admitted: Vec::new(),
            peer_replies: Vec::new(),
            has_replied: false,
            controls_overload: true,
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
            let limit_ms = cluster.repair.purging.state().limit_ms;
            self.shards.shared.limit_purging(limit_ms);
        }
        if self.past.upkeep.wake_at().is_some() || self.shards.shared.has_history() {
            self.maintain_history(now);
        }
    }

    /// True if a local connection or another core still waits for a reply.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_key_requests()
            || self.waiting_reads.is_busy()
            || self.scans.is_busy()
            || self.shards.is_busy()
            || self.admin.is_busy()
    }

    /// True if this core coordinates a read, a write or a transaction.
    pub(crate) fn has_key_requests(&self) -> bool {
        self.pending.len() > 0 || self.queries.is_busy() || self.cas.is_busy() || self.transactions.is_busy()
    }

    /// Returns the current step if this node is being drained in order to leave the cluster.
    #[inline]
    pub(crate) fn drain_step(&self) -> Option<DrainStep> {
        self.cluster.as_ref()?.members.serving.drain_step
    }

    pub(crate) fn now(&self) -> Instant {
        self.shards.rt.now()
    }

    /// The scans of this core, with the parts of the core that they use.
    pub(crate) fn scans(&mut self) -> (&mut Scans, ScanContext<'_>) {
        let core = ScanContext {
            shards: &mut self.shards,
            cluster: self.cluster.as_deref_mut(),
            planner: &mut self.planner,
            transactions: &mut self.transactions,
            writable: &mut self.writable,
        };
        (&mut self.scans, core)
    }

    /// The watches of this core, with the parts of the core that they use.
    pub(crate) fn watches(&mut self) -> (&mut Watches, WatchContext<'_>) {
        let core = WatchContext {
            shards: &mut self.shards,
            members: self.cluster.as_mut().map(|cluster| &mut cluster.members),
            planner: &mut self.planner,
            writable: &mut self.writable,
        };
        (&mut self.watches, core)
    }

    /// The sampler that counts this core's requests for `/top`.
    #[inline]
    pub(crate) fn sampler(&mut self) -> &mut Sampler {
        &mut self.admin.top.sampler
    }

    /// The prefixes that are beyond their size limits.
    #[inline]
    pub(crate) fn exceeded_limits(&self) -> &[PrefixUsage] {
        &self.admin.sizes.exceeded
    }

    /// Begins a full anti-entropy pass on all cores. Returns false if this node has no anti-entropy.
    pub(crate) fn begin_full_pass(&mut self) -> bool {
        let has_begun = self.cluster.as_mut().is_some_and(|cluster| cluster.repair.begin_full_pass(&self.shards));
        if has_begun {
            broadcast(&self.shards.rt, &mut self.shards.port, || MsgKind::BeginFullPass);
        }
        has_begun
    }

    /// Runs `work` on the operator's requests, and delivers the answers that it leaves.
    pub(crate) fn with_admin<R>(&mut self, work: impl FnOnce(&mut Admin, &mut AdminContext<'_>) -> R) -> R {
        let mut core = AdminContext {
            shards: &mut self.shards,
            cluster: self.cluster.as_deref_mut().map(|cluster| ClusterParts {
                members: &mut cluster.members,
                repair: &cluster.repair,
                reconfig: &cluster.reconfig,
            }),
            data_dir: &self.data_dir,
            answers: Vec::new(),
        };
        let result = work(&mut self.admin, &mut core);
        for answer in core.answers {
            match answer {
                Answer::Reply(reply_to, reply) => self.reply(reply_to, reply),
                Answer::HoldTransactions(until) => self.transactions.hold_until(until),
                Answer::AbortTransactions(reply_to, reply) => self.abort_for_backup(reply_to, reply),
                Answer::Status(request_id, purpose, status) => {
                    self.outcomes.push((request_id, Outcome::Status(purpose, status)));
                }
            }
        }
        result
    }

    #[inline]
    pub(crate) fn replicas(&self) -> Replicas<'_> {
        let members = self.cluster.as_ref().map(|cluster| &cluster.members);
        Replicas { members }
    }

    #[inline]
    pub(crate) fn admission(&self) -> Admission<'_> {
        let replicas = self.replicas();
        Admission { replicas }
    }

    #[inline]
    fn context(&mut self) -> RequestContext<'_> {
        RequestContext::new(&mut self.shards, &mut self.cluster)
    }

    /// Adds detail to `failure` if a local shard is its cause: the shard's corrupt file, or the free space on its disk.
    fn add_failure_detail(&self, failure: Failure, shard: u16) -> Failure {
        match (failure, self.shards.not_open_failure(shard)) {
            (Failure::Closed | Failure::Unavailable { alive: 0, .. }, damaged @ Failure::Damaged(_)) => damaged,
            (Failure::Full(FreeSpace::Unknown), _) => self.shards.disk_full_failure(shard),
            _ => failure,
        }
    }
}
