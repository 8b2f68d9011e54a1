//! One LSM tree: the data of one shard, owned by one core.
//!
//! ```text
//!  write ──▶ WAL group (durable) ──▶ memtable ──flush──▶ L0 ──compaction──▶ L1 … L4
//!               │ ack after sync        │                 │                   │
//!  read  ───────┴──────────────▶ memtable, frozen ones, L0 newest first, then one table per level
//! ```
//!
//! Invariants
//! * A write is answered, and becomes visible, only once its WAL group is on stable storage; no reader sees
//!   what a crash may take back.
//! * The largest version of a key wins wherever it lies: memtable order and level order are only shortcuts,
//!   and the `late` bit of a record says when the shortcut may not be taken.
//! * A table file in the manifest is complete and synced; a WAL segment goes only after the tables that
//!   replace it are in the manifest.
//! * A failed WAL or manifest sync is never retried: the shard refuses writes and the node ends.
//!
//! Reading order: this file, `memtable`, `wal` with `replay`, `levels`, `merge`, `flush`, `pick` with `compact`,
//! `mend` with `gaps` and `anew`, `scan`, `recover`; the bytes are in `format`.
//!
//! What is absent: HTTP, other nodes, other shards. Calls never overlap across threads: an `Rc<Store>` lives
//! and dies on its core.

mod admission;
pub mod anew;
mod background;
mod backlog;
mod begin;
pub(crate) mod begun;
mod cache;
mod clean;
mod compact;
pub mod completions;
mod ends;
pub(crate) mod feed;
mod flush;
mod footprint;
pub mod format;
mod gaps;
mod levels;
mod lookup;
mod manifest;
pub mod memtable;
mod mend;
mod merge;
pub mod options;
mod pace;
mod pick;
mod promises;
mod quiet;
mod recover;
pub mod replay;
pub mod rescue;
mod reserve;
mod resize;
mod rest;
pub mod room;
mod scan;
mod segments;
pub mod shared;
mod snapshot;
mod table;
mod table_cursor;
mod table_write;
mod tape;
#[cfg(test)]
mod tests;
mod throttle;
pub mod unreadable;
mod votes;
pub mod wal;
mod wal_queue;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use self::background::Lane;
use self::completions::{Done, Failed};
use self::feed::Feed;
use self::format::record::Ops;
use self::format::table::BlockHandle;
use self::gaps::Gaps;
use self::levels::Levels;
use self::manifest::Manifest;
use self::memtable::Memtable;
use self::options::Options;
use self::promises::Promises;
use self::quiet::Quiet;
use self::reserve::Reserve;
use self::rest::Rest;
use self::room::Room;
use self::shared::Shared;
use self::table::Table;
use self::throttle::Throttle;
use self::wal::{Group, Wal, WalStats};
use crate::base::bell::Bell;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::rt::Rt;

/// One shard. Owned by one core; calls may overlap only as futures of that core.
pub struct Store {
    rt: Rt,
    options: Options,
    /// Folder of the shard.
    dir: PathBuf,
    shared: Rc<Shared>,
    wal: Rc<Wal>,
    /// Appended to by background jobs only.
    manifest: Manifest,
    reserve: Rc<Reserve>,
    room: Cell<Room>,
    /// The room that the operator was told of last.
    told_room: Cell<Room>,
    /// Bytes that the compaction under way has yet to write.
    promised: Cell<u64>,
    throttle: Cell<Throttle>,
    /// When room was looked for, and the bytes of log written by then.
    looked: Cell<(Instant, u64)>,
    state: RefCell<State>,
    /// `None` while nobody watches.
    feed: RefCell<Option<Feed>>,
    /// `None` while no rows are to be removed.
    cleaning: RefCell<Option<clean::Cleaning>>,
    next_table_id: Cell<u64>,
    counters: Counters,
    /// The number of background jobs running.
    jobs: Cell<u32>,
    /// By lane.
    rests: [RefCell<Rest>; Lane::ALL.len()],
    quiet: RefCell<Quiet>,
    /// The log has shrunk: its segments up to this group are to be released once no frozen memtable is left.
    release_due: Cell<Option<u64>>,
    /// The last flush failed because the disk was full, returned an error or damaged the new table.
    flush_finds_no_room: Cell<bool>,
    /// A task is waiting to unlink replaced tables that are still being read.
    unlinks_later: Cell<bool>,
    /// The log and the manifest can be written. Until then there is no commit loop and no job.
    has_begun: Cell<bool>,
    /// The manifest says that rows may have fields.
    has_fields: Cell<bool>,
    /// The commit loop has ended.
    wal_ended: Cell<bool>,
    closing: Cell<bool>,
    /// Rung when a job or the commit loop ends.
    ended: Bell,
}

