//! Runs independent pieces of work on several threads and hands each result to the calling thread.
//!
//! The simulator runs its seeds this way, outside any core. The pieces share no state, and their order does not matter.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::plain::threads::run;

/// The number of threads this machine runs at once.
#[must_use]
pub fn jobs_at_once() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for each number of the range, on `jobs` threads, and passes each result to `told`. Once `told` returns
/// `false`, no further work is started.
pub fn share_out<T: Send>(
    numbers: Range<u64>,
    jobs: usize,
    work: impl Fn(u64) -> T + Sync,
    mut told: impl FnMut(T) -> bool,
) {
    let (next, enough) = (AtomicU64::new(numbers.start), AtomicBool::new(false));
    let work = |_, tell: &dyn Fn(T)| {
        while !enough.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= numbers.end {
                return;
            }
            tell(work(number));
        }
    };
    run(jobs.max(1), work, |outcome| {
        if !enough.load(Ordering::Relaxed) && !told(outcome) {
            enough.store(true, Ordering::Relaxed);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_comes_once_and_an_end_is_an_end() {
        for jobs in [0, 1, 2, 7] {
            let mut squares = Vec::new();
            share_out(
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
        share_out(
            0..u64::MAX,
            2,
            |n| n,
            |_| {
                count += 1;
                count < 10
            },
        );
        assert_eq!(count, 10);
        share_out(5..5, 2, |n| n, |_| unreachable!("there is nothing to do"));
    }
}
