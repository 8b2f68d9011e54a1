//! Pure. Decides which bulk work runs next, and when a time quantum of bulk work ends.
//!
//! Bulk work waits in several queues, and is done in steps. The queues that have work get equal shares of time, however
//! different the lengths of their steps are. This is start-time fair queuing: each queue has a virtual clock that
//! advances by the time of its steps, and the queue with the earliest clock goes next.

use std::time::Duration;

use crate::base::limits::{BULK_STEPS_MAX, TIME_QUANTUM};

/// A step is charged at least this much, so that the queues also take turns if the real clock does not advance.
const STEP_TIME_MIN: Duration = Duration::from_micros(1);

/// A queue of bulk work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BulkQueue {
    /// The pages to be read for scans with a small limit.
    ShortPages,
    /// The pages that other cores have read, and that this core has to merge and encode.
    ArrivedPages,
    /// The pages to be read for all other scans.
    LongPages,
    /// The connections with a large batch, a large request body, or a response that did not fit into the socket.
    Connections,
}

const QUEUES: [BulkQueue; 4] =
    [BulkQueue::ShortPages, BulkQueue::ArrivedPages, BulkQueue::LongPages, BulkQueue::Connections];

/// The scheduler for the bulk work of one core.
#[derive(Default)]
pub(super) struct BulkScheduler {
    /// The virtual time at which the last step of each queue ended.
    step_ends: [Duration; QUEUES.len()],
    /// The virtual time at which the latest step began. A queue that was idle resumes from this time, so it cannot
    /// save up time for later.
    step_start: Duration,
    quantum_time: Duration,
    quantum_steps: usize,
}

impl BulkScheduler {
    /// Begins a time quantum. Each quantum has at least one step, so small requests cannot starve bulk work.
    pub(super) fn begin_quantum(&mut self) {
        self.quantum_time = Duration::ZERO;
        self.quantum_steps = 0;
    }

    /// Returns true if the current quantum has used up its time or its steps.
    pub(super) fn is_quantum_over(&self) -> bool {
        self.quantum_time >= TIME_QUANTUM || self.quantum_steps >= BULK_STEPS_MAX
    }

    /// Returns the queue of the next step, or `None` if the quantum is over or no queue has work.
    pub(super) fn next(&self, has_work: impl Fn(BulkQueue) -> bool) -> Option<BulkQueue> {
        let waiting = QUEUES.into_iter().filter(|queue| has_work(*queue));
        let earliest = waiting.min_by_key(|queue| self.step_ends[*queue as usize]);
        earliest.filter(|_| !self.is_quantum_over())
    }

    /// Records how long a step took.
    pub(super) fn record(&mut self, queue: BulkQueue, took: Duration) {
        let end = &mut self.step_ends[queue as usize];
        self.step_start = self.step_start.max(*end);
        *end = self.step_start + took.max(STEP_TIME_MIN);
        self.quantum_time += took;
        self.quantum_steps += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length of a step of each queue, or `None` for a queue without work.
    type StepTimes = [Option<Duration>; QUEUES.len()];

    /// Runs one quantum and returns its steps.
    fn quantum(scheduler: &mut BulkScheduler, times: StepTimes) -> Vec<BulkQueue> {
        scheduler.begin_quantum();
        let step = || {
            let queue = scheduler.next(|queue| times[queue as usize].is_some())?;
            scheduler.record(queue, times[queue as usize]?);
            Some(queue)
        };
        std::iter::from_fn(step).take(10 * BULK_STEPS_MAX).collect()
    }

    fn only(queue: BulkQueue, time: Duration) -> StepTimes {
        QUEUES.map(|other| (other == queue).then_some(time))
    }

    #[test]
    fn a_quantum_ends_with_its_time_or_its_steps_but_has_at_least_one_step() {
        let mut scheduler = BulkScheduler::default();
        for (time, steps) in [(100 * TIME_QUANTUM, 1), (TIME_QUANTUM / 4, 4), (Duration::ZERO, BULK_STEPS_MAX)] {
            for queue in QUEUES {
                assert_eq!(quantum(&mut scheduler, only(queue, time)).len(), steps);
            }
        }
        assert_eq!(quantum(&mut scheduler, StepTimes::default()), []);
    }

    #[test]
    fn scans_and_batches_share_the_time_equally_also_after_one_has_run_alone() {
        for times in [[5, 20, 30, 700], [40, 1, 900, 5], [0; 4]] {
            let times = times.map(|us| Duration::from_micros(us).max(STEP_TIME_MIN));
            let longest_step = times.into_iter().max().expect("four queues");
            let mut scheduler = BulkScheduler::default();
            for _ in 0..100 {
                quantum(&mut scheduler, only(BulkQueue::LongPages, times[2]));
            }
            let mut used = [Duration::ZERO; QUEUES.len()];
            for queue in (0..500).flat_map(|_| quantum(&mut scheduler, times.map(Some))) {
                used[queue as usize] += times[queue as usize];
                let is_close = |time: &Duration| time.abs_diff(used[queue as usize]) <= 2 * longest_step;
                assert!(used.iter().all(is_close), "{used:?}");
            }
            assert!(!used.contains(&Duration::ZERO));
        }
    }
}
