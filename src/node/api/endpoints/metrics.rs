//! Pure. `GET /metrics`, as JSON and in the Prometheus text format (version 0.0.4).
//!
//! ```text
//! # HELP kvstore_requests_total Data requests accepted.
//! # TYPE kvstore_requests_total counter
//! kvstore_requests_total{op="put"} 1523
//! ```
//!
//! Both formats have the same values. The JSON begins with the nine fields of the original Go program, in its order,
//! and all its values are integers. The Prometheus names follow the usual conventions: counters end in `_total`, and
//! the only units are seconds and bytes. The rules and the dashboard in `deploy/` use these names, and a test checks
//! that they match.

use crate::base::histogram::LatencyHistogram;
use crate::node::admin::status::{MembersStatus, NodeStatus};
use crate::node::shared::cluster_view::PeerStatus;
use crate::node::shared::counters::{METRICS, Metric, READS_PER_TIMED, Snapshot, WORK_CLASSES};
use crate::node::shared::purge_status::PurgeWarning;
use crate::rt::linux::Backend;
use crate::rt::usage::Usage;

/// The JSON field names, indexed by [`Metric`].
const NAMES: [&str; METRICS] = [
    "writes",
    "reads",
    "batches",
    "scans",
    "deletes",
    "errors",
    "compactions",
    "flushes",
    "wal_syncs",
    "l0_files",
    "sstables",
    "sstable_bytes",
    "blob_files",
    "blob_bytes",
    "blob_garbage_bytes",
    "blob_collections",
    "tombstones",
    "index_bytes",
    "memtable_bytes",
    "frozen_memtables",
    "shards_full",
    "shards_low",
    "wal_bytes",
    "backup_bytes",
    "cache_hits",
    "cache_misses",
    "connections",
    "connections_accepted",
    "connections_refused",
    "watches",
    "held_bytes",
    "bad_requests",
    "rejected_overload",
    "reads_failed",
    "writes_failed",
    "memory_pinned_bytes",
    "memory_writing_bytes",
    "memory_request_bytes",
    "memory_cache_bytes",
    "memory_waits",
    "certificate_end",
    "reload_failed",
    "hedged_requests",
    "cross_zone_bytes",
    "forwarded",
    "hints_kept",
    "hints_replayed",
    "hints_dropped",
    "hint_bytes",
    "dirty_slices",
    "epoch",
    "moved_bytes",
    "moving_bytes",
    "cleaning_bytes",
    "rows_repaired",
    "repair_passes",
    "repair_passes_cut",
    "gaps",
    "rows_refilled",
    "shards_closed",
];

/// The names of the classes of work, in the order of `WorkClass`.
const WORK_NAMES: [&str; WORK_CLASSES] = ["small", "scan", "large", "background"];

/// A Prometheus metric family: its name, its help text, and each of its metrics with a label.
type Family = (
    &'static str,
    &'static str,
    &'static [(&'static str, Metric)],
);

