//! What a client knows about whether a node answers.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use crate::Error;

#[derive(Default)]
pub(crate) struct Health {
    pub(crate) answers: u64,
    pub(crate) answered_at: Option<Instant>,
    /// The header `Date` of the last answer.
    date: Option<SystemTime>,
    pub(crate) failed_at: Option<Instant>,
    /// When a call has last become overdue.
    pub(crate) overdue_at: Option<Instant>,
    /// The overdue calls that are still waiting for this node.
    pub(crate) overdue_calls: usize,
    /// A call is overdue, or was when it ended, and the node has answered nothing since.
    pub(crate) is_stalled: bool,
    /// A request has failed without an answer, and none has got one since.
    pub(crate) is_silent: bool,
    /// A request to `/ready` is under way in the background.
    pub(crate) is_probed: bool,
    /// Why the last attempt to connect has rejected the node's certificate, if it has.
    pub(crate) certificate_error: Option<Error>,
}

impl Health {
    /// The node with the lowest rank is the best.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        // A frozen member can delay the calls at all others, but those have answered more recently.
        let stall = self.is_stalled.then_some(Reverse(self.answered_at));
        (self.is_silent, stall, self.overdue_calls > 0, self.is_probed, self.failed_at.max(self.overdue_at))
    }

    /// True unless the node is silent or overdue.
    pub(crate) fn is_responsive(&self) -> bool {
        !self.is_silent && !self.is_stalled && self.overdue_calls == 0
    }

    /// Returns the node's time, up to a second ahead. Only if a proxy removes `Date` is it this machine's time.
    pub(crate) fn clock(&self) -> SystemTime {
        match self.date.zip(self.answered_at) {
            Some((date, answered_at)) => date + Duration::from_secs(1) + answered_at.elapsed(),
            None => SystemTime::now(),
        }
    }

    pub(crate) fn record_answer(&mut self, date: Option<&str>) {
        self.date = date.and_then(|text| httpdate::parse_http_date(text).ok());
        self.answers += 1;
        self.answered_at = Some(Instant::now());
        self.is_stalled = false;
        self.is_silent = false;
        self.certificate_error = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_node_ranks_between_a_responsive_and_a_frozen_one() {
        let earlier = Some(Instant::now());
        let later = earlier.map(|time| time + Duration::from_secs(1));
        let best_first = [
            Health::default(),
            Health { failed_at: earlier, ..Health::default() },
            Health { overdue_at: later, ..Health::default() },
            Health { overdue_calls: 1, ..Health::default() },
            Health { is_stalled: true, answered_at: later, overdue_at: later, ..Health::default() },
            Health { is_stalled: true, answered_at: earlier, overdue_at: earlier, ..Health::default() },
            Health { is_stalled: true, ..Health::default() },
            Health { is_silent: true, ..Health::default() },
        ];
        assert!(best_first.is_sorted_by(|better, worse| better.rank() < worse.rank()));
    }
}
