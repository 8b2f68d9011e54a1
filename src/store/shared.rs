//! The resources that the shards of one core share: the queue of write completions, the block cache, and the tasks that
//! run background jobs.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use super::Store;
use super::compaction::dispatch::run_job;
use super::compaction::job::{JobError, Lane, Work};
use super::compaction::pace::Pace;
use super::compaction::scheduler::{self, Priority};
use super::completions::Completions;
use super::error::FileError;
use super::format::compress::Compression;
use super::format::prefixes::PrefixRule;
use super::memtable::spare_chunks::SpareChunks;
use super::options::Options;
use super::sizes::SizeSamples;
use super::space::disk_space;
use super::table::cache::Cache;
use super::table::long_scans::LongScans;
use super::table::memory::TableMemory;
use crate::base::hash::partitioner::Partitioner;
use crate::base::history::windows::Windows;
use crate::base::limits::WAL_QUEUE_BYTES_MAX;
use crate::base::limits::tunables::Tunables;
use crate::base::notify::Notify;
use crate::base::slices::Slices;
use crate::rt::Rt;
use crate::rt::usage::Space;

/// The settings that all shards of a core have in common.
#[derive(Clone, Copy, Debug)]
pub struct SharedConfig {
    /// The capacity of the block cache.
    pub cache_bytes: u64,
    /// The memory of the block cache together with the indexes and filters of all tables. Indexes and filters that do
    /// not fit are read on demand.
    pub table_bytes_max: u64,
    /// The compression of new tables. Existing tables stay as they are until a compaction rewrites them.
    pub compression: Compression,
    /// True if the Bloom filters of new tables get the prefixes of their keys.
    pub filters_prefixes: bool,
    /// The length from which values are written to blob files. With `None`, all values are written to tables, and
    /// those in blob files move back in the background.
    pub blob_threshold: Option<usize>,
    /// True if writes have reserved memory from the budget of requests, or are small. A shard's WAL queue may then be
    /// as large as that budget.
    pub queues_use_request_memory: bool,
    /// Tombstones are kept up to this age even if `GC_GRACE` is shorter.
    pub tombstone_age_min: Duration,
    /// The number of shards on the disk, including those of other cores. Each shard budgets with its share of the free
    /// space, and keeps a reserve file. With 0, a shard budgets with all free space and keeps no reserve.
    pub shards_on_disk: u16,
    pub(crate) tunables: Tunables,
}

impl SharedConfig {
    /// Returns settings with this cache, and without compression, blob files, a reserve or a limit for tables.
    #[must_use]
    pub fn with_cache(cache_bytes: u64) -> SharedConfig {
        SharedConfig {
            cache_bytes,
            table_bytes_max: u64::MAX,
            compression: Compression::Off,
            filters_prefixes: true,
            blob_threshold: None,
            queues_use_request_memory: false,
            tombstone_age_min: Duration::ZERO,
            shards_on_disk: 0,
            tunables: Tunables::default(),
        }
    }
}

/// The resources that the shards of one core share. Each core creates one before it opens its shards.
pub struct Shared {
    pub(crate) tunables: Tunables,
    completions: Completions,
    pub(crate) sizes: SizeSamples,
    pub(crate) table_memory: Rc<TableMemory>,
    pub(super) long_scans: Rc<LongScans>,
    pub(super) spare_chunks: Rc<SpareChunks>,
    /// The bytes that have been written since the memtables were last measured.
    unmeasured_bytes: Cell<usize>,
    /// True once the operator has been warned that the tables exceed their memory.
    warned_of_memory_limit: Cell<bool>,
    partitioner: Cell<Partitioner>,
    /// Identifies the placement of the replicas by which this core routes. It is 0 without a cluster.
    pub(crate) placement: Cell<u64>,
    compression: Compression,
    filters_prefixes: bool,
    blob_threshold: Option<usize>,
    /// `None` outside a node, where a shard's history is left as it is.
    history_windows: RefCell<Option<Rc<Windows>>>,
    /// The number of shards that have history.
    pub(super) active_histories: Cell<usize>,
    queue_bytes_max: usize,
    /// For each lane, a notification that a shard may have work.
    work: [Notify; Lane::ALL.len()],
    /// For each lane, the shard that got the last job.
    last_served: [Cell<u16>; Lane::ALL.len()],
    stores: RefCell<Vec<Weak<Store>>>,
    job_failures: Cell<u64>,
    clock_is_confirmed: Cell<bool>,
    /// The trusted time minus the monotonic clock.
    trusted_lead_ms: Cell<i64>,
    /// Only tombstones older than this time may be purged.
    purge_limit_ms: Cell<u64>,
    has_other_replicas: Cell<bool>,
    tombstone_age_min: Duration,
    shards_on_disk: u16,
    log: Rc<dyn Fn(&str)>,
}

