//! The scheduler of a shard's background jobs. It chooses the next job of each lane, decides when a memtable that is
//! not full should be flushed, and tracks which jobs are running or failing.
//!
//! A core runs at most one flush and one compaction at a time, for whichever of its shards needs it most. The lanes are
//! separate because a compaction takes long, and writers wait for a flush. Running both at once is safe: the manifest
//! serialises edits, and each change to the set of tables is one atomic step that starts from the latest set.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use super::backoff::Backoff;
use super::futile::FutileRewrites;
use super::gc::next_collection;
use super::job::{Lane, Work};
use super::picker;
use super::picker::{Compaction, Goal, PickerPolicy, garbage, tiers};
use super::tombstone_flush::IdleDetector;
use crate::base::limits::RUNS_MAX;
use crate::base::notify::Notify;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::store::format::edit::TableMeta;
use crate::store::levels::Totals;
use crate::store::memtable::Memtable;
use crate::store::{State, Store};

/// Decides which shard of a core gets a lane next. Later variants go first, and equal ones take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// No writer depends on the job.
    Spare,
    /// Writers will have to wait unless the job runs. The shard is behind by this many tables or memtables.
    Backlog(usize),
    /// A table cannot be read.
    Scrub,
}

/// The kind of a shard's last job in the compaction lane. Two kinds that take turns use it to tell whose turn it is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    Merge,
    Collection,
    /// A rewrite that a survey has planned.
    Reclamation,
    #[default]
    Other,
}

/// The scheduling state of one shard. Methods that need the shard's tree borrow its store.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// The number of background jobs running.
    jobs: Cell<u32>,
    /// The retry backoff of each lane.
    backoffs: [RefCell<Backoff>; Lane::ALL.len()],
    idle_detector: RefCell<IdleDetector>,
    /// Set after the WAL has shrunk: the segments up to this group are to be released when no frozen memtable is left.
    pub(in crate::store) release_due: Cell<Option<u64>>,
    /// The last flush failed because the disk was full, returned an error or damaged the new table.
    pub(in crate::store) flush_is_blocked: Cell<bool>,
    /// The ids of the blob files that a paused garbage collection has yet to empty.
    pub(super) paused_collection: RefCell<Vec<u64>>,
    last_turn: Cell<Turn>,
    pub(super) futile_rewrites: FutileRewrites,
    /// The ids of the tables that are to be verified, with their blobs.
    pub(in crate::store) verification_due: RefCell<BTreeSet<u64>>,
    /// The start of the current interval of verification.
    verified_at: Cell<Option<Instant>>,
    /// Notified when a background job or the commit loop ends.
    task_ended: Notify,
}

impl Scheduler {
    /// Returns the next job of this lane, with its priority among the core's shards. Returns `None` if there is nothing
    /// to do, or if no job may run now.
    pub(crate) fn next_work(&self, store: &Store, lane: Lane) -> Option<(Priority, Work)> {
        let state = store.state.borrow();
        let is_idle = store.closing.get() || !store.is_writable.get();
        if is_idle || !self.backoff(lane).borrow().has_elapsed(store.rt.now()) {
            return None;
        }
        match (lane, state.frozen.len()) {
            (Lane::Flush, 0) => Some((Priority::Backlog(1), Work::ReleaseLog(self.release_due.get()?))),
            (Lane::Flush, waiting) => Some((Priority::Backlog(waiting), Work::Flush)),
            (Lane::Compact, _) => self.next_in_compaction_lane(store, &state),
        }
    }

