//! Tests of what routine anti-entropy passes skip and must not skip, and of full passes.

use super::super::replication::assert_broken_only_by;
use super::*;
use crate::node::shared::repair_status::RepairStatus;

const INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for members to meet, and for several passes over a few rows.
const PASSES: Duration = Duration::from_secs(8);
const ROWS: usize = 30;

fn start(members: usize, replication_factor: usize) -> TestCluster {
    let mut cluster = TestCluster::of(1, TestCluster::new(1).identities[..members].to_vec(), 2);
    cluster.replication_factor = replication_factor;
    cluster.on_disk = true;
    cluster.repair_every = Some(INTERVAL);
    cluster.started()
}

/// Writes enough rows through A for each shard to flush.
fn write_rows(cluster: &TestCluster, prefix: &str, write_quorum: u8) {
    for at in 0..ROWS {
        write(cluster, A, (&format!("{prefix}{at:02}"), Some(&"v".repeat(300))), write_quorum);
    }
}

fn has_rows(cluster: &TestCluster, node: u16, prefix: &str) -> bool {
    (0..ROWS).all(|at| read_local(cluster, node, &format!("{prefix}{at:02}")).starts_with("200 "))
}

/// Runs `write` while `node` is down, and then leaves A down too, without its hints.
fn miss_writes(cluster: &TestCluster, node: u16, write: impl FnOnce()) {
    cluster.world.kill(ip_of(node));
    wait_for_peer_state(cluster, A, node, "down");
    write();
    cluster.world.run_for(PASSES);
    cluster.world.kill(ip_of(A));
    cluster.lose_hints(A);
}

/// Restarts `nodes`, and lets them compare their rows while all others are down.
fn run_only(cluster: &TestCluster, nodes: &[u16]) {
    cluster.nodes().for_each(|node| cluster.world.crash(ip_of(node)));
    nodes.iter().for_each(|node| cluster.boot(*node));
    cluster.world.run_for(PASSES);
}

pub(super) fn run_until(cluster: &TestCluster, condition: impl Fn() -> bool) {
    let deadline = cluster.world.now() + 6 * SETTLE_TIME;
    while !condition() {
        assert!(cluster.world.now() < deadline, "{:?}", status(cluster));
        cluster.world.run_for(Duration::from_millis(50));
    }
}

pub(super) fn status(cluster: &TestCluster) -> RepairStatus {
    serde_json::from_str(&cluster.request(A, &get("/repair"))[4..]).expect("a status")
}

pub(super) fn request_full_pass(cluster: &TestCluster) {
    assert!(cluster.request(A, &post("/repair", "")).contains("\"running\":true"));
}

#[test]
fn routine_passes_read_no_old_table_even_after_a_power_cut() {
    let cluster = start(2, 2);
    write_rows(&cluster, "key", 2);
    cluster.world.run_for(PASSES);
    for node in [A, B] {
        cluster.world.crash(ip_of(node));
    }
    for node in [A, B] {
        cluster.boot(node);
        cluster.world.disk(ip_of(node)).rot_reads("/sst/", 1);
    }
    cluster.world.run_for(PASSES);
    for node in [A, B] {
        assert!(cluster.metric(node, "sstables") > 0 && cluster.metric(node, "repair_routine_ended_at") > 0);
        assert_eq!(cluster.world.disk(ip_of(node)).rotten_reads(), 0);
    }
}

#[test]
#[ignore = "long run"]
fn rows_that_arrive_late_are_passed_on_after_a_crash() {
    assert_broken_only_by(Bug::LateRowIgnored, || {
        let cluster = start(3, 3);
        cluster.world.run_for(PASSES);
        cluster.world.kill(ip_of(C));
        miss_writes(&cluster, B, || write_rows(&cluster, "key", 1));
        run_only(&cluster, &[B, C]);
        write(&cluster, B, ("later", Some("v")), 2);
        cluster.world.run_for(PASSES);
        run_only(&cluster, &[A, B]);
        run_only(&cluster, &[B, C]);
        has_rows(&cluster, C, "key")
    });
}

#[test]
#[ignore = "long run"]
fn an_interrupted_comparison_is_repeated() {
    assert_broken_only_by(Bug::AgreedBeforeCompared, || {
        let cluster = start(2, 2);
        miss_writes(&cluster, B, || write_rows(&cluster, "key", 1));
        (A..=B).for_each(|node| cluster.boot(node));
        run_until(&cluster, || cluster.metric(A, "rows_repaired") > 0);
        cluster.world.kill(ip_of(B));
        cluster.world.run_for(PASSES);
        cluster.boot(B);
        cluster.world.run_for(2 * PASSES);
        has_rows(&cluster, B, "key")
    });
}

