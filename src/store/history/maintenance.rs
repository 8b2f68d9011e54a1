//! The task that looks after a shard's history: it deletes, rewrites and merges runs, and gives up damaged ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::History;
use super::files::in_history_dir;
use super::run::Run;
use super::writer::RunWriter;
use crate::base::scan::Direction;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::Store;
use crate::store::compaction::job::{Job, JobError};
use crate::store::compaction::pace::Pace;
use crate::store::error::FileError;
use crate::store::format::history::HistoryKey;
use crate::store::merge::{Merge, TableFilter};
use crate::store::table::cursor::CacheUse;

const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a merge has failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A run is given up when this many rewrites could not read it.
const FAILED_READS_MAX: u32 = 3;
/// The number of runs of similar size that are merged into one.
const MERGED_RUNS: usize = 4;
/// A run is merged only while it has less than one part in this many of the history. That bounds both the number of
/// runs, and how much has to be deleted at once.
const PARTS: u64 = 32;

async fn maintain(rt: Rt, store: Weak<Store>) {
    let mut merge_at = rt.now();
    loop {
        rt.sleep(INTERVAL).await;
        let Some(store) = store.upgrade().filter(|store| !store.closing.get()) else {
            return;
        };
        let pace = Pace::new(&rt, store.shared.tunables.job_quantum);
        store.scheduler.job_started();
        store.history.prune(&store).await;
        store.history.search_expiries(&store).await;
        while rt.now() >= merge_at
            && let Some(inputs) = store.history.runs_to_rewrite()
        {
            if pace.drive(rewrite(&Job::new(&store, &pace), inputs)).await.is_err() {
                merge_at = rt.now() + RETRY_AFTER;
            }
            store.history.prune(&store).await;
        }
        store.scheduler.job_ended();
        if !store.history.is_active() {
            return;
        }
    }
}

impl History {
    /// Applies the core's windows.
    pub(in crate::store) fn apply_windows(&self, store: &Rc<Store>) {
        self.apply_settings(store);
        self.start_maintenance(store);
    }

    /// Starts the task, if it has work and is not running.
    pub(super) fn start_maintenance(&self, store: &Rc<Store>) {
        if (self.windows().is_on() || self.has_dir.get()) && !self.is_active() {
            self.set_active(true);
            self.rt.spawn(maintain(self.rt.clone(), Rc::downgrade(store)));
        }
    }

    /// Deletes the runs that nobody can read or that must give way, and the folder once history is off.
    async fn prune(&self, store: &Store) {
        self.count_grace(store).await;
        self.retire_expired();
        self.give_up_share(store);
        self.unlink_unused(store).await;
        self.may_grow(store).await;
        self.log_space_loss(store);
        if !self.windows().is_on() && !self.can_free_space() && self.remove_dir(store).await.is_ok() {
            self.set_active(self.windows().is_on());
        }
    }

    /// Returns one run that may be damaged or has rows to drop, or else the oldest few small runs of a similar size.
    fn runs_to_rewrite(&self) -> Option<Vec<Rc<Run>>> {
        let mut runs = self.runs.borrow().clone();
        let is_due = |run: &&Rc<Run>| {
            run.times.windows != self.windows.borrow().fingerprint
                || run.times.until_ms < self.clock.get().expired_before_ms(run.times.shortest_window_ms)
                || is_suspect(run)
        };
        if let Some(run) = runs.iter().find(is_due) {
            return Some(vec![Rc::clone(run)]);
        }
        let small_bytes = self.disk_bytes() / PARTS;
        runs.sort_by_key(|run| run.times.until_ms);
        let mut by_size: BTreeMap<u32, Vec<Rc<Run>>> = BTreeMap::new();
        for run in runs.into_iter().filter(|run| run.bytes <= small_bytes) {
            by_size.entry(run.bytes.max(1).ilog(MERGED_RUNS as u64)).or_default().push(run);
        }
        by_size.values().find_map(|similar| Some(similar.get(..MERGED_RUNS)?.to_vec()))
    }
}

fn is_suspect(run: &Run) -> bool {
    run.tables().iter().any(|table| table.is_suspect())
}

/// Replaces `inputs` with one run. A run that stays unreadable is given up.
async fn rewrite(job: &Job<'_>, inputs: Vec<Rc<Run>>) -> Result<(), JobError> {
    let history = &job.store.history;
    match merge_runs(job, &inputs).await {
        Err(JobError::Damaged(why)) if inputs.len() == 1 => {
            inputs[0].failed_reads.update(|count| count + 1);
            if inputs[0].failed_reads.get() < FAILED_READS_MAX {
                return Err(JobError::Damaged(why));
            }
            history.shorten(inputs[0].times.until_ms, 0, &format!("a table is damaged: {why}"));
        }
        result => result?,
    }
    history.retire(|run| inputs.iter().any(|input| Rc::ptr_eq(input, run)));
    Ok(())
}

/// Converts the error of a read. Only [`JobError::Damaged`] counts towards giving up the run.
fn read_failure(store: &Store, error: FileError) -> JobError {
    if error.is_no_damage() || !store.shared.may_give_up(&error) {
        return error.into();
    }
    JobError::Damaged(in_history_dir(error).to_string())
}

/// Writes the rows of `inputs` that are needed and not dominated to a new run. It takes those of a key by descending
/// version, so a row is dominated unless it begins before the last one that was not.
async fn merge_runs(job: &Job<'_>, inputs: &[Rc<Run>]) -> Result<(), JobError> {
    let filter = TableFilter::up_to(Direction::Forward, None);
    let unreadable = |error| read_failure(job.store, error);
    let mut cursors = Vec::new();
    for run in inputs {
        cursors
            .push(Merge::seek(vec![run.source(&filter, usize::MAX, CacheUse::Bypass)], b"").await.map_err(unreadable)?);
    }
    let mut writer = RunWriter::new(job.store);
    let mut last_subject = Vec::new();
    let mut last_begin = Version::ZERO;
    let mut prune_at = job.store.rt.now() + INTERVAL;
    for step in 1u64.. {
        // The runs are sorted by begin, but no run has a dominated row, so its versions descend too.
        let heads = cursors.iter().enumerate().filter_map(|(at, cursor)| Some((at, cursor.head()?)));
        let first = heads.min_by_key(|(_, (key, row))| (HistoryKey::of(key).subject, Reverse(row.entry.version), *key));
        let Some((at, (stored_key, stored))) = first else {
            break;
        };
        let key = HistoryKey::of(stored_key);
        if key.subject != last_subject || key.begin < last_begin {
            key.subject.clone_into(&mut last_subject);
            last_begin = key.begin;
            if writer.admit(stored_key) {
                writer.add(stored_key, stored.entry).await.map_err(JobError::Disk)?;
            }
        }
        cursors[at].advance().await.map_err(unreadable)?;
        if step.is_multiple_of(16) {
            job.yield_if_due().await?;
            // A merge may take minutes, and the disk may fill meanwhile.
            if job.store.rt.now() >= prune_at {
                job.store.history.prune(job.store).await;
                prune_at = job.store.rt.now() + INTERVAL;
            }
            // An input that has given way must be unlinked, or further runs would be given up for its space.
            if job.store.history.retired.borrow().iter().any(|run| inputs.iter().any(|input| Rc::ptr_eq(input, run))) {
                return Err(JobError::Retry);
            }
        }
    }
    writer.install().await.map_err(JobError::Disk)
}
