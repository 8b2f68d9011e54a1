//! Pure. Merges the per-second statistics of the threads of a run.
//!
//! ```text
//! thread 0:  0 ── 1 ── 2 ──────────────▶      second 0 is complete when both have reported it,
//! thread 1:  0 ────────────── 1 ───────▶      second 1 too; second 2 waits for thread 1
//! ```
//!
//! One [`Second`] is kept per second (80 bytes: an hour is less than 300 KB) and one total; the statistics of a
//! second live only until all threads have reported theirs, or have ended. So memory is bounded by how far the threads
//! are apart.

use std::collections::BTreeMap;

use super::super::outcome::Second;
use crate::load::stats::RequestStats;

/// Merges the threads' statistics. The code that starts the threads owns one recorder per run.
#[derive(Debug)]
pub(crate) struct Recorder {
    /// Which threads have ended, and will not report later seconds.
    ended: Vec<bool>,
    open: BTreeMap<u32, PendingSecond>,
    total: RequestStats,
    seconds: Vec<Second>,
}

/// A second that not all threads have reported yet.
#[derive(Debug)]
struct PendingSecond {
    stats: RequestStats,
    reported: Vec<bool>,
}

/// What has been recorded once the threads have ended.
#[derive(Debug)]
pub(crate) struct Recorded {
    pub total: RequestStats,
    /// In order. A second that no thread has reported is missing.
    pub seconds: Vec<Second>,
}

impl Recorder {
    #[must_use]
    pub(crate) fn new(threads: usize) -> Recorder {
        assert!(threads > 0, "a run has a thread");
        Recorder {
            ended: vec![false; threads],
            open: BTreeMap::new(),
            total: RequestStats::default(),
            seconds: Vec::new(),
        }
    }

    /// Takes one second of a thread. Each thread reports each second once, even if nothing happened.
    /// Returns the seconds that are complete now, in order.
    pub(crate) fn take(&mut self, thread: usize, second: u32, stats: &RequestStats) -> Vec<(u32, RequestStats)> {
        let open = self.open.entry(second).or_insert_with(|| PendingSecond {
            stats: RequestStats::default(),
            reported: vec![false; self.ended.len()],
        });
        assert!(!open.reported[thread], "thread {thread} reported second {second} twice");
        open.reported[thread] = true;
        open.stats.merge(stats);
        self.complete()
    }

    /// Takes the last second of a thread. Returns the seconds that are complete now, in order.
    pub(crate) fn end(&mut self, thread: usize, second: u32, stats: &RequestStats) -> Vec<(u32, RequestStats)> {
        let mut complete = self.take(thread, second, stats);
        self.ended[thread] = true;
        complete.extend(self.complete());
        complete
    }

    fn complete(&mut self) -> Vec<(u32, RequestStats)> {
        let mut complete = Vec::new();
        while let Some(first) = self.open.first_entry() {
            let mut threads = first.get().reported.iter().zip(&self.ended);
            if !threads.all(|(reported, ended)| *reported || *ended) {
                break;
            }
            let (second, open) = first.remove_entry();
            self.seconds.push(Second::of(second, &open.stats));
            self.total.merge(&open.stats);
            complete.push((second, open.stats));
        }
        complete
    }

    /// Every thread must have ended.
    #[must_use]
    pub(crate) fn finish(self) -> Recorded {
        assert!(self.open.is_empty(), "a thread has not ended");
        Recorded { total: self.total, seconds: self.seconds }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::stats::{Failure, Op};

    fn lost(count: usize) -> RequestStats {
        let mut stats = RequestStats::default();
        for _ in 0..count {
            stats.lost(Op::Get, Failure::Closed);
        }
        stats
    }

    fn summary(complete: &[(u32, RequestStats)]) -> Vec<(u32, u64)> {
        complete.iter().map(|(second, stats)| (*second, stats.ended())).collect()
    }

    #[test]
    fn seconds_complete_in_order() {
        let mut recorder = Recorder::new(2);
        assert!(recorder.take(0, 0, &lost(1)).is_empty());
        assert!(recorder.take(0, 1, &lost(2)).is_empty());
        assert!(recorder.take(1, 1, &lost(4)).is_empty(), "second 0 comes first");
        assert!(recorder.take(0, 2, &lost(8)).is_empty());
        let complete = recorder.take(1, 0, &RequestStats::default());
        assert_eq!(summary(&complete), [(0, 1), (1, 6)]);
        // A thread that has ended is not waited for.
        assert_eq!(summary(&recorder.end(1, 2, &lost(16))), [(2, 24)]);
        assert_eq!(summary(&recorder.take(0, 3, &lost(32))), [(3, 32)]);
        assert_eq!(summary(&recorder.end(0, 4, &lost(64))), [(4, 64)]);
        let recorded = recorder.finish();
        assert_eq!(recorded.total.ended(), 127);
        let seconds = recorded.seconds.iter().map(|of| (of.second, of.requests));
        let wanted = [(0, 1), (1, 6), (2, 24), (3, 32), (4, 64)];
        assert_eq!(seconds.collect::<Vec<_>>(), wanted);
    }

    #[test]
    #[should_panic(expected = "reported second 0 twice")]
    fn a_thread_that_counts_a_second_twice_is_a_bug() {
        let mut recorder = Recorder::new(2);
        recorder.take(0, 0, &lost(1));
        recorder.take(0, 0, &lost(1));
    }
}