    /// Returns the first job that is due, in this order:
    ///
    /// 1. the scrub of a suspect table, or the install of ingested tables;
    /// 2. a compaction or a survey, which may free whole blob files without moving a value;
    /// 3. a garbage collection of blob files, which takes turns with those jobs if it is urgent, and with surveys;
    /// 4. a compaction that takes references to blobs out of level 0;
    /// 5. a verification.
    fn next_in_compaction_lane(&self, store: &Store, state: &State) -> Option<(Priority, Work)> {
        if let Some(table) = state.levels.tables().find(|table| table.is_suspect()) {
            return Some((Priority::Scrub, Work::Scrub(table.meta().id)));
        }
        if store.install_queue.has_piece() {
            // The job is only an edit of the manifest, so it delays no other.
            return Some((Priority::Backlog(usize::MAX), Work::Ingest));
        }
        let compaction = self.next_compaction(store, state);
        if let Some(collection) = next_collection(store, state) {
            let is_urgent = collection.is_urgent && self.is_compaction_working();
            // On a full disk every deletion makes another survey due, so surveys alone could keep a collection waiting.
            let takes_turns = is_urgent || matches!(compaction, Some((_, Work::Survey)));
            let mut priority = compaction.as_ref().map_or(Priority::Spare, |(priority, _)| *priority);
            if is_urgent {
                priority = priority.max(Priority::Backlog(store.options.l0_files_max));
            }
            return match compaction {
                Some((_, work)) if !takes_turns || self.last_turn.get() == Turn::Collection => Some((priority, work)),
                _ => Some((priority, Work::Collect(collection))),
            };
        }
        if compaction.is_some() {
            return compaction;
        }
        if let Some(plan) = next_to_drain(store, state) {
            return Some((Priority::Spare, Work::Compact(Goal::BlobReferences, plan)));
        }
        let table = *self.verification_due.borrow().first()?;
        (!store.is_compaction_behind()).then_some((Priority::Spare, Work::Verify(table)))
    }

    /// Returns the first compaction or survey that is due, in this order:
    ///
    /// 1. a short merge, or a step of a long one while writers are throttled and the disk is not full;
    /// 2. a job that frees space, which takes turns with the steps of a long merge unless the disk is full;
    /// 3. a step of a long merge;
    /// 4. a job of a manual compaction.
    ///
    /// While compactions fail on a full disk, they take turns with reclamation, which needs space for only one table.
    pub(in crate::store) fn next_compaction(&self, store: &Store, state: &State) -> Option<(Priority, Work)> {
        let policy = picker_policy(store, state);
        let is_full = store.admission.must_reclaim();
        if is_full
            && !self.is_compaction_working()
            && self.last_turn.get() != Turn::Reclamation
            && let Some(work) = store.reclaimer.next_work(store, state, &policy)
        {
            return Some((Priority::Backlog(store.options.l0_files_max), work));
        }
        let levels = levels_to_merge(state, &policy);
        let cleanup = store.cleanup.next_job(store, state, &policy);
        let to_free_space = || match garbage::pick(&levels, &policy) {
            Some((goal, plan)) => Some(Work::Compact(goal, plan)),
            None => cleanup.or_else(|| store.reclaimer.next_work(store, state, &policy)),
        };
        let Some(due) = tiers::pick(&levels, &policy) else {
            let work = to_free_space().or_else(|| store.manual_compaction.next_work(store, state, &policy))?;
            return Some((Priority::Spare, work));
        };
        let backlog = store.admission.backlog(&state.levels);
        let awaited = Priority::Backlog(backlog.max(store.options.l0_files_max));
        if !due.is_long || store.is_compaction_behind() && !is_full {
            return Some((awaited, Work::Merge(due.plan)));
        }
        let priority = if backlog < policy.l0_files_max.max(1) { Priority::Spare } else { awaited };
        let gives_way = self.last_turn.get() == Turn::Merge || is_full;
        let other_work = if gives_way { to_free_space() } else { None };
        Some((priority, other_work.unwrap_or(Work::Merge(due.plan))))
    }

    /// Records that a job of the compaction lane has ended.
    pub(super) fn end_turn(&self, work: &Work) {
        self.last_turn.set(match work {
            Work::Merge(_) => Turn::Merge,
            Work::Collect(_) => Turn::Collection,
            Work::Compact(Goal::SupersededRows, _) => Turn::Reclamation,
            _ => Turn::Other,
        });
    }

