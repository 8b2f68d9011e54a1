//! Pure. The report formats of a benchmark run.
//!
//! ```text
//!   thread stats ─▶ recorder ─┬─ second by second ─▶ live (a line), hlog (HdrHistogram's interval log)
//!                             └─ Outcome ─▶ text · json ─▶ compare
//!                                          csv · html
//! ```
//!
//! Every report is a function of an [`Outcome`](super::outcome::Outcome); none measures, or uses what another has
//! rounded. Where a rate was given the response times are the headline and the service times stand beside them. Tables
//! are in milliseconds, JSON and CSV in whole nanoseconds; only the blocks that `hey` has too are in seconds, as there.

pub(crate) mod bottleneck;
pub(crate) mod compare;
pub(crate) mod csv;
pub(crate) mod fail_if;
pub(crate) mod hlog;
pub(crate) mod html;
pub(crate) mod json;
pub(crate) mod live;
mod metric;
pub(crate) mod recorder;
pub(crate) mod significance;
pub(crate) mod svg;
pub(crate) mod text;
pub(crate) mod timeliness;

use std::fmt::Write;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::stats::{OpStats, RequestStats};

/// Returns the headline latencies: response times if there are any, otherwise service times.
fn headline_latencies(stats: &RequestStats) -> Histogram<u64> {
    stats.response().unwrap_or_else(|| stats.service())
}

/// Returns the headline latencies of one operation type.
fn op_headline_latencies(of: &OpStats) -> &Histogram<u64> {
    of.response.as_ref().unwrap_or(&of.service)
}

fn put(out: &mut String, what: std::fmt::Arguments<'_>) {
    out.write_fmt(what).expect("a string takes all");
}

/// Nanoseconds as milliseconds.
fn ms(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

fn per_second(count: u64, elapsed: Duration) -> f64 {
    match elapsed {
        Duration::ZERO => 0.0,
        elapsed => count as f64 / elapsed.as_secs_f64(),
    }
}

/// `1.2 GB`: three digits or so, in powers of 1000, for people.
fn rounded(number: f64, unit: &str) -> String {
    let scales = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")];
    match scales.iter().find(|(scale, _)| number >= *scale) {
        Some((scale, prefix)) => format!("{:.2} {prefix}{unit}", number / scale),
        None => format!("{number:.0} {unit}"),
    }
}

#[cfg(test)]
pub(crate) mod example {
    //! Invented runs that all reports are tested with, the same on every machine.

    use std::time::Duration;

    use super::super::outcome::{Machine, Outcome, Run, Second};
    use super::super::phases::PhaseTimes;
    use crate::base::time::Instant;
    use crate::load::stats::{Failure, Op, RequestStats, ResponseResult, Times};

    fn machine() -> Machine {
        Machine {
            cpu: "Imagined CPU @ 3.00GHz".to_owned(),
            cpus: 2,
            kernel: "6.1.0".to_owned(),
            governor: "performance".to_owned(),
            version: "0.1.0".to_owned(),
            server_before: r#"{"status":"ok"}"#.to_owned(),
            server_after: r#"{"status":"degraded"}"#.to_owned(),
        }
    }

    fn good(items: u64) -> ResponseResult {
        ResponseResult { status: 200, failure: None, missing: false, items }
    }

    fn run(command: &str, workload: &str) -> Run {
        Run {
            command: command.split(' ').map(str::to_owned).collect(),
            targets: vec!["http://localhost:8081".to_owned()],
            workload: workload.to_owned(),
            connections: 50,
            threads: 2,
            pipeline: 1,
            requests: None,
            duration_ns: Some(3_000_000_000),
            began_unix_ms: 1_764_000_000_000,
            settings: [("keys", "1000"), ("value-size", "100")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..Run::default()
        }
    }

    /// A closed loop of one kind of request, nothing failed: each second a little slower.
    pub(crate) fn closed() -> Outcome {
        let mut total = RequestStats::default();
        let mut seconds = Vec::new();
        for second in 0..3 {
            let mut stats = RequestStats::default();
            for n in 0..1_000 {
                let took = 80_000 + 200 * n + 10_000 * u64::from(second);
                let times = Times { intended: None, sent: Instant(0), ended: Instant(took), held_up: false };
                stats.answered(Op::Request, times, good(1));
                let marks = PhaseTimes {
                    begun: Some(Instant(if n == 0 { 20_000 } else { 0 })),
                    written: Some(Instant(30_000)),
                    heard: Some(times.ended),
                };
                stats.phases.add(times.sent, marks, times.ended);
            }
            stats.bytes_in = 120_000;
            stats.bytes_out = 90_000;
            stats.body_bytes = 11_000;
            seconds.push(Second::of(second, &stats));
            total.merge(&stats);
        }
        let mut run = run("kvstore bench -n 3000 http://localhost:8081/get?key=1", "GET /get?key=1");
        run.requests = Some(3_000);
        run.duration_ns = None;
        Outcome {
            run,
            machine: machine(),
            elapsed: Duration::from_millis(3_000),
            total,
            seconds,
            interrupted: false,
            warnings: Vec::new(),
        }
    }

    /// At a given rate, several kinds, with a stall in the second second, missing keys, refusals and lost responses.
    pub(crate) fn paced() -> Outcome {
        let mut total = RequestStats::default();
        let mut seconds = Vec::new();
        for second in 0..3 {
            let stats = paced_second(second);
            seconds.push(Second::of(second, &stats));
            total.merge(&stats);
        }
        let mut run = run("kvstore bench -z 3s -rate 600 -workload mixed http://localhost:8081", "mixed");
        run.rate_per_s = Some(600.0);
        Outcome {
            run,
            machine: machine(),
            elapsed: Duration::from_millis(3_010),
            total,
            seconds,
            interrupted: false,
            warnings: vec!["requests were sent late: the load generator was busy".to_owned()],
        }
    }

    fn paced_second(second: u32) -> RequestStats {
        let mut stats = RequestStats::default();
        let late = if second == 1 { 300_000_000 } else { 50_000 };
        for n in 0..600_u64 {
            let sent = late * (600 - n) / 600;
            let op = [Op::Get, Op::Get, Op::Put, Op::Scan, Op::Batch][n as usize % 5];
            let items = if matches!(op, Op::Scan | Op::Batch) { 50 } else { 1 };
            let times = Times {
                intended: Some(Instant(0)),
                sent: Instant(sent),
                ended: Instant(sent + 200_000 + 1_000 * n),
                held_up: false,
            };
            let mut result = good(items);
            if op == Op::Get && n % 50 == 0 {
                result.status = 404;
                result.missing = true;
            }
            if second == 1 && n % 100 == 99 {
                result.status = 503;
                result.failure = Some(Failure::Status(503));
            }
            stats.answered(op, times, result);
            stats.phases.add(times.sent, PhaseTimes::default(), times.ended);
        }
        if second == 1 {
            stats.lost(Op::Put, Failure::TimedOut);
            stats.lost(Op::Put, Failure::Closed);
        }
        stats.bytes_in = 500_000;
        stats.bytes_out = 400_000;
        stats.body_bytes = 300_000;
        stats
    }
}
