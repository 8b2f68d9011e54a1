//! Tests of rollback detection: a member that starts on an old snapshot of its data directory serves no requests, even
//! if the membership has not changed since the snapshot.

use std::path::Path;
use std::time::Duration;

use super::membership::{Files, KEYS};
use super::{A, B, C, SETTLE_TIME, TestCluster, fill, ip_of, put_with};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::checksummed;
use crate::base::test_size::seeds;
use crate::node::peer::clock_bound::ClockFile;
use crate::node::tests::client::{get, post};
use crate::rt::sim::disk::Fault;

/// A rollback is detected if it undoes at least this much of the member's running time.
const DETECTED_AFTER: Duration = Duration::from_secs(2);

/// Takes a snapshot of C's directory, while C is running or stopped, and then writes the key `late` and kills C.
/// Returns the snapshot, which lacks that key.
fn take_stale_snapshot(cluster: &TestCluster, is_running: bool) -> Files {
    let all = format!("w={}", cluster.replication_factor);
    fill(cluster, A, &all, KEYS);
    cluster.world.run_for(DETECTED_AFTER);
    let old = if is_running { cluster.snapshot(C) } else { cluster.stop_and_snapshot(C) };
    if !is_running {
        cluster.boot(C);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
    }
    assert_eq!(cluster.request(A, &put_with(&all, "late", "v")), "200 OK");
    cluster.world.run_for(DETECTED_AFTER);
    cluster.world.kill(ip_of(C));
    old
}

/// Starts C on the snapshot, and reads from it as soon as its port is open. It reads six times, because any core may
/// respond.
fn first_responses(cluster: &TestCluster, old: &Files) -> [String; 6] {
    cluster.replace_files(C, old);
    cluster.launch(C);
    [C; 6].map(|node| cluster.request_when_listening(node, &get("/get?key=late&r=1")))
}

