//! Pure. Decides what limited a run.

use std::fmt;
use std::time::Duration;

use super::sample::NodeLoad;
use crate::base::limits::{CORE_FULL_PERCENT_MIN, CORE_WAITING_PERCENT_MIN};
use crate::load::report::bottleneck::BUSY_HIGH;

/// In a shorter run, connecting and the requests for the metrics distort the figures.
const ELAPSED_MIN: Duration = Duration::from_secs(1);
/// With a larger share of failed requests, the run has not done the intended work.
const FAILED_MAX: f64 = 0.01;
/// A run that falls further behind its schedule at any time has not kept `-rate`.
const LAG_MAX: Duration = Duration::from_millis(500);
/// The final lag must also be within this share of the run's time, because a short run ends before much can build up.
const LAG_SHARE_MAX: f64 = 0.02;
/// The disk is at its limit if it holds back this many transfers of requests on average.
const DISK_WAIT_HIGH: f64 = 1.0;
/// Flushes and compactions that are held back for this share of the time may have stalled writes.
const BACKGROUND_WAIT_HIGH: f64 = 0.25;
/// Compaction is the limit if it has throttled writes for this share of the time.
const THROTTLED_HIGH: f64 = 0.25;
/// With this many requests in flight per core, a lack of connections no longer explains idle cores.
const IN_FLIGHT_AMPLE: f64 = 64.0;

/// What the load generator knows about a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientLoad {
    pub(super) elapsed: Duration,
    /// The share of the requests that failed.
    pub(super) failed: f64,
    /// How far behind the schedule of `-rate` the run ended, if a rate was given.
    pub(super) lag: Option<Duration>,
    /// The longest time from when a request was due until its response. It is zero without a rate.
    pub(super) longest_lag: Duration,
    /// The longest time from when a request was sent until its response.
    pub(super) longest_service: Duration,
    /// The share of the time for which the threads were busy or waited for a CPU.
    pub(super) busy: f64,
    /// The most requests that were in flight.
    pub(super) in_flight: usize,
    /// True if requests wait for each other's keys, so that more of them may not help.
    pub(super) has_conflicts: bool,
}

