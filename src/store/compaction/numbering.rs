//! Assigns the numbers under which the manifest lists the runs.
//!
//! A run keeps its number while it can, because a change lists all its tables again.

use std::rc::Rc;

use super::job::{Job, JobError};
use crate::base::limits::RUNS_MAX;
use crate::store::format::edit::{Edit, GAPS, LEVEL_MAX};

const _: () = assert!(RUNS_MAX < LEVEL_MAX as usize, "each run needs a number, and gaps have one");

/// Returns a number for a new run above all others, and renumbers some of those if none is free.
pub(super) async fn number_new_run(job: &Job<'_>) -> Result<u8, JobError> {
    let numbers = with_new_run(&job.store.levels().numbers()[1..]);
    renumber(job, &numbers[1..]).await?;
    Ok(numbers[0])
}

/// Returns a number for a new run beneath all others, and renumbers some of those if none is free.
pub(super) async fn number_oldest_run(job: &Job<'_>) -> Result<u8, JobError> {
    let mut numbers = with_oldest_run(&job.store.levels().numbers()[1..]);
    let oldest = numbers.pop().expect("one number has been added");
    renumber(job, &numbers).await?;
    Ok(oldest)
}

/// Gives the runs these numbers, which must ascend.
async fn renumber(job: &Job<'_>, numbers: &[u8]) -> Result<(), JobError> {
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

fn usable() -> impl DoubleEndedIterator<Item = u8> {
    (1..=LEVEL_MAX).filter(|number| *number != GAPS)
}

/// Returns the numbers of a new run and of the existing ones, of which as few as possible change.
fn with_new_run(existing: &[u8]) -> Vec<u8> {
    let above_newest = existing.first().and_then(|newest| usable().rfind(|number| number < newest));
    let free = above_newest.or_else(|| usable().find(|number| !existing.contains(number)));
    let mut numbers = existing.to_vec();
    numbers.push(free.expect("the picker limits the runs"));
    numbers.sort_unstable();
    numbers
}

/// Returns the numbers of the existing runs, and of a new one after them.
fn with_oldest_run(existing: &[u8]) -> Vec<u8> {
    match usable().find(|number| Some(number) > existing.last()) {
        Some(number) => [existing, &[number]].concat(),
        None => with_new_run(existing),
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
    fn a_new_oldest_run_renumbers_others_only_if_the_last_number_is_taken() {
        assert_eq!(with_oldest_run(&[]), [1]);
        assert_eq!(with_oldest_run(&[2]), [2, 3]);
        assert_eq!(with_oldest_run(&[4]), [4, 6]);
        assert_eq!(with_oldest_run(&[LEVEL_MAX]), [LEVEL_MAX - 1, LEVEL_MAX]);
        assert_eq!(with_oldest_run(&[1, 2, 3, 4]), [1, 2, 3, 4, 6]);
    }
}