/// What a reader sees. Changed only in steps that cannot suspend.
pub(crate) struct State {
    active: Rc<RefCell<Memtable>>,
    /// Oldest first; each waits for its flush.
    frozen: VecDeque<Rc<RefCell<Memtable>>>,
    levels: Rc<Levels>,
    /// Largest version in any frozen memtable or table: a write not above it is `late`.
    sealed_max: Version,
    /// All WAL bytes written before the active memtable began.
    wal_bytes_before: u64,
    /// What damaged blocks have left behind.
    gaps: Gaps,
    /// Asked, and brought up to date, in the middle of lookups.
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

/// With this many frozen memtables the commit loop waits for a flush: writers slow down before anything breaks.
const FROZEN_MAX: usize = 3;

/// What opening found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Opened {
    pub tables: u64,
    pub tables_time: Duration,
    pub wal_entries: u64,
    pub wal_time: Duration,
    /// Bytes of an unfinished write at the end of the log were dropped (nothing acknowledged was in them).
    pub torn_tail: bool,
    /// Largest version on disk: the core's clock must start above it.
    pub max_version: Version,
}

/// Why a shard does not open. The text names file and offset; the node refuses to start. The kind is that of an I/O
/// error, after which the bytes may be fine; `None`: they are damaged.
#[derive(Debug)]
pub struct OpenError(pub String, pub Option<io::ErrorKind>);

/// The lookup needs a block that is not in memory: call `get_from_disk` in a task.
pub struct Miss {
    table: Rc<Table>,
    block: BlockHandle,
}

impl Miss {
    /// The length of that block, which is not less than the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.block.bytes as usize
    }
}

/// A write that was not accepted; nothing was written anywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// Queues are full or flushing is behind: answer 503, the client may retry soon.
    Busy,
    /// The disk is full: answer 507.
    Full,
    /// The log failed earlier or the store is closing: answer 503; the node is about to end.
    Closed,
}

/// A read that could not be answered: the data is damaged or the disk refuses. Never "not found".
#[derive(Debug)]
pub struct ReadError {
    /// Path below the data directory.
    pub file: String,
    pub why: String,
    /// For a scan: the last key that may be unreadable; the next page may start after it.
    pub upto: Option<Box<[u8]>>,
}

/// The result of a lookup in memory.
pub enum Got<R> {
    Answer(R),
    /// A block must be read first.
    Disk(Miss),
}

/// One page of a scan.
#[derive(Debug, Default)]
pub struct Page {
    /// In key order; tombstones only when asked for.
    pub rows: Rows,
    /// Continue strictly after this key; `None`: the range is done.
    pub resume: Option<Box<[u8]>>,
}

/// The part of a range a page must cover. `None`: open end.
#[derive(Clone, Debug, Default)]
pub struct ScanRange {
    /// First key, inclusive.
    pub from: Option<Box<[u8]>>,
    /// When set, only keys strictly greater (a `resume` of an earlier page).
    pub after: Option<Box<[u8]>>,
    /// Last key, inclusive.
    pub to: Option<Box<[u8]>>,
    /// Whether tombstones are returned as rows.
    pub dead: bool,
    /// Only keys of these slices of the ring; `None`: all.
    pub slices: Option<Box<Slices>>,
    /// For a walk over everything: it bypasses the block cache, so as not to evict what clients read, and gets past
    /// damaged blocks (see `ReadError::upto`).
    pub apart: bool,
    /// Gaps are passed over: only what is left here is asked for, not what is true.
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
    /// Deletions that tables and memtables hold; a key may have one in each.
    pub tombstones: u64,
    /// Indexes and filters held in memory.
    pub index_bytes: u64,
    pub memtable_bytes: u64,
    pub frozen_memtables: u64,
    /// Records that wait for the log.
    pub log_queue_bytes: u64,
    /// Puts are refused, or will be soon, because the disk is full or fails.
    pub full: bool,
    pub room: Room,
    /// Replaced files that could not be unlinked; the next start removes them.
    pub unlink_failures: u64,
    /// Ranges of keys that cannot be read, because blocks are damaged.
    pub gaps: u64,
}

