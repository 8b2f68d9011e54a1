//! The status of a node, as `/health`, `/ready`, `/metrics` and `/cluster` report it.

use std::time::Duration;

use serde_json::{Value, json};

use super::mixed_restore::RestoreReport;
use crate::base::histogram::LatencyHistogram;
use crate::base::member::NodeId;
use crate::base::units::parse_size;
use crate::node::shared::cluster_view::ClusterView;
use crate::node::shared::counters::cpu_usage::cpu_fields;
use crate::node::shared::counters::{Metric, Snapshot};
use crate::node::shared::metrics::JSON_NAMES;
use crate::node::shared::purge_status::{PurgeReport, PurgeWarning, Reason};
use crate::node::shared::settings_report::SettingsReport;
use crate::rt::linux::Backend;
use crate::rt::usage::Usage;

/// Fewer tombstones than this take too little space to be mentioned.
const NOTABLE_TOMBSTONES_MIN: u64 = 10_000;

/// The endpoint for which the status is collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusPurpose {
    Health,
    /// The front page, with the state as one word. If `endpoints` is true, it also lists the other endpoints.
    FrontPage {
        endpoints: bool,
    },
    Metrics,
    /// The metrics in Prometheus format.
    Prometheus,
    /// The state of anti-entropy.
    Repair,
}

impl StatusPurpose {
    /// True if the response must come soon, regardless of what the other cores are doing.
    pub(super) fn is_health(self) -> bool {
        matches!(self, StatusPurpose::Health | StatusPurpose::FrontPage { .. })
    }
}

/// The status of the whole node.
#[derive(Debug)]
pub(crate) struct NodeStatus {
    /// The counters, summed over the cores that have replied.
    pub sum: Snapshot,
    pub cores: usize,
    pub shards: u16,
    pub uptime: Duration,
    pub wall_ms: u64,
    pub stopping: bool,
    /// `None` in simulation.
    pub backend: Option<Backend>,
    /// `None` on a standalone node.
    pub members: Option<MembersStatus>,
    /// Collected only for the metrics and for the cluster status.
    pub usage: Option<Usage>,
}

/// This node's view of the other members.
#[derive(Debug)]
pub(crate) struct MembersStatus {
    pub view: ClusterView,
    /// The replication factor N.
    pub replication_factor: u16,
    /// Describes the consistency of requests that name none.
    pub consistency: String,
    /// The name of each other member.
    pub names: Vec<(NodeId, String)>,
    /// `None` unless this node was restored from a backup.
    pub restored: Option<RestoreReport>,
    pub purge_report: PurgeReport,
    pub purge_warning: Option<PurgeWarning>,
    /// Names the members that are too old for this release.
    pub upgrade_warning: Option<String>,
}

impl NodeStatus {
    /// The node's state as one word.
    pub(crate) fn state_name(&self) -> &'static str {
        let members = self.members.as_ref();
        let full = self.sum.get(Metric::ShardsFull) > 0;
        let low = self.sum.get(Metric::ShardsLow) > 0;
        let lost = self.sum.get(Metric::Gaps) + self.sum.get(Metric::ShardsClosed);
        let damaged = lost > 0;
        match members.map_or("ok", |members| members.view.status()) {
            _ if self.stopping => "stopping",
            "ok" | "degraded" if full => "disk_full",
            // Other replicas can send the missing rows.
            "ok" if damaged && members.is_some_and(|members| members.replication_factor > 1) => "degraded",
            "ok" if damaged => "damaged",
            "ok" if low => "disk_low",
            seen => seen,
        }
    }

    /// Why tombstones are not being purged in the normal way, if they are not.
    pub(crate) fn purge_warning(&self) -> Option<&PurgeWarning> {
        self.members.as_ref()?.purge_warning.as_ref()
    }

    /// Says what the tombstones wait for, if they are most of the stored rows.
    pub(crate) fn tombstone_note(&self) -> Option<String> {
        let tombstones = self.sum.get(Metric::Tombstones);
        if tombstones < NOTABLE_TOMBSTONES_MIN || tombstones <= self.sum.stored_rows / 2 {
            return None;
        }
        let percent = (100 * tombstones).checked_div(self.sum.stored_rows)?;
        let is_replicated = self.members.as_ref().is_some_and(|members| members.replication_factor > 1);
        let awaited = match self.purge_warning().map(|warning| (warning.reason, warning.members.join(", "))) {
            Some((Reason::MemberDown, names)) => format!("GC_GRACE to pass and for {names} to return"),
            Some((Reason::RepairIncomplete, names)) => format!("anti-entropy on {names}"),
            None if is_replicated => "GC_GRACE to pass, for anti-entropy, and then for a compaction".to_owned(),
            _ => "GC_GRACE to pass, and then for a compaction".to_owned(),
        };
        Some(format!("{percent} % of the stored rows are tombstones, which wait for {awaited}"))
    }

    /// Names the kinds of request that have lately been refused for overload, if there are any.
    pub(crate) fn overload_warning(&self) -> Option<String> {
        let kinds: Vec<String> = self.sum.overloaded.iter().map(|kind| format!("`{kind}`")).collect();
        let advice = "send fewer, add capacity, or give the clients a longer timeout";
        (!kinds.is_empty()).then(|| format!("{} requests are refused for overload: {advice}", kinds.join(", ")))
    }

    /// The fields about memory and CPU that the JSON of `/metrics` and the status report share.
    pub(crate) fn usage_fields(&self) -> Vec<(&'static str, u64)> {
        // A core that has not replied is probably the busiest, so the figures of the others would mislead.
        let has_all_cores = self.sum.cores.len() == self.cores;
        let mut fields = if has_all_cores { cpu_fields(&self.sum.cores, self.uptime) } else { Vec::new() };
        fields.extend(self.usage.map(|usage| ("resident_bytes", usage.resident_bytes)));
        fields
    }

    /// True if the node is ready for requests; see [`not_ready_reasons`].
    pub(crate) fn is_ready(&self) -> bool {
        let view = self.members.as_ref().map(|members| &members.view);
        not_ready_reasons(view, self.stopping).is_empty()
    }
}

