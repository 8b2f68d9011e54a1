//! The storage engine of one shard: a log-structured merge tree (LSM tree) that one core owns.
//!
//! ```text
//!  write ──▶ WAL group (durable) ──▶ memtable ──flush──▶ L0 ──compaction──▶ L1 … L4
//!               │ ack after sync        │                 │                   │
//!  read  ───────┴──────────────▶ memtable, frozen ones, L0 newest first, then one table per level
//! ```
//!
//! Invariants:
//! - A write is acknowledged, and becomes visible, only when its write-ahead log (WAL) group is on stable storage. No
//!   reader sees a row that a crash could undo.
//! - The highest version of a key wins wherever it is stored. The order of the memtables and levels only lets a lookup
//!   stop early, and the `late` bit of a row marks the cases in which it must not.
//! - Every table that the manifest lists is complete and synced. A WAL segment is released only after the manifest
//!   lists the tables that replace it.
//! - A failed sync of the WAL or the manifest is never retried. The shard refuses writes, and the node exits.
//!
//! A good reading order is this file, `memtable`, `wal`, `levels`, `merge`, the flush and compaction code, `scan`, and
//! then recovery and scrubbing. The file formats are in `format`.
//!
//! This module knows nothing of HTTP, other nodes or other shards. An `Rc<Store>` never leaves its core, so calls never
//! overlap across threads.

mod checkpoint;
pub(crate) mod compaction;
pub mod completions;
pub mod error;
pub(crate) mod feed;
pub mod format;
mod levels;
mod manifest;
pub mod memtable;
mod merge;
pub mod offline;
pub mod options;
mod paxos;
mod read;
pub mod recovery;
mod released;
mod scan;
pub mod shared;
pub mod space;
mod table;
#[cfg(test)]
mod tests;
pub mod wal;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use self::compaction::backoff::Backoff;
use self::compaction::scheduler::Lane;
use self::compaction::tombstone_flush::IdleDetector;
use self::completions::{Completion, WriteFailure};
use self::feed::Feed;
use self::format::record::Ops;
use self::format::table::BlockHandle;
use self::levels::Levels;
use self::manifest::Manifest;
use self::memtable::Memtable;
use self::options::Options;
use self::paxos::promises::Promises;
use self::recovery::gaps::Gaps;
use self::shared::Shared;
use self::space::disk_space::DiskSpace;
use self::space::reserve::Reserve;
use self::space::throttle::Throttle;
use self::table::Table;
use self::wal::{Group, Wal, WalStats};
use crate::base::notify::Notify;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::rt::Rt;

#[doc(hidden)]
pub use self::released::*;

/// The LSM tree of one shard. One core owns it, so calls can overlap only as futures on that core.
pub struct Store {
    rt: Rt,
    options: Options,
    /// The shard's directory.
    dir: PathBuf,
    shared: Rc<Shared>,
    wal: Rc<Wal>,
    /// The log of changes to the set of tables. Background jobs append to it, as do the closing of a gap and the
    /// upgrade to the format with row metadata.
    manifest: Manifest,
    reserve: Rc<Reserve>,
    /// The latest classification of the shard's free disk space.
    space_state: Cell<DiskSpace>,
    /// The disk space state that was last reported in the operator's log.
    logged_space_state: Cell<DiskSpace>,
    /// The number of bytes that the running compaction has yet to write.
    compaction_pending_bytes: Cell<u64>,
    throttle: Cell<Throttle>,
    /// The time of the last check of the free disk space, and the number of WAL bytes written by then.
    last_space_check: Cell<(Instant, u64)>,
    state: RefCell<State>,
    /// The change feed, or `None` while it has no subscribers.
    feed: RefCell<Option<Feed>>,
    /// The state of the running cleanup, or `None` if no rows are to be removed.
    cleanup: RefCell<Option<compaction::cleanup::Cleanup>>,
    next_table_id: Cell<u64>,
    counters: Counters,
    /// The number of background jobs running.
    jobs: Cell<u32>,
    /// The retry backoff of each lane of background jobs.
    backoffs: [RefCell<Backoff>; Lane::ALL.len()],
    idle_detector: RefCell<IdleDetector>,
    /// Set after the WAL has shrunk: the segments up to this group are to be released when no frozen memtable is left.
    release_due: Cell<Option<u64>>,
    /// The last flush failed because the disk was full, returned an error or damaged the new table.
    flush_is_blocked: Cell<bool>,
    /// A task is waiting to unlink replaced tables that are still being read.
    has_unlink_task: Cell<bool>,
    /// True once the WAL and the manifest can be written. Until then neither the commit loop nor a background job runs.
    is_writable: Cell<bool>,
    /// True if the manifest has the format that allows rows with metadata.
    has_row_meta: Cell<bool>,
    /// The commit loop has ended.
    wal_ended: Cell<bool>,
    closing: Cell<bool>,
    /// Notified when a background job or the commit loop ends.
    task_ended: Notify,
}

