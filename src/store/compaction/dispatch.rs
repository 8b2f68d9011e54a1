//! Runs a background job of any kind, and removes the files that it leaves behind.

use std::io;
use std::rc::Rc;

use super::flush::flush_oldest;
use super::gc::Collector;
use super::job::{Job, JobError, Work};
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
        Ok(()) => store.unlink_obsolete().await,
        Err(JobError::Manifest(_)) => {}
        Err(_) => job.new_tables.discard().await,
    }
    if matches!(work, Work::Flush) {
        // A flush reads only the table that it has just written, so corruption means that the disk is at fault.
        let full = match &result {
            // `ResourceBusy` means too many open files, which freeing disk space would not help.
            Err(JobError::Disk(error)) => error.kind() != io::ErrorKind::ResourceBusy,
            result => matches!(result, Err(JobError::Damaged(_))),
        };
        store.scheduler.flush_is_blocked.set(full);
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

/// Runs a compaction, and measures it for the throttle.
async fn compact(job: &Job<'_>, plan: &Compaction, superseded: Superseded) -> Result<(), JobError> {
    let store = job.store;
    store.scheduler.is_turn_of_compaction.set(false);
    if plan.from == 0 {
        store.admission.update_throttle(|throttle| throttle.compaction_started(store.rt.now()));
    }
    let done = Compactor::new(job, plan, superseded).run().await;
    store.admission.compaction_pending_bytes.set(0);
    if plan.from == 0 && done.is_ok() {
        let more = store.levels().level(0).len() >= store.options.l0_files_max;
        store
            .admission
            .update_throttle(|throttle| throttle.compaction_finished(store.rt.now(), plan.upper.len(), more));
    }
    done
}
