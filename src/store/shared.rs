//! The resources that the shards of one core share: the queue of write completions, the block cache, and the tasks that
//! run background jobs.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use super::background::{JobError, Lane, Work};
use super::cache::Cache;
use super::completions::Completions;
use super::format::compress::Compression;
use super::options::Options;
use super::pace::Pace;
use super::{Store, room};
use crate::base::bell::Bell;
use crate::base::limits::{CACHE_BYTES_MIN, WAL_QUEUE_BYTES_MAX};
use crate::base::slices::Slices;
use crate::rt::Rt;
use crate::rt::usage::Space;

/// The interval at which shards are checked for work that becomes due with time.
const REVIEW_PAUSE: Duration = Duration::from_secs(10);
/// The interval at which shards are checked for old memtables that never fill up.
const SETTLE_PAUSE: Duration = Duration::from_secs(3600);

/// The resources that the shards of one core share. Each core creates one before it opens its shards.
pub struct Shared {
    completions: Completions,
    cache: Rc<Cache>,
    /// The configured capacity of the block cache.
    cache_bytes: u64,
    /// The memory budget for the block cache together with the indexes and Bloom filters of all tables.
    table_bytes: Cell<u64>,
    /// True once the operator has been warned that indexes and filters exceed their memory budget.
    is_cramped: Cell<bool>,
    compression: Cell<Compression>,
    queue_bytes_max: Cell<usize>,
    /// For each lane, a notification that a shard may have work.
    work: [Bell; Lane::ALL.len()],
    /// For each lane, the shard that got the last job.
    served: [Cell<u16>; Lane::ALL.len()],
    stores: RefCell<Vec<Weak<Store>>>,
    job_failures: Cell<u64>,
    clock_is_right: Cell<bool>,
    /// Only tombstones older than this time may be purged.
    purge_limit_ms: Cell<u64>,
    /// The number of shards on the disk, including those of other cores. It is 0 until `divide_disk` is called.
    disk_parts: Cell<u16>,
    log: Rc<dyn Fn(&str)>,
}

/// A job that could run next: its urgency, its round-robin rank among equally urgent jobs, its shard and the work.
type Candidate = (f64, (bool, Reverse<u16>), Rc<Store>, Work);

impl Shared {
    /// Creates the shared state of a core, and starts its background tasks. `cache_bytes` is the capacity of the core's
    /// block cache. `log` receives messages about background work for the operator.
    #[must_use]
    pub fn new(rt: &Rt, cache_bytes: u64, log: Rc<dyn Fn(&str)>) -> Rc<Shared> {
        let shared = Rc::new(Shared {
            completions: Completions::default(),
            cache: Rc::new(Cache::new(cache_bytes)),
            cache_bytes,
            table_bytes: Cell::new(u64::MAX),
            is_cramped: Cell::new(false),
            compression: Cell::default(),
            queue_bytes_max: Cell::new(WAL_QUEUE_BYTES_MAX.min(rt.room().size() as usize / 8)),
            work: Default::default(),
            served: Default::default(),
            stores: RefCell::default(),
            job_failures: Cell::new(0),
            clock_is_right: Cell::new(true),
            purge_limit_ms: Cell::new(u64::MAX),
            disk_parts: Cell::new(0),
            log,
        });
        for lane in Lane::ALL {
            rt.spawn(run_jobs(rt.clone(), Rc::clone(&shared), lane));
        }
        rt.spawn(review(rt.clone(), Rc::downgrade(&shared)));
        shared
    }

    /// Raises the WAL queue limit of shards that are opened from now on to the memory budget of requests. This is safe
    /// because their writes have reserved memory from that budget, or are small.
    pub fn queue_requests(&self, rt: &Rt) {
        self.queue_bytes_max.set(rt.room().size() as usize);
    }

    /// Returns the WAL queue limit for a store that is opened now.
    pub(crate) fn queue_bytes_max(&self) -> usize {
        self.queue_bytes_max.get()
    }

    /// Limits the memory of the block cache together with the indexes and filters of all tables. Indexes and filters
    /// take what they need, and the cache gets the rest.
    pub fn limit_tables(&self, bytes: u64) {
        self.table_bytes.set(bytes);
    }

    /// Sets the compression of new tables in the deeper levels, which is initially off. Existing tables stay as they
    /// are until a compaction rewrites them.
    pub fn compress_tables(&self, compression: Compression) {
        self.compression.set(compression);
    }

