//! Pure. The request statistics of one interval: counters and latency histograms.
//!
//! ```text
//! intended ──── waits for a free connection ──── sent ──── the server works ──── answered
//!    └───────────────────────── response time ───────────────────────────────────┘
//!                                                  └────────── service time ──────┘
//! ```
//!
//! In a closed loop a request is intended when it is sent, so the two times are equal. If it needs a new connection,
//! both include connecting, as in `hey`. At a fixed rate they differ as soon as the server falls behind: a stall of one
//! second delays all requests that were due during it, and only the response time shows that ("coordinated omission":
//! Gil Tene, wrk2; YCSB issue 214).

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::phases::Phases;
use crate::base::time::{Instant, nanos};

/// Latencies are kept in nanoseconds with three significant digits, up to an hour. Longer ones count as an hour. A
/// histogram takes 264 KiB.
const LATENCY_HIGH: Duration = Duration::from_secs(3600);
const DIGITS: u8 = 3;

/// The operation type of a request. Reports list the types in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Op {
    /// A read of one key, or of several with `/mget`.
    Get,
    Put,
    Delete,
    Scan,
    Batch,
    /// A custom request from the command line, or a transfer.
    Request,
}

impl Op {
    pub(crate) const ALL: [Op; 6] = [Op::Get, Op::Put, Op::Delete, Op::Scan, Op::Batch, Op::Request];

    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Op::Get => "get",
            Op::Put => "put",
            Op::Delete => "delete",
            Op::Scan => "scan",
            Op::Batch => "batch",
            Op::Request => "request",
        }
    }
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Failure {
    /// The connection was refused, or could not be opened in time.
    Connect,
    /// This machine has no free port: too many connections were closed a moment ago.
    NoPort,
    /// The server closed or reset the connection before the response was complete.
    Closed,
    /// No response arrived within the timeout.
    TimedOut,
    /// The received bytes are not an HTTP/1.1 response.
    Malformed,
    /// A response with a status of 400 or above, except a 404 to a get or delete.
    Status(u16),
    /// With `-verify`: a value that was never written to this key, or rows out of order.
    WrongValue,
    /// With `-verify` after `-load`: a key that was never deleted is missing from a get or a scan.
    Vanished,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Failure::Connect => f.write_str("connection refused or not opened in time"),
            Failure::NoPort => f.write_str("no free port on this machine: too many connections closed a moment ago"),
            Failure::Closed => f.write_str("connection closed before the answer was whole"),
            Failure::TimedOut => f.write_str("no answer in time"),
            Failure::Malformed => f.write_str("not an HTTP/1.1 answer"),
            Failure::Status(status) => write!(f, "status {status}"),
            Failure::WrongValue => f.write_str("a value that nobody wrote to this key"),
            Failure::Vanished => f.write_str("a key that -load has written is not there"),
        }
    }
}

/// A latency histogram up to `LATENCY_HIGH`, in nanoseconds.
#[must_use]
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(nanos(LATENCY_HIGH), DIGITS)
        .expect("bounds and digits are constants that hdrhistogram takes")
}

/// The statistics of one operation type.
#[derive(Clone, Debug)]
pub(crate) struct OpStats {
    /// The time from sending a request to the last byte of its response, including failed responses.
    pub service: Histogram<u64>,
    /// The latencies measured from the scheduled send time. `None` in a closed loop, where they equal the service
    /// times.
    pub response: Option<Histogram<u64>>,
    /// Requests that ended, with or without a response.
    pub ended: u64,
    pub failed: u64,
    /// Gets and deletes that named a key that did not exist. They do not count as failed.
    pub missing: u64,
    /// Items of batches, and rows of scans and of `/mget`; otherwise one per response.
    pub items: u64,
}

