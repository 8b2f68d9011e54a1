//! Reads the metrics of the nodes where the measurement begins and where it ends. Nothing is asked in between, so that
//! the latencies are those of the workload alone.

use std::time::Duration;

use serde_json::Value;

use super::PROBE_TIMEOUT;
use super::run::HEAD_START;
use crate::base::consistency::ConsistencyLevel;
use crate::base::time::Instant;
use crate::load::nodes::{NodeSamples, Sample, Unmeasured};
use crate::load::plan::{LoadPlan, Target, Workload};
use crate::remote::once;
use crate::rt::stop::Stop;
use crate::rt::threaded::{Clock, sleep, threads};

/// How often the wait for the end of the warm-up checks whether the run was stopped.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `run`, and returns its result with the samples of each node. Only a workload implies kvstore nodes, so the
/// targets of any other request are not asked.
pub(super) fn sample_around<R>(plan: &LoadPlan, stop: &Stop, run: impl FnOnce() -> R) -> (R, Vec<NodeSamples>) {
    if let Workload::Custom { .. } = plan.work {
        return (run(), Vec::new());
    }
    let mut nodes: Vec<&Target> = plan.targets.iter().collect();
    nodes.sort_by_key(|node| node.address);
    nodes.dedup_by_key(|node| node.address);
    let clock = Clock::start();
    let sample_first = |node: &&Target| {
        wait_until(clock, Instant(0) + HEAD_START + plan.warmup, stop);
        sample(node, plan, clock)
    };
    let (first, result) = if plan.warmup.is_zero() {
        (threads::each(&nodes, sample_first, || ()), run())
    } else {
        let mut result = None;
        let first = threads::each(&nodes, sample_first, || result = Some(run()));
        (first, result.expect("each has called it"))
    };
    let sample_last = |(node, first): (&Target, Result<Sample, Unmeasured>)| NodeSamples {
        host: node.host.clone(),
        samples: first.and_then(|first| Ok((first, sample(node, plan, clock)?))),
    };
    (result, threads::each(nodes.into_iter().zip(first), sample_last, || ()))
}

fn wait_until(clock: Clock, end: Instant, stop: &Stop) {
    while clock.now() < end && !stop.is_raised() {
        sleep((end - clock.now()).min(STOP_CHECK_INTERVAL));
    }
}

fn authorization(plan: &LoadPlan) -> Option<&str> {
    let mut fields = plan.fields.lines().filter_map(|line| line.split_once(": "));
    fields.find(|(name, _)| name.eq_ignore_ascii_case("authorization")).map(|(_, value)| value)
}

/// Names the level at which the first target serves requests that name none. `health` is its response to `GET /health`.
/// Returns `None` unless the target is a member of a cluster, and tells.
pub(super) fn default_level(plan: &LoadPlan, health: &str) -> Option<String> {
    serde_json::from_str::<Value>(health).ok()?["peers"].get(0)?;
    let (_, body) = once::get(&plan.targets[0], "/cluster", authorization(plan), PROBE_TIMEOUT).ok()?;
    let status: Value = serde_json::from_slice(&body).ok()?;
    if status["local_quorum"]["default"] == true {
        return Some("local_quorum".to_owned());
    }
    let number = |name: &str| u16::try_from(status[name].as_u64()?).ok();
    let (n, w, r) = (number("n")?, number("w")?, number("r")?);
    let mut levels = [ConsistencyLevel::Quorum, ConsistencyLevel::One, ConsistencyLevel::All].into_iter();
    let name = levels.find(|level| level.quorums((w, r), n) == (w, r)).and_then(ConsistencyLevel::name);
    Some(name.map_or_else(|| format!("W={w} R={r}"), str::to_owned))
}

fn sample(node: &Target, plan: &LoadPlan, clock: Clock) -> Result<Sample, Unmeasured> {
    let sent = clock.now();
    match once::get(node, "/metrics?format=prometheus", authorization(plan), PROBE_TIMEOUT) {
        Ok((200, body)) => Sample::parse(&String::from_utf8_lossy(&body), sent..clock.now()),
        Ok((status, _)) => Err(Unmeasured::Refused(status)),
        Err(_) => Err(Unmeasured::NoAnswer),
    }
}
