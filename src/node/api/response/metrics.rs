//! Pure. `GET /metrics`, as JSON and in the Prometheus text format (version 0.0.4).
//!
//! ```text
//! # HELP kvstore_requests_total Data requests accepted.
//! # TYPE kvstore_requests_total counter
//! kvstore_requests_total{op="put"} 1523
//! ```
//!
//! The JSON begins with the nine fields of the original Go program, in its order, and all its values are integers. It
//! has recent shares where Prometheus gets the times of each core. The Prometheus names follow the usual conventions:
//! counters end in `_total`, and the only units are seconds and bytes. The rules and the dashboard in `deploy/` use
//! these names, and a test checks that they match.

use crate::base::histogram::LatencyHistogram;
use crate::node::messages::purge::PurgeWarning;
use crate::node::messages::status::{MembersStatus, NodeStatus};
use crate::node::shared::cluster_view::PeerStatus;
use crate::node::shared::counters::cpu_usage::CoreUsage;
use crate::node::shared::counters::{READS_PER_TIMED, Snapshot, WORK_CLASSES};
use crate::node::shared::metrics::{FAMILIES, JSON_NAMES};
use crate::node::shared::prefix_usage::PrefixUsage;
use crate::node::shared::repair_status::RepairStatus;
use crate::node::shared::request_kind::RequestKind;
use crate::rt::linux::Backend;
use crate::rt::usage::Usage;

/// The names of the classes of work, in the order of `WorkClass`.
const WORK_NAMES: [&str; WORK_CLASSES] = ["small", "scan", "large", "background"];

/// Appends the JSON object, compact, with a final newline.
pub(in crate::node::api) fn write_json(out: &mut Vec<u8>, status: &NodeStatus) {
    out.push(b'{');
    for (name, value) in JSON_NAMES.iter().zip(status.sum.values()) {
        out.extend_from_slice(format!("\"{name}\":{value},").as_bytes());
    }
    for (kind, limit) in RequestKind::ALL.map(RequestKind::name).iter().zip(status.sum.limits) {
        out.extend_from_slice(format!("\"overload_limit_{kind}\":{},", limit.requests).as_bytes());
        out.extend_from_slice(format!("\"overload_timeout_{kind}_ms\":{},", limit.timeout.as_millis()).as_bytes());
    }
    for (name, value) in status.usage_fields() {
        out.extend_from_slice(format!("\"{name}\":{value},").as_bytes());
    }
    for (class, time) in WORK_NAMES.iter().zip(status.sum.busy) {
        out.extend_from_slice(format!("\"busy_{class}_us\":{},", time.as_micros()).as_bytes());
    }
    if status.members.is_some() {
        let warning = status.purge_warning();
        let held = warning.map_or(0, |warning| warning.held_seconds(status.wall_ms));
        let by_age = u8::from(warning.is_some_and(PurgeWarning::is_by_age));
        let fields = format!("\"purge_held_seconds\":{held},\"purge_by_age\":{by_age},");
        out.extend_from_slice(fields.as_bytes());
    }
    if let Some(repair) = &status.sum.repair {
        for (kind, ended_at) in repair.ended_at() {
            out.extend_from_slice(format!("\"repair_{kind}_ended_at\":{ended_at},").as_bytes());
        }
        out.extend_from_slice(format!("\"repair_remaining_bytes\":{},", repair.remaining_bytes).as_bytes());
        let bytes = repair.routine_remaining_bytes;
        let seconds = repair.routine_running_ms.unwrap_or(0) / 1000;
        let fields = format!("\"repair_routine_remaining_bytes\":{bytes},\"repair_routine_seconds\":{seconds},");
        out.extend_from_slice(fields.as_bytes());
    }
    if let Some(backend) = status.backend {
        // Every value of this object is a number, which readers may rely on.
        let io_uring = u8::from(backend == Backend::IoUring);
        out.extend_from_slice(format!("\"io_uring\":{io_uring},").as_bytes());
    }
    for usage in &status.sum.prefixes {
        put_labelled_field(out, "prefix_used_bytes", &usage.prefix, usage.used_bytes);
        put_labelled_field(out, "prefix_limit_bytes", &usage.prefix, usage.max_bytes);
    }
    for (name, counts) in &status.sum.tokens {
        put_labelled_field(out, "token_requests", name, counts.requests);
        put_labelled_field(out, "token_refusals", name, counts.refusals);
    }
    let cores = status.cores;
    let shards = status.shards;
    let uptime = status.uptime.as_secs();
    out.extend_from_slice(format!("\"cores\":{cores},\"shards\":{shards},\"uptime_seconds\":{uptime}}}\n").as_bytes());
}

/// Appends the JSON field `name:label`, and a comma.
fn put_labelled_field(out: &mut Vec<u8>, name: &str, label: &str, value: u64) {
    let name = serde_json::Value::from(format!("{name}:{label}"));
    out.extend_from_slice(format!("{name}:{value},").as_bytes());
}

