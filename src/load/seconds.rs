//! Pure. Collects the request statistics of one thread in intervals of one second.

use std::time::Duration;

use super::generator::RequestGenerator;
use super::session::PendingRequest;
use super::stats::{Failure, RequestStats, Times};
use crate::base::time::Instant;
use crate::http::client::Answer;

/// The length of one interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The statistics of the current second, and those of completed seconds that have not been reported yet.
pub(super) struct IntervalStats {
    from: Instant,
    timeout: Duration,
    pub(super) current: u32,
    /// True once the measurement has begun. The statistics of the warm-up are discarded.
    begun: bool,
    pub(super) stats: RequestStats,
    pub(super) complete: Vec<(u32, RequestStats)>,
    pub(super) last_ended: Instant,
}

impl IntervalStats {
    pub(super) fn new(from: Instant, timeout: Duration) -> IntervalStats {
        IntervalStats {
            from,
            timeout,
            current: 0,
            begun: false,
            stats: RequestStats::default(),
            complete: Vec::new(),
            last_ended: from,
        }
    }

    /// Ends the intervals that are over.
    pub(super) fn advance(&mut self, now: Instant) {
        if !self.begun && now >= self.from {
            self.begun = true;
            self.stats = RequestStats::default();
        }
        let at = now.since(self.from).as_secs() / INTERVAL.as_secs();
        while u64::from(self.current) < at {
            let stats = std::mem::take(&mut self.stats);
            self.complete.push((self.current, stats));
            self.current += 1;
        }
    }

    pub(super) fn answered(
        &mut self,
        generator: &RequestGenerator<'_>,
        pending: PendingRequest,
        response: &Answer<'_>,
        now: Instant,
    ) {
        if !pending.measured {
            return;
        }
        let times = Times { intended: pending.intended, sent: pending.sent, ended: now, held_up: pending.held_up };
        let result = generator.validate(pending.asked, response);
        self.stats.answered(pending.asked.op, times, result);
        self.stats.timely.add(times, result, self.timeout);
        if let Some(Failure::Status(status)) = result.failure {
            self.stats.record_error_body(status, response.body);
        }
        self.stats.phases.add(pending.sent, pending.marks, now);
        self.stats.body_bytes += response.body.len() as u64;
        self.last_ended = now;
    }
}
