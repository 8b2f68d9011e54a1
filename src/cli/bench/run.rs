//! Executes one run: starts the threads, merges their statistics, and shows the progress.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::cli::{StartError, print_to};
use crate::load::drive::{self, ThreadReport};
use crate::load::outcome::{Run, Second};
use crate::load::plan::LoadPlan;
use crate::load::report::hlog::Hlog;
use crate::load::report::live;
use crate::load::report::recorder::Recorder;
use crate::load::stats::RequestStats;
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;

/// The delay from the start of the threads to the first request, so that all threads begin together.
pub(super) const HEAD_START: Duration = Duration::from_millis(20);

/// The measurements of a run.
pub(super) struct RunResult {
    pub(super) elapsed: Duration,
    /// True if `stop` was raised before the end.
    pub(super) interrupted: bool,
    pub(super) total: RequestStats,
    pub(super) seconds: Vec<Second>,
    /// The HdrHistogram interval log.
    pub(super) hlog: Vec<u8>,
    /// The number of requests that were due but never sent.
    pub(super) unsent: u64,
}

/// A callback that shows a progress line in place of the previous one.
pub(super) type Progress = Box<dyn FnMut(&str)>;

/// Returns a callback that shows progress only on a terminal. `prefix` is the prefix of each line.
pub(super) fn progress(quiet: bool, prefix: &'static str) -> Progress {
    if quiet || !io::stderr().is_terminal() {
        return Box::new(|_| {});
    }
    // An empty line clears the last one.
    Box::new(move |line| {
        let text = match line {
            "" => "\r\x1b[K".to_string(),
            line => format!("\r{prefix}{line}\x1b[K"),
        };
        print_to(&mut io::stderr(), &text);
    })
}

/// Runs the plan until all requests are answered or `stop` is raised.
pub(super) fn run(plan: &LoadPlan, run_info: &Run, stop: &Stop, mut show: Progress) -> Result<RunResult, StartError> {
    let clock = Clock::start();
    let start = clock.now() + HEAD_START;
    let measured_from = start + plan.warmup;
    let mut recorder = Recorder::new(plan.threads);
    let mut bytes = Vec::new();
    let mut hlog = Hlog::begin(run_info, &mut bytes);
    let mut last_completed = measured_from;
    let mut all_unsent = 0;
    let mut failed = 0;
    let mut failure = None;
    let mut report_seconds = |complete: Vec<(u32, RequestStats)>| {
        for (second, stats) in complete {
            hlog.second(second, &stats, &mut bytes);
            failed += stats.failed();
            show(&live::line(&Second::of(second, &stats), failed));
        }
    };
    drive::run_workers(plan, clock, start, stop, |message| match message {
        ThreadReport::Second { thread, second, stats } => report_seconds(recorder.take(thread, second, &stats)),
        ThreadReport::Done { thread, second, stats, last, unsent } => {
            report_seconds(recorder.end(thread, second, &stats));
            last_completed = last_completed.max(last);
            all_unsent += unsent;
        }
        ThreadReport::Failed(error) => failure = Some(error),
    });
    let interrupted = stop.is_raised().then(|| clock.now() - measured_from);
    show("");
    if let Some(error) = failure {
        let error = format!("the connections cannot be kept: {error}");
        return Err(StartError::new(error, "fewer -c, or raise the limit of open files (ulimit -n)"));
    }
    let elapsed_min = interrupted.unwrap_or_else(|| planned(plan.duration, plan.requests, plan.rate));
    let recorded = recorder.finish();
    Ok(RunResult {
        elapsed: (last_completed - measured_from).max(elapsed_min),
        interrupted: interrupted.is_some(),
        total: recorded.total,
        seconds: recorded.seconds,
        hlog: bytes,
        unsent: all_unsent,
    })
}

/// Returns the minimum duration of the measurement. At a low rate, the last response arrives long before the planned
/// end.
fn planned(duration: Option<Duration>, requests: Option<u64>, rate: Option<f64>) -> Duration {
    match (duration, requests, rate) {
        (Some(duration), _, _) => duration,
        // Each request, including the last, occupies one interval of the rate.
        (None, Some(requests), Some(rate)) => {
            Duration::try_from_secs_f64(requests as f64 / rate).unwrap_or(Duration::MAX)
        }
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_at_a_low_rate_lasts_its_planned_duration() {
        let ten = Duration::from_secs(10);
        assert_eq!(planned(Some(ten), None, Some(0.5)), ten);
        assert_eq!(planned(None, Some(5), Some(0.5)), ten);
        assert_eq!(planned(None, Some(5), None), Duration::ZERO);
        assert_eq!(planned(None, Some(u64::MAX), Some(1e-3)), Duration::MAX);
    }
}
