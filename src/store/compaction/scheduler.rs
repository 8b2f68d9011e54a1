//! Chooses and runs the background jobs of a shard: flushes, compactions and the unlinking of replaced tables. Jobs run
//! in short time quanta, with flushes and compactions in separate lanes.
//!
//! A core runs at most one flush and one compaction at a time, for whichever of its shards needs it most. The lanes are
//! separate because a compaction takes long, and writers wait for a flush. Running both at once is safe: the manifest
//! serialises edits, and each change to the set of tables is one atomic step that starts from the latest set.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use super::in_flight::InFlight;
use super::pace::Pace;
use super::picker;
use super::picker::{Compaction, PickerPolicy};
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::notify::Notify;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::bloom::BloomSize;
use crate::store::format::compress::Compression;
use crate::store::format::edit::{Edit, LEVELS, TableMeta};
use crate::store::format::{TMP_SUFFIX, table_name};
use crate::store::levels::Levels;
use crate::store::manifest::AppendError;
use crate::store::memtable::Memtable;
use crate::store::space::disk_space;
use crate::store::space::disk_space::DiskSpace;
use crate::store::space::reserve::is_out_of_space;
use crate::store::table::Table;
use crate::store::table::writer::{TablePolicy, TableWriter};
use crate::store::{State, Store};

/// The maximum size of a data block with more than one entry. A read that misses the cache fetches a whole block.
pub(in crate::store) const BLOCK_BYTES_MAX: usize = 4 << 10;

/// The reason why a background job did not finish. Except after `Manifest` and `Release`, nothing has changed and the
/// job may be retried.
#[derive(Debug)]
pub(crate) enum JobError {
    /// The disk is full or has failed. The job is retried later.
    Disk(io::Error),
    /// The flush succeeded, but WAL segments that are no longer needed could not be removed. The next flush tries
    /// again.
    Release(io::Error),
    /// An input is corrupt. The job is retried later, and other work continues.
    Damaged(String),
    /// The manifest could not be written, which is fatal for the shard.
    Manifest(String),
    /// The disk was full, and the reserve has been released. The job is retried at once.
    Retry,
    /// The store is closing.
    Closing,
}

impl From<FileError> for JobError {
    fn from(error: FileError) -> JobError {
        let text = error.to_string();
        match error.io {
            Some(kind) => JobError::Disk(io::Error::new(kind, text)),
            None => JobError::Damaged(text),
        }
    }
}

/// A sequence of background jobs on a core. Jobs in different lanes do not wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Flush,
    Compact,
}

impl Lane {
    pub(crate) const ALL: [Lane; 2] = [Lane::Flush, Lane::Compact];

    /// The name that the operator sees.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Lane::Flush => "flushing memtables",
            Lane::Compact => "compaction",
        }
    }

    /// Returns the longest backoff after failures. A flush is retried soon, because writers may be waiting for it.
    pub(crate) fn backoff_max(self) -> Duration {
        match self {
            Lane::Flush => Duration::from_secs(2),
            Lane::Compact => Duration::from_secs(60),
        }
    }
}

/// A background job.
pub(crate) enum Work {
    Flush,
    /// Release the WAL segments up to this group.
    ReleaseLog(u64),
    Compact(Compaction),
    /// Scrub the table with this id.
    Scrub(u64),
}

/// The tables that a job has created, so that they can be removed if it fails.
#[derive(Default)]
pub(crate) struct NewTables {
    ids: RefCell<Vec<u64>>,
    finishing: Rc<Finishing>,
}

/// Counts the tables that separate tasks are finishing while the job continues.
#[derive(Default)]
struct Finishing {
    count: Cell<usize>,
    /// Notified when `count` decreases.
    decreased: Notify,
}

impl NewTables {
    /// Waits until none of the job's files is being written or renamed.
    async fn wait_until_finished(&self) {
        poll_fn(|cx| {
            if self.finishing.count.get() == 0 {
                return Poll::Ready(());
            }
            self.finishing.decreased.register(cx);
            Poll::Pending
        })
        .await;
    }
}