/// The reasons why a load balancer should send no requests to this node now. The list is empty if the node is ready.
/// `view` is `None` on a standalone node.
///
/// A full disk is not a reason: the node still serves reads, and the other replicas store what is written through it.
/// Also, disks of the same size fill up together, so no node would be left to read from.
pub(crate) fn not_ready_reasons(view: Option<&ClusterView>, stopping: bool) -> Vec<&'static str> {
    let mut reasons = view.map_or_else(Vec::new, ClusterView::not_ready_reasons);
    if stopping {
        reasons.push("stopping");
    }
    reasons
}

/// The metrics that a status report has under their own names.
const REPORTED_METRICS: [Metric; 27] = [
    Metric::Mgets,
    Metric::MgetKeys,
    Metric::Errors,
    Metric::Failures,
    Metric::ReadsFailed,
    Metric::WritesFailed,
    Metric::CrossZoneBytes,
    Metric::HintBytes,
    Metric::DirtySlices,
    Metric::Epoch,
    Metric::MovedBytes,
    Metric::MovingBytes,
    Metric::CleaningBytes,
    Metric::L0Files,
    Metric::CompactionBacklog,
    Metric::ShardsThrottled,
    Metric::Gaps,
    Metric::ShardsClosed,
    Metric::PrefixRulesHash,
    Metric::HistoryBytes,
    Metric::HistorySince,
    Metric::HistoryShortfall,
    Metric::HistoryGrace,
    Metric::CacheHits,
    Metric::CacheMisses,
    Metric::DiskSaturated,
    Metric::DiskSaturatedByReads,
];

/// The metrics whose sum is the number of keys that clients have read or written. `Reads` includes those of `/mget`.
const KEY_METRICS: [Metric; 6] =
    [Metric::Reads, Metric::Writes, Metric::Deletes, Metric::BatchKeys, Metric::ScanKeys, Metric::TransactionKeys];

/// The status that a node reports about itself. Counters run from its start, and the reader computes any rates.
pub(super) fn status_report(status: &NodeStatus, settings: &SettingsReport) -> Value {
    let sum = |metrics: &[Metric]| metrics.iter().map(|metric| status.sum.get(*metric)).sum::<u64>();
    let disk = status.usage.unwrap_or_default().disk;
    let [mut writes, others @ ..] = status.sum.writes;
    others.iter().for_each(|other| writes.merge(other));
    let [gets, mgets, scans] = &status.sum.reads;
    let expiry = Some(status.sum.get(Metric::CertificateExpiry)).filter(|expiry| *expiry > 0);
    let peers = status.members.iter().flat_map(|members| &members.names);
    let slow_peers = peers.filter_map(|(node, name)| {
        let latency_us = status.sum.latency_of(*node).slow?.as_micros() as u64;
        Some(json!({"name": name, "latency_us": latency_us}))
    });
    let mut report = json!({
        "status": status.state_name(),
        "version": env!("CARGO_PKG_VERSION"),
        "uptime_ms": status.uptime.as_millis() as u64,
        "cores": status.cores,
        "shards": status.shards,
        "clock_offset_ms": status.members.as_ref().map_or(0, |members| members.view.ahead_tenths * 100),
        "requests": sum(&[Metric::Reads, Metric::Writes, Metric::Deletes, Metric::Batches, Metric::Scans, Metric::Transactions]),
        "keys": sum(&KEY_METRICS),
        "write_times": times_report(&writes),
        "read_times": times_report(gets),
        "mget_times": times_report(mgets),
        "scan_times": times_report(scans),
        "slow_peers": slow_peers.collect::<Value>(),
        "overloaded": status.sum.overloaded,
        "purge": status.members.as_ref().map(|members| members.purge_report),
        "purge_warning": status.purge_warning(),
        "tombstone_note": status.tombstone_note(),
        "repair": status.sum.repair,
        "restored": status.members.as_ref().map(|members| &members.restored),
        "data_bytes": sum(&[Metric::SstableBytes, Metric::MemtableBytes]),
        "certificate_seconds": expiry.map(|expiry| expiry as i64 - (status.wall_ms / 1000) as i64),
        "consistency": status.members.as_ref().map(|members| &members.consistency),
        "history": settings.value("HISTORY"),
        "reload_failed": sum(&[Metric::ReloadFailed]) > 0,
        "memory_limit_bytes": settings.value("MEMORY_LIMIT").and_then(parse_size),
        "disk_bytes": disk.total_bytes,
        "disk_free_bytes": disk.free_bytes,
    });
    for metric in REPORTED_METRICS {
        report[JSON_NAMES[metric as usize]] = status.sum.get(metric).into();
    }
    for (name, value) in status.usage_fields() {
        report[name] = value.into();
    }
    report
}

fn times_report(times: &LatencyHistogram) -> Value {
    let (within_us, counts): (Vec<u64>, Vec<u64>) = times.cumulative().unzip();
    json!({"within_us": within_us, "counts": counts, "count": times.count()})
}