/// The metric families, which contain every [`Metric`] exactly once.
const FAMILIES: &[Family] = &[
    (
        "kvstore_requests_total",
        "Data requests accepted.",
        &[
            ("op=\"get\"", Metric::Reads),
            ("op=\"put\"", Metric::Writes),
            ("op=\"delete\"", Metric::Deletes),
            ("op=\"batch\"", Metric::Batches),
            ("op=\"scan\"", Metric::Scans),
        ],
    ),
    (
        "kvstore_error_answers_total",
        "Responses with an error status, except Not Found for a missing key.",
        &[
            ("class=\"4xx\"", Metric::BadRequests),
            ("class=\"5xx\"", Metric::Errors),
        ],
    ),
    (
        "kvstore_overload_answers_total",
        "Responses with status 503 because a queue was full.",
        &[("", Metric::RejectedOverload)],
    ),
    (
        "kvstore_failed_reads_total",
        "Accepted reads and scans that failed or were cut off.",
        &[("", Metric::ReadsFailed)],
    ),
    (
        "kvstore_failed_writes_total",
        "Accepted puts, deletions and batches that failed; a false condition (412) is not a failure.",
        &[("", Metric::WritesFailed)],
    ),
    (
        "kvstore_hedged_requests_total",
        "Reads and version queries that were also sent to a further replica, because a reply was late.",
        &[("", Metric::Hedges)],
    ),
    (
        "kvstore_cross_zone_sent_bytes_total",
        "Bytes of requests and replies sent to members in other zones, without the overhead of TCP and TLS.",
        &[("", Metric::CrossZoneBytes)],
    ),
    (
        "kvstore_forwarded_total",
        "Requests forwarded from one core of this node to another.",
        &[("", Metric::Forwarded)],
    ),
    (
        "kvstore_connections",
        "Open connections of clients.",
        &[("", Metric::Connections)],
    ),
    (
        "kvstore_connections_accepted_total",
        "Connections of clients since the start.",
        &[("", Metric::ConnectionsAccepted)],
    ),
    (
        "kvstore_connections_refused_total",
        "Connections refused because a core had too many.",
        &[("", Metric::ConnectionsRefused)],
    ),
    (
        "kvstore_certificate_end_timestamp_seconds",
        "When the certificate in use expires; 0 without TLS.",
        &[("", Metric::CertificateExpiry)],
    ),
    (
        "kvstore_reload_failed",
        "1 while a file of tokens or certificates cannot be used.",
        &[("", Metric::ReloadFailed)],
    ),
    (
        "kvstore_watches",
        "Open /watch streams and long polls.",
        &[("", Metric::Watches)],
    ),
    (
        "kvstore_held_bytes",
        "Memory of incomplete request bodies, unsent responses, and TLS sessions.",
        &[("", Metric::HeldBytes)],
    ),
    (
        "kvstore_memory_bytes",
        "Memory in use, for each share of MEMORY_LIMIT.",
        &[
            ("part=\"pinned\"", Metric::MemoryPinned),
            ("part=\"writing\"", Metric::MemoryWriting),
            ("part=\"requests\"", Metric::MemoryRequests),
            ("part=\"cache\"", Metric::MemoryCache),
        ],
    ),
    (
        "kvstore_memory_waits_total",
        "Large requests that had to wait for memory.",
        &[("", Metric::MemoryWaits)],
    ),
    (
        "kvstore_memtable_bytes",
        "Writes in memory that are not in tables yet.",
        &[("", Metric::MemtableBytes)],
    ),
    (
        "kvstore_frozen_memtables",
        "Full memtables that wait for their flush.",
        &[("", Metric::FrozenMemtables)],
    ),
    (
        "kvstore_shards_full",
        "Shards that refuse writes for lack of disk space.",
        &[("", Metric::ShardsFull)],
    ),
    (
        "kvstore_shards_closed",
        "Shards that are not served because one of their files is damaged.",
        &[("", Metric::ShardsClosed)],
    ),
    (
        "kvstore_shards_low",
        "Shards that have little disk space left, or none.",
        &[("", Metric::ShardsLow)],
    ),
    (
        "kvstore_flushes_total",
        "Memtables written out as tables.",
        &[("", Metric::Flushes)],
    ),
    (
        "kvstore_compactions_total",
        "Merges of tables.",
        &[("", Metric::Compactions)],
    ),
    (
        "kvstore_l0_files",
        "Tables of level 0, of all shards.",
        &[("", Metric::L0Files)],
    ),
    (
        "kvstore_sstables",
        "Tables of all levels.",
        &[("", Metric::Sstables)],
    ),
    (
        "kvstore_sstable_bytes",
        "Length of all tables and their blob files.",
        &[("", Metric::SstableBytes)],
    ),
    (
        "kvstore_blob_files",
        "Files that hold large values.",
        &[("", Metric::BlobFiles)],
    ),
    (
        "kvstore_blob_bytes",
        "Length of all blob files.",
        &[("", Metric::BlobBytes)],
    ),
    (
        "kvstore_blob_garbage_bytes",
        "Bytes in blob files that no table refers to any more.",
        &[("", Metric::BlobGarbageBytes)],
    ),
    (
        "kvstore_blob_collections_total",
        "Garbage collections of blob files.",
        &[("", Metric::BlobCollections)],
    ),
    (
        "kvstore_tombstones",
        "Tombstones in tables and memtables, and rows that a compaction has found expired.",
        &[("", Metric::Tombstones)],
    ),
    (
        "kvstore_backup_bytes",
        "Length of all backups; a table takes space of its own once the node has replaced it.",
        &[("", Metric::BackupBytes)],
    ),
    (
        "kvstore_index_bytes",
        "Indexes and filters of tables, in memory.",
        &[("", Metric::IndexBytes)],
    ),
    (
        "kvstore_wal_syncs_total",
        "Durable writes to the write-ahead log, including marks and headers.",
        &[("", Metric::WalSyncs)],
    ),
    (
        "kvstore_wal_written_bytes_total",
        "Bytes written to the write-ahead log.",
        &[("", Metric::WalBytes)],
    ),
    (
        "kvstore_cache_lookups_total",
        "Lookups in the block cache.",
        &[
            ("result=\"hit\"", Metric::CacheHits),
            ("result=\"miss\"", Metric::CacheMisses),
        ],
    ),
    (
        "kvstore_hints_kept_total",
        "Hints stored for members that have missed a write.",
        &[("", Metric::HintsKept)],
    ),
    (
        "kvstore_hints_replayed_total",
        "Hints delivered to their member.",
        &[("", Metric::HintsReplayed)],
    ),
    (
        "kvstore_hints_dropped_total",
        "Missed writes that got no hint and only marked their slice as dirty.",
        &[("", Metric::HintsDropped)],
    ),
    (
        "kvstore_hint_bytes",
        "Bytes of hints that await delivery.",
        &[("", Metric::HintBytes)],
    ),
    (
        "kvstore_dirty_slices",
        "Slices (token ranges) that must be sent to a member in full.",
        &[("", Metric::DirtySlices)],
    ),
    (
        "kvstore_epoch",
        "The latest membership epoch.",
        &[("", Metric::Epoch)],
    ),
    (
        "kvstore_moved_bytes",
        "Bytes of rows streamed to their new replicas in this epoch.",
        &[("", Metric::MovedBytes)],
    ),
    (
        "kvstore_moving_bytes",
        "Estimated bytes of rows still to be streamed to their new replicas.",
        &[("", Metric::MovingBytes)],
    ),
    (
        "kvstore_cleaning_bytes",
        "Bytes of tables with rows that this node no longer replicates.",
        &[("", Metric::CleaningBytes)],
    ),
    (
        "kvstore_rows_repaired_total",
        "Rows sent to replicas that lacked them.",
        &[("", Metric::RowsRepaired)],
    ),
    (
        "kvstore_repair_passes_total",
        "Anti-entropy passes of a core with all other replicas.",
        &[("", Metric::RepairPasses)],
    ),
    (
        "kvstore_repair_passes_cut_total",
        "Anti-entropy passes in which some replica could not be compared.",
        &[("", Metric::RepairPassesIncomplete)],
    ),
    (
        "kvstore_gaps",
        "Ranges of keys that cannot be read here because a block is damaged.",
        &[("", Metric::Gaps)],
    ),
    (
        "kvstore_rows_refilled_total",
        "Rows that other replicas have sent to restore damaged key ranges.",
        &[("", Metric::RowsRefilled)],
    ),
];

