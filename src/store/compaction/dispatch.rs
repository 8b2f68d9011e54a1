//! Runs a background job of any kind, and removes the files that it leaves behind.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::flush::flush_oldest;
use super::futile::Rewrite;
use super::gc::Collector;
use super::ingestion::install_waiting_piece;
use super::job::{Job, JobError, Work};
use super::pace::Pace;
use super::picker::{BadPlan, Compaction, Goal, fallback};
use super::run::{Compactor, Superseded};
use super::scheduler::picker_policy;
use crate::base::bugs::{self, Bug};
use crate::base::units::show_bytes;
use crate::store::Store;
use crate::store::format::edit::TableMeta;
use crate::store::recovery::scrub::{scrub, verify};
use crate::store::space::reserve::is_out_of_space;

/// A job that takes longer than this is logged.
const LONG_JOB: Duration = Duration::from_secs(60);

/// Runs one job, then unlinks replaced tables that are no longer read or, if the job failed, the files it has made.
pub(crate) async fn run_job(store: &Rc<Store>, work: &Work, pace: &Pace) -> Result<(), JobError> {
    store.scheduler.job_started();
    let started_at = store.rt.now();
    let input_bytes = work.input_bytes(store);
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
        store.scheduler.end_turn(work);
    }
    let time = store.rt.now() - started_at;
    if time > LONG_JOB {
        store.shared.log()(&format!(
            "shard {}: {} {} {} s; its input was {}, and it wrote {} of tables",
            store.options.shard,
            work.reason(),
            if result.is_ok() { "took" } else { "stopped after" },
            time.as_secs(),
            show_bytes(input_bytes),
            show_bytes(written),
        ));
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
    if let Work::Merge(plan) | Work::Compact(_, plan) | Work::Manual { plan, .. } = work
        && let Err(why) = check_plan(store, plan)
    {
        return replace_refused_plan(job, why).await;
    }
    match work {
        Work::Flush => flush_oldest(job).await,
        Work::ReleaseLog(seq) => store.release_log(*seq).await,
        Work::Scrub(table) => scrub(job, *table).await,
        Work::Verify(table) => verify(job, *table).await,
        Work::Collect(plan) => {
            let done = Collector::new(job, plan).run().await;
            store.admission.compaction_pending_bytes.set(0);
            done
        }
        Work::Ingest => install_waiting_piece(job).await,
        Work::Survey => store.reclaimer.survey(job).await,
        Work::Merge(plan) => merge(job, plan).await,
        Work::Compact(goal, plan) => compact_for(job, *goal, plan).await,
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
    for id in plan.inputs() {
        if let Some((_, table)) = store.levels().find(id) {
            input_bytes += table.meta_with_blobs().bytes + table.saved_bytes(store.options.keys_per_block_max);
        }
    }
    store.admission.update_throttle(|throttle| throttle.compaction_started(store.rt.now()));
    let done = compact(job, plan, Superseded::Keep).await;
    let has_merged = done.is_ok() && !matches!(plan, Compaction::Move { .. });
    let more = store.levels().level(0).len() >= store.options.l0_files_max || store.is_compaction_behind();
    store.admission.update_throttle(|throttle| {
        if has_merged {
            throttle.compaction_finished(store.rt.now(), input_bytes, more);
        } else {
            throttle.discard_measurement();
        }
    });
    done.map(drop)
}

/// Runs the compaction of a [`Work::Compact`], and records a rewrite that has gained nothing.
async fn compact_for(job: &Job<'_>, goal: Goal, plan: &Compaction) -> Result<(), JobError> {
    let store = job.store;
    let mut rewrite = None;
    if let Compaction::Rewrite { table, .. } = plan
        && let Some((_, table)) = store.levels().find(*table)
        && matches!(goal, Goal::Tombstones | Goal::ExpiredValues | Goal::SupersededRows)
    {
        rewrite = Some(Rewrite::new(&store.state.borrow(), goal, table.meta()));
    }
    let superseded = if goal == Goal::SupersededRows { Superseded::Drop } else { Superseded::Keep };
    let outputs = compact(job, plan, superseded).await?;
    // Tombstones that are kept for watches may be purged later, although nothing has changed in the tree.
    let delayed = store.feed.delayed_tables(store);
    let is_delayed = outputs.iter().any(|table| delayed.iter().any(|ids| ids.contains(&table.id)));
    if let Some(rewrite) = rewrite.filter(|_| goal != Goal::Tombstones || !is_delayed) {
        store.scheduler.futile_rewrites.record(rewrite, &outputs);
    }
    Ok(())
}

/// Runs a plan that has been checked. Returns the tables of its last edit.
async fn compact(job: &Job<'_>, plan: &Compaction, superseded: Superseded) -> Result<Vec<TableMeta>, JobError> {
    let done = Compactor::new(job, plan, superseded).run().await;
    job.store.admission.compaction_pending_bytes.set(0);
    done
}

/// Refuses an invalid plan. Tests stop at once, while a node goes on with a simple plan.
fn check_plan(store: &Store, plan: &Compaction) -> Result<(), BadPlan> {
    if bugs::is_active(Bug::StepPassesOlderRows) {
        return Ok(());
    }
    if bugs::is_active(Bug::EveryPlanRefused) {
        return Err(BadPlan::NotAdjacent);
    }
    let state = store.state.borrow();
    let checked = plan.check(&state.levels.metas(), &picker_policy(store, &state));
    debug_assert_eq!(checked, Ok(()), "{plan:?}");
    checked
}

/// Counts a refused plan, and runs a simple one that changes the tree, so that the picker can choose another.
async fn replace_refused_plan(job: &Job<'_>, why: BadPlan) -> Result<(), JobError> {
    let store = job.store;
    let text = format!("a compaction plan was refused, because {why}; please report this bug");
    if store.counters.refused_plans.replace(store.counters.refused_plans.get() + 1) == 0 {
        store.shared.log()(&format!("shard {}: {text}; simple plans replace such plans", store.options.shard));
    }
    let levels = store.levels();
    let policy = picker_policy(store, &store.state.borrow());
    let plan = fallback::pick(&levels.metas(), &policy)
        .filter(|plan| matches!(plan.check(&levels.metas(), &policy), Ok(()) | Err(BadPlan::TooLarge { .. })));
    // Tables that are still referred to could not be removed during the compaction.
    drop(levels);
    compact(job, &plan.ok_or(JobError::Damaged(text))?, Superseded::Keep).await.map(drop)
}