/// The statistics of one interval on one thread or, after merging, of several threads and intervals.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestStats {
    ops: [Option<Box<OpStats>>; Op::ALL.len()],
    pub statuses: BTreeMap<u16, u64>,
    pub failures: BTreeMap<Failure, u64>,
    /// The first line of the first response body for each error status.
    pub said: BTreeMap<u16, String>,
    /// All bytes received and sent, heads included.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The body bytes of the measured responses.
    pub body_bytes: u64,
    /// At a given rate: how late the requests were sent that waited for a free connection.
    pub waited: Option<Box<Histogram<u64>>>,
    /// At a fixed rate: how late the requests were sent that the load generator itself delayed.
    pub held_up: Option<Box<Histogram<u64>>>,
    /// The CPU time that the load generator used. `watched` is the most that its threads could have used in that
    /// period.
    pub busy: Duration,
    pub watched: Duration,
    /// The part of `watched` in which the threads waited for their sockets or for the next request to be due.
    pub(super) blocked: Duration,
    /// The exclusive upper bound of the key numbers that may have been written. It is set when a thread finishes.
    pub keys_end: u64,
    /// The phase durations of the answered requests.
    pub phases: Phases,
    pub(super) timely: TimelyCounts,
}

/// The responses to requests at a fixed rate, by whether they came within the timeout of when the request was due.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TimelyCounts {
    pub answered: u64,
    pub refused: u64,
    pub late: u64,
}

impl TimelyCounts {
    pub(super) fn add(&mut self, times: Times, result: ResponseResult, timeout: Duration) {
        let Some(intended) = times.intended else { return };
        match result.failure {
            _ if times.ended - intended > timeout => self.late += 1,
            None => self.answered += 1,
            Some(Failure::Status(429 | 503)) => self.refused += 1,
            Some(_) => {}
        }
    }
}

/// When a request was intended, sent and answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// `None` in a closed loop.
    pub intended: Option<Instant>,
    pub sent: Instant,
    pub ended: Instant,
    /// True if the load generator itself caused any delay in sending the request.
    pub held_up: bool,
}

/// The result of validating a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseResult {
    pub status: u16,
    pub failure: Option<Failure>,
    pub missing: bool,
    pub items: u64,
}

impl OpStats {
    fn new() -> OpStats {
        OpStats { service: histogram(), response: None, ended: 0, failed: 0, missing: 0, items: 0 }
    }
}

impl RequestStats {
    /// Returns the statistics of one operation type, or `None` if there were no such requests.
    #[must_use]
    pub(crate) fn op(&self, op: Op) -> Option<&OpStats> {
        self.ops[op as usize].as_deref()
    }

    /// Returns the operation types that occurred, with their statistics, in the order of [`Op::ALL`].
    pub(crate) fn ops(&self) -> impl Iterator<Item = (Op, &OpStats)> {
        Op::ALL.into_iter().filter_map(|op| Some((op, self.op(op)?)))
    }

    /// Requests that ended, of all kinds.
    #[must_use]
    pub(crate) fn ended(&self) -> u64 {
        self.ops().map(|(_, of)| of.ended).sum()
    }

    /// Requests that failed, of all kinds.
    #[must_use]
    pub(crate) fn failed(&self) -> u64 {
        self.ops().map(|(_, of)| of.failed).sum()
    }

    /// The share of their time for which the threads of the load generator were busy.
    pub(super) fn busy_share(&self) -> f64 {
        self.busy.as_secs_f64() / self.watched.as_secs_f64().max(1e-9)
    }

    /// Like [`RequestStats::busy_share`], but with the time in which the threads had work and no CPU.
    pub(super) fn runnable_share(&self) -> f64 {
        let runnable = self.watched.saturating_sub(self.blocked).max(self.busy);
        runnable.as_secs_f64() / self.watched.as_secs_f64().max(1e-9)
    }

    /// The service times of all kinds together.
    #[must_use]
    pub(crate) fn service(&self) -> Histogram<u64> {
        let mut all = histogram();
        for (_, of) in self.ops() {
            add(&mut all, &of.service);
        }
        all
    }