/// Appends the JSON object, compact, with a final newline.
pub(in crate::node::api) fn write_json(out: &mut Vec<u8>, status: &NodeStatus) {
    out.push(b'{');
    for (name, value) in NAMES.iter().zip(status.sum.values()) {
        out.extend_from_slice(format!("\"{name}\":{value},").as_bytes());
    }
    for (class, time) in WORK_NAMES.iter().zip(status.sum.busy) {
        out.extend_from_slice(format!("\"busy_{class}_us\":{},", time.as_micros()).as_bytes());
    }
    if status.members.is_some() {
        let warning = status.purge_warning();
        let held = warning.map_or(0, |it| it.held_seconds(status.wall_ms));
        let by_age = u8::from(warning.is_some_and(PurgeWarning::is_by_age));
        let fields = format!("\"purge_held_seconds\":{held},\"purge_by_age\":{by_age},");
        out.extend_from_slice(fields.as_bytes());
    }
    if let Some(backend) = status.backend {
        // Every value of this object is a number, which readers may rely on.
        let io_uring = u8::from(backend == Backend::IoUring);
        out.extend_from_slice(format!("\"io_uring\":{io_uring},").as_bytes());
    }
    let (cores, shards, uptime) = (status.cores, status.shards, status.uptime.as_secs());
    out.extend_from_slice(
        format!("\"cores\":{cores},\"shards\":{shards},\"uptime_seconds\":{uptime}}}\n").as_bytes(),
    );
}