/// The state that readers see. Every change is made without an await point, so readers never see part of one.
pub(crate) struct State {
    /// The memtable that receives writes.
    active: Rc<RefCell<Memtable>>,
    /// The memtables that wait for their flush, oldest first.
    frozen: VecDeque<Rc<RefCell<Memtable>>>,
    levels: Rc<Levels>,
    /// The highest version in any frozen memtable or table. A row that is not newer than this is flagged as `late`.
    sealed_max: Version,
    /// The total number of WAL bytes that had been written when the active memtable was created.
    wal_bytes_before: u64,
    /// The key ranges that were lost to corruption.
    gaps: Gaps,
    /// The Paxos promises. They have their own `RefCell`, because they are queried and updated during lookups.
    promises: RefCell<Promises>,
    /// Replaced tables that a reader may still hold.
    obsolete: Vec<Rc<Table>>,
}

#[derive(Default)]
struct Counters {
    flushes: Cell<u64>,
    compactions: Cell<u64>,
    unlink_failures: Cell<u64>,
}

/// With this many frozen memtables, the commit loop waits for a flush. Writers thus slow down before anything fails.
const FROZEN_MAX: usize = 3;

/// A summary of the recovery of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Opened {
    pub tables: u64,
    pub tables_time: Duration,
    pub wal_entries: u64,
    pub wal_time: Duration,
    /// True if an unfinished write at the end of the WAL was dropped. It contained no acknowledged record.
    pub torn_tail: bool,
    /// The highest version on disk. The core's clock must start above it.
    pub max_version: Version,
}

/// The reason why a shard cannot be opened, in which case the node refuses to start.
///
/// The text names the file and the offset. The second field is the kind of the I/O error, after which the data may be
/// intact, or `None` if the data is corrupt.
#[derive(Debug)]
pub struct OpenError(pub String, pub Option<io::ErrorKind>);

/// A lookup that needs a block which is not in memory. The caller should run `get_from_disk` in a task.
pub struct Miss {
    table: Rc<Table>,
    block: BlockHandle,
}

impl Miss {
    /// Returns the length of the missing block, which is at least the length of the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.block.bytes as usize
    }
}

/// The reason why a write was not accepted. Nothing was written anywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRejected {
    /// The queues are full, or flushing is behind. The response is 503, and the client may retry soon.
    Busy,
    /// The disk is full. The response is 507.
    Full,
    /// The WAL has failed, or the store is closing. The response is 503, and the node is about to exit.
    Closed,
}

/// A read that failed because of corrupt data or an I/O error. It must never be reported as "not found".
#[derive(Debug)]
pub struct ReadError {
    /// The path of the file, relative to the data directory.
    pub file: String,
    pub why: String,
    /// For a scan, the last key that may be unreadable. The next page may start after this key.
    pub upto: Option<Box<[u8]>>,
}

/// The result of a lookup in memory.
pub enum Lookup<R> {
    /// The lookup was answered from memory.
    Answer(R),
    /// A block must be read first.
    Disk(Miss),
}

/// One page of a scan.
#[derive(Debug, Default)]
pub struct Page {
    /// The rows in key order. Tombstones are included only on request.
    pub rows: Rows,
    /// The key strictly after which the scan continues, or `None` if the range is exhausted.
    pub resume: Option<Box<[u8]>>,
}

