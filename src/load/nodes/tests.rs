//! Tests of the nodes' figures, and of the decision about the limit.

use std::time::Duration;

use super::limit::{Doubt, Limit};
use super::*;
use crate::base::golden;
use crate::base::time::Instant;
use crate::load::report::{example, json, text};

const CLIENT: ClientLoad = ClientLoad {
    elapsed: Duration::from_secs(10),
    failed: 0.0,
    lag: None,
    longest_lag: Duration::ZERO,
    longest_service: Duration::ZERO,
    busy: 0.3,
    in_flight: 50,
    has_conflicts: false,
};

/// Checks the limit of a run against the node `a`, which has time to spare, and the node `b`, after `change`.
fn check_limit(client: ClientLoad, change: fn(&mut NodeLoad), expected: Limit<'_>) {
    let node = |host: &str| NodeLoad {
        host: host.to_owned(),
        cores: 2.0,
        cpu: 0.6,
        core_busy: Some(0.3),
        core_cpu_wait: Some(0.01),
        ..NodeLoad::default()
    };
    let mut nodes = [node("a"), node("b")];
    change(&mut nodes[1]);
    let members = nodes[1].members.max(2);
    assert_eq!(limit(client, &nodes, members), expected, "{client:?} {:?}", nodes[1]);
}

type Change = fn(&mut NodeLoad);
const IDLE: Change = |_| {};
const FULL: Change = |node| node.core_busy = Some(0.95);
const SATURATED: Change = |node| node.is_disk_saturated = true;
const FULL_CORE: Limit<'_> = Limit::FullCore { host: "b", share: 0.95 };
const DISK: Limit<'_> = Limit::Disk { host: "b", by_reads: false };

#[test]
fn compaction_is_the_limit_if_it_throttles_writes_for_long() {
    let compaction = Limit::Compaction { host: "b", share: 0.6, waits_for_disk: false };
    check_limit(CLIENT, |node| (node.throttled, node.core_busy) = (0.6, Some(0.95)), compaction);
    check_limit(CLIENT, |node| (node.throttled, node.core_busy) = (0.1, Some(0.95)), FULL_CORE);
}

