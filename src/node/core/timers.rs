//! Pure. The times at which requests to other members are hedged or given up.

use std::collections::VecDeque;

use crate::base::time::Instant;
use crate::node::messages::address::Timer;

/// A timer stays queued after its request has finished, and is then ignored.
#[derive(Default)]
pub(crate) struct Timers {
    /// All requests have the same timeout, so a FIFO queue stays sorted.
    pub deadlines: VecDeque<(Instant, Timer)>,
    /// The times of further attempts, in ascending order.
    pub hedges: VecDeque<(Instant, Timer)>,
}

impl Timers {
    /// Schedules a further attempt of a request: a hedge, or the retry of a scan.
    #[inline]
    pub(crate) fn schedule_hedge(&mut self, due: Instant, timer: Timer) {
        if self.hedges.back().is_none_or(|(at, _)| *at <= due) {
            return self.hedges.push_back((due, timer));
        }
        let place = self.hedges.partition_point(|(at, _)| *at <= due);
        self.hedges.insert(place, (due, timer));
    }

    /// Returns when the next timer is due. Most requests finish long before their deadline, so their timers are dropped
    /// here, and wake nobody.
    pub(crate) fn next_at(&mut self, is_pending: impl Fn(Timer) -> bool) -> Option<Instant> {
        for queue in [&mut self.deadlines, &mut self.hedges] {
            while queue.front().is_some_and(|(_, timer)| !is_pending(*timer)) {
                queue.pop_front();
            }
        }
        self.deadlines.front().into_iter().chain(self.hedges.front()).map(|(at, _)| *at).min()
    }
}