/// The key range and the options of one page of a scan. A bound of `None` is open.
#[derive(Clone, Debug, Default)]
pub struct ScanRange {
    /// First key, inclusive.
    pub from: Option<Box<[u8]>>,
    /// If set, only greater keys are returned. This is the `resume` key of an earlier page.
    pub after: Option<Box<[u8]>>,
    /// Last key, inclusive.
    pub to: Option<Box<[u8]>>,
    /// Whether tombstones are returned as rows.
    pub dead: bool,
    /// Restricts the scan to the keys of these slices of the ring. `None` selects all keys.
    pub slices: Option<Box<Slices>>,
    /// Marks a background scan of the whole shard. Such a scan bypasses the block cache, so that it does not evict what
    /// clients read, and can continue past corrupt blocks (see `ReadError::upto`).
    pub apart: bool,
    /// If true, gaps are skipped without an error. The scan returns the rows that survive, which may be incomplete.
    pub remains: bool,
}

/// Counters and gauges of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub flushes: u64,
    pub compactions: u64,
    pub wal: WalStats,
    pub l0_files: u64,
    pub tables: u64,
    pub table_bytes: u64,
    /// The number of tombstones in tables and memtables. A key may have one in each of them.
    pub tombstones: u64,
    /// The bytes of indexes and Bloom filters that are held in memory.
    pub index_bytes: u64,
    pub memtable_bytes: u64,
    pub frozen_memtables: u64,
    /// The bytes of records that wait to be written to the WAL.
    pub log_queue_bytes: u64,
    /// Puts are refused, or will be soon, because the disk is full or fails.
    pub full: bool,
    /// The classification of the free disk space.
    pub room: DiskSpace,
    /// The number of replaced files that could not be unlinked. The next start removes them.
    pub unlink_failures: u64,
    /// The number of key ranges that were lost to corruption and cannot be read.
    pub gaps: u64,
}

impl Store {
    /// Returns true if the WAL queue is more than half full. The other half is meant for the clients of this node.
    #[must_use]
    pub fn is_queue_half_full(&self) -> bool {
        self.wal.is_queue_half_full()
    }

    /// Makes the writes of a durable WAL group visible, and then acknowledges them. Called for each group, in order.
    fn apply_group(&self, group: &Group<'_>) {
        let mut state = self.state.borrow_mut();
        for row in Ops::new(group.body) {
            let row = row.expect("the body was encoded by this process");
            state.insert(row, group.seq);
        }
        if let Some(feed) = &mut *self.feed.borrow_mut() {
            Ops::new(group.body)
                .flatten()
                .for_each(|row| feed.push(row));
        }
        let memtable_is_full = state.active.borrow().bytes() >= self.options.memtable_bytes;
        let wal_bytes = self.wal.stats().bytes;
        let wal_is_long = wal_bytes - state.wal_bytes_before >= self.options.wal_flush_threshold();
        drop(state);
        if memtable_is_full || wal_is_long {
            self.freeze();
        }
        self.check_space_if_due();
        for ticket in group.tickets {
            self.shared.completions().push(Completion {
                ticket: *ticket,
                result: Ok(()),
            });
        }
    }

    /// Queues the active memtable for its flush, and then updates write admission.
    fn freeze(&self) {
        self.queue_flush();
        self.update_admission();
    }

    /// Freezes the active memtable, unless it is empty, and wakes the background lanes.
    fn queue_flush(&self) {
        let mut state = self.state.borrow_mut();
        let wal_bytes = self.wal.stats().bytes;
        let filled = wal_bytes - std::mem::replace(&mut state.wal_bytes_before, wal_bytes);
        if !state.active.borrow().is_empty() {
            self.update_throttle(|throttle| throttle.record_memtable(filled));
        }
        state.freeze();
        drop(state);
        self.idle_detector.borrow_mut().on_new_memtable();
        self.shared.wake();
    }

