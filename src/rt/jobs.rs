//! Runs independent pieces of work on several threads and hands each result to the calling thread.
//!
//! The simulator runs its seeds this way, outside any core. The pieces share no state, and their order does not matter.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::threaded::threads::run;

/// The number of threads this machine runs at once.
#[must_use]
pub(crate) fn jobs_at_once() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for each number of the range, on `jobs` threads, and passes each result to `on_result`. Once
/// `on_result` returns `false`, no further work is started.
pub(crate) fn run_parallel<T: Send>(
    numbers: Range<u64>,
    jobs: usize,
    work: impl Fn(u64) -> T + Sync,
    mut on_result: impl FnMut(T) -> bool,
) {
    let next = AtomicU64::new(numbers.start);
    let stopped = AtomicBool::new(false);
    let work = |_, send: &dyn Fn(T)| {
        while !stopped.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= numbers.end {
                return;
            }
            send(work(number));
        }
    };
    run(jobs.max(1), work, |outcome| {
        if !stopped.load(Ordering::Relaxed) && !on_result(outcome) {
            stopped.store(true, Ordering::Relaxed);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_runs_once_and_the_callback_can_stop_the_run() {
        for jobs in [0, 1, 2, 7] {
            let mut squares = Vec::new();
            run_parallel(
                3..100,
                jobs,
                |n| n * n,
                |square| {
                    squares.push(square);
                    true
                },
            );
            squares.sort_unstable();
            assert!(squares.iter().copied().eq((3..100).map(|n| n * n)));
        }
        let mut count = 0;
        run_parallel(
            0..u64::MAX,
            2,
            |n| n,
            |_| {
                count += 1;
                count < 10
            },
        );
        assert_eq!(count, 10);
        run_parallel(5..5, 2, |n| n, |_| unreachable!("there is nothing to do"));
    }
}
