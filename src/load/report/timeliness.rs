//! Pure. What has become of the requests of a run at a fixed rate, for clients that give up after a timeout.

use std::time::Duration;

use serde::Serialize;

use super::{per_second, put};
use crate::base::time::nanos;
use crate::base::units::show_duration;
use crate::load::stats::{Failure, RequestStats};

/// Every request that was due is in one of the four counts. The timeout runs from when it was due.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Timeliness {
    timeout_ns: u64,
    answered: u64,
    /// The requests that got `503` or `429` in time.
    refused: u64,
    /// The requests that were answered late or never, or that found no free connection.
    given_up: u64,
    failed: u64,
}

impl Timeliness {
    /// `unsent` is the number of requests that were due, but never sent.
    pub(crate) fn of(total: &RequestStats, timeout: Duration, unsent: u64) -> Timeliness {
        let timely = total.timely;
        let late = timely.late + total.failures.get(&Failure::TimedOut).copied().unwrap_or(0);
        Timeliness {
            timeout_ns: nanos(timeout),
            answered: timely.answered,
            refused: timely.refused,
            given_up: late + unsent,
            failed: total.ended() - timely.answered - timely.refused - late,
        }
    }

    pub(crate) fn text(&self, elapsed: Duration) -> String {
        let mut lines = format!("Within the timeout of {}:\n", show_duration(Duration::from_nanos(self.timeout_ns)));
        let counts = [
            ("Answered", self.answered),
            ("Refused", self.refused),
            ("Given up", self.given_up),
            ("Failed", self.failed),
        ];
        for (name, count) in counts {
            put(&mut lines, format_args!("  {name}:\t{count} requests, {:.1} a second\n", per_second(count, elapsed)));
        }
        lines + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Instant;
    use crate::load::stats::{Op, ResponseResult, Times};

    #[test]
    fn a_late_answer_counts_as_given_up_even_if_it_was_sent_late() {
        let timeout = Duration::from_secs(1);
        let mut total = RequestStats::default();
        for (status, ms) in [(200, 1000), (200, 1001), (503, 5), (429, 5), (503, 2000), (500, 5)] {
            let ended = Instant(0) + Duration::from_millis(ms);
            let times = Times { intended: Some(Instant(0)), sent: ended, ended, held_up: false };
            let failure = (status != 200).then_some(Failure::Status(status));
            let result = ResponseResult { status, failure, missing: false, items: 1 };
            total.answered(Op::Get, times, result);
            total.timely.add(times, result, timeout);
        }
        total.lost(Op::Get, Failure::TimedOut);
        total.lost(Op::Get, Failure::Closed);
        let found = Timeliness::of(&total, timeout, 10);
        assert_eq!((found.answered, found.refused, found.given_up, found.failed), (1, 2, 13, 2));
        assert!(found.text(2 * timeout).contains("  Given up:\t13 requests, 6.5 a second\n"));
    }
}