/// Appends all metrics in the Prometheus text format.
pub(in crate::node::api) fn write_exposition(out: &mut Vec<u8>, status: &NodeStatus) {
    for family in FAMILIES {
        let samples = family.samples.iter();
        let samples = samples.map(|(label, metric)| (*label, family.scale(status.sum.get(*metric))));
        put(out, family.name, family.help, samples);
    }
    put_limits(out, &status.sum);
    put_busy(out, &status.sum);
    put_cores(out, &status.sum.cores);
    put_histograms(out, &status.sum);
    put_node(out, status);
    put_tokens(out, &status.sum);
    put_prefixes(out, &status.sum.prefixes);
    if let Some(members) = &status.members {
        put_members(out, members);
        put_latencies(out, members, &status.sum);
        put_purging(out, members, status.wall_ms);
    }
    if let Some(repair) = &status.sum.repair {
        put_repair(out, repair);
    }
    if let Some(usage) = &status.usage {
        put_process(out, usage);
    }
}

fn put_limits(out: &mut Vec<u8>, sum: &Snapshot) {
    let limits = || RequestKind::ALL.iter().map(|kind| label("kind", kind.name())).zip(sum.limits);
    let help = "Requests of this kind that all cores together admit at once, or 0 without a limit.";
    put(out, "kvstore_overload_limit", help, limits().map(|(label, limit)| (label, f64::from(limit.requests))));
    let help = "The timeout that the limit of this kind has learned from its clients, or 0 without a limit.";
    let timeouts = limits().map(|(label, limit)| (label, limit.timeout.as_secs_f64()));
    put(out, "kvstore_overload_timeout_seconds", help, timeouts);
}

fn put_busy(out: &mut Vec<u8>, sum: &Snapshot) {
    let samples = WORK_NAMES.iter().zip(sum.busy).map(|(class, time)| (label("class", class), time.as_secs_f64()));
    let help = "Time that the cores have spent on each class of work.";
    put(out, "kvstore_busy_seconds_total", help, samples);
}

fn put_cores(out: &mut Vec<u8>, cores: &[CoreUsage]) {
    let times: Vec<_> = cores.iter().map(|usage| (label("core", &usage.core.to_string()), usage.total)).collect();
    let busy = times.iter().map(|(label, time)| (&**label, time.busy.as_secs_f64()));
    let help = "Time in which this core had work, including background tasks. Polling and sleeping do not count.";
    put(out, "kvstore_core_busy_seconds_total", help, busy);
    let waits = times.iter().filter_map(|(label, time)| Some((&**label, time.cpu_wait?.as_secs_f64())));
    let help = "Time in which this core was runnable, but other threads or a quota kept it from its CPU.";
    put(out, "kvstore_core_cpu_wait_seconds_total", help, waits);
}

fn put_histograms(out: &mut Vec<u8>, sum: &Snapshot) {
    let name = "kvstore_wal_sync_duration_seconds";
    head(out, name, "Durable write of one group of records to the write-ahead log.", "histogram");
    histogram(out, name, "", &sum.wal_syncs);
    let name = "kvstore_write_duration_seconds";
    let help = "Latency of successful writes; the resolution is one event loop iteration, up to 1 ms.";
    head(out, name, help, "histogram");
    for (op, times) in ["put", "delete", "batch", "txn"].iter().zip(&sum.writes) {
        histogram(out, name, &format!("op=\"{op}\""), times);
    }
    let [gets, mgets, scans] = &sum.reads;
    let get_help = format!("Latency of reads of one key. One in {READS_PER_TIMED} is timed.");
    for (name, help, times) in [
        ("kvstore_read_duration_seconds", &*get_help, gets),
        ("kvstore_mget_duration_seconds", "Latency of successful /mget requests for the present.", mgets),
        ("kvstore_scan_duration_seconds", "Time from the start of a scan until its response begins.", scans),
    ] {
        head(out, name, help, "histogram");
        histogram(out, name, "", times);
    }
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
    put(out, "kvstore_build_info", "The running program.", [(&*version, 1.0)]);
    if let Some(backend) = status.backend {
        let help = "The I/O backend that the node runs on.";
        put(out, "kvstore_io_backend_info", help, [(label("backend", &backend.to_string()), 1.0)]);
    }
}

fn put_tokens(out: &mut Vec<u8>, sum: &Snapshot) {
    let tokens: Vec<_> = sum.tokens.iter().map(|(name, counts)| (label("name", name), counts)).collect();
    let requests = tokens.iter().map(|(label, counts)| (&**label, counts.requests as f64));
    put(out, "kvstore_token_requests_total", "Requests with a token of this name, including refused ones.", requests);
    let refusals = tokens.iter().map(|(label, counts)| (&**label, counts.refusals as f64));
    put(out, "kvstore_token_refusals_total", "Requests beyond the rate of a token of this name.", refusals);
}

fn put_prefixes(out: &mut Vec<u8>, prefixes: &[PrefixUsage]) {
    let labels: Vec<_> = prefixes.iter().map(|usage| label("prefix", &usage.prefix)).collect();
    let mut gauge = |name, help, bytes: fn(&PrefixUsage) -> u64| {
        let samples = labels.iter().zip(prefixes).map(|(label, usage)| (&**label, bytes(usage) as f64));
        put(out, name, help, samples.chain(prefixes.is_empty().then_some(("", 0.0))));
    };
    let help = "Estimated length of the live keys and values of a limited prefix, in the whole cluster.";
    gauge("kvstore_prefix_used_bytes", help, |usage| usage.used_bytes);
    gauge("kvstore_prefix_limit_bytes", "The max-size of a prefix; 0 if no prefix has one.", |usage| usage.max_bytes);
}

