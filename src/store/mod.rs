//! The storage engine of one shard: a log-structured merge tree (LSM tree) that one core owns.
//!
//! ```text
//!  write ──▶ WAL group (durable) ──▶ memtable ──flush──▶ L0 ──compaction──▶ sorted runs
//!               │ ack after sync        │                 │                   │
//!  read  ───────┴──────────────▶ memtable, frozen ones, L0 newest first, then one table per run
//! ```
//!
//! Invariants:
//! - A write is acknowledged, and becomes visible, only when its write-ahead log (WAL) group is on stable storage. No
//!   reader sees a row that a crash could undo.
//! - The highest version of a key wins wherever it is stored. The order of the memtables and levels only lets a lookup
//!   stop early, and the `late` bit of a row marks the cases in which it must not.
//! - Every table that the manifest lists is complete and synced. A WAL segment is released only after the manifest
//!   lists the tables that replace it.
//! - Large values are stored in blob files, and their tables hold references (`blob`).
//! - A file whose sync has failed is never synced again. After a failed sync of the WAL, the shard refuses writes and
//!   the node exits. After a failed append to the manifest, the whole state is written to a new manifest, and the node
//!   exits only if that fails too.
//!
//! A good reading order is this file, `write`, `memtable`, `wal`, `levels`, `merge`, the flush and compaction code,
//! `scan`, and then recovery and scrubbing. The file formats are in `format`.
//!
//! This module knows nothing of HTTP, other nodes or other shards. An `Rc<Store>` never leaves its core, so calls never
//! overlap across threads.

pub(crate) mod blob;
mod boundary;
mod cached_rows;
mod checkpoint;
pub(crate) mod compaction;
pub(crate) mod completions;
pub(crate) mod error;
pub(crate) mod feed;
pub mod format;
pub(crate) mod history;
pub(crate) mod key_order;
mod levels;
mod manifest;
pub mod memtable;
mod merge;
pub(crate) mod offline;
pub mod options;
mod paxos;
pub(crate) mod prefetch;
pub(crate) mod read;
pub(crate) mod recovery;
pub(crate) mod repair_state;
pub(crate) mod scan;
pub mod shared;
pub(crate) mod sizes;
pub(crate) mod space;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod wal;
pub(crate) mod warming;
mod write;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use self::blob::BlobDir;
use self::blob::live::{BlobStats, LiveBlobs};
use self::cached_rows::CachedRows;
use self::compaction::cleanup::Cleanup;
use self::compaction::ingestion::InstallQueue;
use self::compaction::manual::ManualCompaction;
use self::compaction::reclaim::Reclaimer;
use self::compaction::scheduler::Scheduler;
use self::feed::ChangeFeed;
use self::format::row_format::RowFormat;
use self::levels::Levels;
use self::manifest::Manifest;
use self::memtable::Memtable;
use self::memtable::spare_chunks::SpareChunks;
use self::options::Options;
use self::paxos::acceptor::Acceptor;
use self::paxos::promises::Promises;
use self::paxos::queued_rows::QueuedRows;
use self::recovery::gaps::Gaps;
use self::repair_state::RepairState;
use self::repair_state::file::RepairFile;
use self::shared::Shared;
use self::space::admission::Admission;
use self::space::disk_space::DiskSpace;
use self::table::Table;
use self::table::blobs::Blob;
use self::table::lookup::Part;
use self::wal::{Wal, WalStats};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::Partitioner;
use crate::base::history::windows::Windows;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::usage::Space;
use crate::store::history::History;
use crate::store::history::displaced::Keeper;

pub(crate) use self::table::cache::sizing::CacheGrowth;
pub(crate) use self::table::scan_buffers::ScanBuffers;