/// The snapshot is taken after B's own passes, so the tombstone is older than the agreements of both sides.
#[test]
#[ignore = "long run"]
fn a_member_that_returns_on_a_snapshot_is_sent_an_old_tombstone_again() {
    assert_broken_only_by(Bug::PeerTimelineIgnored, || {
        let mut cluster = start(2, 2);
        write(&cluster, A, ("gone", Some("old")), 2);
        miss_writes(&cluster, B, || write(&cluster, A, ("gone", None), 1));
        cluster.boot(B);
        cluster.repair_every = Some(1000 * INTERVAL);
        cluster.boot(A);
        cluster.world.run_for(2 * PASSES);
        let snapshot = cluster.snapshot(B);
        cluster.repair_every = Some(INTERVAL);
        cluster.boot(A);
        cluster.world.run_for(PASSES);
        assert_eq!(cluster.metric(A, "rows_repaired"), 1);
        cluster.replace_files(B, &snapshot);
        cluster.forget_generations(&[A]);
        run_only(&cluster, &[A, B]);
        read_local(&cluster, B, "gone").starts_with("404 ")
    });
}

/// B takes over slices from C, which has missed some of A's rows in them.
#[test]
#[ignore = "long run"]
fn a_membership_change_makes_passes_compare_all_rows() {
    assert_broken_only_by(Bug::AgreementOutlivesEpoch, || {
        let mut cluster = start(3, 2);
        miss_writes(&cluster, C, || write_rows(&cluster, "key", 1));
        cluster.repair_every = None;
        run_only(&cluster, &[A, B, C]);
        run_until(&cluster, || cluster.request(A, &post("/cluster", r#"{"remove":["c:1"]}"#)).starts_with("202 "));
        run_until(&cluster, || [A, B].iter().all(|node| cluster.metric(*node, "epoch") == 3));
        cluster.repair_every = Some(INTERVAL);
        run_only(&cluster, &[A, B]);
        has_rows(&cluster, B, "key")
    });
}

#[test]
fn only_the_periodic_full_pass_finds_damage_in_old_tables() {
    let mut cluster = start(2, 2);
    write_rows(&cluster, "key", 2);
    cluster.world.run_for(PASSES);
    damage_tables(&cluster, A, "/data/shards");
    cluster.adjust = Box::new(|config| config.repair_full_interval = Some(2 * PASSES));
    run_only(&cluster, &[A, B]);
    assert!(!cluster.logged(A, "damaged"));
    run_until(&cluster, || status(&cluster).full_ended_ms.is_some());
    assert!(cluster.metric(A, "rows_refilled") > 0);
}

#[test]
#[ignore = "long run"]
fn a_full_pass_resumes_after_a_restart_and_delays_no_purging() {
    let cluster = start(2, 2);
    fill(&cluster, A, "w=2", 200);
    cluster.world.run_for(3 * PASSES);
    cluster.world.delay_link(ip_of(A), ip_of(B), Duration::from_millis(300));
    request_full_pass(&cluster);
    let watermarks = cluster.file(A, "PURGE");
    cluster.world.run_for(PASSES);
    let before = status(&cluster);
    assert!(before.running && before.routine_ended_ms > before.full_began_ms, "{before:?}");
    assert_ne!(cluster.file(A, "PURGE"), watermarks);
    cluster.stop(A);
    // A pass that started over would read the first blocks again.
    damage_tables(&cluster, A, "/data/shards");
    cluster.boot(A);
    run_until(&cluster, || status(&cluster).full_ended_ms.is_some());
    assert_eq!(status(&cluster).full_began_ms, before.full_began_ms);
    assert!(!cluster.logged(A, "damaged"));
}

#[test]
fn a_full_pass_ends_only_when_a_missing_member_is_back() {
    let cluster = start(3, 3);
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(&cluster, A, C, "down");
    cluster.request(A, &post("/repair", ""));
    cluster.world.run_for(PASSES);
    let stopped = status(&cluster);
    assert!(!stopped.running && stopped.failure.is_some() && stopped.full_ended_ms.is_none(), "{stopped:?}");
    cluster.boot(C);
    run_until(&cluster, || status(&cluster).full_ended_ms.is_some());
    assert_eq!(status(&cluster).failure, None);
}