    /// The response times of all kinds together; `None` in a closed loop.
    #[must_use]
    pub(crate) fn response(&self) -> Option<Histogram<u64>> {
        let mut all = None;
        for (_, of) in self.ops() {
            if let Some(response) = &of.response {
                add(all.get_or_insert_with(histogram), response);
            }
        }
        all
    }

    /// How much later than intended all requests were sent; `None` in a closed loop.
    #[must_use]
    pub(crate) fn lag(&self) -> Option<Histogram<u64>> {
        let mut all = None;
        for some in [&self.waited, &self.held_up].into_iter().flatten() {
            add(all.get_or_insert_with(histogram), some);
        }
        all
    }

    /// Counts a response.
    pub(crate) fn answered(&mut self, op: Op, times: Times, result: ResponseResult) {
        let of = self.ops[op as usize].get_or_insert_with(|| Box::new(OpStats::new()));
        of.service.saturating_record(nanos(times.ended - times.sent));
        if let Some(intended) = times.intended {
            let response = of.response.get_or_insert_with(histogram);
            response.saturating_record(nanos(times.ended - intended));
            let lag = if times.held_up { &mut self.held_up } else { &mut self.waited };
            let lag = lag.get_or_insert_with(|| Box::new(histogram()));
            lag.saturating_record(nanos(times.sent - intended));
        }
        of.ended += 1;
        of.missing += u64::from(result.missing);
        of.items += result.items;
        *self.statuses.entry(result.status).or_default() += 1;
        if let Some(failure) = result.failure {
            of.failed += 1;
            *self.failures.entry(failure).or_default() += 1;
        }
    }

    /// Keeps the first line of the first response with this error status. Markup and control characters are dropped.
    pub(crate) fn record_error_body(&mut self, status: u16, body: &[u8]) {
        const CHARS_KEPT: usize = 200;
        self.said.entry(status).or_insert_with(|| {
            let text = String::from_utf8_lossy(&body[..body.len().min(4 * CHARS_KEPT)]);
            let line = text.trim().lines().next().unwrap_or_default();
            let is_page = line.starts_with('<');
            let shown = line.chars().filter(|c| !c.is_control() && !is_page);
            shown.take(CHARS_KEPT).collect()
        });
    }

    /// Returns a description and a count for each kind of failure.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (String, u64)> {
        self.failures.iter().map(|(failure, count)| {
            let said = match failure {
                Failure::Status(status) => self.said.get(status).filter(|text| !text.is_empty()),
                _ => None,
            };
            let reason = match said {
                Some(said) => format!("{failure}: {said}"),
                None => failure.to_string(),
            };
            (reason, *count)
        })
    }

    /// Counts a request that will get no response.
    pub(crate) fn lost(&mut self, op: Op, failure: Failure) {
        let of = self.ops[op as usize].get_or_insert_with(|| Box::new(OpStats::new()));
        of.ended += 1;
        of.failed += 1;
        *self.failures.entry(failure).or_default() += 1;
    }

    /// Adds what another thread or interval has counted.
    pub(crate) fn merge(&mut self, other: &RequestStats) {
        for (op, theirs) in other.ops() {
            let ours = self.ops[op as usize].get_or_insert_with(|| Box::new(OpStats::new()));
            add(&mut ours.service, &theirs.service);
            if let Some(response) = &theirs.response {
                add(ours.response.get_or_insert_with(histogram), response);
            }
            ours.ended += theirs.ended;
            ours.failed += theirs.failed;
            ours.missing += theirs.missing;
            ours.items += theirs.items;
        }
        for (status, count) in &other.statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
        for (failure, count) in &other.failures {
            *self.failures.entry(*failure).or_default() += count;
        }
        for (status, said) in &other.said {
            self.said.entry(*status).or_insert_with(|| said.clone());
        }
        for (ours, theirs) in [(&mut self.waited, &other.waited), (&mut self.held_up, &other.held_up)] {
            if let Some(theirs) = theirs {
                add(ours.get_or_insert_with(|| Box::new(histogram())), theirs);
            }
        }
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.body_bytes += other.body_bytes;
        self.keys_end = self.keys_end.max(other.keys_end);
        self.phases.merge(&other.phases);
        self.timely.answered += other.timely.answered;
        self.timely.refused += other.timely.refused;
        self.timely.late += other.timely.late;
        self.busy += other.busy;
        self.watched += other.watched;
        self.blocked += other.blocked;
    }
}

