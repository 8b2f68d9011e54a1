//! Access to this node's local data, on whichever core a shard lives.
//!
//! Each core has one [`Shards`]. It reads and writes the core's own stores directly, and sends a request through the
//! mesh for any other shard. A caller identifies itself only by an [`ReplyTo`], which is returned with the reply.
//! Results that are not available at once come from [`Shards::on_log_completion`] (the write-ahead log),
//! [`Shards::on_reply`] (another core) or [`Shards::next_task_reply`] (a task).
//!
//! At most `MESH_IN_FLIGHT_MAX` requests to one core may be unanswered; beyond that, clients get `503`. Scan pages and
//! change feed requests are exempt, because a scan, a follower or a catch-up has only one for each shard, and their
//! numbers are limited.
//!
//! Other replicas are the job of `node::coordinator`, and hints that of `node::repair`.

mod acceptor;
mod anti_entropy;
mod apply;
mod barrier;
mod compaction;
mod cross_core;
mod disk_metrics;
mod disk_read;
mod estimates;
mod history;
pub(super) mod owners;
mod pages;
mod prefetch;
mod records;
mod subscribers;
mod validation;

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use self::anti_entropy::Comparisons;
use self::apply::Gather;
pub(crate) use self::disk_read::digest_reply;
use self::owners::ShardMap;
pub(crate) use self::pages::PageLength;
use self::pages::Pages;
use self::subscribers::Subscribers;
use super::messages::address::ReplyTo;
use super::messages::mesh::{Msg, PromiseCheck, Reply};
use super::messages::request_batch::RequestBatch;
use super::shared::counters::{Counters, Metric, Snapshot, WorkClass};
use super::shared::failure::{Failure, FreeSpace};
use super::shared::logging::Logger;
use super::shared::mailbox::Mailbox;
use super::shared::memory::MemoryUsage;
use super::shared::spares::Spares;
use super::shared::task::Requests;
use crate::base::hash::Map;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{CONNECTION_WARNING_PERIOD, MEMORY_WAIT_TIMEOUT, SPARE_BYTES_MAX};
use crate::base::record::{Row, is_receipt_key};
use crate::base::slab::Slab;
use crate::base::version::{Clock, Version};
use crate::rt::Rt;
use crate::rt::mesh::Port;
use crate::rt::net::Token;
use crate::rt::usage::MemoryBound;
use crate::store::compaction::stats::CompactionStats;
use crate::store::completions::Completion;
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::warming::Warmer;
use crate::store::{Store, WriteRejected};

pub(crate) use self::barrier::Barrier;

/// Gives one core access to every shard of the node.
pub(crate) struct Shards {
    pub rt: Rt,
    pub data_dir: PathBuf,
    pub owners: ShardMap,
    pub shared: Rc<Shared>,
    pub warmer: Rc<Warmer>,
    /// The contiguous block of shards that this core owns, in order.
    slots: Vec<ShardSlot>,
    /// The first shard of the block. It is stored because computing it takes a division.
    first: u16,
    pub port: Port<Msg>,
    /// The hybrid logical clock of this core.
    pub clock: Clock,
    /// The wall clock of this loop iteration, in milliseconds.
    pub wall_ms: u64,
    /// If this node's clock is skewed, how far the clocks of most members are ahead of `wall_ms`.
    pub skew_ms: Option<i64>,
    pub counters: Rc<Counters>,
    pub memory: Rc<MemoryUsage>,
    pub logger: Logger,
    /// The requests that tasks have made with [`ReplyTo::Task`].
    pub task_requests: Requests<Reply>,
    /// The recipient of the news that a fast transaction applies its value, by the fingerprint of each key whose
    /// requests wait for an intent on this core.
    pub intent_waiters: Map<u64, ReplyTo>,
    /// Replies of this core's own tasks.
    mailbox: Rc<Mailbox<(ReplyTo, Reply)>>,
    /// The operations that wait for a log or another core.
    tickets: Slab<PendingOp>,
    /// For each shard of this core, the ticket of the last write that was given its version as it entered the log.
    last_versioned_write: Vec<Option<u64>>,
    /// The requests that wait for such a write to become durable, by its ticket.
    log_waiters: Map<u64, Vec<ReplyTo>>,
    /// The number of unanswered requests to each core, not counting scan pages and change feed requests.
    in_flight: Vec<usize>,
    /// The core to which a read was sent last.
    last_read_core: usize,
    spare_batches: Spares<Box<RequestBatch>>,
    pages: Pages,
    subscribers: Subscribers,
    comparisons: Rc<Comparisons>,
    /// Every read that has to wait holds a clone of this. Each [`Barrier`] replaces it, and can thus tell when all
    /// earlier reads have finished.
    generation: Rc<()>,
}

