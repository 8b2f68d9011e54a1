//! Pure. A run as JSON, for programs and for comparison with another run.
//!
//! The schema is stable: a field never changes its meaning, fields may be added, and [`SCHEMA`] grows when one is
//! removed. Units are part of the names. What is unknown or absent is `null`.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::super::outcome::{Machine, Outcome, Run, Second};
use super::per_second;
use super::timeliness::Timeliness;
use crate::base::time::nanos;
use crate::load::nodes::NodesReport;
use crate::load::stats::{OpStats, RequestStats};

pub(crate) const SCHEMA: u32 = 1;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub schema: u32,
    pub run: Run,
    pub machine: Machine,
    pub elapsed_ns: u64,
    pub totals: OpReport,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The body bytes of the responses.
    pub body_bytes: u64,
    /// At a given rate: how much later than intended requests were sent.
    pub lag: Option<Latencies>,
    /// The lag of the requests that the load generator itself delayed, without those that waited for a free connection.
    pub lag_of_client: Option<Latencies>,
    /// By name, in the order of the text report.
    pub ops: Vec<OpReport>,
    pub statuses: BTreeMap<u16, u64>,
    pub failures: Vec<Failures>,
    pub seconds: Vec<Second>,
    /// The run was ended early, by a signal.
    pub interrupted: bool,
    pub warnings: Vec<String>,
}

/// The results of one operation type, or of all together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OpReport {
    /// `all` for the totals.
    pub op: String,
    pub requests: u64,
    pub failed: u64,
    pub missing: u64,
    pub items: u64,
    pub requests_per_s: f64,
    pub items_per_s: f64,
    pub service: Latencies,
    /// From the intended start; `null` in a closed loop.
    pub response: Option<Latencies>,
}

/// Latencies of the requests that were answered. All zero if there were none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Latencies {
    pub answers: u64,
    pub min_ns: u64,
    pub mean_ns: u64,
    pub p50_ns: u64,
    pub p75_ns: u64,
    pub p90_ns: u64,
    pub p95_ns: u64,
    pub p99_ns: u64,
    pub p999_ns: u64,
    pub p9999_ns: u64,
    pub max_ns: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failures {
    pub why: String,
    pub count: u64,
}

/// The results that only some runs have.
#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct Extras<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<&'a NodesReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within_timeout: Option<&'a Timeliness>,
}

/// Returns the JSON text of a run, which ends with a newline.
pub(crate) fn json(outcome: &Outcome, extras: Extras<'_>) -> String {
    #[derive(Serialize)]
    struct WithExtras<'a> {
        #[serde(flatten)]
        report: Report,
        #[serde(flatten)]
        extras: Extras<'a>,
    }
    let report = WithExtras { report: Report::of(outcome), extras };
    let mut text = serde_json::to_string_pretty(&report).expect("numbers and strings");
    text.push('\n');
    text
}

/// Reads a report that [`json`] has written, in this version of the program or in another one with the same schema.
pub(crate) fn read(text: &[u8]) -> Result<Report, String> {
    #[derive(Deserialize)]
    struct Versioned {
        schema: Option<u32>,
    }
    let versioned: Versioned = serde_json::from_slice(text).map_err(|error| format!("not a report: {error}"))?;
    match versioned.schema {
        Some(SCHEMA) => serde_json::from_slice(text).map_err(|error| format!("a broken report: {error}")),
        Some(other) => Err(format!("a report of schema {other}, this program reads {SCHEMA}")),
        None => Err("not a report: it has no schema".to_owned()),
    }
}

impl OpReport {
    /// Returns the headline latencies: response times if there are any, otherwise service times.
    #[must_use]
    pub(crate) fn headline_latencies(&self) -> &Latencies {
        self.response.as_ref().unwrap_or(&self.service)
    }
}

