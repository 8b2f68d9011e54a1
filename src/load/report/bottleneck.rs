//! Pure. Bottleneck analysis: whether the load generator, or the server and its connections, limited a run.
//!
//! At a fixed rate a request may be sent late for two reasons, which the threads distinguish: no connection was free,
//! or the load generator stalled (it was stopped, or had no CPU). Only the first says something about the server.
//! Either causes a warning if it affects the reported p99.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::base::time::nanos;
use crate::load::stats::RequestStats;

/// If the threads are busy for more than this share of their time, the client may be what is measured.
pub(in crate::load) const BUSY_HIGH: f64 = 0.9;
/// The share of the requests that lies beyond the p99.
const BEYOND: f64 = 0.01;
/// Delays below this are normal when a thread wakes up.
const LATE_LOW: Duration = Duration::from_millis(1);
/// Delays below this share of the p99 make no difference to it.
const PART_LOW: f64 = 0.1;

/// The warnings, one sentence each. `unsent`: the number of requests that were due but never sent.
#[must_use]
pub(crate) fn warnings(total: &RequestStats, unsent: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    let busy = total.busy_share();
    if busy > BUSY_HIGH {
        warnings.push(format!(
            "the load generator was busy for {:.0} % of its threads' time: the figures may show its limit, not the server's; \
             give it more -cpus, or a machine of its own",
            busy.min(1.0) * 100.0
        ));
    } else {
        warnings.extend(late(total));
    }
    if unsent as f64 > total.ended() as f64 * BEYOND {
        warnings.push(format!(
            "{unsent} requests were due but not sent before the end: their latencies are missing, and would have been \
             the highest"
        ));
    }
    warnings
}

fn late(total: &RequestStats) -> Vec<String> {
    let Some(response) = total.response() else {
        return Vec::new();
    };
    let least = response.value_at_quantile(1.0 - BEYOND) as f64 * PART_LOW;
    let shown = |lag: Option<&Histogram<u64>>| {
        let late = exceeded(lag?, response.len());
        let shows = late >= nanos(LATE_LOW) && late as f64 >= least;
        shows.then(|| Duration::from_nanos(late))
    };
    let held_up = shown(total.held_up.as_deref()).map(|late| {
        format!(
            "the load generator was held up, and sent one request in a hundred {late:.1?} late or more: the response times \
             include that delay, which is not the server's; give the client a machine of its own"
        )
    });
    let waited = shown(total.waited.as_deref()).map(|late| {
        format!(
            "one request in a hundred was sent {late:.1?} late or more because no connection was free: raise -c, \
             unless the server cannot keep up with the rate"
        )
    });
    held_up.into_iter().chain(waited).collect()
}

/// Returns the delay that 1 % of `all` requests exceeded. `some` holds the delays of the late requests; the others had
/// none.
fn exceeded(some: &Histogram<u64>, all: u64) -> u64 {
    let share = 1.0 - all as f64 * BEYOND / some.len() as f64;
    if share > 0.0 { some.value_at_quantile(share) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Instant;
    use crate::load::stats::{Op, ResponseResult, Times};

    const MS: u64 = 1_000_000;

    /// Adds `count` requests, each sent `late` and answered after `service`, in nanoseconds.
    fn add(stats: &mut RequestStats, count: u64, held_up: bool, late: u64, service: u64) {
        for _ in 0..count {
            let times =
                Times { intended: Some(Instant(0)), sent: Instant(late), ended: Instant(late + service), held_up };
            let result = ResponseResult { status: 200, failure: None, missing: false, items: 1 };
            stats.answered(Op::Get, times, result);
        }
    }

    #[test]
    fn only_client_stalls_are_attributed_to_the_client() {
        let warned = |held_up: bool, count: u64, late: u64, service: u64| {
            let mut stats = RequestStats::default();
            add(&mut stats, 1_000 - count, true, MS / 20, service);
            add(&mut stats, count, held_up, late, service);
            warnings(&stats, 0).join("; ")
        };
        assert!(warned(true, 300, 900 * MS, MS).starts_with("the load generator was held up"));
        let waited = warned(false, 300, 900 * MS, MS);
        assert!(waited.contains("because no connection was free"), "{waited}");
        assert!(!waited.contains("held up"), "{waited}");
        assert_eq!(warned(true, 5, 900 * MS, MS), "", "one in 200");
        assert_eq!(warned(false, 300, 2 * MS, 90 * MS), "", "nobody sees it");
        assert_eq!(warned(true, 300, MS / 2, MS), "", "that is how threads wake");
    }

    #[test]
    fn one_unsent_request_causes_no_warning() {
        let mut stats = RequestStats::default();
        add(&mut stats, 1_000, true, 0, MS);
        assert!(warnings(&stats, 1).is_empty());
        assert!(warnings(&stats, 50)[0].starts_with("50 requests were due but not sent"));
    }
}