/// One shard of this core.
enum ShardSlot {
    Open(Rc<Store>),
    Failed(FailedShard),
}

/// A shard that cannot be opened, because one of its files is corrupt.
#[derive(Clone, Debug)]
pub(crate) struct FailedShard {
    pub why: &'static str,
    /// The options for the next attempt to open the shard.
    pub options: Options,
    /// True if the same corruption was found so often that the shard's rows count as lost.
    pub is_lost: Cell<bool>,
}

/// The operation that waits under a ticket.
enum PendingOp {
    /// A request to another core. The flag is true if it reads or writes rows of the local replica.
    CoreRequest(ReplyTo, bool),
    /// Rows that are being written to a local log.
    Logged {
        reply_to: ReplyTo,
        on_commit: OnCommit,
        since_ms: u64,
    },
    /// A Paxos promise that is being written to a local log.
    Promised {
        reply_to: ReplyTo,
        key: Box<[u8]>,
        ballot: Version,
        since_ms: u64,
    },
    Gather(Gather),
}

/// The reply that the writer gets once its rows are durable.
#[derive(Clone, Copy)]
pub(crate) enum OnCommit {
    /// Plain success, for rows that already had their versions.
    Applied,
    /// The version that the rows were assigned here.
    Versioned(Version),
    /// The higher ballot that had been promised when the rows arrived.
    Preempted(Version),
}

impl Shards {
    /// `origin` identifies this node and core in the versions that the core assigns.
    pub(crate) fn new(
        rt: &Rt,
        data_dir: PathBuf,
        owners: ShardMap,
        shared: &Rc<Shared>,
        port: Port<Msg>,
        origin: u32,
        logger: Logger,
    ) -> Shards {
        let memory = Rc::new(MemoryUsage::new(rt.memory_pool()));
        Shards {
            rt: rt.clone(),
            data_dir,
            owners,
            shared: Rc::clone(shared),
            warmer: Warmer::new(shared),
            slots: Vec::new(),
            first: owners.shards_of(rt.core()).start,
            in_flight: vec![0; port.cores()],
            last_read_core: 0,
            spare_batches: Spares::new(&memory, port.cores(), SPARE_BYTES_MAX),
            port,
            clock: Clock::new(origin),
            wall_ms: rt.wall_ms(),
            skew_ms: None,
            counters: Rc::default(),
            memory,
            logger,
            task_requests: Requests::new(),
            intent_waiters: Map::default(),
            mailbox: Rc::default(),
            tickets: Slab::new(),
            last_versioned_write: vec![None; owners.shards_of(rt.core()).len()],
            log_waiters: Map::default(),
            pages: Pages::default(),
            subscribers: Subscribers::default(),
            comparisons: Rc::new(Comparisons::new()),
            generation: Rc::default(),
        }
    }

    /// Adds the next shard of this core's block. `newest` is its highest version. `floor` is above every version that
    /// this node has assigned, or zero if no such bound is known.
    pub(crate) fn add_store(&mut self, store: Rc<Store>, newest: Version, floor: Version) {
        self.slots.push(ShardSlot::Open(store));
        match floor {
            Version::ZERO => self.clock.observe(newest),
            // Any version above the floor was assigned by another member, so the clock follows it only within the same
            // limit as at run time.
            _ => self.observe(newest),
        }
    }

    /// Records that the next shard of this core's block could not be opened with `options`, and stays closed.
    pub(crate) fn add_failed(&mut self, why: String, options: Options) {
        // This leaks only once for each corrupt shard of a process.
        let why = why.leak();
        let is_lost = Cell::new(false);
        self.slots.push(ShardSlot::Failed(FailedShard { why, options, is_lost }));
    }

    /// Replaces a failed shard with the store that has now been opened.
    pub(crate) fn reopen(&mut self, at: usize, store: Rc<Store>, newest: Version) {
        self.slots[at] = ShardSlot::Open(store);
        self.observe(newest);
    }