#[test]
#[ignore = "long run"]
fn a_rolled_back_directory_serves_nothing_until_it_is_replaced() {
    for seed in seeds(12) {
        let cluster = TestCluster::running(seed);
        if seed % 3 == 0 {
            cluster.apply_change(A, r#"{"set":{"virtual_nodes":3}}"#);
        }
        let old = take_stale_snapshot(&cluster, seed % 4 < 2);
        for response in first_responses(&cluster, &old) {
            assert!(response.starts_with("503 "), "SEED={seed}: {response}");
        }
        assert!(cluster.logged(C, "has heard this node in a later state"));
        cluster.world.run_for(SETTLE_TIME);
        cluster.assert_refuses(C, "old copy");
        assert!(cluster.request(A, &get("/get?key=late&r=3")).starts_with("503 "));
        for node in [A, C] {
            let refusal = cluster.request(node, &post("/cluster", r#"{"set":{"n":2}}"#));
            assert!(refusal.starts_with("409 ") && refusal.contains("c:1 runs on an old copy"), "{seed}: {refusal}");
        }
        // After this restart no peer remembers the rollback, and only the directory itself records it.
        (A..=C).for_each(|node| cluster.boot(node));
        cluster.assert_refuses(C, "old copy");
        cluster.wipe(C, 201);
        cluster.boot(C);
        cluster.apply_change(A, r#"{"replace":{"c:1":"c:1"}}"#);
        (A..=B).for_each(|node| cluster.world.kill(ip_of(node)));
        cluster.wait_for_health(C, "\"status\":\"degraded\"");
        cluster.assert_has_all_keys(C, "r=1");
        assert_eq!(cluster.request(C, &get("/get?key=late&r=1")), "200 v");
    }
}

#[test]
fn injected_bug_of_serving_a_rolled_back_directory_is_detected() {
    let cluster = TestCluster::running(0);
    let old = take_stale_snapshot(&cluster, true);
    bugs::inject(Some(Bug::OldCopyServes));
    let responses = first_responses(&cluster, &old);
    bugs::inject(None);
    assert!(responses[0].starts_with("404 "), "{responses:?}");
}

#[test]
fn one_peer_that_remembers_is_enough_to_detect_a_rollback() {
    for seed in seeds(8) {
        let cluster = TestCluster::running(seed);
        let old = take_stale_snapshot(&cluster, true);
        cluster.boot([A, B][seed as usize / 4]);
        for response in first_responses(&cluster, &old) {
            assert!(response.starts_with("503 "), "SEED={seed}: {response}");
        }
        cluster.world.run_for(SETTLE_TIME);
        cluster.assert_refuses(C, "old copy");
    }
}

#[test]
#[ignore = "long run"]
fn a_rolled_back_generation_does_not_catch_up_during_a_partition() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        let old = take_stale_snapshot(&cluster, true);
        cluster.boot(B);
        for node in [A, B] {
            cluster.world.partition(ip_of(node), ip_of(C));
            cluster.world.partition(ip_of(C), ip_of(node));
        }
        cluster.restore(C, &old);
        cluster.world.run_for(SETTLE_TIME);
        cluster.boot(C);
        cluster.world.run_for(SETTLE_TIME);
        cluster.world.kill(ip_of(B));
        cluster.world.heal();
        cluster.world.run_for(SETTLE_TIME);
        cluster.assert_refuses(C, "old copy");
        cluster.boot(B);
        cluster.world.run_for(SETTLE_TIME);
        assert!(cluster.request(B, &get("/get?key=k1&r=3")).starts_with("503 "));
        let change_request = post("/cluster", r#"{"set":{"virtual_nodes":3}}"#);
        assert!(!cluster.request(C, &change_request).starts_with("202 "), "SEED={seed}");
    }
}

#[test]
#[ignore = "long run"]
fn a_rolled_back_directory_serves_without_its_clock_file_or_other_replicas() {
    for replication_factor in [3, 1] {
        let mut cluster = TestCluster::new(1);
        cluster.replication_factor = replication_factor;
        let cluster = cluster.started();
        let old = take_stale_snapshot(&cluster, true);
        cluster.restore(C, &old);
        if replication_factor > 1 {
            cluster.assert_refuses(C, "old copy");
            cluster.stop(C);
            assert!(cluster.world.disk(ip_of(C)).remove(Path::new("/data/CLOCK")));
            cluster.boot(C);
        }
        (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        cluster.assert_has_all_keys(C, "r=1");
    }
}

#[test]
fn a_removed_clock_file_is_no_rollback_and_a_later_rollback_is_detected() {
    let cluster = TestCluster::running(0);
    cluster.world.run_for(SETTLE_TIME);
    cluster.stop(C);
    // The generation of C begins again, while A and B still remember a later one.
    assert!(cluster.world.disk(ip_of(C)).remove(Path::new("/data/CLOCK")));
    cluster.boot(C);
    (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    let old = take_stale_snapshot(&cluster, true);
    cluster.restore(C, &old);
    cluster.assert_refuses(C, "old copy");
}

#[test]
#[ignore = "long run"]
fn snapshots_from_different_times_serve_after_the_reform_that_the_refusal_names() {
    let mut cluster = TestCluster::running(0);
    fill(&cluster, A, "w=3", KEYS);
    let snapshots = [A, B, C].map(|node| {
        cluster.world.run_for(SETTLE_TIME);
        (node, cluster.snapshot(node))
    });
    (A..=C).for_each(|node| cluster.stop(node));
    for (node, snapshot) in snapshots.iter().rev() {
        cluster.restore(*node, snapshot);
    }
    cluster.assert_refuses(A, "start all of them once with -reform");
    cluster.reforms = true;
    (A..=C).for_each(|node| cluster.boot(node));
    cluster.world.run_for(SETTLE_TIME);
    cluster.assert_has_all_keys(A, "r=3");
}

/// If a generation were sent to peers before it was durable, the member's own directory could appear rolled back.
#[test]
fn failed_disk_writes_are_not_mistaken_for_a_rollback() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        cluster.world.run_for(SETTLE_TIME);
        let disk = cluster.world.disk(ip_of(C));
        disk.fail_from(disk.ops() + seed, Fault::Io);
        cluster.world.run_for(SETTLE_TIME);
        cluster.world.kill(ip_of(C));
        disk.heal();
        cluster.boot(C);
        (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    }
}

/// A process may exit between the rename of `CLOCK` and the sync of its directory.
#[test]
fn an_unsynced_clock_file_is_not_mistaken_for_a_rollback() {
    for seed in seeds(8) {
        let cluster = TestCluster::running(seed);
        cluster.world.run_for(DETECTED_AFTER);
        let disk = cluster.world.disk(ip_of(C));
        let path = Path::new("/data/CLOCK");
        while disk.read(path) == disk.read_durable(path) {
            cluster.world.run_for(Duration::from_micros(50));
        }
        cluster.world.kill(ip_of(C));
        // While the new process waits for B, it responds to A's pings and writes no newer file.
        cluster.world.pause(ip_of(B));
        cluster.launch(C);
        cluster.request_when_listening(C, &get("/health"));
        cluster.world.run_for(Duration::from_millis(1_900));
        cluster.world.crash(ip_of(C));
        cluster.world.resume(ip_of(B));
        cluster.boot(C);
        (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    }
}

#[test]
fn a_stop_during_a_write_of_the_clock_file_keeps_its_generation() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        cluster.world.run_for(DETECTED_AFTER);
        let disk = cluster.world.disk(ip_of(C));
        let stored_generation = || {
            let bytes = disk.read(Path::new("/data/CLOCK")).expect("a member has the file");
            checksummed::decode::<ClockFile>(&bytes, 1).unwrap().rollback_state.generation
        };
        // The sync after the rename then outlasts the shutdown.
        disk.slow_down(Duration::from_millis(300));
        let before = stored_generation();
        while stored_generation() == before {
            cluster.world.run_for(Duration::from_millis(1));
        }
        let renewed = stored_generation();
        cluster.stop(C);
        assert_eq!(stored_generation(), renewed, "SEED={seed}");
    }
}

/// Only A has seen the later state of C. The copy runs beside B for much longer than the original did, and restarts.
#[test]
#[ignore = "long run"]
fn an_old_copy_is_detected_however_late_the_only_witness_returns() {
    let is_detected = |seed| {
        let cluster = TestCluster::running(seed);
        cluster.world.run_for(DETECTED_AFTER);
        cluster.stop(B);
        let old = if seed % 2 == 0 { cluster.snapshot(C) } else { cluster.stop_and_snapshot(C) };
        cluster.boot(C);
        cluster.world.run_for(2 * DETECTED_AFTER);
        cluster.world.kill(ip_of(A));
        cluster.restore(C, &old);
        cluster.boot(B);
        for _ in 0..2 {
            cluster.world.run_for(SETTLE_TIME);
            cluster.boot(C);
        }
        assert!(!cluster.logged(C, "old copy"));
        cluster.boot(A);
        cluster.world.run_for(SETTLE_TIME);
        cluster.request(C, &get("/get?key=k&r=1")).contains("old copy")
    };
    assert!(seeds(4).all(is_detected));
    bugs::inject(Some(Bug::NoGenerationsSkipped));
    let is_detected_with_bug = is_detected(0);
    bugs::inject(None);
    assert!(!is_detected_with_bug);
}
