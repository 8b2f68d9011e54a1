//! Assigns the numbers under which the manifest lists the runs.
//!
//! A run keeps its number while it can, because a change lists all its tables again. Numbers above 4 need a newer
//! manifest format, so they are first used when a shard gets a fifth run.

use std::rc::Rc;

use super::job::{Job, JobError};
use crate::base::limits::RUNS_MAX;
use crate::store::format::edit::{Edit, GAPS, LEVEL_MAX, LEVELS};
use crate::store::levels::Levels;

const _: () = assert!(RUNS_MAX < LEVEL_MAX as usize, "each run needs a number, and gaps have one");

/// Returns a number for a new run above all others, and renumbers some of those if none is free.
pub(super) async fn number_new_run(job: &Job<'_>) -> Result<u8, JobError> {
    let numbers = with_new_run(&job.store.levels().numbers()[1..]);
    renumber(job, &numbers[1..]).await?;
    Ok(numbers[0])
}

/// Returns a number for a new run beneath all others, and renumbers those if that saves a newer format.
pub(super) async fn number_oldest_run(job: &Job<'_>) -> Result<u8, JobError> {
    let mut numbers = with_oldest_run(&job.store.levels().numbers()[1..]);
    let oldest = numbers.pop().expect("one number has been added");
    renumber(job, &numbers).await?;
    Ok(oldest)
}

/// Returns numbers for the runs that every manifest format allows, if they have others and are few enough.
pub(super) fn for_oldest_format(levels: &Levels) -> Option<Vec<u8>> {
    let is_due = levels.depth() <= LEVELS && levels.numbers().iter().any(|number| *number > GAPS);
    is_due.then(|| (GAPS + 1 - levels.depth() as u8..GAPS).collect())
}

/// Gives the runs these numbers, which must ascend.
pub(super) async fn renumber(job: &Job<'_>, numbers: &[u8]) -> Result<(), JobError> {
    let store = job.store;
    let levels = store.levels();
    assert_eq!(numbers.len(), levels.depth() - 1, "only the compaction lane changes runs");
    let mut removed = Vec::new();
    let mut added = Vec::new();
    for (level, &number) in (1..).zip(numbers) {
        let old_number = levels.numbers()[level];
        if old_number == number {
            continue;
        }
        for table in levels.level(level) {
            removed.push((old_number, table.meta().id));
            added.push((number, table.meta().clone()));
            job.yield_if_due().await?;
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    store.commit_edit(Edit { removed, added, ..store.empty_edit() }).await?;
    let mut state = store.state.borrow_mut();
    state.levels = Rc::new(state.levels.renumbered(numbers));
    Ok(())
}

/// Returns the numbers of a new run and of the existing ones, of which as few as possible change.
fn with_new_run(existing: &[u8]) -> Vec<u8> {
    let usable = || (1..=LEVEL_MAX).filter(|number| *number != GAPS);
    let above_newest = existing.first().and_then(|newest| usable().rfind(|number| number < newest));
    let free = above_newest.or_else(|| usable().find(|number| !existing.contains(number)));
    let mut numbers = existing.to_vec();
    numbers.push(free.expect("the picker limits the runs"));
    numbers.sort_unstable();
    numbers
}

/// Returns the numbers of the existing runs, and of a new one after them.
fn with_oldest_run(existing: &[u8]) -> Vec<u8> {
    match existing.last() {
        Some(oldest) if oldest + 1 < GAPS => [existing, &[oldest + 1]].concat(),
        _ => with_new_run(existing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_run_renumbers_only_the_runs_above_the_first_free_number() {
        assert_eq!(with_new_run(&[]), [1]);
        assert_eq!(with_new_run(&[6, 9]), [4, 6, 9]);
        assert_eq!(with_new_run(&[1, 2, 4]), [1, 2, 3, 4]);
        assert_eq!(with_new_run(&[1, 2, 3, 4]), [1, 2, 3, 4, 6]);
    }

    #[test]
    fn a_new_oldest_run_needs_no_newer_format_than_any_other() {
        assert_eq!(with_oldest_run(&[]), [1]);
        assert_eq!(with_oldest_run(&[2]), [2, 3]);
        assert_eq!(with_oldest_run(&[4]), [3, 4]);
        assert_eq!(with_oldest_run(&[1, 2, 3, 4]), [1, 2, 3, 4, 6]);
    }
}