fn put_members(out: &mut Vec<u8>, members: &MembersStatus) {
    let help = "How far this node's clock is ahead of most members'.";
    let ahead = members.view.ahead_tenths as f64 / 10.0;
    put(out, "kvstore_clock_ahead_seconds", help, [("", ahead)]);
    let help = "1 while a membership change removes this node.";
    let leaving = f64::from(u8::from(members.view.leaving));
    put(out, "kvstore_leaving", help, [("", leaving)]);
    let help = "1 while this new member is not ready because it is being sent its rows.";
    let filling = f64::from(u8::from(members.view.filling));
    put(out, "kvstore_filling", help, [("", filling)]);
    let peers = members.names.iter().map(|(node, name)| {
        let up = members.view.of(*node) <= PeerStatus::Suspect;
        (label("peer", name), f64::from(u8::from(up)))
    });
    let help = "1 while this member is up or suspect.";
    put(out, "kvstore_peer_up", help, peers);
}

fn put_latencies(out: &mut Vec<u8>, members: &MembersStatus, sum: &Snapshot) {
    let peers = members.names.iter().map(|(node, name)| (label("peer", name), sum.latency_of(*node)));
    let peers: Vec<_> = peers.collect();
    let measured = peers.iter().filter_map(|(label, latency)| Some((&**label, latency.round_trip?.as_secs_f64())));
    let help = "Round trip to this member, including its queue. A member that does not answer has no series.";
    put(out, "kvstore_peer_latency_seconds", help, measured);
    let slow = peers.iter().map(|(label, latency)| (&**label, f64::from(u8::from(latency.slow.is_some()))));
    let help = "1 while this member is avoided because it answers much later than another.";
    put(out, "kvstore_peer_slow", help, slow);
}

fn put_purging(out: &mut Vec<u8>, members: &MembersStatus, wall_ms: u64) {
    let warning = members.purge_warning.as_ref();
    let held = warning.filter(|warning| !warning.is_by_age()).into_iter();
    let held = held.flat_map(|warning| {
        let seconds = warning.held_seconds(wall_ms) as f64;
        let reason = label("reason", warning.reason.into());
        let labels = move |name: &String| format!("{},{reason}", label("member", name));
        warning.members.iter().map(move |name| (labels(name), seconds))
    });
    let help = "For how long this member has held up the purging of tombstones. Other members have no series.";
    put(out, "kvstore_purge_held_seconds", help, held);
    let help = "1 while purging has been held up for longer than GC_GRACE.";
    let is_overdue = warning.is_some_and(|warning| warning.needs_attention && !warning.is_by_age());
    put(out, "kvstore_purge_overdue", help, [("", f64::from(is_overdue))]);
    let help = "1 while tombstones are purged by age alone, so that deleted keys can come back.";
    let by_age = f64::from(u8::from(warning.is_some_and(PurgeWarning::is_by_age)));
    put(out, "kvstore_purge_by_age", help, [("", by_age)]);
}

fn put_repair(out: &mut Vec<u8>, repair: &RepairStatus) {
    let ended = repair.ended_at().map(|(kind, ended_at)| (label("kind", kind), ended_at as f64));
    let help = "When the last complete anti-entropy pass of this kind ended, or 0.";
    put(out, "kvstore_repair_ended_timestamp_seconds", help, ended);
    let help = "Estimated bytes that the full anti-entropy pass has yet to compare.";
    put(out, "kvstore_repair_remaining_bytes", help, [("", repair.remaining_bytes as f64)]);
    let help = "Estimated bytes that the routine anti-entropy pass has yet to compare.";
    put(out, "kvstore_repair_routine_remaining_bytes", help, [("", repair.routine_remaining_bytes as f64)]);
    let help = "How long the current routine anti-entropy pass has taken so far, or 0.";
    put(out, "kvstore_repair_routine_seconds", help, [("", repair.routine_running_ms.unwrap_or(0) as f64 / 1e3)]);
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
fn put(out: &mut Vec<u8>, name: &str, help: &str, samples: impl IntoIterator<Item = (impl AsRef<str>, f64)>) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    head(out, name, help, kind);
    for (label, value) in samples {
        sample(out, name, label.as_ref(), value);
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
        sample(out, &bucket, &format!("{label}{comma}le=\"{bound}\""), count as f64);
    }
    let count = times.count() as f64;
    sample(out, &bucket, &format!("{label}{comma}le=\"+Inf\""), count);
    sample(out, &format!("{name}_sum"), label, times.sum().as_secs_f64());
    sample(out, &format!("{name}_count"), label, count);
}

/// Formats a label whose value comes from a setting and may need escapes.
fn label(name: &str, value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{name}=\"{value}\"")
}

#[cfg(test)]
mod tests;