/// The LSM tree of one shard. One core owns it, so calls can overlap only as futures on that core.
pub struct Store {
    rt: Rt,
    options: Options,
    /// The shard's directory.
    dir: PathBuf,
    shared: Rc<Shared>,
    blob_dir: Rc<BlobDir>,
    wal: Rc<Wal>,
    /// The log of changes to the set of tables. Background jobs append to it, as do the closing of a gap and the
    /// upgrade of the row format.
    manifest: Manifest,
    admission: Admission,
    scheduler: Scheduler,
    state: RefCell<State>,
    cached_rows: CachedRows,
    applying: RefCell<write::ApplyingGroup>,
    /// While only a part of a record is in the memtable, the oldest version in that part.
    partial_record: Cell<Option<Version>>,
    pub(crate) acceptor: Acceptor,
    queued_rows: RefCell<QueuedRows>,
    pub(crate) feed: ChangeFeed,
    pub(crate) cleanup: Cleanup,
    pub(crate) manual_compaction: ManualCompaction,
    pub(crate) history: History,
    install_queue: InstallQueue,
    reclaimer: Reclaimer,
    repair_file: Rc<RepairFile>,
    next_table_id: Cell<u64>,
    counters: Counters,
    /// A task is waiting to unlink replaced tables that are still being read.
    has_unlink_task: Cell<bool>,
    /// True once the WAL and the manifest can be written. Until then neither the commit loop nor a background job runs.
    is_writable: Cell<bool>,
    /// The rows that the manifest allows.
    row_format: Cell<RowFormat>,
    /// The format that the queued writes need, if it is above `row_format`.
    queued_row_format: Cell<RowFormat>,
    /// The commit loop has ended.
    wal_ended: Cell<bool>,
    closing: Cell<bool>,
    /// True while the manifest edit that closes a gap is being written.
    is_closing_gap: Cell<bool>,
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
    /// True while rows of any version may still be installed beneath all others. Every new row is then `late`.
    is_ingesting: bool,
    /// The total number of WAL bytes that had been written when the active memtable was created.
    wal_bytes_before: u64,
    /// The key ranges that were lost to corruption.
    gaps: Gaps,
    /// Replaced tables that a reader may still hold.
    obsolete: Vec<Rc<Table>>,
    blobs: LiveBlobs,
    repair: RepairState,
    /// `None` if no key has history.
    windows: Option<Rc<Windows>>,
    keeper: Keeper,
}

#[derive(Default)]
struct Counters {
    flushes: Cell<u64>,
    compactions: Cell<u64>,
    flushed_bytes: Cell<u64>,
    compacted_bytes: Cell<u64>,
    /// The number of compaction plans that have failed their check.
    refused_plans: Cell<u64>,
    collections: Cell<u64>,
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

/// A lookup that needs a block or a blob which is not in memory. The caller should run `get_from_disk` in a task.
pub struct Miss(Missing);

enum Missing {
    Part(Rc<Table>, Part),
    /// A blob that is needed to order two rows of the same version.
    Blob(Blob),
    /// The value of the key's newest row, which has this version.
    Value(Blob, Version),
}

/// What the reference to a blob tells about a row.
#[derive(Clone, Copy)]
pub(crate) struct RowSummary {
    pub version: Version,
    pub value_bytes: usize,
    pub value_crc: u32,
}

impl Miss {
    /// Returns the length of the missing block, partition or blob. The value may turn out to be longer.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        match &self.0 {
            Missing::Part(table, part) => table.location(*part).bytes as usize,
            Missing::Blob(blob) | Missing::Value(blob, _) => blob.value_bytes(),
        }
    }

    /// Describes the key's newest row, if only its value is missing.
    pub(crate) fn summary(&self) -> Option<RowSummary> {
        let Missing::Value(blob, version) = &self.0 else {
            return None;
        };
        let (value_bytes, value_crc) = blob.reference.fingerprint();
        Some(RowSummary { version: *version, value_bytes, value_crc })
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

/// Counters and gauges of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub flushes: u64,
    pub compactions: u64,
    pub(crate) wal: WalStats,
    pub l0_files: u64,
    pub tables: u64,
    /// The length of all tables and blob files.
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
    /// The number of key ranges that cannot be read: those lost to corruption, and the tables that a scrub has kept
    /// although the disk refuses to read them.
    pub gaps: u64,
}

