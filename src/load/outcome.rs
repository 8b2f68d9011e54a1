//! Pure. The parameters and results of a benchmark run, from which all reports are generated.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::stats::RequestStats;

/// The parameters of a run. They are also part of the JSON report, as are [`Machine`] and [`Second`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// As typed, the program's name first.
    pub command: Vec<String>,
    pub targets: Vec<String>,
    /// `get`, `ycsb-a`, …; or the method of the request.
    pub workload: String,
    pub connections: usize,
    pub threads: usize,
    pub pipeline: usize,
    /// Requests per second over all connections; `None` in a closed loop.
    pub rate_per_s: Option<f64>,
    pub warmup_ns: u64,
    pub requests: Option<u64>,
    pub duration_ns: Option<u64>,
    /// Milliseconds since 1970 at the first measured request.
    pub began_unix_ms: u64,
    /// Other settings that affect the results: flag values by name (including defaults), the path of the `URL`, and a
    /// hash of the `body`.
    pub settings: BTreeMap<String, String>,
}

/// The load generator's host, and the health that the first target reports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub cpu: String,
    pub cpus: usize,
    pub kernel: String,
    /// `performance`, `powersave`, …; empty when the kernel does not say.
    pub governor: String,
    /// Version of this program.
    pub version: String,
    /// `/health` of the first target before and after the run, when it has one.
    pub server_before: String,
    pub server_after: String,
}

/// One second of the run, over all threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Second {
    /// From the first measured request, counted from 0.
    pub second: u32,
    /// Requests that ended.
    pub requests: u64,
    pub failed: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Latencies are zero if nothing was answered, and only then.
    pub p50_ns: u64,
    pub p90_ns: u64,
    pub p99_ns: u64,
    pub p999_ns: u64,
    pub max_ns: u64,
}

/// The results of a complete run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub run: Run,
    pub machine: Machine,
    /// From the start of the measurement to the last response, but at least the planned duration.
    pub elapsed: Duration,
    pub total: RequestStats,
    pub seconds: Vec<Second>,
    /// The run was ended early, by a signal.
    pub interrupted: bool,
    /// Reasons why the results may be misleading, one sentence each.
    pub warnings: Vec<String>,
}

impl Second {
    /// Latencies are response times if there are any, otherwise service times.
    #[must_use]
    pub(crate) fn of(second: u32, stats: &RequestStats) -> Second {
        let latencies = stats.response().unwrap_or_else(|| stats.service());
        Second {
            second,
            requests: stats.ended(),
            failed: stats.failed(),
            bytes_in: stats.bytes_in,
            bytes_out: stats.bytes_out,
            p50_ns: latencies.value_at_quantile(0.5),
            p90_ns: latencies.value_at_quantile(0.9),
            p99_ns: latencies.value_at_quantile(0.99),
            p999_ns: latencies.value_at_quantile(0.999),
            max_ns: latencies.max(),
        }
    }

    /// Whether anything was answered, so that there are latencies.
    #[must_use]
    pub(crate) fn is_answered(&self) -> bool {
        self.max_ns > 0
    }
}

impl Outcome {
    /// Requests that ended, per second.
    #[must_use]
    pub(crate) fn rate(&self) -> f64 {
        match self.elapsed {
            Duration::ZERO => 0.0,
            elapsed => self.total.ended() as f64 / elapsed.as_secs_f64(),
        }
    }
}