    /// Chooses a table with blobs for verification, if one is due. The choice is random, so that restarts do not keep
    /// any table from its turn.
    pub(crate) fn schedule_verification(&self, store: &Store) {
        let now = store.rt.now();
        let since = self.verified_at.get().unwrap_or(now);
        let is_due = now - since >= store.shared.tunables.verification_interval;
        self.verified_at.set(Some(if is_due { now } else { since }));
        let levels = store.levels();
        let tables = levels.tables().filter(|table| is_due && !table.blob_files().is_empty());
        let ids: Vec<u64> = tables.map(|table| table.meta().id).collect();
        if !ids.is_empty() && self.verification_due.borrow().is_empty() {
            self.verification_due.borrow_mut().insert(ids[store.rt.entropy() as usize % ids.len()]);
        }
    }

    pub(crate) fn backoff(&self, lane: Lane) -> &RefCell<Backoff> {
        &self.backoffs[lane as usize]
    }

    /// Whether compactions can be expected to shorten level 0.
    pub(crate) fn is_compaction_working(&self) -> bool {
        !self.backoff(Lane::Compact).borrow().is_failing()
    }

    /// Records the start of a task that `Store::close` must wait for.
    pub(crate) fn job_started(&self) {
        self.jobs.update(|jobs| jobs + 1);
    }

    pub(crate) fn job_ended(&self) {
        self.jobs.update(|jobs| jobs - 1);
        self.wake_waiter();
    }

    pub(crate) fn has_running_jobs(&self) -> bool {
        self.jobs.get() > 0
    }

    /// Makes the task in [`Scheduler::wait_until`] check its condition again.
    pub(crate) fn wake_waiter(&self) {
        self.task_ended.notify();
    }

    /// Waits until `done` returns true; it is called again whenever a job or the commit loop ends.
    pub(crate) async fn wait_until(&self, done: impl Fn() -> bool) {
        poll_fn(|cx| {
            if done() {
                return Poll::Ready(());
            }
            self.task_ended.register(cx);
            Poll::Pending
        })
        .await;
    }

    /// Returns true if the shard had no writes between the last two rounds of maintenance.
    pub(crate) fn is_shard_idle(&self, now: Instant) -> bool {
        self.idle_detector.borrow().is_idle(now)
    }

    /// Records that a new memtable has become the active one.
    pub(crate) fn on_new_memtable(&self) {
        self.idle_detector.borrow_mut().on_new_memtable();
    }

    /// Freezes a memtable that is not filling up if flushing its tombstones would free much space. That space is held
    /// either by the values that they hide in tables, or by the WAL, which still contains the values that they have
    /// replaced in memory. A mass deletion is always flushed, because scans skip tombstones faster in a table.
    pub(crate) fn freeze_for_tombstones(&self, store: &Store) {
        let is_due = {
            let state = store.state.borrow();
            let active = state.active.borrow();
            let written = store.wal.stats().bytes;
            let has_tombstones = active.tombstones() > 0;
            let mut idle_detector = self.idle_detector.borrow_mut();
            let is_due = idle_detector.poll(store.rt.now(), written, has_tombstones);
            let is_urgent = has_tombstones && store.admission.must_reclaim();
            idle_detector.poll_mass_deletion(store.rt.now(), active.tombstones(), active.entries())
                || (is_due || is_urgent) && is_flush_worthwhile(store, &state, &active)
        };
        if is_due {
            store.freeze();
        }
    }
}

/// Freezes the active memtable if its oldest row is cold.
pub(crate) fn freeze_if_cold(store: &Store) {
    let since = store.state.borrow().active.borrow().min_version();
    if since.is_some_and(|since| since < store.version_at_age(store.shared.tunables.cold_after)) {
        store.freeze();
    }
}