impl Store {
    pub(crate) fn partitioner(&self) -> Partitioner {
        self.shared.partitioner()
    }

    /// Returns the size and free space of the shard's file system, or `None` if they are unknown.
    #[must_use]
    pub(crate) fn disk_space(&self) -> Option<Space> {
        self.rt.space(&self.dir)
    }

    /// Returns an upper bound on the versions of all rows and the ballots of all promises in this shard.
    #[must_use]
    pub(crate) fn newest_version(&self) -> Version {
        self.state.borrow().max_version().max(self.acceptor.highest_ballot())
    }

    /// Like [`Store::newest_version`], for one key. It needs no disk, and is exact for a key that was written lately.
    pub(crate) fn newest_version_of(&self, key: &[u8]) -> Version {
        let state = self.state.borrow();
        let in_memtable = state.active.borrow().get(key).map_or(Version::ZERO, |stored| stored.entry.version);
        in_memtable.max(state.sealed_max).max(self.acceptor.highest_ballot_of(key))
    }

    /// Returns true if the shard may hold intents or transaction records. Once true, it stays so.
    pub(crate) fn has_transactions(&self) -> bool {
        self.row_format.get() >= RowFormat::Transactions
    }

    /// Returns true if the shard may hold receipts. Once true, it stays so.
    pub(crate) fn has_receipts(&self) -> bool {
        self.row_format.get() == RowFormat::Receipts
    }

    /// Handles a fatal error. The shard refuses further writes and notifies the core, which ends the process.
    fn fail(&self, why: &str) {
        self.closing.set(true);
        self.wal.close();
        self.shared.fail(format!("shard {}: {why}", self.options.shard));
    }

    #[must_use]
    pub fn stats(&self) -> Stats {
        let state = self.state.borrow();
        let totals = state.levels.totals();
        let unreadable_tables = state.levels.tables().filter(|table| table.is_unreadable()).count();
        let mut stats = Stats {
            flushes: self.counters.flushes.get(),
            compactions: self.counters.compactions.get(),
            unlink_failures: self.counters.unlink_failures.get(),
            wal: self.wal.stats(),
            memtable_bytes: state.memtable_bytes(),
            frozen_memtables: state.frozen.len() as u64,
            log_queue_bytes: self.wal.queued_bytes() as u64,
            full: self.wal.is_rejecting_puts(),
            gaps: (state.gaps.iter().count() + unreadable_tables) as u64,
            room: self.admission.space_state(),
            l0_files: state.levels.level(0).len() as u64,
            index_bytes: state.levels.memory_bytes(),
            tables: totals.tables,
            table_bytes: totals.bytes + self.blob_stats().bytes,
            tombstones: totals.tombstones,
        };
        for memtable in state.memtables() {
            stats.tombstones += memtable.borrow().tombstones();
        }
        stats
    }

    /// Estimates which share of the tables and their blobs has keys up to `key`. Returns `None` if the tables say
    /// little about the shard, because most of it is in memory.
    pub(crate) fn share_of_tables_up_to(&self, key: &[u8]) -> Option<f64> {
        let state = self.state.borrow();
        let mut all = 0.0;
        let mut after = 0.0;
        for table in state.levels.tables() {
            let bytes = (table.meta().bytes + table.blob_bytes()) as f64;
            all += bytes;
            after += bytes * table.bytes_after(key) as f64 / table.bytes_after(&[]).max(1) as f64;
        }
        (all > state.memtable_bytes() as f64).then(|| 1.0 - after / all)
    }

    /// Estimates the bytes of tables that a scan reads after `key`, if it needs no timestamp below `since`.
    pub(crate) fn table_bytes_after(&self, key: Option<&[u8]>, since: u64) -> u64 {
        let levels = self.levels();
        let tables = levels.tables().filter(|table| table.meta().max_version.hlc >= since);
        tables.map(|table| table.bytes_after(key.unwrap_or_default())).sum()
    }

