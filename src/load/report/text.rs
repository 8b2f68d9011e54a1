//! Pure. The summary of a run, in the blocks and the order of `hey`.
//!
//! People and scripts that read `hey`'s output find every line again: seconds with four decimals, percentiles as
//! `99% in 0.0123 secs`. What `hey` does not show is added between or after them: tails beyond 99 %, a table of the
//! kinds of requests in milliseconds, and at a given rate the response time (from when a request should have been sent)
//! beside the service time.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::super::outcome::Outcome;
use super::super::phases::{Phase, Span};
use super::{headline_latencies, ms, op_headline_latencies, per_second, put};
use crate::load::nodes::NodesReport;
use crate::load::plan::MGET_WORKLOAD;
use crate::load::stats::{Op, OpStats, RequestStats};

/// Bars of the histogram: as many and as long as those of `hey`.
const BARS: usize = 10;
const BAR_LEN_MAX: u64 = 40;

/// The percentiles that are shown.
const PERCENTS: [(&str, f64); 9] = [
    ("10", 0.1),
    ("25", 0.25),
    ("50", 0.5),
    ("75", 0.75),
    ("90", 0.9),
    ("95", 0.95),
    ("99", 0.99),
    ("99.9", 0.999),
    ("99.99", 0.9999),
];

/// Returns the summary, which ends with a newline.
#[must_use]
pub(crate) fn text(outcome: &Outcome) -> String {
    let latencies = headline_latencies(&outcome.total);
    let blocks = [
        summary(outcome, &latencies),
        bars(&latencies),
        distribution(&outcome.total, &latencies),
        details(&outcome.total),
        kinds(outcome),
        statuses(&outcome.total),
        errors(&outcome.total),
        warnings(&outcome.warnings),
    ];
    let blocks: Vec<String> = blocks.into_iter().filter(|block| !block.is_empty()).collect();
    format!("\n{}\n", blocks.join("\n"))
}

fn seconds(nanos: f64) -> String {
    format!("{:.4} secs", nanos / 1e9)
}

fn summary(outcome: &Outcome, latencies: &Histogram<u64>) -> String {
    let total = &outcome.total;
    let mut lines = format!("Summary:\n  Total:\t{:.4} secs\n", outcome.elapsed.as_secs_f64());
    if !latencies.is_empty() {
        let rows =
            [("Slowest", latencies.max() as f64), ("Fastest", latencies.min() as f64), ("Average", latencies.mean())];
        for (name, nanos) in rows {
            put(&mut lines, format_args!("  {name}:\t{}\n", seconds(nanos)));
        }
    }
    put(&mut lines, format_args!("  Requests/sec:\t{:.4}\n", outcome.rate()));
    if let Some(rate) = outcome.run.rate_per_s {
        put(&mut lines, format_args!("  Asked for:\t{rate:.4} requests/sec\n"));
    }
    if let Some(level) = outcome.run.settings.get("consistency").filter(|level| *level != "unset") {
        put(&mut lines, format_args!("  Consistency:\t{level}\n"));
    }
    let answers: u64 = total.statuses.values().sum();
    if total.body_bytes > 0 {
        put(
            &mut lines,
            format_args!(
                "\n  Total data:\t{} bytes\n  Size/request:\t{} bytes\n",
                total.body_bytes,
                total.body_bytes / answers.max(1)
            ),
        );
    }
    lines
}

/// The first bar is the fastest request alone; ten equal steps lead from there to the slowest.
fn bars(latencies: &Histogram<u64>) -> String {
    if latencies.is_empty() {
        return String::new();
    }
    let (fastest, slowest) = (latencies.min(), latencies.max());
    let step = (slowest - fastest) as f64 / BARS as f64;
    let upper_bounds: Vec<f64> = (0..=BARS).map(|bar| fastest as f64 + step * bar as f64).collect();
    let mut counts = [0_u64; BARS + 1];
    for value in latencies.iter_recorded() {
        let at = latencies.lowest_equivalent(value.value_iterated_to()) as f64;
        let bar = upper_bounds.iter().position(|end| at <= *end).unwrap_or(BARS);
        counts[bar] += value.count_since_last_iteration();
    }
    let most = counts.iter().copied().max().unwrap_or(0).max(1);
    let mut lines = String::from("Response time histogram:\n");
    for (end, count) in upper_bounds.iter().zip(counts) {
        let len = (count * BAR_LEN_MAX + most / 2) / most;
        let bar = "■".repeat(usize::try_from(len).unwrap_or(0));
        put(&mut lines, format_args!("  {:.4} [{count}]\t|{bar}\n", end / 1e9));
    }
    lines
}

fn distribution(total: &RequestStats, latencies: &Histogram<u64>) -> String {
    if latencies.is_empty() {
        return String::new();
    }
    let service = total.service();
    let paced = total.response().is_some();
    let mut lines = String::from("Latency distribution:\n");
    if paced {
        lines.push_str("  Response time (from the intended start)  Service time (from the sending)\n");
    }
    let quantile = |share: f64| {
        let of = |histogram: &Histogram<u64>| seconds(histogram.value_at_quantile(share) as f64);
        (of(latencies), of(&service))
    };
    for (percent, share) in PERCENTS.into_iter().chain([("100", 1.0)]) {
        let (headline_time, service) = quantile(share);
        let line = format!("  {percent}% in {headline_time}");
        if paced {
            put(&mut lines, format_args!("{line:<43}{service}\n"))
        } else {
            put(&mut lines, format_args!("{line}\n"))
        }
    }
    lines
}