impl Latencies {
    fn of(histogram: &Histogram<u64>) -> Latencies {
        let at = |share| histogram.value_at_quantile(share);
        Latencies {
            answers: histogram.len(),
            min_ns: histogram.min(),
            mean_ns: histogram.mean() as u64,
            p50_ns: at(0.5),
            p75_ns: at(0.75),
            p90_ns: at(0.9),
            p95_ns: at(0.95),
            p99_ns: at(0.99),
            p999_ns: at(0.999),
            p9999_ns: at(0.9999),
            max_ns: histogram.max(),
        }
    }
}

impl Report {
    #[must_use]
    pub(crate) fn of(outcome: &Outcome) -> Report {
        let Outcome { run, machine, elapsed, total, seconds, interrupted, warnings } = outcome;
        // With so few digits a number reads back exactly.
        let per_s = |count: u64| (per_second(count, *elapsed) * 1e3).round() / 1e3;
        Report {
            schema: SCHEMA,
            run: run.clone(),
            machine: machine.clone(),
            elapsed_ns: nanos(*elapsed),
            totals: totals(total, per_s),
            bytes_in: total.bytes_in,
            bytes_out: total.bytes_out,
            body_bytes: total.body_bytes,
            lag: total.lag().as_ref().map(Latencies::of),
            lag_of_client: total.held_up.as_deref().map(Latencies::of),
            ops: total.ops().map(|(op, of)| kind(op.name(), of, per_s)).collect(),
            statuses: total.statuses.clone(),
            failures: total.reasons().map(|(why, count)| Failures { why, count }).collect(),
            seconds: seconds.clone(),
            interrupted: *interrupted,
            warnings: warnings.clone(),
        }
    }
}

fn kind(op: &str, of: &OpStats, per_s: impl Fn(u64) -> f64) -> OpReport {
    OpReport {
        op: op.to_owned(),
        requests: of.ended,
        failed: of.failed,
        missing: of.missing,
        items: of.items,
        requests_per_s: per_s(of.ended),
        items_per_s: per_s(of.items),
        service: Latencies::of(&of.service),
        response: of.response.as_ref().map(Latencies::of),
    }
}

fn totals(total: &RequestStats, per_s: impl Fn(u64) -> f64) -> OpReport {
    let sum = |what: fn(&OpStats) -> u64| total.ops().map(|(_, of)| what(of)).sum::<u64>();
    let items = sum(|of| of.items);
    OpReport {
        op: "all".to_owned(),
        requests: total.ended(),
        failed: total.failed(),
        missing: sum(|of| of.missing),
        items,
        requests_per_s: per_s(total.ended()),
        items_per_s: per_s(items),
        service: Latencies::of(&total.service()),
        response: total.response().as_ref().map(Latencies::of),
    }
}

#[cfg(test)]
mod tests {
    use super::super::example;
    use super::*;
    use crate::base::golden;

    #[test]
    fn a_report_reads_back_as_it_was() {
        for outcome in [example::closed(), example::paced(), Outcome::default()] {
            let text = json(&outcome, Extras::default());
            assert_eq!(read(text.as_bytes()), Ok(Report::of(&outcome)));
        }
        golden::check("bench/paced.json", &json(&example::paced(), Extras::default()));
        golden::check("bench/closed.json", &json(&example::closed(), Extras::default()));
    }

    #[test]
    fn invalid_reports_are_rejected_with_a_message() {
        let later = br#"{"schema":2}"#;
        assert_eq!(read(later), Err("a report of schema 2, this program reads 1".to_owned()));
        assert!(read(b"{}").expect_err("empty").contains("no schema"));
        assert!(read(b"<html>").expect_err("no JSON").starts_with("not a report"));
        let cut = br#"{"schema":1}"#;
        assert!(read(cut).expect_err("cut").starts_with("a broken report"));
    }

    /// Reports of later versions with the same schema can be read too, and may say more.
    #[test]
    fn unknown_fields_are_ignored() {
        let outcome = example::closed();
        let text = json(&outcome, Extras::default()).replacen('{', "{\"more\": [1],", 1);
        assert_eq!(read(text.as_bytes()), Ok(Report::of(&outcome)));
    }
}