    pub(crate) fn compression(&self) -> Compression {
        self.compression.get()
    }

    /// Resizes the block cache to the memory that indexes and filters leave. Called when the set of tables changes.
    fn fit_cache(&self) {
        let stores = self.stores.borrow();
        let stores = stores.iter().filter_map(Weak::upgrade);
        let pinned: u64 = stores.map(|store| store.levels().memory_bytes()).sum();
        let whole = self.table_bytes.get();
        let left = whole.saturating_sub(pinned);
        let bytes = left.max(CACHE_BYTES_MIN).min(self.cache_bytes);
        self.cache.resize(bytes);
        if pinned > whole && !self.is_cramped.replace(true) {
            (self.log)(&format!(
                "indexes and filters of tables take {} MiB on this core, but its share of MEMORY_LIMIT for them and \
                 the block cache is {} MiB: raise the limit",
                pinned >> 20,
                whole >> 20
            ));
        }
    }

    /// Returns the queue of write outcomes and fatal errors of all shards of this core.
    #[must_use]
    pub fn completions(&self) -> &Completions {
        &self.completions
    }

    /// Returns the numbers of hits and misses of the block cache.
    #[must_use]
    pub fn cache_stats(&self) -> (u64, u64) {
        self.cache.stats()
    }

    /// Bytes of blocks in the cache.
    #[must_use]
    pub fn cache_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Returns the number of flushes and compactions that failed and were postponed.
    #[must_use]
    pub fn job_failures(&self) -> u64 {
        self.job_failures.get()
    }

    /// Sets the number of shards on the disk, including those of other cores. Must be called before any shard is
    /// opened.
    ///
    /// Each shard budgets with its share of the free space, and keeps a reserve file. Without this call, a shard
    /// budgets with all free space and keeps no reserve.
    pub fn divide_disk(&self, parts: u16) {
        self.disk_parts.set(parts);
    }

    pub(crate) fn disk_parts(&self) -> u64 {
        self.disk_parts.get().max(1).into()
    }

    /// The length of the reserve that a shard with these settings keeps.
    pub(crate) fn reserve_bytes(&self, options: &Options, disk: Option<Space>) -> u64 {
        match self.disk_parts.get() {
            0 => 0,
            parts => room::reserve_bytes(options, disk, parts.into()),
        }
    }

    /// Sets whether the wall clock can be trusted, which is initially the case. While it cannot, no tombstone is
    /// purged, because a clock that is weeks ahead would purge tombstones that absent members still lack.
    pub fn trust_clock(&self, right: bool) {
        self.clock_is_right.set(right);
    }

    pub(crate) fn clock_is_right(&self) -> bool {
        self.clock_is_right.get()
    }

    /// Allows only tombstones older than this time to be purged, because other replicas may lack later ones. Without
    /// this call, `GC_GRACE` alone decides.
    pub(crate) fn limit_purging(&self, before_ms: u64) {
        self.purge_limit_ms.set(before_ms);
    }

    pub(crate) fn purge_limit_ms(&self) -> u64 {
        self.purge_limit_ms.get()
    }