/// Appends all metrics in the Prometheus text format.
pub(in crate::node::api) fn write_exposition(out: &mut Vec<u8>, status: &NodeStatus) {
    for (name, help, samples) in FAMILIES {
        let samples = samples.iter();
        let samples = samples.map(|(label, metric)| (*label, status.sum.get(*metric) as f64));
        put(out, name, help, samples);
    }
    put_busy(out, &status.sum);
    put_histograms(out, &status.sum);
    put_node(out, status);
    if let Some(members) = &status.members {
        put_members(out, members);
        put_latencies(out, members, &status.sum);
        put_purging(out, members, status.wall_ms);
    }
    if let Some(usage) = &status.usage {
        put_process(out, usage);
    }
}

fn put_busy(out: &mut Vec<u8>, sum: &Snapshot) {
    let labels = WORK_NAMES.map(|class| label("class", class));
    let samples = labels.iter().zip(sum.busy);
    let samples = samples.map(|(label, time)| (&**label, time.as_secs_f64()));
    let help = "Time that the cores have spent on each class of work.";
    put(out, "kvstore_busy_seconds_total", help, samples);
}

fn put_histograms(out: &mut Vec<u8>, sum: &Snapshot) {
    let name = "kvstore_wal_sync_duration_seconds";
    head(
        out,
        name,
        "Durable write of one group of records to the write-ahead log.",
        "histogram",
    );
    histogram(out, name, "", &sum.wal_syncs);
    let name = "kvstore_write_duration_seconds";
    let help =
        "Latency of successful writes; the resolution is one event loop iteration, up to 1 ms.";
    head(out, name, help, "histogram");
    for (op, times) in ["put", "delete", "batch"].iter().zip(&sum.writes) {
        histogram(out, name, &format!("op=\"{op}\""), times);
    }
    let name = "kvstore_read_duration_seconds";
    let help = format!("Latency of reads. One in {READS_PER_TIMED} is timed.");
    head(out, name, &help, "histogram");
    histogram(out, name, "", &sum.reads);
}

fn put_node(out: &mut Vec<u8>, status: &NodeStatus) {
    let version = format!("version=\"{}\"", env!("CARGO_PKG_VERSION"));
    let mut gauge = |name: &str, help: &str, value: f64| put(out, name, help, [("", value)]);
    let ready = f64::from(u8::from(status.is_ready()));
    gauge("kvstore_ready", "1 while /ready answers 200.", ready);
    let uptime = status.uptime.as_secs_f64();
    gauge("kvstore_uptime_seconds", "Time since the start.", uptime);
    gauge("kvstore_cores", "Cores that serve.", status.cores as f64);
    let shards = f64::from(status.shards);
    gauge("kvstore_shards", "Shards of the data directory.", shards);
    put(
        out,
        "kvstore_build_info",
        "The running program.",
        [(&*version, 1.0)],
    );
    if let Some(backend) = status.backend {
        let backend = label("backend", &backend.to_string());
        let help = "The I/O backend that the node runs on.";
        put(out, "kvstore_io_backend_info", help, [(&*backend, 1.0)]);
    }
}

fn put_members(out: &mut Vec<u8>, members: &MembersStatus) {
    let help = "How far this node's clock is ahead of most members'.";
    let ahead = members.view.ahead_tenths as f64 / 10.0;
    put(out, "kvstore_clock_ahead_seconds", help, [("", ahead)]);
    let help = "1 while a membership change removes this node.";
    let leaving = f64::from(u8::from(members.view.leaving));
    put(out, "kvstore_leaving", help, [("", leaving)]);
    let peers = members.names.iter().map(|(node, name)| {
        let up = members.view.of(*node) <= PeerStatus::Suspect;
        (label("peer", name), f64::from(u8::from(up)))
    });
    let peers: Vec<(String, f64)> = peers.collect();
    let peers = peers.iter().map(|(label, up)| (&**label, *up));
    let help = "1 while this member is up or suspect.";
    put(out, "kvstore_peer_up", help, peers);
}