/// A job that could run next.
struct Candidate {
    priority: Priority,
    /// The round-robin rank among jobs of the same priority.
    rank: (bool, Reverse<u16>),
    store: Rc<Store>,
    work: Work,
}

impl Shared {
    /// Creates the shared state of a core, and starts its background tasks. `log` receives messages about background
    /// work for the operator.
    #[must_use]
    pub fn new(rt: &Rt, config: SharedConfig, log: Rc<dyn Fn(&str)>) -> Rc<Shared> {
        let tunables = config.tunables;
        let request_bytes = rt.memory_pool().size() as usize;
        let queue_bytes_max =
            if config.queues_use_request_memory { request_bytes } else { WAL_QUEUE_BYTES_MAX.min(request_bytes / 8) };
        let shared = Rc::new(Shared {
            tunables,
            completions: Completions::default(),
            sizes: SizeSamples::default(),
            table_memory: TableMemory::new(rt, config.cache_bytes, config.table_bytes_max),
            long_scans: Rc::new(LongScans::new(rt, tunables.long_read_bytes)),
            spare_chunks: Rc::default(),
            unmeasured_bytes: Cell::new(0),
            warned_of_memory_limit: Cell::new(false),
            partitioner: Cell::new(Partitioner::UNGROUPED),
            placement: Cell::new(0),
            compression: config.compression,
            filters_prefixes: config.filters_prefixes,
            blob_threshold: config.blob_threshold.map(|bytes| bytes.max(1)),
            history_windows: RefCell::default(),
            active_histories: Cell::new(0),
            queue_bytes_max,
            work: Default::default(),
            last_served: Default::default(),
            stores: RefCell::default(),
            job_failures: Cell::new(0),
            clock_is_confirmed: Cell::new(true),
            trusted_lead_ms: Cell::new(i64::MAX),
            purge_limit_ms: Cell::new(u64::MAX),
            has_other_replicas: Cell::new(false),
            tombstone_age_min: config.tombstone_age_min,
            shards_on_disk: config.shards_on_disk,
            log,
        });
        for lane in Lane::ALL {
            rt.spawn(run_jobs(rt.clone(), Rc::clone(&shared), lane));
        }
        rt.spawn(run_maintenance(rt.clone(), Rc::downgrade(&shared), tunables));
        shared
    }

    pub(super) fn open_stores(&self) -> Vec<Rc<Store>> {
        self.stores.borrow().iter().filter_map(Weak::upgrade).filter(|store| !store.closing.get()).collect()
    }

    /// Returns the open shard with the lowest number that is at least `shard`.
    pub(super) fn first_store_from(&self, shard: u16) -> Option<Rc<Store>> {
        let open = self.open_stores().into_iter();
        open.filter(|store| store.options.shard >= shard).min_by_key(|store| store.options.shard)
    }

    /// Returns the WAL queue limit of each shard.
    pub(crate) fn queue_bytes_max(&self) -> usize {
        self.queue_bytes_max
    }

    /// Sets how keys are placed, which is initially without groups. No open shard may have rows.
    pub(crate) fn set_partitioner(&self, partitioner: Partitioner) {
        self.partitioner.set(partitioner);
    }

    #[inline]
    pub(crate) fn partitioner(&self) -> Partitioner {
        self.partitioner.get()
    }

    pub(crate) fn compression(&self) -> Compression {
        self.compression
    }

    pub(super) fn prefix_rule(&self) -> PrefixRule {
        if self.filters_prefixes { PrefixRule::all(self.partitioner()) } else { PrefixRule::NONE }
    }

    pub(crate) fn blob_threshold(&self) -> Option<usize> {
        self.blob_threshold
    }