    /// Starts cleanup in all open shards: the removal of the rows of these slices, which are no longer read or written
    /// on this node.
    pub fn give_up(&self, slices: &Slices) {
        let stores = self.stores.borrow().clone();
        stores
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|store| store.give_up(slices));
    }

    /// The log that the operator reads.
    pub(crate) fn log(&self) -> Rc<dyn Fn(&str)> {
        Rc::clone(&self.log)
    }

    pub(crate) fn cache(&self) -> &Rc<Cache> {
        &self.cache
    }

    /// Wakes the task of each lane, because a shard may have work for it.
    pub(crate) fn wake(&self) {
        for bell in &self.work {
            bell.ring();
        }
    }

    /// Registers an opened store, so that its background work is scheduled.
    pub(crate) fn add(&self, store: &Rc<Store>) {
        let queue_bytes_max = self.queue_bytes_max.get();
        store.wal.set_queue_bytes_max(queue_bytes_max);
        self.stores.borrow_mut().push(Rc::downgrade(store));
        self.fit_cache();
        self.wake();
    }

    /// Returns true if writes to any shard of this core wait for background work. All shards share the lanes, so the
    /// running job delays those writes even if it belongs to another shard.
    pub(crate) fn makes_writers_wait(&self) -> bool {
        let stores = self.stores.borrow();
        let mut stores = stores.iter().filter_map(Weak::upgrade);
        stores.any(|store| store.wal.holds_back())
    }

    pub(crate) fn fail(&self, why: String) {
        self.completions.fail(why);
    }

    async fn wait_for_job(&self, lane: Lane) -> (Rc<Store>, Work) {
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
    fn next_job(&self, lane: Lane) -> Option<(Rc<Store>, Work)> {
        let mut stores = self.stores.borrow_mut();
        stores.retain(|store| store.strong_count() > 0);
        let last = self.served[lane as usize].get();
        let jobs = stores.iter().filter_map(Weak::upgrade).filter_map(|store| {
            let (urgency, work) = store.next_work(lane)?;
            let shard = store.options.shard;
            let turn = (shard > last, Reverse(shard));
            Some((urgency, turn, store, work))
        });
        let order = |a: &Candidate, b: &Candidate| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1));
        let (_, _, store, work) = jobs.max_by(order)?;
        self.served[lane as usize].set(store.options.shard);
        Some((store, work))
    }

    /// Updates the lane's backoff with the result of a job, and logs a new kind of failure or a recovery.
    fn note(self: &Rc<Self>, rt: &Rt, store: &Store, lane: Lane, ended: Result<(), JobError>) {
        // The message, and the key by which repetitions are recognised. The message cannot be that key, because each
        // attempt names a different new file.
        let failure = match ended {
            // The shard is closing or has failed, which is reported elsewhere.
            Err(JobError::Closing | JobError::Manifest(_)) => return,
            // The result of the immediate retry is recorded instead.
            Err(JobError::Again) => return,
            Ok(()) => None,
            Err(JobError::Disk(error) | JobError::Release(error)) => {
                Some((error.to_string(), error.kind().to_string()))
            }
            Err(JobError::Damaged(why)) if lane == Lane::Flush => Some((why, "damaged".to_owned())),
            Err(JobError::Damaged(why)) => Some((why.clone(), why)),
        };
        let (shard, what) = (store.options.shard, lane.name());
        let mut rest = store.rests[lane as usize].borrow_mut();
        let Some((why, reason)) = failure else {
            if rest.end() {
                (self.log)(&format!("shard {shard}: {what} works again"));
            }
            return;
        };
        self.job_failures.update(|count| count + 1);
        let (pause, is_news) = rest.fail(rt.now(), &reason, lane.rest_max());
        if is_news {
            (self.log)(&format!(
                "shard {shard}: {what} failed and will be retried: {why}"
            ));
        }
        let (shared, timer) = (Rc::downgrade(self), rt.clone());
        rt.spawn(async move {
            timer.sleep(pause).await;
            if let Some(shared) = shared.upgrade() {
                shared.wake();
            }
        });
    }
}

/// Periodically does the maintenance that becomes due with time instead of being triggered by writes.
async fn review(rt: Rt, shared: Weak<Shared>) {
    let mut settled = rt.now();
    loop {
        rt.sleep(REVIEW_PAUSE).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let has_time_passed = rt.now() - settled >= SETTLE_PAUSE;
        let stores = shared.stores.borrow().clone();
        for store in stores.iter().filter_map(Weak::upgrade) {
            store.regulate();
            store.tell_room();
            store.freeze_deletions();
            store.shrink_if_idle().await;
            store.make_reserve().await;
            if has_time_passed {
                store.freeze_settled();
            }
        }
        if has_time_passed {
            settled = rt.now();
        }
        // There may be new jobs: values may have expired, tombstones may be old enough to purge, and a failed
        // read-ahead whose error was never consumed may have made a table suspect.
        shared.wake();
    }
}

/// Runs the jobs of one lane of a core, one after the other. Each job works in short time quanta (see `Pace`), so that
/// a lane takes at most about half of the core unless writers are waiting for it.
async fn run_jobs(rt: Rt, shared: Rc<Shared>, lane: Lane) {
    let pace = Pace::new(&rt);
    loop {
        let (store, work) = shared.wait_for_job(lane).await;
        let ended = pace.drive(store.perform(&work, &pace)).await;
        shared.note(&rt, &store, lane, ended);
        store.regulate();
        shared.fit_cache();
        // A flush can create work for the compaction lane.
        shared.wake();
    }
}