/// Returns true if a compaction is due for which writers can wait. A long merge takes too long for that.
pub(crate) fn has_short_compaction(store: &Store, state: &State) -> bool {
    let policy = picker_policy(store, state);
    let levels = levels_to_merge(state, &policy);
    tiers::pick(&levels, &policy).is_some_and(|due| !due.is_long) || garbage::pick(&levels, &policy).is_some()
}

/// Returns the levels from which merges are picked. A manual compaction includes even a run that is being filled.
fn levels_to_merge<'a>(state: &'a State, policy: &PickerPolicy) -> Vec<Vec<&'a TableMeta>> {
    if policy.manual_merge.is_some() { state.levels.metas() } else { state.levels.metas_to_merge() }
}

/// Returns true if a job is due that frees space in blob files. That is a garbage collection or, if most of the data is
/// in blob files, a compaction, which finds the values that have been overwritten.
pub(crate) fn may_free_blobs(store: &Store, state: &State) -> bool {
    let is_mostly_blobs = blob_factor(state.levels.totals()) > 1;
    is_mostly_blobs && has_short_compaction(store, state) || next_collection(store, state).is_some()
}

/// Returns how many times larger some tables are with their blobs than without them, rounded down.
fn blob_factor(totals: Totals) -> u64 {
    totals.bytes_with_blobs.checked_div(totals.bytes).unwrap_or(1)
}

/// If separation is turned off, returns a compaction that moves references out of level 0, where garbage collection
/// cannot replace them with their values.
fn next_to_drain(store: &Store, state: &State) -> Option<Compaction> {
    let has_blobs = state.levels.level(0).iter().any(|table| !table.blob_files().is_empty());
    let is_due = has_blobs && store.shared.blob_threshold().is_none();
    is_due.then(|| picker::rewrite(&state.levels.metas(), &picker_policy(store, state), |_| true))?
}

/// Returns the inputs of the compaction picker other than the tables.
pub(super) fn picker_policy(store: &Store, state: &State) -> PickerPolicy {
    let in_memory = state.memtables().filter_map(|memtable| memtable.borrow().min_version());
    let is_full = store.admission.must_reclaim();
    let upper_levels = (0..state.levels.depth().max(2) - 1).map(|level| state.levels.totals_of(level));
    let blob_factors = upper_levels.filter(|totals| totals.tables > 0).map(blob_factor);
    PickerPolicy {
        step_tables: store.shared.tunables.merge_step_tables,
        runs_max: RUNS_MAX - usize::from(state.levels.is_oldest_run_filling()),
        manual_merge: store.manual_compaction.merging_runs(&state.levels),
        // An older write that is still in memory may need the tombstones.
        purge_before: in_memory.fold(store.purge_before(), Version::min),
        delayed_tables: store.feed.delayed_tables(store),
        futile_rewrites: store.scheduler.futile_rewrites.tables(state),
        // On a full disk, even a compaction that frees little is worthwhile.
        cold_before: if is_full {
            Version::at_ms(u64::MAX)
        } else {
            store.version_at_age(store.options.gc_grace.max(store.shared.tunables.cold_after))
        },
        l0_files_max: if is_full { 1 } else { store.options.l0_files_max },
        expired_ms: store.expired_ms(),
        // The picker counts tables with their blobs, but a compaction needs no space for those.
        upper_bytes_max: (store.admission.spare_bytes(state) / 2).saturating_mul(blob_factors.min().unwrap_or(1)),
        base_bytes: store.options.memtable_bytes.saturating_mul(store.options.l0_files_max.max(1) as u64),
    }
}

/// Returns true if a flush of the active memtable would free enough space to be worthwhile.
fn is_flush_worthwhile(store: &Store, state: &State, active: &Memtable) -> bool {
    let Some(table) = active.as_table() else {
        return false;
    };
    let frees_log = store.wal.retained_bytes() > 0 && 2 * table.tombstones >= table.entries;
    frees_log || garbage::is_worth_flushing(&state.levels.metas(), &table, &picker_policy(store, state))
}