    /// Runs the commit loop of this shard until `close` is called or the WAL fails.
    async fn run_commit_loop(self: Rc<Self>) {
        let apply = |group: Group<'_>| self.apply_group(&group);
        let failed = |tickets: &[u64], error: &io::Error| {
            let why = match error.kind() {
                io::ErrorKind::StorageFull => WriteFailure::Full,
                _ => WriteFailure::Unknown,
            };
            if why == WriteFailure::Full {
                self.update_admission();
            }
            for ticket in tickets {
                self.shared.completions().push(Completion {
                    ticket: *ticket,
                    result: Err(why),
                });
            }
        };
        let ended = Rc::clone(&self.wal).run(apply, failed).await;
        self.wal_ended.set(true);
        self.task_ended.notify();
        if let Err(error) = ended {
            self.fail(&format!("write-ahead log: {error}"));
        }
    }

    /// Handles a fatal error. The shard refuses further writes and notifies the core, which ends the process.
    fn fail(&self, why: &str) {
        self.closing.set(true);
        self.wal.close();
        self.shared
            .fail(format!("shard {}: {why}", self.options.shard));
    }

    #[must_use]
    pub fn stats(&self) -> Stats {
        let state = self.state.borrow();
        let mut stats = Stats {
            flushes: self.counters.flushes.get(),
            compactions: self.counters.compactions.get(),
            unlink_failures: self.counters.unlink_failures.get(),
            wal: self.wal.stats(),
            memtable_bytes: state
                .memtables()
                .map(|memtable| memtable.borrow().bytes())
                .sum(),
            frozen_memtables: state.frozen.len() as u64,
            log_queue_bytes: self.wal.queued_bytes() as u64,
            full: self.wal.is_rejecting_puts(),
            gaps: state.gaps.iter().count() as u64,
            room: self.space_state.get(),
            l0_files: state.levels.level(0).len() as u64,
            index_bytes: state.levels.memory_bytes(),
            ..Stats::default()
        };
        for (_, table) in state.levels.with_levels() {
            stats.tables += 1;
            stats.table_bytes += table.meta().bytes;
            stats.tombstones += table.meta().tombstones;
        }
        for memtable in state.memtables() {
            stats.tombstones += memtable.borrow().tombstones();
        }
        stats
    }

    /// Freezes the active memtable and waits until everything frozen is in tables. For tests and tools.
    pub async fn flush(&self) {
        self.freeze();
        self.wait_until(|| self.closing.get() || self.state.borrow().frozen.is_empty())
            .await;
    }

    /// Finishes queued writes, seals the WAL and ends background work. Idempotent.
    pub async fn close(&self) {
        self.closing.set(true);
        self.wal.close();
        self.wait_until(|| {
            let ended = self.wal_ended.get() || !self.is_writable.get();
            ended && self.jobs.get() == 0
        })
        .await;
        // The next start needs disk space, whatever other programs write until then.
        self.reserve.wait_until_idle().await;
        self.replenish_reserve().await;
    }

    /// Waits until `done` returns true; it is called again whenever a job or the commit loop ends.
    async fn wait_until(&self, done: impl Fn() -> bool) {
        poll_fn(|cx| {
            if done() {
                return Poll::Ready(());
            }
            self.task_ended.register(cx);
            Poll::Pending
        })
        .await;
    }
}

impl State {
    /// Returns all memtables, newest first.
    fn memtables(&self) -> impl Iterator<Item = &Rc<RefCell<Memtable>>> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev())
    }

    /// Applies a row or a Paxos promise from the WAL group `seq`.
    fn insert(&mut self, row: Row<'_>, seq: u64) {
        if row.entry.is_promise() {
            return self.promises.get_mut().record(row.key, row.entry.version);
        }
        self.promises
            .get_mut()
            .on_row_stored(row.key, row.entry.version);
        let late = row.entry.version <= self.sealed_max;
        let mut active = self.active.borrow_mut();
        active.insert(row.key, row.entry, late, seq);
    }

    /// Queues the active memtable for its flush. Called only between WAL groups, so that a group is never split over
    /// two memtables and `flushed_seq` is exact.
    fn freeze(&mut self) {
        if self.active.borrow().is_empty() {
            return;
        }
        let full = std::mem::replace(&mut self.active, Rc::new(RefCell::new(Memtable::default())));
        self.sealed_max = self.sealed_max.max(full.borrow().max_version());
        self.frozen.push_back(full);
    }
}