fn add(to: &mut Histogram<u64>, from: &Histogram<u64>) {
    to.add(from).expect("all histograms have the same bounds");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(intended: Option<u64>, sent: u64, ended: u64) -> Times {
        Times { intended: intended.map(Instant), sent: Instant(sent), ended: Instant(ended), held_up: false }
    }

    const GOOD: ResponseResult = ResponseResult { status: 200, failure: None, missing: false, items: 1 };

    #[test]
    fn a_stall_shows_in_the_response_time_alone() {
        let mut stats = RequestStats::default();
        stats.answered(Op::Get, times(Some(0), 1_000_000, 1_500_000), GOOD);
        let of = stats.op(Op::Get).expect("one get");
        assert!((490_000..=510_000).contains(&of.service.max()));
        let response = of.response.as_ref().expect("a rate was given");
        assert!((1_490_000..=1_510_000).contains(&response.max()));
        assert!(stats.lag().expect("sent late").max() >= 999_000);
        assert!(stats.held_up.is_none(), "it waited for a connection");
        assert!(stats.ops[Op::Put as usize].is_none(), "no histogram unused");
    }

    #[test]
    fn short_latencies_have_three_digits_too() {
        for took in [1_003, 20_040, 300_700] {
            let mut stats = RequestStats::default();
            stats.answered(Op::Get, times(None, 0, took), GOOD);
            let found = stats.service().value_at_quantile(0.5);
            assert!(found.abs_diff(took) * 1_000 <= took, "{found} for {took}");
        }
    }

    #[test]
    fn a_thread_that_has_work_but_no_cpu_counts_as_runnable() {
        let [busy, blocked, watched] = [4, 1, 8].map(Duration::from_secs);
        let mut total = RequestStats::default();
        total.merge(&RequestStats { busy, blocked, watched, ..RequestStats::default() });
        assert_eq!((total.busy_share(), total.runnable_share()), (0.5, 0.875));
    }

    #[test]
    fn merging_adds_up() {
        let mut one = RequestStats::default();
        one.answered(Op::Get, times(None, 0, 5_000), GOOD);
        one.lost(Op::Get, Failure::TimedOut);
        let mut other = RequestStats::default();
        let refused = ResponseResult { status: 503, failure: Some(Failure::Status(503)), ..GOOD };
        other.answered(Op::Put, times(None, 0, 9_000_000), refused);
        other.record_error_body(503, b"overloaded\n");
        one.record_error_body(503, b"too late");
        other.merge(&one);
        assert_eq!((other.ended(), other.failed()), (3, 2));
        assert_eq!(other.service().len(), 2, "what was lost has no latency");
        assert_eq!(other.response(), None);
        assert_eq!(other.statuses, BTreeMap::from([(200, 1), (503, 1)]));
        let failures = [(Failure::TimedOut, 1), (Failure::Status(503), 1)];
        assert_eq!(other.failures, BTreeMap::from(failures));
        let reasons: Vec<(String, u64)> = other.reasons().collect();
        let expected = ["no answer in time", "status 503: overloaded"];
        assert_eq!(reasons, expected.map(|reason| (reason.to_owned(), 1)));
        assert_eq!(other.ops().map(|(op, _)| op.name()).collect::<Vec<_>>(), ["get", "put"]);
    }
}
