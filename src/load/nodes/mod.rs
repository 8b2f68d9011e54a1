//! Pure. What the requests of a run cost the nodes, and what limited it, according to their `/metrics`.

mod limit;
mod sample;

use std::time::Duration;

use serde::Serialize;

use self::limit::{ClientLoad, limit};
use self::sample::NodeLoad;
pub(crate) use self::sample::{Sample, Unmeasured};
use super::outcome::Outcome;
use super::plan::TRANSFER_WORKLOAD;

/// The metrics of one node at the beginning and the end of a run.
pub(crate) struct NodeSamples {
    pub(crate) host: String,
    pub(crate) samples: Result<(Sample, Sample), Unmeasured>,
}

/// The closing figures of a run. They are sums over the measured nodes, and include whatever else those have done. The
/// fields are also those of `nodes` in the JSON report.
#[derive(Debug, Serialize)]
pub(crate) struct NodesReport {
    pub(super) measured: usize,
    /// The nodes that were named, or the running members of their cluster if those are more.
    pub(super) members: usize,
    pub(super) cpu_us_per_request: f64,
    pub(super) cache_misses_per_request: Option<f64>,
    pub(super) disk_operations_per_request: Option<f64>,
    pub(super) busiest_core_percent: Option<f64>,
    limit: &'static str,
    pub(super) explanation: String,
}

/// Returns the closing figures of a run, if there are any, and a warning for each node that is missing from them. A run
/// without access to the metrics gets neither.
pub(crate) fn evaluate(outcome: &Outcome, named: &[NodeSamples]) -> (Option<NodesReport>, Vec<String>) {
    let mut nodes = Vec::new();
    let mut left_out = Vec::new();
    for NodeSamples { host, samples } in named {
        let samples = samples.as_ref().map_err(|why| *why);
        match samples.and_then(|(first, last)| NodeLoad::between(host, first, last, outcome.elapsed)) {
            Ok(node) => nodes.push(node),
            Err(why) => left_out.push((host, why)),
        }
    }
    if outcome.rate() == 0.0 {
        return (None, Vec::new());
    }
    left_out.retain(|(_, why)| !nodes.is_empty() || !why.is_lack_of_access());
    let warnings = left_out.iter().map(|(host, why)| format!("there are no figures of {host}, which {why}"));
    (NodesReport::of(outcome, &nodes, named.len()), warnings.collect())
}

impl NodesReport {
    /// Sums up the figures of `nodes`, which are some of the `named` ones. Returns `None` if there are none.
    fn of(outcome: &Outcome, nodes: &[NodeLoad], named: usize) -> Option<NodesReport> {
        let rate = outcome.rate();
        let members = nodes.iter().map(|node| node.members).max()?.max(named);
        let per_request =
            |figure: fn(&NodeLoad) -> Option<f64>| Some(nodes.iter().map(figure).sum::<Option<f64>>()? / rate);
        let busiest_core = nodes.iter().try_fold(0.0, |most, node| Some(node.core_busy?.max(most)));
        let limit = limit(client_load(outcome), nodes, members);
        Some(NodesReport {
            measured: nodes.len(),
            members,
            cpu_us_per_request: nodes.iter().map(|node| node.cpu).sum::<f64>() / rate * 1e6,
            cache_misses_per_request: per_request(|node| node.cache_misses),
            disk_operations_per_request: per_request(|node| node.disk_operations),
            busiest_core_percent: busiest_core.map(|share| share.min(1.0) * 100.0),
            limit: limit.name(),
            explanation: limit.to_string(),
        })
    }
}

fn client_load(outcome: &Outcome) -> ClientLoad {
    let Outcome { run, total, .. } = outcome;
    ClientLoad {
        elapsed: outcome.elapsed,
        failed: total.failed() as f64 / total.ended() as f64,
        lag: run.rate_per_s.map(|rate| lag(outcome.elapsed, total.ended(), rate)),
        longest_lag: Duration::from_nanos(total.response().map_or(0, |times| times.max())),
        longest_service: Duration::from_nanos(total.service().max()),
        busy: total.runnable_share(),
        in_flight: run.connections * run.pipeline,
        has_conflicts: run.workload == TRANSFER_WORKLOAD,
    }
}

/// Returns how far behind its schedule a run is that has ended `requests` after `elapsed`. One more is granted, because
/// the measurement may begin and end between two of them.
fn lag(elapsed: Duration, requests: u64, rate_per_s: f64) -> Duration {
    let scheduled_seconds = (requests + 1) as f64 / rate_per_s;
    Duration::from_secs_f64((elapsed.as_secs_f64() - scheduled_seconds).max(0.0))
}

#[cfg(test)]
mod tests;
