//! The report in which a member describes itself for `/cluster`.

use serde_json::{Value, json};

use crate::base::histogram::LatencyHistogram;
use crate::base::units::parse_size;
use crate::node::messages::status::NodeStatus;
use crate::node::shared::connection_limit::ConnectionLimit;
use crate::node::shared::counters::Metric;
use crate::node::shared::metrics::JSON_NAMES;
use crate::node::shared::settings_report::SettingsReport;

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
    // Only numbers are reported, because a token for one prefix may read them, and must not learn of other prefixes.
    let limits = &status.sum.prefixes;
    let prefixes_full = limits.iter().filter(|usage| usage.used_bytes > usage.max_bytes).count();
    let fullest_prefix = limits.iter().map(|usage| usage.used_bytes.saturating_mul(100) / usage.max_bytes).max();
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
        "connection_warning": status.sum.connection_limit.map(ConnectionLimit::warning),
        "prefixes_full": prefixes_full,
        "fullest_prefix_percent": fullest_prefix,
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
