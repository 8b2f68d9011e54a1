//! Pure. The figures by which two runs are compared.

use super::super::outcome::Second;
use super::json::{Latencies, OpReport};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Metric {
    Rate,
    P50,
    P90,
    P99,
    P999,
    Max,
    Failed,
}

impl Metric {
    pub(super) const ALL: [Metric; 7] =
        [Metric::Rate, Metric::P50, Metric::P90, Metric::P99, Metric::P999, Metric::Max, Metric::Failed];

    pub(super) fn name(self) -> &'static str {
        match self {
            Metric::Rate => "rate",
            Metric::P50 => "p50",
            Metric::P90 => "p90",
            Metric::P99 => "p99",
            Metric::P999 => "p99.9",
            Metric::Max => "max",
            Metric::Failed => "failed",
        }
    }

    /// Requests per second, nanoseconds, or requests. Returns `None` for a latency without responses.
    pub(super) fn of(self, kind: &OpReport) -> Option<f64> {
        let latency = |of: fn(&Latencies) -> u64| {
            let latencies = kind.headline_latencies();
            (latencies.answers > 0).then(|| of(latencies) as f64)
        };
        match self {
            Metric::Rate => Some(kind.requests_per_s),
            Metric::Failed => Some(kind.failed as f64),
            Metric::P50 => latency(|of| of.p50_ns),
            Metric::P90 => latency(|of| of.p90_ns),
            Metric::P99 => latency(|of| of.p99_ns),
            Metric::P999 => latency(|of| of.p999_ns),
            Metric::Max => latency(|of| of.max_ns),
        }
    }

    /// Returns the metric for one second, or `None` for a latency of a second without responses.
    pub(super) fn of_second(self, second: &Second) -> Option<f64> {
        let figure = match self {
            Metric::Rate => second.requests,
            Metric::Failed => second.failed,
            Metric::P50 => second.p50_ns,
            Metric::P90 => second.p90_ns,
            Metric::P99 => second.p99_ns,
            Metric::P999 => second.p999_ns,
            Metric::Max => second.max_ns,
        };
        (figure > 0 || !self.is_latency()).then_some(figure as f64)
    }

    pub(super) fn is_latency(self) -> bool {
        !matches!(self, Metric::Rate | Metric::Failed)
    }
}