/// What limited a run. Each share is one of the run's time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Limit<'a> {
    Rate,
    Compaction { host: &'a str, share: f64, waits_for_disk: bool },
    Disk { host: &'a str, by_reads: bool },
    CpuWait { host: &'a str, share: f64 },
    FullCore { host: &'a str, share: f64 },
    Client { share: f64 },
    Connections,
    Unknown(Doubt<'a>),
}

/// Why the limit is unknown.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Doubt<'a> {
    ShortRun,
    Failures,
    Stall { lag: Duration },
    BackgroundWait { host: &'a str },
    UnmeasuredMembers,
    NothingFull,
}

/// Returns the limit of a run against `members` nodes, of which `nodes` have figures.
pub(super) fn limit(client: ClientLoad, nodes: &[NodeLoad], members: usize) -> Limit<'_> {
    if client.elapsed < ELAPSED_MIN {
        return Limit::Unknown(Doubt::ShortRun);
    }
    let has_failures = client.failed > FAILED_MAX;
    let lag_max = LAG_MAX.min(client.elapsed.mul_f64(LAG_SHARE_MAX));
    let ends_on_schedule = client.lag.is_some_and(|lag| lag <= lag_max);
    let has_fallen_behind = client.longest_lag > LAG_MAX;
    if !has_failures && ends_on_schedule && !has_fallen_behind {
        return Limit::Rate;
    }
    if let Some(node) = nodes.iter().find(|node| node.throttled >= THROTTLED_HIGH) {
        let waits_for_disk = node.is_disk_saturated || node.background_disk_wait >= BACKGROUND_WAIT_HIGH;
        return Limit::Compaction { host: &node.host, share: node.throttled, waits_for_disk };
    }
    // A slow disk makes a node refuse writes, so it can explain failures.
    if let Some(node) = nodes.iter().find(|node| node.is_disk_saturated || node.disk_wait >= DISK_WAIT_HIGH) {
        return Limit::Disk { host: &node.host, by_reads: node.is_disk_saturated_by_reads };
    }
    if has_failures {
        return Limit::Unknown(Doubt::Failures);
    }
    if let Some((host, share)) = highest(nodes, |node| node.core_cpu_wait)
        && 100.0 * share >= CORE_WAITING_PERCENT_MIN as f64
    {
        return Limit::CpuWait { host, share };
    }
    if let Some((host, share)) = highest(nodes, |node| node.core_busy)
        && 100.0 * share >= CORE_FULL_PERCENT_MIN as f64
    {
        return Limit::FullCore { host, share };
    }
    if client.busy > BUSY_HIGH {
        return Limit::Client { share: client.busy.min(1.0) };
    }
    if let Some(node) = nodes.iter().find(|node| node.background_disk_wait >= BACKGROUND_WAIT_HIGH) {
        return Limit::Unknown(Doubt::BackgroundWait { host: &node.host });
    }
    // With too few connections, each response would be quick, and the run would never catch up.
    if has_fallen_behind && (ends_on_schedule || client.longest_service > LAG_MAX) {
        return Limit::Unknown(Doubt::Stall { lag: client.longest_lag });
    }
    if nodes.len() < members {
        return Limit::Unknown(Doubt::UnmeasuredMembers);
    }
    let in_flight_per_core = client.in_flight as f64 / nodes.iter().map(|node| node.cores).sum::<f64>();
    if in_flight_per_core < IN_FLIGHT_AMPLE && !client.has_conflicts {
        return Limit::Connections;
    }
    Limit::Unknown(Doubt::NothingFull)
}

/// Returns the node with the highest share of the run's time, and that share. It is capped at 1, because the metrics
/// cover a little more than the run.
fn highest(nodes: &[NodeLoad], figure: impl Fn(&NodeLoad) -> Option<f64>) -> Option<(&str, f64)> {
    let figures = nodes.iter().filter_map(|node| Some((node.host.as_str(), figure(node)?)));
    figures.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(host, share)| (host, share.min(1.0)))
}

impl Limit<'_> {
    /// Returns the name of the limit in the JSON report.
    pub(super) fn name(self) -> &'static str {
        match self {
            Limit::Rate => "rate",
            Limit::Compaction { .. } => "compaction",
            Limit::Disk { .. } => "disk",
            Limit::CpuWait { .. } | Limit::FullCore { .. } => "cpu",
            Limit::Client { .. } => "client",
            Limit::Connections => "connections",
            Limit::Unknown(_) => "unknown",
        }
    }
}

impl fmt::Display for Limit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Limit::Rate => f.write_str("the chosen rate: the nodes kept up with it"),
            Limit::Compaction { host, share, waits_for_disk } => {
                let cause = if *waits_for_disk { ", and waited for the disk" } else { "" };
                write!(f, "compaction: it slowed the writes of {host} {:.0} % of the time{cause}", share * 100.0)
            }
            Limit::Disk { host, by_reads: false } => write!(f, "the disk: requests waited for that of {host}"),
            Limit::Disk { host, by_reads: true } => {
                write!(f, "the disk: cache misses waited for that of {host}, so more memory would help")
            }
            Limit::CpuWait { host, share } => write!(
                f,
                "the CPU: a core of {host} waited for one {:.0} % of the time, because of other programs or a quota",
                share * 100.0
            ),
            Limit::FullCore { host, share } => {
                write!(f, "the CPU: a core of {host} was busy {:.0} % of the time", share * 100.0)
            }
            Limit::Client { share } => {
                write!(f, "the client: its threads were busy, or waited for a CPU, {:.0} % of the time", share * 100.0)
            }
            Limit::Connections => {
                f.write_str("probably too few connections: no core, disk or client thread was full, so raise -c")
            }
            Limit::Unknown(doubt) => write!(f, "cannot tell: {doubt}"),
        }
    }
}

impl fmt::Display for Doubt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Doubt::ShortRun => f.write_str("the run was too short; try -z 10s"),
            Doubt::Failures => f.write_str("too many requests failed"),
            Doubt::Stall { lag } => write!(f, "a node, the network or the client stalled, and the run fell {lag:.1?} behind"),
            Doubt::BackgroundWait { host } => write!(f, "it may be the disk of {host}, for which flushes or compactions waited"),
            Doubt::UnmeasuredMembers => f.write_str("it may be a member without figures; name each one among the URLs"),
            Doubt::NothingFull => f.write_str(
                "no core, disk or client thread was full; requests may wait for the network, syncs or each other's keys",
            ),
        }
    }
}
