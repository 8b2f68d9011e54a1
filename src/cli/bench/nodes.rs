//! Reads the metrics of the nodes where the measurement begins and where it ends. Nothing is asked in between, so that
//! the latencies are those of the workload alone.

use std::time::Duration;

use super::PROBE_TIMEOUT;
use super::run::HEAD_START;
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

fn sample(node: &Target, plan: &LoadPlan, clock: Clock) -> Result<Sample, Unmeasured> {
    let mut fields = plan.fields.lines().filter_map(|line| line.split_once(": "));
    let authorization = fields.find(|(name, _)| name.eq_ignore_ascii_case("authorization")).map(|(_, value)| value);
    let sent = clock.now();
    match once::get(node, "/metrics?format=prometheus", authorization, PROBE_TIMEOUT) {
        Ok((200, body)) => Sample::parse(&String::from_utf8_lossy(&body), sent..clock.now()),
        Ok((status, _)) => Err(Unmeasured::Refused(status)),
        Err(_) => Err(Unmeasured::NoAnswer),
    }
}
