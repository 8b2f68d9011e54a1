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
mod clock;
pub(crate) mod coverage;
pub(super) mod displaced;
mod expiries;
mod files;
mod grace;
mod maintenance;
pub(crate) mod read;
mod run;
mod space;
pub(crate) mod transfer;
mod writer;

use std::cell::{Cell, Ref, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

use self::clock::ExpiryClock;
use self::coverage::Coverage;
use self::expiries::ExpirySearch;
use self::grace::Countdown;
use self::run::Run;
use self::space::SpaceLoss;
use crate::base::history::NEVER;
use crate::base::history::retention::Retention;
use crate::base::history::windows::Windows;
use crate::base::limits::READ_AHEAD_MS_MAX;
use crate::base::time::{millis, show_time};
use crate::base::units::show_bytes;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::Store;
use crate::store::format::Owner;
use crate::store::shared::Shared;

/// The runs of one shard, with their coverage and their `INDEX`. A method that needs the tree borrows the store.
pub(crate) struct History {
    rt: Rt,
    shared: Rc<Shared>,
    owner: Owner,
    dir: PathBuf,
    retention: RefCell<Retention>,
    countdown: RefCell<Countdown>,
    /// The windows under which rows are kept. During a grace they exceed those of the settings, by which reads go.
    windows: RefCell<Rc<Windows>>,
    coverage: RefCell<Coverage>,
    runs: RefCell<Vec<Rc<Run>>>,
    /// The runs that are to be unlinked once nobody reads them.
    retired: RefCell<Vec<Rc<Run>>>,
    /// The names of files that no run has.
    orphans: RefCell<Vec<String>>,
    /// The length of the tables that are being unlinked.
    unlinking_bytes: Cell<u64>,
    /// The time by which windows have been applied to the coverage.
    clock: Cell<ExpiryClock>,
    /// The latest known expiry time of a value that may have been dropped.
    last_expiry_ms: Cell<u64>,
    expiry_search: Cell<ExpirySearch>,
    /// True while history begins in the future, and the log has said so.
    has_warned_ahead: Cell<bool>,
    space_loss: RefCell<SpaceLoss>,
    /// The content of `WINDOWS`, as last written.
    windows_file: RefCell<Vec<u8>>,
    /// The number of runs in a row that could not be written, although the disk had room.
    failed_writes: Cell<u32>,
    /// True while the maintenance task runs. `INDEX` is then written before each edit of the manifest.
    is_active: Cell<bool>,
    /// True if the shard was opened empty, and no replica has sent it anything of its past yet.
    awaits_first_sender: Cell<bool>,
    has_dir: Cell<bool>,
    is_index_outdated: Cell<bool>,
}

/// What a shard's history shows in the metrics.
pub(crate) struct HistoryStats {
    pub bytes: u64,
    /// The earliest time at which all keys with the longest window can be read.
    pub since_ms: u64,
    /// How much of the longest window has been lost.
    pub shortfall_ms: u64,
    /// The time until history is erased that only a grace keeps.
    pub grace_left_ms: Option<u64>,
}

impl History {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.get()
    }

    fn windows(&self) -> Rc<Windows> {
        Rc::clone(&self.windows.borrow())
    }

    fn set_active(&self, is_active: bool) {
        if self.is_active.replace(is_active) != is_active {
            self.shared.active_histories.update(|count| if is_active { count + 1 } else { count - 1 });
        }
    }

    /// Returns the windows under which rows are kept, unless no key has one.
    pub(super) fn windows_if_on(&self) -> Option<Rc<Windows>> {
        Some(self.windows()).filter(|windows| windows.is_on())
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
    pub(crate) fn advance(&self, store: &Store, now_ms: u64, start_ms: u64, has_current_rows: bool) {
        let windows = self.windows();
        let last_expiry_ms = self.request_expiry_bound_ms(store, start_ms);
        self.update_coverage(|coverage| coverage.begin(&windows, start_ms, last_expiry_ms, has_current_rows));
        self.warn_if_ahead(now_ms, start_ms);
        self.clock.update(|clock| clock.advanced(self.rt.now(), now_ms, self.shared.trusted_ms(&self.rt)));
        // This need not be stored until a row is dropped, and `INDEX` is written then.
        self.coverage.borrow_mut().expire(&windows, self.clock.get());
    }

    /// Records and logs that rows within their window have been lost, which reads may need up to `until_ms`.
    /// `other_bytes` is the size of those that are in no run.
    fn shorten(&self, until_ms: u64, other_bytes: u64, cause: &str) {
        self.log_loss(until_ms, self.give_up(until_ms) + other_bytes, cause);
    }

    /// Gives up the past up to `until_ms`, and returns the size of the runs that this makes useless.
    fn give_up(&self, until_ms: u64) -> u64 {
        self.update_coverage(|coverage| coverage.shorten(until_ms));
        let is_useless = |run: &Rc<Run>| run.times.until_ms <= until_ms;
        let bytes = self.runs.borrow().iter().filter(|run| is_useless(run)).map(|run| run.bytes).sum();
        self.retire(is_useless);
        bytes
    }

    fn log_loss(&self, until_ms: u64, bytes: u64, cause: &str) {
        let until = show_time(until_ms.min(self.rt.wall_ms()));
        self.warn(&format!("the past up to {until} is lost ({}), because {cause}", show_bytes(bytes)));
    }

    fn has_runs_before(&self, time_ms: u64) -> bool {
        self.runs.borrow().iter().any(|run| run.times.until_ms < time_ms)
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

    fn retire_expired(&self) {
        let since_ms = self.coverage().kept_since().min();
        self.retire(|run| run.times.until_ms < since_ms);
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

    /// Returns the size of the displaced rows in tables and in memory.
    fn bytes(&self, store: &Store) -> u64 {
        let in_memory: u64 = store.state.borrow().memtables().map(|memtable| memtable.borrow().displaced_bytes()).sum();
        self.disk_bytes() + in_memory
    }

    pub(crate) fn stats(&self, store: &Store, now_ms: u64) -> HistoryStats {
        let coverage = self.coverage();
        let windows = self.shared.history_windows();
        let longest = windows.ms.max();
        let wanted_ms = now_ms.saturating_sub(longest);
        let of_longest =
            coverage.readable().combined(&windows.ms, |since, window| if window == longest { since } else { 0 });
        let since_ms = match of_longest.max() {
            _ if longest == 0 => 0,
            NEVER => now_ms,
            since_ms => since_ms.max(wanted_ms),
        };
        let lacking_to_ms = if since_ms > now_ms + READ_AHEAD_MS_MAX { since_ms } else { coverage.shortfall_end_ms() };
        HistoryStats {
            bytes: self.bytes(store),
            since_ms,
            shortfall_ms: lacking_to_ms.saturating_sub(wanted_ms).min(longest),
            grace_left_ms: self.grace_left_ms(),
        }
    }
}