#[test]
fn the_limit_is_what_was_full() {
    let behind = |ms| ClientLoad { lag: Some(Duration::from_millis(ms)), ..CLIENT };
    let busy = ClientLoad { busy: 0.97, ..CLIENT };
    let table: [(ClientLoad, Change, Limit<'_>); 14] = [
        (CLIENT, FULL, FULL_CORE),
        (CLIENT, |node| node.core_cpu_wait = Some(0.4), Limit::CpuWait { host: "b", share: 0.4 }),
        (CLIENT, SATURATED, DISK),
        (CLIENT, |node| node.disk_wait = 8.0, DISK),
        (
            CLIENT,
            |node| (node.is_disk_saturated, node.is_disk_saturated_by_reads) = (true, true),
            Limit::Disk { host: "b", by_reads: true },
        ),
        (ClientLoad { failed: 0.2, ..CLIENT }, SATURATED, DISK),
        (busy, IDLE, Limit::Client { share: 0.97 }),
        (busy, FULL, FULL_CORE),
        (behind(0), IDLE, Limit::Rate),
        // A compaction can fill a core that still keeps up.
        (behind(100), FULL, Limit::Rate),
        (behind(3000), FULL, FULL_CORE),
        (behind(3000), IDLE, Limit::Connections),
        (CLIENT, IDLE, Limit::Connections),
        // Polling takes CPU time, but is not work.
        (CLIENT, |node| node.cpu = 2.0, Limit::Connections),
    ];
    for (client, change, expected) in table {
        check_limit(client, change, expected);
    }
}

#[test]
fn a_rate_is_kept_only_if_the_run_ends_close_to_its_schedule() {
    for (seconds, rate_per_s, requests, expected) in [
        (2, 1000.0, 1980, Limit::Rate),
        (2, 1000.0, 1800, FULL_CORE),
        (600, 1000.0, 599_700, Limit::Rate),
        (600, 1000.0, 599_000, FULL_CORE),
        (600, 1000.0, 588_000, FULL_CORE),
        (600, 1000.0, 600_050, Limit::Rate),
        // The next request is not due yet.
        (605, 0.1, 60, Limit::Rate),
    ] {
        let elapsed = Duration::from_secs(seconds);
        check_limit(ClientLoad { elapsed, lag: Some(lag(elapsed, requests, rate_per_s)), ..CLIENT }, FULL, expected);
    }
}

#[test]
fn a_rate_is_not_kept_if_the_run_has_stalled() {
    let (none, long) = (Duration::ZERO, Duration::from_secs(6));
    let stall = Limit::Unknown(Doubt::Stall { lag: long });
    for (final_lag, longest_service, expected) in
        [(none, long, stall), (none, none, stall), (long, long, stall), (long, none, Limit::Connections)]
    {
        check_limit(ClientLoad { lag: Some(final_lag), longest_lag: long, longest_service, ..CLIENT }, IDLE, expected);
    }
}

#[test]
fn no_share_exceeds_the_whole_time() {
    check_limit(CLIENT, |node| node.core_cpu_wait = Some(1.02), Limit::CpuWait { host: "b", share: 1.0 });
    check_limit(CLIENT, |node| node.core_busy = Some(1.02), Limit::FullCore { host: "b", share: 1.0 });
    check_limit(ClientLoad { busy: 1.02, ..CLIENT }, IDLE, Limit::Client { share: 1.0 });
}

#[test]
fn the_limit_is_unknown_without_evidence() {
    let table: [(ClientLoad, Change, Doubt<'_>); 7] = [
        (ClientLoad { elapsed: Duration::from_millis(300), ..CLIENT }, FULL, Doubt::ShortRun),
        (ClientLoad { failed: 0.2, ..CLIENT }, FULL, Doubt::Failures),
        (ClientLoad { failed: 1.0, lag: Some(Duration::ZERO), ..CLIENT }, IDLE, Doubt::Failures),
        (CLIENT, |node| node.background_disk_wait = 0.8, Doubt::BackgroundWait { host: "b" }),
        (CLIENT, |node| node.members = 3, Doubt::UnmeasuredMembers),
        (ClientLoad { in_flight: 1000, ..CLIENT }, IDLE, Doubt::NothingFull),
        (ClientLoad { has_conflicts: true, ..CLIENT }, IDLE, Doubt::NothingFull),
    ];
    for (client, change, doubt) in table {
        check_limit(client, change, Limit::Unknown(doubt));
    }
}

/// Returns the metrics of a member at second `at` of the client. Its counters have grown evenly during `uptime`.
fn sample(at: u64, uptime: f64) -> Sample {
    let mut text = "# TYPE kvstore_cores gauge\nkvstore_cores 2\nkvstore_disk_saturated 0\n".to_owned();
    for (peer, up) in [("b", 1), ("c", 1), ("d", 1), ("e", 0)] {
        text.push_str(&format!("kvstore_peer_up{{peer=\"{peer}\"}} {up}\n"));
    }
    for (name, rate) in [
        ("kvstore_uptime_seconds", 1.0),
        ("process_cpu_seconds_total", 1.5),
        ("kvstore_core_busy_seconds_total{core=\"0\"}", 0.5),
        ("kvstore_core_busy_seconds_total{core=\"1\"}", 0.9),
        ("kvstore_cache_lookups_total{result=\"hit\"}", 900.0),
        ("kvstore_cache_lookups_total{result=\"miss\"}", 100.0),
        ("kvstore_disk_operations_total{class=\"log\"}", 50.0),
        ("kvstore_disk_operations_total{class=\"read\"}", 100.0),
        ("kvstore_disk_wait_seconds_total{class=\"background\"}", 5.0),
    ] {
        text.push_str(&format!("{name} {}\n", rate * uptime));
    }
    let sent = Instant(0) + Duration::from_secs(at);
    Sample::parse(&text, sent..sent + Duration::from_millis(1)).unwrap()
}

fn node(host: &str, samples: Result<(Sample, Sample), Unmeasured>) -> NodeSamples {
    NodeSamples { host: host.to_owned(), samples }
}

#[test]
fn the_figures_are_sums_over_the_nodes_that_have_run_throughout() {
    // The run has 1,000 requests a second for three seconds.
    let outcome = example::closed();
    let named = [
        node("a", Ok((sample(0, 60.0), sample(3, 63.0)))),
        node("b", Ok((sample(0, 1.0), sample(3, 4.0)))),
        node("restarted", Ok((sample(0, 1.0), sample(3, 2.0)))),
    ];
    let (report, warnings) = evaluate(&outcome, &named);
    assert_eq!(warnings, ["there are no figures of restarted, which has restarted, or is a load balancer"]);
    let report = report.unwrap();
    golden::check("bench/nodes.txt", &text::nodes(&report));

    let written = json::json(&outcome, json::Extras { nodes: Some(&report), within_timeout: None });
    assert_eq!(json::read(written.as_bytes()), Ok(json::Report::of(&outcome)));
    let fields: serde_json::Value = serde_json::from_str(&written).unwrap();
    assert_eq!(fields["nodes"]["cpu_us_per_request"], 3000.0);
    assert_eq!(fields["nodes"]["limit"], "cpu");
}

#[test]
fn the_report_says_for_how_long_compaction_slowed_the_average_shard() {
    for (is_saturated, cause) in [(0, ""), (1, ", and waited for the disk")] {
        let sample_at = |second: u64| {
            let text = format!(
                "kvstore_uptime_seconds {second}\nprocess_cpu_seconds_total {second}\nkvstore_shards 2\n\
                 kvstore_throttled_seconds_total {second}\nkvstore_disk_saturated {is_saturated}\n"
            );
            let sent = Instant(0) + Duration::from_secs(second);
            Sample::parse(&text, sent..sent + Duration::from_millis(1)).unwrap()
        };
        let report = evaluate(&example::closed(), &[node("a", Ok((sample_at(1), sample_at(4))))]).0.unwrap();
        assert_eq!(report.limit, "compaction");
        let printed = text::nodes(&report);
        let line = format!("compaction: it slowed the writes of a 50 % of the time{cause}\n");
        assert!(printed.contains(&line), "{printed}");
    }
}

#[test]
fn without_metrics_or_requests_there_are_no_figures() {
    assert_eq!(Sample::parse("<html>", Instant(0)..Instant(1)).unwrap_err(), Unmeasured::NoCpuTime);
    for (why, warning_count) in [(Unmeasured::Refused(401), 0), (Unmeasured::NoCpuTime, 0), (Unmeasured::NoAnswer, 1)] {
        let (report, warnings) = evaluate(&example::closed(), &[node("a", Err(why))]);
        assert!(report.is_none() && warnings.len() == warning_count, "{why}: {warnings:?}");
    }
    let unanswered = Outcome { elapsed: Duration::from_secs(3), ..Outcome::default() };
    assert!(evaluate(&unanswered, &[node("a", Ok((sample(0, 1.0), sample(3, 4.0))))]).0.is_none());
}