    /// The open shards of this core, each with its index in the block.
    pub(crate) fn open(&self) -> impl Iterator<Item = (usize, &Rc<Store>)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(at, slot)| match slot {
            ShardSlot::Open(store) => Some((at, store)),
            ShardSlot::Failed(_) => None,
        })
    }

    /// The shards of this core that could not be opened, each with its index in the block.
    pub(crate) fn closed(&self) -> impl Iterator<Item = (usize, &FailedShard)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(at, slot)| match slot {
            ShardSlot::Open(_) => None,
            ShardSlot::Failed(failed) => Some((at, failed)),
        })
    }

    /// Removes and returns all stores, for shutdown.
    pub(crate) fn take_stores(&mut self) -> Vec<Rc<Store>> {
        let slots = std::mem::take(&mut self.slots).into_iter();
        let stores = slots.filter_map(|slot| match slot {
            ShardSlot::Open(store) => Some(store),
            ShardSlot::Failed(_) => None,
        });
        stores.collect()
    }

    /// The failure to report for a shard that is not open on this core.
    pub(crate) fn not_open_failure(&self, shard: u16) -> Failure {
        match self.slot(shard) {
            Some(ShardSlot::Failed(failed)) => Failure::Damaged(failed.why),
            _ => Failure::Closed,
        }
    }

    /// Returns the core that owns a shard which is not open here. Fails if that is this core, or if that core is
    /// overloaded.
    pub(crate) fn remote_owner(&self, shard: u16) -> Result<usize, Failure> {
        let core = self.owners.core_of(shard);
        if core == self.rt.core() {
            Err(self.not_open_failure(shard))
        } else {
            self.check_capacity(core).map(|()| core)
        }
    }

    /// True if a reply from a log or another core is outstanding.
    pub(crate) fn is_busy(&self) -> bool {
        self.tickets.len() > 0
    }

    /// How long the oldest write to a log of this core has been waiting to become durable.
    pub(crate) fn oldest_log_write(&self) -> Option<Duration> {
        let starts = self.tickets.values().filter_map(|op| match op {
            PendingOp::Logged { since_ms, .. } | PendingOp::Promised { since_ms, .. } => Some(*since_ms),
            _ => None,
        });
        Some(Duration::from_millis(self.wall_ms.saturating_sub(starts.min()?)))
    }

    /// True if this core owns the shard, whether or not it is open.
    pub(crate) fn owns(&self, shard: u16) -> bool {
        self.owners.core_of(shard) == self.rt.core()
    }

    #[inline]
    fn slot(&self, shard: u16) -> Option<&ShardSlot> {
        let at = shard.checked_sub(self.first())?;
        self.slots.get(usize::from(at))
    }

    /// The store of a shard, if this core owns it and it is open.
    #[inline]
    pub(crate) fn local(&self, shard: u16) -> Option<&Rc<Store>> {
        match self.slot(shard) {
            Some(ShardSlot::Open(store)) => Some(store),
            _ => None,
        }
    }

    /// The store with index `at` in this core's block, if it is open.
    pub(crate) fn store_at(&self, at: usize) -> Option<&Rc<Store>> {
        self.local(self.first() + at as u16)
    }

    /// True if a shard of this core is open and has not been wiped. Otherwise other replicas answer for it.
    #[inline]
    pub(crate) fn has_rows(&self, shard: u16) -> bool {
        self.local(shard).is_some_and(|store| !store.is_wiped())
    }

    #[inline]
    pub(crate) fn partitioner(&self) -> Partitioner {
        self.shared.partitioner()
    }

    /// The first shard of this core's block.
    pub(crate) fn first(&self) -> u16 {
        self.first
    }

    /// Assigns a version to a write that this core coordinates.
    pub(crate) fn next_version(&mut self) -> Version {
        self.clock.next_version(self.wall_ms)
    }

    /// Advances the clock so that later versions of this core exceed `version`, unless that is far ahead of the wall
    /// clock.
    pub(crate) fn observe(&mut self, version: Version) {
        self.clock.observe_within(version, self.wall_ms);
    }

    /// Appends rows to the write-ahead log of one of this core's shards.
    pub(crate) fn append_to_log(
        &mut self,
        shard: u16,
        rows: &[Row<'_>],
        reply_to: ReplyTo,
        on_commit: OnCommit,
    ) -> Result<(), Failure> {
        let store = self.local(shard).map(Rc::clone);
        let store = store.ok_or_else(|| self.not_open_failure(shard))?;
        // A peer with W = 1 may write faster than this disk can. Refusing its writes early makes it store hints, and
        // leaves queue space for this node's own clients.
        let is_from_peer = matches!(reply_to, ReplyTo::Peer(_) | ReplyTo::Gather(_));
        if is_from_peer && store.is_queue_half_full() {
            return Err(Failure::Busy);
        }
        let ticket = self.tickets.insert(PendingOp::Logged { reply_to, on_commit, since_ms: self.wall_ms });
        let taken = store.write(rows, ticket);
        taken.map_err(|refused| self.on_log_refused(shard, ticket, refused))?;
        if let OnCommit::Versioned(_) = on_commit {
            let at = usize::from(shard - self.first());
            self.last_versioned_write[at] = Some(ticket);
        }
        Ok(())
    }

    /// Frees the ticket of a write that the log has refused, and returns the failure.
    fn on_log_refused(&mut self, shard: u16, ticket: u64, refused: WriteRejected) -> Failure {
        self.tickets.remove(ticket);
        match refused {
            WriteRejected::Full => self.disk_full_failure(shard),
            other => Failure::from(other),
        }
    }

    /// True if writes that were assigned versions for a local shard are not visible yet. In that case, a reply is
    /// delivered when they are.
    pub(crate) fn waits_for_log(&mut self, shard: u16, reply_to: ReplyTo) -> bool {
        let last = self.last_versioned_write[usize::from(shard - self.first())];
        let last = last.filter(|ticket| self.tickets.get(*ticket).is_some());
        if let Some(ticket) = last {
            self.log_waiters.entry(ticket).or_default().push(reply_to);
        }
        last.is_some()
    }

    /// The failure for a full disk. It includes the free space if this core's own shard is the one that rejects puts.
    pub(crate) fn disk_full_failure(&self, shard: u16) -> Failure {
        let full = self.local(shard).filter(|store| store.refuses_puts());
        if full.is_some_and(|store| store.is_disk_read_only()) {
            return Failure::Full(FreeSpace::ReadOnly);
        }
        let space = full.and_then(|store| store.disk_space());
        Failure::Full(space.map_or(FreeSpace::Unknown, |space| match space.free_inodes {
            0 => FreeSpace::NoInodes,
            _ if full.is_some_and(|store| store.refuses_deletions()) => FreeSpace::Exhausted,
            _ => FreeSpace::Bytes(space.free_bytes),
        }))
    }

    /// Fails if this core has the shard, and would refuse a new value of `key` for lack of space.
    pub(crate) fn check_room_for(&self, shard: u16, key: &[u8]) -> Result<(), Failure> {
        let Some(store) = self.local(shard).filter(|store| store.refuses_value_of(key)) else {
            return Ok(());
        };
        if is_receipt_key(key) && !store.refuses_deletions() {
            return Err(Failure::Full(FreeSpace::NoneForReceipts));
        }
        Err(self.disk_full_failure(shard))
    }

    /// Adds detail to `failure` if a local shard is its cause: the shard's corrupt file, or the free space on its disk.
    pub(crate) fn add_failure_detail(&self, failure: Failure, shard: u16) -> Failure {
        match (failure, self.not_open_failure(shard)) {
            (Failure::Closed | Failure::Unavailable { alive: 0, .. }, damaged @ Failure::Damaged(_)) => damaged,
            (Failure::Full(FreeSpace::Unknown), _) => self.disk_full_failure(shard),
            _ => failure,
        }
    }

    /// Handles the completion of a log write. Returns the reply and its recipient, if the reply is ready.
    pub(crate) fn on_log_completion(&mut self, done: Completion) -> Option<(ReplyTo, Reply)> {
        if !self.log_waiters.is_empty() {
            for reply_to in self.log_waiters.remove(&done.ticket).unwrap_or_default() {
                self.reply_soon(reply_to, Reply::Done);
            }
        }
        let outcome = done.result.map_err(Failure::from);
        match self.tickets.remove(done.ticket)? {
            PendingOp::Logged { reply_to, on_commit, .. } => {
                let reply = match on_commit {
                    OnCommit::Applied => Reply::Applied(outcome),
                    OnCommit::Versioned(version) => Reply::Written(outcome.map(|()| version)),
                    OnCommit::Preempted(by) => Reply::Applied(outcome.and(Err(Failure::Preempted(by)))),
                };
                Some((reply_to, reply))
            }
            PendingOp::Promised { reply_to, key, ballot, .. } => {
                let got = match outcome {
                    Ok(()) => {
                        self.fetch(&key, self.partitioner().hash(&key), PromiseCheck::OwnBallot(ballot), reply_to)?
                    }
                    Err(failure) => Err(failure),
                };
                Some((reply_to, Reply::Got(got)))
            }
            PendingOp::CoreRequest(..) | PendingOp::Gather(_) => None,
        }
    }

    /// Requests memory for a client's large request. The result is delivered to the connection later.
    pub(crate) fn wait_for_memory(&self, token: Token, bytes: u64) {
        self.counters.count(Metric::MemoryWaits);
        let rt = self.rt.clone();
        let mailbox = Rc::clone(&self.mailbox);
        self.rt.spawn(async move {
            let grant = rt.memory_pool().wait(&rt, bytes, MEMORY_WAIT_TIMEOUT).await;
            mailbox.push((ReplyTo::Body(token), Reply::Memory(grant)));
        });
    }

    /// Queues a reply for the event loop, for a recipient that cannot take it now.
    pub(crate) fn reply_soon(&self, reply_to: ReplyTo, reply: Reply) {
        self.mailbox.push((reply_to, reply));
    }

    /// Delivers [`Reply::Done`] after the given delay.
    pub(crate) fn wake_after(&self, delay: Duration, reply_to: ReplyTo) {
        let rt = self.rt.clone();
        let mailbox = Rc::clone(&self.mailbox);
        self.rt.spawn(async move {
            rt.sleep(delay).await;
            mailbox.push((reply_to, Reply::Done));
        });
    }

    /// The number of replies that [`Shards::next_task_reply`] can return now.
    pub(crate) fn task_reply_count(&self) -> usize {
        self.mailbox.len()
    }

    /// Takes the oldest reply of a task.
    pub(crate) fn next_task_reply(&self) -> Option<(ReplyTo, Reply)> {
        self.mailbox.pop()
    }

    /// Ready when a write-ahead log, a task or another core has a result for this core.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        // Every source must be polled, so that each registers the waker.
        let message = self.port.poll_arrived(cx).is_ready();
        let done = self.shared.completions().poll_any(cx).is_ready();
        let arrived = self.mailbox.poll_any(cx).is_ready();
        if message || done || arrived { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns the bytes of all rows of this core, and the bytes of the tables that await cleanup. A closed shard
    /// counts as one byte of rows, so that it does not look empty.
    pub(crate) fn data_bytes(&self) -> (u64, u64) {
        self.open().fold((self.closed().count() as u64, 0), |sum, (_, store)| {
            let stats = store.stats();
            let rows =
                if store.newest_version() == Version::ZERO { 0 } else { stats.table_bytes + stats.memtable_bytes };
            (sum.0 + rows, sum.1 + store.cleanup.pending_bytes(store))
        })
    }

    /// This core's counters with those of its shards and its cache.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.counters.snapshot();
        for (_, store) in self.open() {
            snapshot.add_shard(&store.stats(), store.blob_stats(), CompactionStats::of(store));
            snapshot.add(Metric::ShardsReclaiming, store.must_reclaim().into());
            snapshot.stored_rows += store.stored_rows();
            let history = store.history.stats(store, self.now_ms());
            snapshot.add(Metric::HistoryBytes, history.bytes);
            snapshot.raise(Metric::HistorySince, history.since_ms.div_ceil(1000));
            snapshot.raise(Metric::HistoryShortfall, history.shortfall_ms.div_ceil(1000));
            snapshot.raise(Metric::HistoryGrace, history.grace_left_ms.unwrap_or(0).div_ceil(1000));
        }
        snapshot.add(Metric::ShardsClosed, self.closed().count() as u64);
        snapshot.add(Metric::UnpinnedIndexBytes, self.shared.unpinned_index_bytes());
        let (hits, misses) = self.shared.cache_stats();
        if self.rt.core() == 0 {
            // All cores share this budget, so only one of them reports it.
            snapshot.add(Metric::MemoryRequests, self.rt.memory_pool().held());
        }
        snapshot.add(Metric::MemoryCache, self.shared.cache_bytes());
        snapshot.add(Metric::CacheWarmingBytes, self.warmer.remaining_bytes());
        if let Some(shortage) = self.shared.table_memory.shortage() {
            let metric = match shortage.bound {
                MemoryBound::Machine => Metric::CacheWithheldByMachine,
                MemoryBound::Container => Metric::CacheWithheldByContainer,
                MemoryBound::Unknown => Metric::CacheWithheldUnknown,
            };
            snapshot.add(metric, shortage.bytes);
        }
        disk_metrics::add_to(&mut snapshot, &self.rt);
        snapshot.add(Metric::CacheHits, hits);
        snapshot.add(Metric::CacheMisses, misses);
        snapshot.add(Metric::CacheRowHits, self.shared.cache().row_hits());
        snapshot.add(Metric::CacheRowBytes, self.shared.cache().row_bytes());
        let now = self.rt.now();
        snapshot.busy[WorkClass::Background as usize] = self.rt.task_time();
        snapshot.cores.push(self.counters.cpu_samples.get().usage(self.rt.core(), now, self.rt.core_time()));
        if let Some((limit, exceeded_at)) = self.counters.exceeded_limit.get()
            && now.since(exceeded_at) < CONNECTION_WARNING_PERIOD
        {
            snapshot.connection_limit = Some(limit);
        }
        snapshot.overloaded = self.counters.overloaded_kinds(now);
        snapshot
    }
}