fn put_latencies(out: &mut Vec<u8>, members: &MembersStatus, sum: &Snapshot) {
    let peers = members
        .names
        .iter()
        .map(|(node, name)| (label("peer", name), sum.latency_of(*node)));
    let peers: Vec<_> = peers.collect();
    let measured = peers
        .iter()
        .filter_map(|(label, it)| Some((&**label, it.round_trip?.as_secs_f64())));
    let help = "Round trip to this member, including its queue. A member that does not answer has no series.";
    put(out, "kvstore_peer_latency_seconds", help, measured);
    let slow = peers
        .iter()
        .map(|(label, it)| (&**label, f64::from(u8::from(it.slow.is_some()))));
    let help = "1 while this member is avoided because it answers much later than another.";
    put(out, "kvstore_peer_slow", help, slow);
}

fn put_purging(out: &mut Vec<u8>, members: &MembersStatus, wall_ms: u64) {
    let warning = members.purge_warning.as_ref();
    let held = warning.filter(|it| !it.is_by_age()).into_iter();
    let held = held.flat_map(|it| {
        let seconds = it.held_seconds(wall_ms) as f64;
        let reason = label("reason", it.reason.into());
        let labels = move |name: &String| format!("{},{reason}", label("member", name));
        it.members.iter().map(move |name| (labels(name), seconds))
    });
    let held: Vec<(String, f64)> = held.collect();
    let held = held.iter().map(|(label, seconds)| (&**label, *seconds));
    let help = "For how long this member has held up the purging of tombstones. Other members have no series.";
    put(out, "kvstore_purge_held_seconds", help, held);
    let help = "1 while tombstones are purged by age alone, so that deleted keys can come back.";
    let by_age = f64::from(u8::from(warning.is_some_and(PurgeWarning::is_by_age)));
    put(out, "kvstore_purge_by_age", help, [("", by_age)]);
}

fn put_process(out: &mut Vec<u8>, usage: &Usage) {
    let help = "CPU time in user and kernel mode.";
    let cpu = usage.cpu.as_secs_f64();
    put(out, "process_cpu_seconds_total", help, [("", cpu)]);
    let mut gauge = |name: &str, help: &str, value: u64| put(out, name, help, [("", value as f64)]);
    let help = "Memory in use, the cache of blocks included.";
    gauge("process_resident_memory_bytes", help, usage.resident_bytes);
    if let Some(open) = usage.descriptors {
        gauge("process_open_fds", "Open files, sockets among them.", open);
    }
    let help = "Maximum number of open files.";
    gauge("process_max_fds", help, usage.descriptors_max);
    let help = "Free space on the disk of the data directory.";
    gauge("kvstore_disk_free_bytes", help, usage.disk.free_bytes);
    let help = "Size of the disk of the data directory.";
    gauge("kvstore_disk_bytes", help, usage.disk.total_bytes);
}

/// Writes one family; a name that ends in `_total` is a counter, any other a gauge.
fn put<'a>(
    out: &mut Vec<u8>,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (&'a str, f64)>,
) {
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    head(out, name, help, kind);
    for (label, value) in samples {
        sample(out, name, label, value);
    }
}

fn head(out: &mut Vec<u8>, name: &str, help: &str, kind: &str) {
    let lines = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
    out.extend_from_slice(lines.as_bytes());
}

fn sample(out: &mut Vec<u8>, name: &str, label: &str, value: f64) {
    let line = match label {
        "" => format!("{name} {value}\n"),
        label => format!("{name}{{{label}}} {value}\n"),
    };
    out.extend_from_slice(line.as_bytes());
}

fn histogram(out: &mut Vec<u8>, name: &str, label: &str, times: &LatencyHistogram) {
    let comma = if label.is_empty() { "" } else { "," };
    let bucket = format!("{name}_bucket");
    for (bound_us, count) in times.cumulative() {
        let bound = bound_us as f64 / 1e6;
        sample(
            out,
            &bucket,
            &format!("{label}{comma}le=\"{bound}\""),
            count as f64,
        );
    }
    let count = times.count() as f64;
    sample(out, &bucket, &format!("{label}{comma}le=\"+Inf\""), count);
    sample(
        out,
        &format!("{name}_sum"),
        label,
        times.sum().as_secs_f64(),
    );
    sample(out, &format!("{name}_count"), label, count);
}

/// Formats a label whose value comes from a setting and may need escapes.
fn label(name: &str, value: &str) -> String {
    let value = value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n");
    format!("{name}=\"{value}\"")
}

#[cfg(test)]
mod tests;
