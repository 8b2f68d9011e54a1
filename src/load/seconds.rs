//! Pure. Collects the request statistics of one thread in intervals of one second.

use std::time::Duration;

use super::generator::RequestGenerator;
use super::session::PendingRequest;
use super::stats::{Failure, RequestStats, Times};
use crate::base::time::Instant;
use crate::http::client::Answer;

/// The time that one tally covers.
const INTERVAL: Duration = Duration::from_secs(1);

/// The statistics of the current second, and those of completed seconds that have not been reported yet.
pub(super) struct IntervalStats {
    from: Instant,
    pub(super) current: u32,
    /// True once the measurement has begun. The statistics of the warm-up are discarded.
    begun: bool,
    pub(super) tally: RequestStats,
    pub(super) complete: Vec<(u32, RequestStats)>,
    pub(super) last_ended: Instant,
}

impl IntervalStats {
    pub(super) fn new(from: Instant) -> IntervalStats {
        IntervalStats {
            from,
            current: 0,
            begun: false,
            tally: RequestStats::default(),
            complete: Vec::new(),
            last_ended: from,
        }
    }

    /// Ends the intervals that are over.
    pub(super) fn advance(&mut self, now: Instant) {
        if !self.begun && now >= self.from {
            self.begun = true;
            self.tally = RequestStats::default();
        }
        let at = now.since(self.from).as_secs() / INTERVAL.as_secs();
        while u64::from(self.current) < at {
            let tally = std::mem::take(&mut self.tally);
            self.complete.push((self.current, tally));
            self.current += 1;
        }
    }

    pub(super) fn answered(
        &mut self,
        source: &RequestGenerator<'_>,
        waiting: PendingRequest,
        answer: &Answer<'_>,
        now: Instant,
    ) {
        if !waiting.measured {
            return;
        }
        let times = Times {
            intended: waiting.intended,
            sent: waiting.sent,
            ended: now,
            held_up: waiting.held_up,
        };
        let ending = source.validate(waiting.asked, answer);
        self.tally.answered(waiting.asked.op, times, ending);
        if let Some(Failure::Status(status)) = ending.failure {
            self.tally.record_error_body(status, answer.body);
        }
        self.tally.phases.add(waiting.sent, waiting.marks, now);
        self.tally.body_bytes += answer.body.len() as u64;
        self.last_ended = now;
    }
}