    /// Sets the windows of history for all shards. What they no longer cover is deleted after a grace.
    pub(crate) fn keep_history(&self, windows: Windows) {
        self.history_windows.replace(Some(Rc::new(windows)));
        self.stores.borrow().iter().filter_map(Weak::upgrade).for_each(|store| store.history.apply_windows(&store));
    }

    pub(super) fn has_history_settings(&self) -> bool {
        self.history_windows.borrow().is_some()
    }

    /// True if a shard has history, by the settings or during a grace.
    pub(crate) fn has_history(&self) -> bool {
        self.active_histories.get() > 0
    }

    /// Returns the windows of the settings.
    pub(crate) fn history_windows(&self) -> Rc<Windows> {
        self.history_windows.borrow().clone().unwrap_or_default()
    }

    /// Records that rows of this length have entered a memtable.
    pub(super) fn on_rows_written(&self, bytes: usize) {
        self.table_memory.longest_item_bytes.update(|longest| longest.max(bytes as u64));
        self.unmeasured_bytes.update(|sum| sum + bytes);
        if self.unmeasured_bytes.get() >= self.tunables.memtable_growth_step {
            self.measure_memtables();
        }
    }

    fn measure_memtables(&self) {
        self.unmeasured_bytes.set(0);
        let mut bytes = self.spare_chunks.bytes();
        for store in self.open_stores().iter() {
            bytes += store.state.borrow().memtables().map(|memtable| memtable.borrow().memory_bytes()).sum::<u64>();
        }
        self.table_memory.set_memtable_bytes(bytes);
    }

    /// Divides the memory for tables again. Called when the set of tables changes.
    pub(super) fn fit_table_memory(&self) {
        self.measure_memtables();
        let stores: Vec<_> = self.stores.borrow().iter().filter_map(Weak::upgrade).collect();
        let trees: Vec<_> = stores.iter().map(|store| store.levels()).collect();
        let other_bytes =
            stores.iter().map(|store| store.reclaimer.memory_bytes() + store.history.memory_bytes()).sum();
        if !self.table_memory.fit(&trees, other_bytes) && !self.warned_of_memory_limit.replace(true) {
            (self.log)("even without indexes, this core's tables exceed its share of MEMORY_LIMIT: raise the limit");
        }
    }

    /// Returns the memory that the indexes and filters which are read on demand would take.
    pub(crate) fn unpinned_index_bytes(&self) -> u64 {
        self.table_memory.shortfall()
    }

    /// Returns the queue of write outcomes and fatal errors of all shards of this core.
    #[must_use]
    pub fn completions(&self) -> &Completions {
        &self.completions
    }

    /// Returns the numbers of hits and misses of the block cache.
    #[must_use]
    pub(crate) fn cache_stats(&self) -> (u64, u64) {
        self.cache().stats()
    }