impl Store {
    /// Whether the queue of the log is half full. The rest is for the clients of this node.
    #[must_use]
    pub fn is_queue_half_full(&self) -> bool {
        self.wal.is_queue_half_full()
    }

    /// Called for each durable group, in order: makes its writes visible, then answers them.
    fn apply(&self, group: &Group<'_>) {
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
        let full = state.active.borrow().bytes() >= self.options.memtable_bytes;
        let wal_bytes = self.wal.stats().bytes;
        let long = wal_bytes - state.wal_bytes_before >= self.options.wal_bytes_kept();
        drop(state);
        if full || long {
            self.freeze();
        }
        self.keep_room();
        for ticket in group.tickets {
            self.shared.completions().push(Done {
                ticket: *ticket,
                result: Ok(()),
            });
        }
    }

    /// Queues the active memtable for its flush.
    fn freeze(&self) {
        self.queue_flush();
        self.regulate();
    }

    fn queue_flush(&self) {
        let mut state = self.state.borrow_mut();
        let wal_bytes = self.wal.stats().bytes;
        let filled = wal_bytes - std::mem::replace(&mut state.wal_bytes_before, wal_bytes);
        if !state.active.borrow().is_empty() {
            self.measure(|throttle| throttle.filled(filled));
        }
        state.freeze();
        drop(state);
        self.quiet.borrow_mut().begin();
        self.shared.wake();
    }

    /// The commit loop of this shard, until `close` or a failure.
    async fn commit(self: Rc<Self>) {
        let apply = |group: Group<'_>| self.apply(&group);
        let failed = |tickets: &[u64], error: &io::Error| {
            let why = match error.kind() {
                io::ErrorKind::StorageFull => Failed::Full,
                _ => Failed::Unknown,
            };
            if why == Failed::Full {
                self.regulate();
            }
            for ticket in tickets {
                self.shared.completions().push(Done {
                    ticket: *ticket,
                    result: Err(why),
                });
            }
        };
        let ended = Rc::clone(&self.wal).run(apply, failed).await;
        self.wal_ended.set(true);
        self.ended.ring();
        if let Err(error) = ended {
            self.fail(&format!("write-ahead log: {error}"));
        }
    }

    /// The shard cannot go on: refuses writes and tells the core, which ends the process.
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
            full: self.wal.is_refusing(),
            gaps: state.gaps.iter().count() as u64,
            room: self.room.get(),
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
        self.until(|| self.closing.get() || self.state.borrow().frozen.is_empty())
            .await;
    }

    /// Finishes queued writes, seals the WAL and ends background work. Idempotent.
    pub async fn close(&self) {
        self.closing.set(true);
        self.wal.close();
        self.until(|| {
            let ended = self.wal_ended.get() || !self.has_begun.get();
            ended && self.jobs.get() == 0
        })
        .await;
        // The next start needs room, whatever others write until then.
        self.reserve.settle().await;
        self.make_reserve().await;
    }

    /// Waits until `done` returns true; it is called again whenever a job or the commit loop ends.
    async fn until(&self, done: impl Fn() -> bool) {
        poll_fn(|cx| {
            if done() {
                return Poll::Ready(());
            }
            self.ended.register(cx);
            Poll::Pending
        })
        .await;
    }
}

impl State {
    /// Newest first.
    fn memtables(&self) -> impl Iterator<Item = &Rc<RefCell<Memtable>>> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev())
    }

    fn insert(&mut self, row: Row<'_>, seq: u64) {
        if row.entry.is_promise() {
            return self.promises.get_mut().make(row.key, row.entry.version);
        }
        self.promises.get_mut().stored(row.key, row.entry.version);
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