/// The first level with compressed tables. Tables in the levels above are read most often, and are soon rewritten.
pub(crate) const COMPRESSED_FROM: usize = 2;
/// The age from which data is considered cold, that is, unlikely to change soon. Even a small gain then justifies
/// rewriting it.
const COLD_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Pause between two attempts to unlink replaced tables that are still being read.
const UNLINK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Store {
    /// Returns the next job of this lane, with its urgency for comparison with the core's other shards. Returns `None`
    /// if there is nothing to do, or if no job may run now.
    pub(crate) fn next_work(&self, lane: Lane) -> Option<(f64, Work)> {
        let state = self.state.borrow();
        let is_idle = self.closing.get() || !self.is_writable.get();
        if is_idle
            || !self.backoffs[lane as usize]
                .borrow()
                .has_elapsed(self.rt.now())
        {
            return None;
        }
        if lane == Lane::Flush {
            return match state.frozen.len() {
                0 => Some((1.0, Work::ReleaseLog(self.release_due.get()?))),
                waiting => Some((waiting as f64, Work::Flush)),
            };
        }
        let mut tables = state.levels.with_levels();
        if let Some((_, table)) = tables.find(|(_, table)| table.is_suspect()) {
            return Some((f64::INFINITY, Work::Scrub(table.meta().id)));
        }
        let cleanup = self.next_cleanup_job(&state, &self.picker_policy(&state));
        let (score, job) = self
            .next_compaction(&state)
            .or(cleanup.map(|job| (0.0, job)))?;
        Some((score, Work::Compact(job)))
    }

    pub(crate) fn next_compaction(&self, state: &State) -> Option<(f64, Compaction)> {
        picker::pick(&state.levels.metas(), &self.picker_policy(state))
    }

    /// Returns the inputs of the compaction picker other than the tables.
    fn picker_policy(&self, state: &State) -> PickerPolicy {
        let in_memory = state
            .memtables()
            .filter_map(|memtable| memtable.borrow().min_version());
        let is_full = self.space_state.get() == DiskSpace::Full;
        PickerPolicy {
            // An older write that is still in memory may need the tombstones.
            purge_before: in_memory.fold(self.purge_before(), Version::min),
            // On a full disk, even a compaction that frees little is worthwhile.
            cold_before: match is_full {
                true => Version::at_ms(u64::MAX),
                false => self.version_at_age(self.options.gc_grace.max(COLD_AFTER)),
            },
            l0_files_max: match is_full {
                true => 1,
                false => self.options.l0_files_max,
            },
            expired_ms: self.expired_ms(),
            upper_bytes_max: self.spare_bytes(state) / 2,
            base_bytes: self
                .options
                .memtable_bytes
                .saturating_mul(self.options.l0_files_max.max(1) as u64),
        }
    }

    /// Returns the version below which tombstones may be purged.
    pub(crate) fn purge_before(&self) -> Version {
        let grace = self.options.gc_grace;
        let replicated = Version::at_ms(self.shared.purge_limit_ms());
        match self.shared.clock_is_trusted() || grace.is_zero() {
            true => self.version_at_age(grace).min(replicated),
            false => Version::ZERO,
        }
    }

    /// Returns the time up to which expired values may be dropped. No member with a correct clock still returns them.
    pub(crate) fn expired_ms(&self) -> u64 {
        match self.shared.clock_is_trusted() {
            true => self
                .version_at_age(2 * CLOCK_SKEW_MAX)
                .wall_ms()
                .min(self.erasable_expiry_ms()),
            false => 0,
        }
    }

    /// Returns the version below which all versions were assigned longer than `age` ago.
    pub(crate) fn version_at_age(&self, age: Duration) -> Version {
        Version::at_ms(self.rt.wall_ms().saturating_sub(age.as_millis() as u64))
    }

    /// Freezes the active memtable if its oldest row is older than `COLD_AFTER`.
    pub(crate) fn freeze_if_cold(&self) {
        let since = self.state.borrow().active.borrow().min_version();
        if since.is_some_and(|since| since < self.version_at_age(COLD_AFTER)) {
            self.freeze();
        }
    }

    /// Freezes a memtable that is not filling up if flushing its tombstones would free much space. That space is held
    /// either by the values that they hide in tables, or by the WAL, which still contains the values that they have
    /// replaced in memory.
    pub(crate) fn freeze_for_tombstones(&self) {
        let is_due = {
            let state = self.state.borrow();
            let active = state.active.borrow();
            let (written, has_tombstones) = (self.wal.stats().bytes, active.tombstones() > 0);
            let mut idle_detector = self.idle_detector.borrow_mut();
            let is_due = idle_detector.poll(self.rt.now(), written, has_tombstones);
            let is_urgent = has_tombstones && self.space_state.get() == DiskSpace::Full;
            (is_due || is_urgent) && self.is_flush_worthwhile(&state, &active)
        };
        if is_due {
            self.freeze();
        }
    }

    /// Returns true if a flush of the active memtable would free enough space to be worthwhile.
    fn is_flush_worthwhile(&self, state: &State, active: &Memtable) -> bool {
        let Some(table) = active.as_table() else {
            return false;
        };
        let frees_log = self.wal.retained_bytes() > 0 && 2 * table.tombstones >= table.entries;
        frees_log
            || picker::is_worth_flushing(&state.levels.metas(), &table, &self.picker_policy(state))
    }

    /// Runs one job, then unlinks replaced tables that are no longer read or, if the job failed, the files it has made.
    pub(crate) async fn run_job(self: &Rc<Self>, work: &Work, pace: &Pace) -> Result<(), JobError> {
        self.jobs.update(|jobs| jobs + 1);
        let new_tables = NewTables::default();
        let mut result = self.dispatch_job(work, pace, &new_tables).await;
        if matches!(&result, Err(JobError::Disk(error)) if is_out_of_space(error))
            && self.reserve.release().await
        {
            result = Err(JobError::Retry);
        }
        match &result {
            Ok(()) => self.unlink_obsolete().await,
            Err(JobError::Manifest(_)) => {}
            Err(_) => self.discard_new_tables(&new_tables).await,
        }
        if matches!(work, Work::Flush) {
            // A flush reads only the table that it has just written, so corruption means that the disk is at fault.
            let full = match &result {
                // `ResourceBusy` means too many open files, which freeing disk space would not help.
                Err(JobError::Disk(error)) => error.kind() != io::ErrorKind::ResourceBusy,
                result => matches!(result, Err(JobError::Damaged(_))),
            };
            self.flush_is_blocked.set(full);
        }
        self.unlink_later();
        self.jobs.update(|jobs| jobs - 1);
        self.task_ended.notify();
        if let Err(JobError::Manifest(why)) = &result {
            self.fail(why);
        }
        result
    }

    async fn dispatch_job(
        &self,
        work: &Work,
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(), JobError> {
        match work {
            Work::Flush => self.flush_oldest(pace, new_tables).await,
            Work::ReleaseLog(seq) => self.release_log(*seq).await,
            Work::Scrub(table) => self.scrub(*table, pace, new_tables).await,
            Work::Compact(job) => {
                if job.from == 0 {
                    self.update_throttle(|throttle| throttle.compaction_started(self.rt.now()));
                }
                let done = self.compact(job, pace, new_tables).await;
                self.compaction_pending_bytes.set(0);
                if job.from == 0 && done.is_ok() {
                    let more = self.levels().level(0).len() >= self.options.l0_files_max;
                    self.update_throttle(|throttle| {
                        throttle.compaction_finished(self.rt.now(), job.upper.len(), more)
                    });
                }
                done
            }
        }
    }

    /// Removes the tables that a failed job has made, complete or not, except any that are already in use.
    async fn discard_new_tables(&self, new_tables: &NewTables) {
        let sst = self.dir.join("sst");
        new_tables.wait_until_finished().await;
        let ids = new_tables.ids.take();
        for id in ids
            .into_iter()
            .filter(|id| !self.state.borrow().references_table(*id))
        {
            let name = table_name(id);
            for name in [name.clone() + TMP_SUFFIX, name] {
                // Usually only one of the two exists. A file that stays is removed at the next open.
                self.rt.remove(&sst.join(name)).await.ok();
            }
        }
    }

    /// Target size of one table.
    pub(crate) fn table_bytes_target(&self) -> u64 {
        disk_space::table_bytes(&self.options)
    }

    pub(crate) fn levels(&self) -> Rc<Levels> {
        Rc::clone(&self.state.borrow().levels)
    }

    /// Yields if the job has used up its time quantum. Returns `Closing` if the store is closing.
    pub(crate) async fn yield_if_due(&self, pace: &Pace) -> Result<(), JobError> {
        pace.yield_if_due(|| self.shared.has_stalled_writers())
            .await;
        if self.closing.get() {
            Err(JobError::Closing)
        } else {
            Ok(())
        }
    }

    /// Starts a table file under its temporary name.
    pub(crate) async fn new_table(
        &self,
        level: usize,
        new_tables: &NewTables,
    ) -> Result<TableWriter, JobError> {
        let id = self.next_table_id.get();
        new_tables.ids.borrow_mut().push(id);
        self.next_table_id.set(id + 1);
        let bloom = if level == 0 {
            self.options.bloom_l0
        } else {
            self.options.bloom_l1
        };
        let bloom = BloomSize::new(bloom);
        let levels = self.levels();
        let is_last = (level + 1..LEVELS).all(|below| levels.level(below).is_empty());
        let policy = TablePolicy {
            keys_per_block_max: self.options.keys_per_block_max,
            block_bytes_max: BLOCK_BYTES_MAX,
            bloom: if is_last {
                bloom
            } else {
                bloom.for_upper_level()
            },
            compression: match level >= COMPRESSED_FROM {
                true => self.shared.compression(),
                false => Compression::Off,
            },
        };
        let path = self.dir.join("sst").join(table_name(id) + TMP_SUFFIX);
        TableWriter::create(&self.rt, &path, id, policy)
            .await
            .map_err(JobError::Disk)
    }

    /// Finishes a table in a separate task, and durably renames it to its final name. The table becomes part of the
    /// tree when the manifest lists it.
    pub(crate) fn finish_table(
        &self,
        writer: TableWriter,
        new_tables: &NewTables,
    ) -> InFlight<io::Result<TableMeta>> {
        let (rt, sst, finishing) = (
            self.rt.clone(),
            self.dir.join("sst"),
            Rc::clone(&new_tables.finishing),
        );
        finishing.count.update(|count| count + 1);
        InFlight::start(&self.rt, async move {
            let finished = finish(&rt, &sst, writer).await;
            finishing.count.update(|count| count - 1);
            finishing.decreased.notify();
            finished
        })
    }

    pub(crate) async fn open_table(&self, meta: TableMeta) -> Result<Rc<Table>, JobError> {
        let path = self.dir.join("sst").join(table_name(meta.id));
        Ok(Table::open(&self.rt, &path, self.options.shard, meta).await?)
    }

    /// Returns a manifest edit that changes no table, but records the next file id and the highest sealed version.
    pub(crate) fn empty_edit(&self) -> Edit {
        Edit {
            next_file_id: self.next_table_id.get(),
            sealed_max: self.state.borrow().sealed_max,
            ..Edit::default()
        }
    }

    /// Appends an edit to the manifest, and converts its error into that of a job.
    pub(crate) async fn commit_edit(&self, edit: Edit) -> Result<(), JobError> {
        self.manifest
            .append(&edit)
            .await
            .map_err(|error| match error {
                AppendError::Unwritten(error) => JobError::Disk(error),
                AppendError::Unknown(error) => JobError::Manifest(format!("manifest: {error}")),
            })
    }

    /// Replaces the set of tables that readers see. `also` runs in the same atomic step, so no reader sees half a
    /// change.
    pub(crate) fn install_tables(
        &self,
        removed: &[u64],
        added: Vec<(u8, Rc<Table>)>,
        also: impl FnOnce(&mut crate::store::State),
    ) {
        let mut state = self.state.borrow_mut();
        let moved: Vec<u64> = added.iter().map(|(_, table)| table.meta().id).collect();
        let gone = state.levels.with_levels().map(|(_, table)| table);
        let gone: Vec<Rc<Table>> = gone
            .filter(|table| removed.contains(&table.meta().id) && !moved.contains(&table.meta().id))
            .cloned()
            .collect();
        state.levels = Rc::new(state.levels.with_edit(removed, added));
        state.obsolete.extend(gone);
        also(&mut state);
    }

    /// Keeps trying to unlink replaced tables that are still being read, until the last one is gone.
    fn unlink_later(self: &Rc<Self>) {
        if self.state.borrow().obsolete.is_empty() || self.has_unlink_task.replace(true) {
            return;
        }
        let (rt, store) = (self.rt.clone(), Rc::downgrade(self));
        self.rt.spawn(async move {
            loop {
                rt.sleep(UNLINK_RETRY_INTERVAL).await;
                let Some(store) = store.upgrade().filter(|store| !store.closing.get()) else {
                    return;
                };
                store.unlink_obsolete().await;
                if store.state.borrow().obsolete.is_empty() {
                    store.has_unlink_task.set(false);
                    return;
                }
            }
        });
    }

    /// Unlinks replaced tables that no reader holds any more. A failure leaves an orphan for the next open.
    pub(crate) async fn unlink_obsolete(&self) {
        let free: Vec<Rc<Table>> = {
            let mut state = self.state.borrow_mut();
            let (free, held) = state
                .obsolete
                .drain(..)
                .partition(|table| Rc::strong_count(table) == 1);
            state.obsolete = held;
            free
        };
        if free.is_empty() {
            return;
        }
        let ids: Vec<u64> = free.iter().map(|table| table.meta().id).collect();
        for table in free {
            table.erase_from(self.shared.cache());
        }
        // The files are closed when the reactor runs. If they were unlinked first, closing them would free their
        // blocks, which takes long and would hold up this core.
        self.rt.yield_now().await;
        for id in ids {
            let path = self.dir.join("sst").join(table_name(id));
            if self.rt.remove(&path).await.is_err() {
                self.counters.unlink_failures.update(|count| count + 1);
            }
        }
    }
}

async fn finish(rt: &Rt, sst: &Path, writer: TableWriter) -> io::Result<TableMeta> {
    let meta = writer.finish().await?;
    let name = table_name(meta.id);
    let tmp = sst.join(name.clone() + TMP_SUFFIX);
    rt.rename(&tmp, &sst.join(name)).await?;
    rt.sync_dir(sst).await?;
    Ok(meta)
}
