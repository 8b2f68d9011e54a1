//! Tests of the two formats of `/metrics`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::node::messages::purge::{PurgeReport, Reason};
use crate::node::shared::cluster_view::ClusterView;
use crate::node::shared::counters::cpu_usage::CpuSamples;
use crate::node::shared::counters::{Counters, Metric, WorkClass, WriteKind};
use crate::rt::usage::CoreTime;

fn status() -> NodeStatus {
    let counters = Counters::default();
    counters.add(Metric::Writes, 1523);
    counters.count(Metric::WalSyncs);
    counters.add(Metric::Forwarded, 7);
    counters.add_write(WriteKind::Delete, Duration::from_micros(180));
    counters.add_write(WriteKind::Delete, Duration::from_secs(3));
    counters.add_busy(WorkClass::Scan, Duration::from_millis(1500));
    let view = ClusterView {
        peers: vec![PeerStatus::Up, PeerStatus::Suspect, PeerStatus::Down],
        ahead_tenths: -15,
        ..ClusterView::default()
    };
    let names = ["a:1", "b\"\\:2"].into_iter().zip(1..);
    let down = vec!["c:3".to_owned()];
    let mut sum = counters.snapshot();
    for (core, cpu_wait) in [(0, Some(Duration::from_millis(250))), (1, None)] {
        let total = CoreTime { busy: Duration::from_secs(2), cpu_wait };
        sum.cores.push(CpuSamples::default().usage(core, Instant(0), total));
    }
    NodeStatus {
        sum,
        cores: 2,
        shards: 4,
        uptime: Duration::from_millis(61_500),
        wall_ms: 100_000,
        stopping: false,
        access_warnings: Vec::new(),
        members: Some(MembersStatus {
            upgrade_warning: None,
            consistency: String::new(),
            replication_factor: 3,
            has_redundancy: true,
            restored: None,
            purge_report: PurgeReport::default(),
            purge_warning: Some(PurgeWarning::new(Reason::MemberDown, down, Some(10_000))),
            view,
            names: names.map(|(name, node)| (NodeId(node), name.to_owned())).collect(),
        }),
        backend: Some(Backend::Epoll),
        usage: Some(Usage::default()),
    }
}

fn text(write: fn(&mut Vec<u8>, &NodeStatus)) -> String {
    let mut out = Vec::new();
    write(&mut out, &status());
    String::from_utf8(out).expect("text")
}

#[test]
fn json_names_follow_the_enum_and_start_with_the_original_nine() {
    let text = text(write_json);
    assert!(
        text.starts_with(
            "{\"writes\":1523,\"reads\":0,\"batches\":0,\"scans\":0,\"deletes\":0,\
             \"errors\":0,\"compactions\":0,\"flushes\":0,\"wal_syncs\":1,\"l0_files\":0,"
        ),
        "{text}"
    );
    assert!(
        text.contains("\"forwarded\":7,\"hints_kept\":0,\"hints_replayed\":0,\"hints_dropped\":0,\"hint_bytes\":0,\"dirty_slices\":0,\"epoch\":0,\"moved_bytes\":0,\"moving_bytes\":0,\"cleaning_bytes\":0,\"rows_repaired\":0,\"repair_passes\":0,\"repair_passes_cut\":0,\"gaps\":0,\"rows_refilled\":0,\"shards_closed\":0,\"failures\":0,\"backup_kept_at\":0,\"backup_downloaded_at\":0,"),
        "{text}"
    );
    assert!(
        text.ends_with(",\"busy_small_us\":0,\"busy_scan_us\":1500000,\"busy_large_us\":0,\"busy_background_us\":0,\"purge_held_seconds\":90,\"purge_by_age\":0,\"io_uring\":0,\"cores\":2,\"shards\":4,\"uptime_seconds\":61}\n"),
        "{text}"
    );
}

#[test]
fn the_busiest_core_is_unknown_unless_all_cores_have_replied() {
    let mut status = status();
    assert!(status.usage_fields().contains(&("core_busy_percent", 0)));
    status.sum.cores.pop();
    assert_eq!(status.usage_fields(), [("resident_bytes", 0)]);
}

#[test]
fn every_metric_is_in_exactly_one_family() {
    let values = FAMILIES.iter().flat_map(|family| family.samples);
    let values: Vec<usize> = values.map(|(_, metric)| *metric as usize).collect();
    let once: BTreeSet<usize> = values.iter().copied().collect();
    assert_eq!(once.len(), values.len(), "a metric is listed twice");
    assert!(once.into_iter().eq(0..JSON_NAMES.len()), "one is missing");
}

#[test]
fn samples_follow_their_help_and_type_lines() {
    let page = text(write_exposition);
    for lines in [
        "# TYPE kvstore_requests_total counter\nkvstore_requests_total{op=\"get\"} 0\n\
         kvstore_requests_total{op=\"put\"} 1523\n",
        "# TYPE kvstore_l0_files gauge\nkvstore_l0_files 0\n",
        "# TYPE kvstore_write_duration_seconds histogram\n",
        "{op=\"delete\",le=\"0.0001\"} 0\n",
        "{op=\"delete\",le=\"0.00025\"} 1\n",
        "{op=\"delete\",le=\"2.5\"} 1\n",
        "{op=\"delete\",le=\"+Inf\"} 2\n\
         kvstore_write_duration_seconds_sum{op=\"delete\"} 3.00018\n\
         kvstore_write_duration_seconds_count{op=\"delete\"} 2\n",
        "kvstore_wal_sync_duration_seconds_bucket{le=\"0.00005\"} 0\n",
        "\nkvstore_busy_seconds_total{class=\"scan\"} 1.5\n",
        "\nkvstore_core_busy_seconds_total{core=\"0\"} 2\nkvstore_core_busy_seconds_total{core=\"1\"} 2\n",
        " counter\nkvstore_core_cpu_wait_seconds_total{core=\"0\"} 0.25\n# HELP",
        "\nkvstore_mget_duration_seconds_count 0\n",
        "\nkvstore_scan_duration_seconds_count 0\n",
        "\nkvstore_uptime_seconds 61.5\n",
        "\nkvstore_purge_held_seconds{member=\"c:3\",reason=\"member_down\"} 90\n",
        "\nkvstore_purge_overdue 1\n",
        "\nkvstore_purge_by_age 0\n",
        "\nkvstore_clock_ahead_seconds -1.5\n",
        "\nkvstore_peer_up{peer=\"a:1\"} 1\nkvstore_peer_up{peer=\"b\\\"\\\\:2\"} 0\n",
    ] {
        assert!(page.contains(lines), "{lines}\nis not in\n{page}");
    }
}