    /// Counts the values and tombstones, once for each table or memtable that holds them.
    pub(crate) fn stored_rows(&self) -> u64 {
        let state = self.state.borrow();
        let in_tables = state.levels.totals().entries;
        let in_memtables: u64 = state.memtables().map(|memtable| memtable.borrow().entries()).sum();
        in_tables + in_memtables
    }

    pub(crate) fn blob_stats(&self) -> BlobStats {
        self.state.borrow().blobs.stats(self.counters.collections.get())
    }

    /// Freezes the active memtable and waits until everything frozen is in tables. For tests and tools.
    pub async fn flush(&self) {
        self.freeze();
        self.scheduler.wait_until(|| self.closing.get() || self.state.borrow().frozen.is_empty()).await;
    }

    /// Finishes queued writes, seals the WAL and ends background work. Idempotent.
    pub async fn close(&self) {
        self.closing.set(true);
        self.wal.close();
        self.scheduler
            .wait_until(|| {
                let ended = self.wal_ended.get() || !self.is_writable.get();
                ended && !self.scheduler.has_running_jobs()
            })
            .await;
        self.shared.cache().erase_shard(self.options.shard);
        self.cached_rows.clear();
        self.history.log_space_loss(self);
        // If this fails, the next start finds a shorter history.
        self.history.save(self).await.ok();
        self.save_repair_state();
        self.repair_file.wait_until_idle().await;
        // The next start needs disk space, whatever other programs write until then.
        self.admission.reserve.wait_until_idle().await;
        self.replenish_reserve().await;
    }
}

impl State {
    /// Returns all memtables, newest first.
    fn memtables(&self) -> impl Iterator<Item = &Rc<RefCell<Memtable>>> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev())
    }

    fn memtable_bytes(&self) -> u64 {
        self.memtables().map(|memtable| memtable.borrow().bytes()).sum()
    }

    /// Applies a row or a Paxos promise from the WAL group `seq`.
    #[inline]
    fn insert(&mut self, row: Row<'_>, seq: u64, promises: &mut Promises) {
        if row.entry.is_promise() {
            return promises.record(row.key, row.entry.version);
        }
        promises.on_row_stored(row.key, row.entry.version);
        debug_assert!(seq >= self.active.borrow().last_seq(), "WAL groups are applied in order");
        self.repair.on_row(row.entry.version, seq);
        let late =
            row.entry.version <= self.sealed_max || self.is_ingesting && !bugs::is_active(Bug::WriteHidesIngestedRow);
        if self.windows.is_some() {
            self.insert_with_history(row, late, seq);
        } else {
            self.active.borrow_mut().insert(row.key, row.entry, late, seq);
        }
    }

    /// Inserts a row, and keeps the one that loses if its key has history.
    #[inline(never)]
    fn insert_with_history(&mut self, row: Row<'_>, late: bool, seq: u64) {
        let mut active = self.active.borrow_mut();
        let kept = active.displaced_or_create();
        active.insert_with(row.key, row.entry, (late, seq), |existing, is_replaced| {
            let (entry, successor) = if is_replaced { (existing, row.entry) } else { (row.entry, existing) };
            if let Some(windows) = self.windows.as_ref().filter(|windows| windows.has_history(row.key))
                && (is_replaced || !bugs::is_active(Bug::LateRowNotKept))
            {
                let displaced = (Row { entry, ..row }, is_replaced);
                self.keeper.on_displaced(&mut kept.borrow_mut(), windows, displaced, successor);
            }
        });
    }

    /// Queues the active memtable for its flush. Called only between WAL groups, so that a group is never split over
    /// two memtables and `flushed_seq` is exact.
    fn freeze(&mut self, spares: &Rc<SpareChunks>) {
        if self.active.borrow().is_empty() {
            return;
        }
        let full = std::mem::replace(&mut self.active, Rc::new(RefCell::new(Memtable::with_spares(spares))));
        debug_assert!(
            self.frozen.back().is_none_or(|older| older.borrow().last_seq() < full.borrow().last_seq()),
            "a WAL group is never split over two memtables"
        );
        self.sealed_max = self.sealed_max.max(full.borrow().max_version());
        self.frozen.push_back(full);
    }
}