    /// Bytes of blocks in the cache.
    #[must_use]
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.cache().bytes()
    }

    /// Returns the number of flushes and compactions that failed and were postponed.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn job_failures(&self) -> u64 {
        self.job_failures.get()
    }

    /// True for the shards of a node's rows, and false for its hints.
    pub(crate) fn divides_disk(&self) -> bool {
        self.shards_on_disk > 0
    }

    pub(crate) fn shards_on_disk(&self) -> u64 {
        self.shards_on_disk.max(1).into()
    }

    /// The length of the reserve that a shard with these settings keeps.
    pub(crate) fn reserve_bytes(&self, options: &Options, disk: Option<Space>) -> u64 {
        match self.shards_on_disk {
            0 => 0,
            shards => disk_space::reserve_bytes(options, disk, shards.into()),
        }
    }

    /// Returns the minimum length of a manifest file.
    pub(crate) fn manifest_bytes(&self, disk: Option<Space>) -> u64 {
        let fitted = disk_space::manifest_bytes(disk, self.shards_on_disk());
        self.tunables.manifest_bytes.unwrap_or(fitted)
    }

    /// Sets whether most members agree with the wall clock, which is initially assumed. While they do not, no expired
    /// value is dropped, and no tombstone is purged unless `GC_GRACE` is `0s`.
    pub(crate) fn confirm_clock(&self, is_confirmed: bool) {
        self.clock_is_confirmed.set(is_confirmed);
    }

    pub(crate) fn clock_is_confirmed(&self) -> bool {
        self.clock_is_confirmed.get()
    }

    /// Sets the trusted time, as its lead over the monotonic clock. Without this call, the wall clock is trusted.
    pub(crate) fn set_trusted_lead_ms(&self, lead_ms: i64) {
        self.trusted_lead_ms.set(lead_ms);
    }

    /// Returns the time by which data may be dropped: the wall clock, without its steps forward that are not trusted
    /// yet.
    pub(crate) fn trusted_ms(&self, rt: &Rt) -> u64 {
        rt.wall_ms().min(rt.now().ms_with_lead(self.trusted_lead_ms.get()))
    }

    /// Allows only tombstones older than this time to be purged, because other replicas may lack later ones. Without
    /// this call, `GC_GRACE` alone decides.
    pub(crate) fn limit_purging(&self, before_ms: u64) {
        self.purge_limit_ms.set(before_ms);
    }

    pub(crate) fn purge_limit_ms(&self) -> u64 {
        self.purge_limit_ms.get()
    }

    /// Sets whether other replicas should already have this node's rows. It is false until this is called.
    pub(crate) fn set_has_other_replicas(&self, has_others: bool) {
        self.has_other_replicas.set(has_others);
    }

    /// True if data that keeps failing with this error may be given up. The bytes behind an I/O error may be intact, so
    /// the only replica keeps them.
    pub(super) fn may_give_up(&self, error: &FileError) -> bool {
        error.io.is_none() || self.has_other_replicas.get()
    }

    pub(crate) fn tombstone_age_min(&self) -> Duration {
        self.tombstone_age_min
    }

    /// Starts cleanup in all open shards: the removal of the rows of these slices, which are no longer read or written
    /// on this node.
    pub(crate) fn start_cleanup(&self, slices: &Slices) {
        let stores = self.stores.borrow().clone();
        stores.iter().filter_map(Weak::upgrade).for_each(|store| store.cleanup.start(&store, slices));
    }

    /// The log that the operator reads.
    pub(crate) fn log(&self) -> Rc<dyn Fn(&str)> {
        Rc::clone(&self.log)
    }

    pub(crate) fn cache(&self) -> &Rc<Cache> {
        &self.table_memory.cache
    }

    /// Wakes the task of each lane, because a shard may have work for it.
    pub(crate) fn wake(&self) {
        for notify in &self.work {
            notify.notify();
        }
    }

    /// Registers an opened store, so that its background work is scheduled.
    pub(crate) fn add(&self, store: &Rc<Store>) {
        self.sizes.rescan();
        store.wal.set_queue_bytes_max(self.queue_bytes_max);
        self.stores.borrow_mut().push(Rc::downgrade(store));
        if self.has_history_settings() {
            store.history.apply_windows(store);
        }
        self.fit_table_memory();
        self.wake();
    }

    /// Returns true if writes to any shard of this core wait for background work. All shards share the lanes, so the
    /// running job delays those writes even if it belongs to another shard.
    pub(crate) fn has_stalled_writers(&self) -> bool {
        let stores = self.stores.borrow();
        let mut stores = stores.iter().filter_map(Weak::upgrade);
        stores.any(|store| store.wal.delays_writes())
    }

    pub(crate) fn fail(&self, why: String) {
        self.completions.fail(why);
    }

    async fn wait_for_job(&self, lane: Lane) -> Candidate {
        poll_fn(|cx| match self.next_job(lane) {
            Some(job) => Poll::Ready(job),
            None => {
                self.work[lane as usize].register(cx);
                Poll::Pending
            }
        })
        .await
    }

    /// Returns the most urgent job of any shard. Shards with equally urgent jobs are served round-robin.
    fn next_job(&self, lane: Lane) -> Option<Candidate> {
        let mut stores = self.stores.borrow_mut();
        stores.retain(|store| store.strong_count() > 0);
        let last = self.last_served[lane as usize].get();
        let jobs = stores.iter().filter_map(Weak::upgrade).filter_map(|store| {
            let (priority, work) = store.scheduler.next_work(&store, lane)?;
            let shard = store.options.shard;
            let rank = (shard > last, Reverse(shard));
            Some(Candidate { priority, rank, store, work })
        });
        let job = jobs.max_by_key(|job| (job.priority, job.rank))?;
        self.last_served[lane as usize].set(job.store.options.shard);
        Some(job)
    }

    /// Updates the lane's backoff with the result of a job, and logs a new kind of failure or a recovery.
    fn record_job_result(self: &Rc<Self>, rt: &Rt, store: &Store, lane: Lane, result: Result<(), JobError>) {
        // The message, and the key by which repetitions are recognised. The message cannot be that key, because each
        // attempt names a different new file.
        let failure = match result {
            // The shard is closing or has failed, which is reported elsewhere.
            Err(JobError::Closing | JobError::Manifest(_)) => return,
            // The result of the immediate retry is recorded instead.
            Err(JobError::Retry) => return,
            Ok(()) => None,
            Err(JobError::Disk(error) | JobError::Release(error)) => {
                Some((error.to_string(), error.kind().to_string()))
            }
            Err(JobError::Damaged(why)) if lane == Lane::Flush => Some((why, "damaged".to_owned())),
            Err(JobError::Damaged(why)) => Some((why.clone(), why)),
        };
        let shard = store.options.shard;
        let what = lane.name();
        let mut backoff = store.scheduler.backoff(lane).borrow_mut();
        let Some((why, reason)) = failure else {
            if backoff.record_success() {
                (self.log)(&format!("shard {shard}: {what} works again"));
            }
            return;
        };
        store.manual_compaction.end(store, Some(&why));
        self.job_failures.update(|count| count + 1);
        let (pause, is_new_reason) = backoff.record_failure(rt.now(), &reason, lane.backoff_max());
        if is_new_reason {
            (self.log)(&format!("shard {shard}: {what} failed and will be retried: {why}"));
        }
        let shared = Rc::downgrade(self);
        let timer = rt.clone();
        rt.spawn(async move {
            timer.sleep(pause).await;
            if let Some(shared) = shared.upgrade() {
                shared.wake();
            }
        });
    }
}

