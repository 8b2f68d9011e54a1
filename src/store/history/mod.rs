//! The history of a shard: the rows that newer ones have displaced (docs/internals/history.md).
//!
//! ```text
//!  memtable ── overwritten ──▶ its displaced rows ── flush ──▶ run ─┐
//!  tables ──── dropped by a compaction ──────────────────────▶ run ─┼─ merge ─▶ run ── out of its window ─▶ deleted
//!  another replica ── transfer ──────────────────────────────▶ run ─┘
//! ```
//!
//! Invariants:
//! - A row enters history before it leaves the tree, or else the coverage says that it is gone. A reader therefore
//!   looks at the tree first, at history next, and at the coverage last.
//! - A failure here delays a flush or a compaction only briefly. After that, it shortens history.

pub(super) mod archive;
pub(crate) mod coverage;
pub(super) mod displaced;
mod files;
mod maintenance;
pub(crate) mod read;
mod run;
mod transfer;
mod writer;

use std::cell::{Cell, Ref, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

use self::coverage::Coverage;
use self::run::Run;
use crate::base::history::NEVER;
use crate::base::history::windows::Windows;
use crate::base::time::millis;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::semaphore::Semaphore;
use crate::store::Store;
use crate::store::format::Owner;
use crate::store::shared::Shared;

/// The runs of one shard, with their coverage and their `INDEX`. A method that needs the tree borrows the store.
pub(crate) struct History {
    rt: Rt,
    shared: Rc<Shared>,
    owner: Owner,
    dir: PathBuf,
    windows: RefCell<Rc<Windows>>,
    coverage: RefCell<Coverage>,
    runs: RefCell<Vec<Rc<Run>>>,
    /// The runs that are to be unlinked once nobody reads them.
    retired: RefCell<Vec<Rc<Run>>>,
    /// The names of files that no run has.
    orphans: RefCell<Vec<String>>,
    /// The length of the tables that are being unlinked.
    unlinking_bytes: Cell<u64>,
    /// The time up to which windows have been applied to the coverage.
    expired_at_ms: Cell<u64>,
    /// The number of runs in a row that could not be written, although the disk had room.
    failed_writes: Cell<u32>,
    /// True while the maintenance task runs. `INDEX` is then written before each edit of the manifest.
    is_active: Cell<bool>,
    has_dir: Cell<bool>,
    is_index_outdated: Cell<bool>,
    /// Held while `INDEX` is written, and until the edit that follows it has been committed.
    index_lock: Semaphore,
}

/// What a shard's history shows in the metrics.
pub(crate) struct HistoryStats {
    pub bytes: u64,
    /// The earliest time at which the keys with the longest history can be read.
    pub since_ms: u64,
    /// How much of the longest window has been lost.
    pub shortfall_ms: u64,
}

impl History {
    pub(super) fn is_active(&self) -> bool {
        self.is_active.get()
    }

    fn windows(&self) -> Rc<Windows> {
        Rc::clone(&self.windows.borrow())
    }

    pub(crate) fn coverage(&self) -> Ref<'_, Coverage> {
        self.coverage.borrow()
    }

    /// Returns the version below which history allows tombstones to be purged, given the shard's `newest` one.
    ///
    /// A round that finds no row hides the seconds before its ballot from reads of the past. A tombstone within the
    /// window must therefore have its minimum age at every later ballot, even if the clock is set back.
    pub(super) fn purge_limit(&self, newest: Version) -> Version {
        let old_enough_ms = newest.wall_ms().saturating_sub(millis(self.shared.tombstone_age_min()));
        let since_ms = if self.is_active() { self.coverage().kept_since().min() } else { NEVER };
        Version::at_ms(old_enough_ms.max(since_ms))
    }

    fn warn(&self, what: &str) {
        self.shared.log()(&format!("history of shard {}: {what}", self.owner.shard));
    }

    /// Changes the coverage, which is stored soon.
    pub(crate) fn update_coverage<R>(&self, change: impl FnOnce(&mut Coverage) -> R) -> R {
        let mut coverage = self.coverage.borrow_mut();
        let before = coverage.clone();
        let result = change(&mut coverage);
        self.is_index_outdated.update(|is_outdated| is_outdated || *coverage != before);
        result
    }

    /// Begins what has been turned on, and gives up what has left its window. `now_ms` must come from a confirmed
    /// clock, and `start_ms` must be later than every row.
    pub(crate) fn advance(&self, now_ms: u64, start_ms: u64, has_current_rows: bool) {
        let windows = self.windows();
        self.update_coverage(|coverage| coverage.begin(&windows, start_ms, has_current_rows));
        // This need not be stored until a row is dropped, and `INDEX` is written then.
        self.coverage.borrow_mut().expire(&windows, now_ms);
        self.expired_at_ms.set(now_ms);
    }

    /// Records that rows within their window have been lost, which reads may need up to `until_ms`.
    fn shorten(&self, until_ms: u64) {
        self.update_coverage(|coverage| coverage.shorten(until_ms));
    }

    /// Gives up all history, which begins again with the next [`History::advance`].
    pub(crate) fn restart(&self, now_ms: u64) {
        if self.can_free_space() {
            self.update_coverage(|coverage| coverage.on_discarded(now_ms));
        }
        self.update_coverage(|coverage| coverage.restrict_to(&Windows::default()));
    }

    fn has_runs_before(&self, time_ms: u64) -> bool {
        self.runs.borrow().iter().any(|run| run.times.until_ms < time_ms)
    }

    /// Returns false if there is no run.
    fn give_up_oldest(&self) -> bool {
        let Some(until_ms) = self.runs.borrow().iter().map(|run| run.times.until_ms).min() else {
            return false;
        };
        self.shorten(until_ms);
        self.retire(|run| run.times.until_ms <= until_ms);
        true
    }

    fn add(&self, run: Rc<Run>) {
        debug_assert!(self.has_dir.get(), "the tables of a run are in the folder");
        self.runs.borrow_mut().push(run);
        self.is_index_outdated.set(true);
    }

    fn retire(&self, is_chosen: impl Fn(&Rc<Run>) -> bool) {
        for run in self.runs.borrow_mut().extract_if(.., |run| is_chosen(run)) {
            self.retired.borrow_mut().push(run);
            self.is_index_outdated.set(true);
        }
    }

    /// Returns the length of all tables, including those that await their unlinking.
    fn disk_bytes(&self) -> u64 {
        self.runs.borrow().iter().chain(&*self.retired.borrow()).map(|run| run.bytes).sum()
    }

    /// True if giving up history would free disk space, or is about to.
    pub(super) fn can_free_space(&self) -> bool {
        self.unlinking_bytes.get() > 0 || self.disk_bytes() > 0
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.runs.borrow().iter().flat_map(|run| run.tables()).map(|table| table.base_bytes()).sum()
    }

    /// True while a file may hold rows that other windows have kept.
    pub(super) fn has_outdated_runs(&self) -> bool {
        let fingerprint = self.windows.borrow().fingerprint;
        self.runs.borrow().iter().chain(&*self.retired.borrow()).any(|run| run.times.windows != fingerprint)
    }

    pub(crate) fn stats(&self, store: &Store, now_ms: u64) -> HistoryStats {
        let in_memory: u64 = store.state.borrow().memtables().map(|memtable| memtable.borrow().displaced_bytes()).sum();
        let coverage = self.coverage();
        let longest = self.windows().ms.max();
        let wanted_ms = now_ms.saturating_sub(longest);
        HistoryStats {
            bytes: self.disk_bytes() + in_memory,
            since_ms: if longest == 0 { 0 } else { coverage.readable().min().clamp(wanted_ms, now_ms) },
            shortfall_ms: coverage.shortfall_end_ms().saturating_sub(wanted_ms).min(longest),
        }
    }
}
