//! Pure. The metrics of one node at one moment, and what it has done between two such samples.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::base::time::Instant;

/// How far a node's uptime may differ from the time that has passed here: in seconds, and as a share of that time.
const UPTIME_ERROR_SECONDS: f64 = 0.05;
const CLOCK_DRIFT_MAX: f64 = 0.001;

const UPTIME: &str = "kvstore_uptime_seconds";
const CPU_TIME: &str = "process_cpu_seconds_total";

/// Why a node has no figures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unmeasured {
    NoAnswer,
    /// `/metrics` was answered with this status.
    Refused(u16),
    NoCpuTime,
    OtherProcess,
}

impl Unmeasured {
    /// True if this client never gets figures from the server, so that nothing has gone wrong during the run.
    pub(super) fn is_lack_of_access(self) -> bool {
        matches!(self, Unmeasured::Refused(400..500) | Unmeasured::NoCpuTime)
    }
}

impl fmt::Display for Unmeasured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unmeasured::NoAnswer => f.write_str("has not answered /metrics"),
            Unmeasured::Refused(status) => write!(f, "has answered /metrics with {status}"),
            Unmeasured::NoCpuTime => f.write_str("does not report its CPU time"),
            Unmeasured::OtherProcess => f.write_str("has restarted, or is a load balancer"),
        }
    }
}

/// One response of `/metrics`.
#[derive(Debug)]
pub(crate) struct Sample {
    /// The value of each series, by its name and labels.
    series: BTreeMap<String, f64>,
    /// The time from the request to the response.
    taken: Range<Instant>,
}

/// What a node has done during a run. Times are in seconds per second, and counts are per second. A figure is `None`
/// if the node does not report it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NodeLoad {
    pub(super) host: String,
    pub(super) cores: f64,
    /// The members that the node reaches, including itself.
    pub(super) members: usize,
    /// The CPU time of the process, which includes polling.
    pub(super) cpu: f64,
    /// The longest time for which one core had work.
    pub(super) core_busy: Option<f64>,
    /// The longest time for which one core waited for a CPU.
    pub(super) core_cpu_wait: Option<f64>,
    pub(super) cache_misses: Option<f64>,
    pub(super) disk_operations: Option<f64>,
    /// The time for which the log and the reads of requests were held back, summed over all transfers.
    pub(super) disk_wait: f64,
    /// The same for flushes and compactions.
    pub(super) background_disk_wait: f64,
    /// The time for which compaction limited the rate of writes, as the mean over the shards.
    pub(super) throttled: f64,
    /// What the node itself says about its disk at the end.
    pub(super) is_disk_saturated: bool,
    pub(super) is_disk_saturated_by_reads: bool,
}

impl Sample {
    /// Parses the text format of Prometheus.
    pub(crate) fn parse(text: &str, taken: Range<Instant>) -> Result<Sample, Unmeasured> {
        let mut series = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some((name, value)) = line.rsplit_once(' ')
                && let Ok(value) = value.parse()
            {
                series.insert(name.to_owned(), value);
            }
        }
        if !series.contains_key(UPTIME) || !series.contains_key(CPU_TIME) {
            return Err(Unmeasured::NoCpuTime);
        }
        Ok(Sample { series, taken })
    }

    /// Returns the series whose name and labels begin with `prefix`.
    fn matching(&self, prefix: &str) -> impl Iterator<Item = (&String, &f64)> {
        self.series.iter().filter(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns how much each matching series has grown since `first`.
    fn increases(&self, first: &Sample, prefix: &str) -> impl Iterator<Item = f64> {
        self.matching(prefix).filter_map(|(name, value)| Some(value - first.series.get(name)?))
    }

    /// True if the uptime has grown by the time between the samples. That it has grown at all would not reveal the
    /// restart of a node that had started shortly before the run.
    fn is_of_same_process(&self, first: &Sample) -> bool {
        let least = (self.taken.start - first.taken.end).as_secs_f64();
        let most = (self.taken.end - first.taken.start).as_secs_f64();
        let error = UPTIME_ERROR_SECONDS + most * CLOCK_DRIFT_MAX;
        (least - error..=most + error).contains(&(self.series[UPTIME] - first.series[UPTIME]))
    }
}

impl NodeLoad {
    /// Compares the samples around a run that took `elapsed`.
    pub(super) fn between(
        host: &str,
        first: &Sample,
        last: &Sample,
        elapsed: Duration,
    ) -> Result<NodeLoad, Unmeasured> {
        // The node was idle for any time beyond the run, as while another node did not answer.
        let seconds = elapsed.as_secs_f64().min(last.series[UPTIME] - first.series[UPTIME]);
        if !last.is_of_same_process(first) || seconds <= 0.0 {
            return Err(Unmeasured::OtherProcess);
        }
        let rates = |prefix: &'static str| last.increases(first, prefix).map(|increase| increase / seconds);
        let sum = |prefix| rates(prefix).reduce(|sum, rate| sum + rate);
        let highest = |prefix| rates(prefix).reduce(f64::max);
        let is_set = |name: &str| last.series.get(name).is_some_and(|value| *value > 0.0);
        let log_wait = sum("kvstore_disk_wait_seconds_total{class=\"log\"}");
        let read_wait = sum("kvstore_disk_wait_seconds_total{class=\"read\"}");
        let cores = last.series.get("kvstore_cores").copied().unwrap_or(1.0);
        let shards = last.series.get("kvstore_shards").copied().unwrap_or(1.0);
        Ok(NodeLoad {
            host: host.to_owned(),
            cores,
            members: 1 + last.matching("kvstore_peer_up{").filter(|(_, up)| **up > 0.0).count(),
            cpu: sum(CPU_TIME).unwrap_or(0.0),
            core_busy: highest("kvstore_core_busy_seconds_total{"),
            core_cpu_wait: highest("kvstore_core_cpu_wait_seconds_total{"),
            cache_misses: sum("kvstore_cache_lookups_total{result=\"miss\"}"),
            disk_operations: sum("kvstore_disk_operations_total{"),
            disk_wait: log_wait.unwrap_or(0.0) + read_wait.unwrap_or(0.0),
            background_disk_wait: sum("kvstore_disk_wait_seconds_total{class=\"background\"}").unwrap_or(0.0),
            throttled: (sum("kvstore_throttled_seconds_total").unwrap_or(0.0) / shards).min(1.0),
            is_disk_saturated: is_set("kvstore_disk_saturated"),
            is_disk_saturated_by_reads: is_set("kvstore_disk_saturated_by_reads"),
        })
    }
}