/// Periodically does the maintenance that becomes due with time instead of being triggered by writes.
async fn run_maintenance(rt: Rt, shared: Weak<Shared>, tunables: Tunables) {
    let mut last_stale_check = rt.now();
    loop {
        rt.sleep(tunables.maintenance_interval).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        shared.long_scans.forget_idle();
        if shared.spare_chunks.bytes() > 0 {
            shared.spare_chunks.clear();
            shared.measure_memtables();
            rt.trim_heap();
        }
        let is_stale_check_due = rt.now() - last_stale_check >= tunables.stale_memtable_interval;
        let stores = shared.stores.borrow().clone();
        for store in stores.iter().filter_map(Weak::upgrade) {
            store.update_admission();
            store.admission.log_space_state(&store.state.borrow());
            store.scheduler.freeze_for_tombstones(&store);
            store.scheduler.schedule_verification(&store);
            store.reclaimer.on_maintenance();
            store.save_repair_state();
            store.close_overwritten_gaps().await;
            store.shrink_if_idle().await;
            store.replenish_reserve().await;
            if is_stale_check_due {
                scheduler::freeze_if_cold(&store);
            }
        }
        if is_stale_check_due {
            last_stale_check = rt.now();
        }
        // There may be new jobs: values may have expired, tombstones may be old enough to purge, and a failed
        // read-ahead whose error was never consumed may have made a table suspect.
        shared.wake();
    }
}

/// Runs the jobs of one lane of a core, one after the other. Each job works in short time quanta (see `Pace`), so that
/// a lane takes at most about half of the core unless writers are waiting for it.
async fn run_jobs(rt: Rt, shared: Rc<Shared>, lane: Lane) {
    let pace = Pace::new(&rt, shared.tunables.job_quantum);
    loop {
        let Candidate { store, work, .. } = shared.wait_for_job(lane).await;
        let result = pace.drive(run_job(&store, &work, &pace)).await;
        if lane == Lane::Flush || store.reclaimer.counts_for_backoff(&work, result.is_ok()) {
            shared.record_job_result(&rt, &store, lane, result);
        }
        store.update_admission();
        shared.fit_table_memory();
        // A flush can create work for the compaction lane.
        shared.wake();
        drop(store);
        // In a large tree, installing a job's output and choosing the next job each take a while.
        pace.yield_if_due(|| shared.has_stalled_writers()).await;
    }
}
