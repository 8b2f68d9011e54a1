//! Pure. One row for every second of a run.
//!
//! `hey -o csv` writes one row for every request. Those are not kept here: at 200 000 requests per second they would
//! cost the load generator more than the requests. People want a spreadsheet to see how a run went over time.

use std::fmt::Write;

use super::super::outcome::Outcome;

const HEADER: &str = "second,requests,failed,bytes_in,bytes_out,p50_ns,p99_ns,p999_ns,max_ns";

/// Returns the header and the rows. They hold only numbers, so nothing needs quotes. The latency cells of a second
/// without responses are empty.
#[must_use]
pub(crate) fn csv(outcome: &Outcome) -> String {
    let mut out = format!("{HEADER}\n");
    for of in &outcome.seconds {
        let [p50, p99, p999, max] = [of.p50_ns, of.p99_ns, of.p999_ns, of.max_ns]
            .map(|latency| if of.is_answered() { latency.to_string() } else { String::new() });
        writeln!(
            out,
            "{},{},{},{},{},{p50},{p99},{p999},{max}",
            of.second, of.requests, of.failed, of.bytes_in, of.bytes_out
        )
        .expect("a string takes all");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::super::outcome::Second;
    use super::super::example;
    use super::*;
    use crate::base::golden;
    use crate::load::stats::{Failure, Op, RequestStats};

    #[test]
    fn every_second_is_a_row() {
        let text = csv(&example::paced());
        golden::check("bench/paced.csv", &text);
        assert_eq!(text.lines().count(), 4);
        for line in text.lines() {
            assert_eq!(line.split(',').count(), HEADER.split(',').count());
        }
    }

    #[test]
    fn a_second_of_failures_has_no_latencies() {
        let mut outcome = Outcome::default();
        let mut stats = RequestStats::default();
        stats.lost(Op::Get, Failure::Closed);
        outcome.seconds.push(Second::of(0, &stats));
        assert!(csv(&outcome).ends_with("\n0,1,1,0,0,,,,\n"));
    }
}
