//! Pure. The times at which requests to other members are hedged or given up.

use std::collections::VecDeque;

use crate::base::time::Instant;
use crate::node::messages::address::Timer;

/// A timer stays queued after its request has finished, and is then ignored.
#[derive(Default)]
pub(crate) struct Timers {
    /// All requests have the same timeout, so a FIFO queue stays sorted.
    pub deadlines: VecDeque<(Instant, Timer)>,
    /// When requests look whether to ask another member, in ascending order.
    pub checks: VecDeque<(Instant, Timer)>,
}

impl Timers {
    /// Schedules a check of a request before its deadline: for a hedge, a retry or a silent member.
    #[inline]
    pub(crate) fn schedule_check(&mut self, due: Instant, timer: Timer) {
        if self.checks.back().is_none_or(|(at, _)| *at <= due) {
            return self.checks.push_back((due, timer));
        }
        let place = self.checks.partition_point(|(at, _)| *at <= due);
        self.checks.insert(place, (due, timer));
    }

    /// Returns when the next timer is due. Most requests finish long before their deadline, so their timers are dropped
    /// here, and wake nobody.
    pub(crate) fn next_at(&mut self, is_pending: impl Fn(Timer) -> bool) -> Option<Instant> {
        for queue in [&mut self.deadlines, &mut self.checks] {
            while queue.front().is_some_and(|(_, timer)| !is_pending(*timer)) {
                queue.pop_front();
            }
        }
        self.deadlines.front().into_iter().chain(self.checks.front()).map(|(at, _)| *at).min()
    }
}