/// Formats the "Details" block. DNS time is always zero, because names are resolved once, before the run.
fn details(total: &RequestStats) -> String {
    let mut lines = String::from("Details (average, fastest, slowest):\n");
    let nothing = Span { average: Duration::ZERO, least: Duration::ZERO, most: Duration::ZERO };
    for (name, span) in [
        ("DNS+dialup", total.phases.span(Phase::Connect)),
        ("DNS-lookup", Some(nothing)),
        ("req write", total.phases.span(Phase::Write)),
        ("resp wait", total.phases.span(Phase::Wait)),
        ("resp read", total.phases.span(Phase::Read)),
    ] {
        let Some(span) = span else {
            return String::new();
        };
        let [average, least, most] = [span.average, span.least, span.most].map(|of| seconds(of.as_nanos() as f64));
        put(&mut lines, format_args!("  {name}:\t{average}, {least}, {most}\n"));
    }
    lines
}

fn kinds(outcome: &Outcome) -> String {
    let kinds: Vec<(Op, &OpStats)> = outcome.total.ops().collect();
    if kinds.is_empty() {
        return String::new();
    }
    let many = kinds.iter().any(|(op, _)| matches!(op, Op::Scan | Op::Batch)) || outcome.run.workload == MGET_WORKLOAD;
    let mut lines = String::from("Operations (latencies in milliseconds):\n");
    put(
        &mut lines,
        format_args!(
            "  {:<18}{:>10}{:>8}{:>9}{:>11}{}{:>10}{:>10}{:>10}{:>10}\n",
            "",
            "count",
            "failed",
            "missing",
            "req/s",
            if many { "     items/s" } else { "" },
            "p50",
            "p99",
            "p99.9",
            "max"
        ),
    );
    for (op, of) in kinds {
        let first = op_headline_latencies(of);
        row(&mut lines, op.name(), Some(of), first, outcome.elapsed, many);
        if of.response.is_some() {
            row(&mut lines, "  service time", None, &of.service, outcome.elapsed, many);
        }
    }
    lines
}

fn row(
    lines: &mut String,
    name: &str,
    counts: Option<&OpStats>,
    latencies: &Histogram<u64>,
    elapsed: Duration,
    many: bool,
) {
    let rate = |count: u64| format!("{:.1}", per_second(count, elapsed));
    let [count, failed, missing, rate, items] = match counts {
        Some(of) => {
            [of.ended.to_string(), of.failed.to_string(), of.missing.to_string(), rate(of.ended), rate(of.items)]
        }
        None => [const { String::new() }; 5],
    };
    let items = if many { format!("{items:>12}") } else { String::new() };
    put(lines, format_args!("  {name:<18}{count:>10}{failed:>8}{missing:>9}{rate:>11}{items}"));
    for share in [0.5, 0.99, 0.999, 1.0] {
        let cell = if latencies.is_empty() {
            "-".to_owned()
        } else {
            format!("{:.3}", ms(latencies.value_at_quantile(share)))
        };
        put(lines, format_args!("{cell:>10}"));
    }
    lines.push('\n');
}

fn statuses(total: &RequestStats) -> String {
    if total.statuses.is_empty() {
        return String::new();
    }
    let mut lines = String::from("Status code distribution:\n");
    for (status, count) in &total.statuses {
        put(&mut lines, format_args!("  [{status}]\t{count} responses\n"));
    }
    lines
}

fn errors(total: &RequestStats) -> String {
    if total.failures.is_empty() {
        return String::new();
    }
    let mut lines = String::from("Error distribution:\n");
    for (reason, count) in total.reasons() {
        put(&mut lines, format_args!("  [{count}]\t{reason}\n"));
    }
    lines
}

fn warnings(warnings: &[String]) -> String {
    let lines: Vec<String> = warnings.iter().map(|warning| format!("warning: {warning}\n")).collect();
    lines.concat()
}

/// Returns the closing lines of a workload's report: what its requests cost the nodes, and what limited it.
pub(crate) fn nodes(report: &NodesReport) -> String {
    let mut lines = format!("Nodes ({} of {}):\n", report.measured, report.members);
    let mut line = |name: &str, text: String| put(&mut lines, format_args!("  {name}:\t{text}\n"));
    line("CPU time", format!("{:.1} µs per request", report.cpu_us_per_request));
    if let Some(misses) = report.cache_misses_per_request {
        line("Cache misses", format!("{misses:.3} per request"));
    }
    if let Some(operations) = report.disk_operations_per_request {
        line("Disk transfers", format!("{operations:.3} per request"));
    }
    if let Some(percent) = report.busiest_core_percent {
        line("Busiest core", format!("{percent:.0} % busy"));
    }
    put(&mut lines, format_args!("\nLimit:\t{}\n\n", report.explanation));
    lines
}

#[cfg(test)]
mod tests {
    use super::super::example;
    use super::*;
    use crate::base::golden;

    #[test]
    fn golden_summaries() {
        golden::check("bench/closed.txt", &text(&example::closed()));
        golden::check("bench/paced.txt", &text(&example::paced()));
    }

    #[test]
    fn every_request_is_in_one_bar() {
        let outcome = example::paced();
        let latencies = headline_latencies(&outcome.total);
        let counted: u64 = bars(&latencies)
            .lines()
            .filter_map(|line| line.split_once('[')?.1.split_once(']')?.0.parse::<u64>().ok())
            .sum();
        assert_eq!(counted, latencies.len());
    }

    #[test]
    fn a_run_without_responses_has_a_summary() {
        let mut outcome = Outcome::default();
        outcome.total.lost(Op::Get, crate::load::stats::Failure::Connect);
        let text = text(&outcome);
        assert!(text.contains("Requests/sec:\t0.0000\n"), "{text}");
        assert!(!text.contains("histogram") && !text.contains("NaN"), "{text}");
        assert!(text.contains("Error distribution:\n  [1]\tconnection refused"), "{text}");
    }
}
