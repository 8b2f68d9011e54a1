//! Runs a background job of any kind, and removes the files that it leaves behind.

use std::io;
use std::rc::Rc;

use super::flush::flush_oldest;
use super::gc::Collector;
use super::job::{Job, JobError, Work};
use super::numbering::renumber;
use super::pace::Pace;
use super::picker::Compaction;
use super::run::{Compactor, Superseded};
use crate::store::Store;
use crate::store::recovery::scrub::{scrub, verify};
use crate::store::space::reserve::is_out_of_space;

/// Runs one job, then unlinks replaced tables that are no longer read or, if the job failed, the files it has made.
pub(crate) async fn run_job(store: &Rc<Store>, work: &Work, pace: &Pace) -> Result<(), JobError> {
    store.scheduler.job_started();
    let job = Job::new(store, pace);
    let mut result = dispatch(&job, work).await;
    if matches!(&result, Err(JobError::Disk(error)) if is_out_of_space(error))
        && store.admission.reserve.release().await
    {
        result = Err(JobError::Retry);
    }
    match &result {
        Ok(()) => store.unlink_obsolete(pace).await,
        Err(JobError::Manifest(_)) => {}
        Err(_) => job.new_tables.discard().await,
    }
    let written = job.new_tables.table_bytes.get();
    if matches!(work, Work::Flush) {
        store.counters.flushed_bytes.update(|bytes| bytes + written);
        // A flush reads only the table that it has just written, so corruption means that the disk is at fault.
        let full = match &result {
            // `ResourceBusy` means too many open files, which freeing disk space would not help.
            Err(JobError::Disk(error)) => error.kind() != io::ErrorKind::ResourceBusy,
            result => matches!(result, Err(JobError::Damaged(_))),
        };
        store.scheduler.flush_is_blocked.set(full);
    } else if !matches!(work, Work::ReleaseLog(_)) {
        store.counters.compacted_bytes.update(|bytes| bytes + written);
        store.scheduler.has_just_merged.set(matches!(work, Work::Merge(_)));
    }
    store.unlink_later();
    store.scheduler.job_ended();
    if let Err(JobError::Manifest(why)) = &result {
        store.fail(why);
    }
    result
}

async fn dispatch(job: &Job<'_>, work: &Work) -> Result<(), JobError> {
    let store = job.store;
    match work {
        Work::Flush => flush_oldest(job).await,
        Work::ReleaseLog(seq) => store.release_log(*seq).await,
        Work::Scrub(table) => scrub(job, *table).await,
        Work::Verify(table) => verify(job, *table).await,
        Work::Collect(plan) => {
            store.scheduler.is_turn_of_compaction.set(true);
            let done = Collector::new(job, plan).run().await;
            store.admission.compaction_pending_bytes.set(0);
            done
        }
        Work::Survey => {
            store.scheduler.is_turn_of_compaction.set(false);
            store.reclaimer.survey(job).await
        }
        Work::Merge(plan) => merge(job, plan).await,
        Work::Renumber(numbers) => renumber(store, numbers).await,
        Work::Compact(plan) => compact(job, plan, Superseded::Keep).await,
        Work::Reclaim(plan) => compact(job, plan, Superseded::Drop).await,
        Work::ExamineBlobs(table) => store.manual_compaction.examine_blobs(job, *table).await,
        Work::Manual { plan, upto } => {
            compact(job, plan, Superseded::Keep).await?;
            store.manual_compaction.on_compacted(upto);
            Ok(())
        }
    }
}

/// Runs the compaction of a [`Work::Merge`], and measures it for the throttle.
async fn merge(job: &Job<'_>, plan: &Compaction) -> Result<(), JobError> {
    let store = job.store;
    let mut input_bytes = 0;
    for (_, table) in store.levels().with_levels() {
        if plan.upper.contains(&table.meta().id) || plan.lower.contains(&table.meta().id) {
            input_bytes += table.meta_with_blobs().bytes + table.saved_bytes(store.options.keys_per_block_max);
        }
    }
    store.admission.update_throttle(|throttle| throttle.compaction_started(store.rt.now()));
    let done = compact(job, plan, Superseded::Keep).await;
    let more = store.levels().level(0).len() >= store.options.l0_files_max || store.is_compaction_behind();
    store.admission.update_throttle(|throttle| match done {
        Ok(()) if !plan.is_trivial_move => throttle.compaction_finished(store.rt.now(), input_bytes, more),
        _ => throttle.discard_measurement(),
    });
    done
}

async fn compact(job: &Job<'_>, plan: &Compaction, superseded: Superseded) -> Result<(), JobError> {
    job.store.scheduler.is_turn_of_compaction.set(false);
    let done = Compactor::new(job, plan, superseded).run().await;
    job.store.admission.compaction_pending_bytes.set(0);
    done
}
