//! Tests that tombstones are purged only when every replica has them, and that a data directory which has missed purged
//! tombstones does not serve.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::membership::{ADD_C, Files};
use super::replication::{read_local, wait_for_peer_state, write};
use super::{A, B, C, SETTLE_TIME, TestCluster, fill, ip_of, put_with};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::test_size::seeds;
use crate::cluster::purge::Watermarks;
use crate::data_dir::purge_file;
use crate::node::tests::client::{get, post};

const GRACE: Duration = Duration::from_secs(60);
const DELETED_KEYS: usize = 20;
const NOT_FOUND: &str = "404 Not Found\n";

/// Starts three members with a short `GC_GRACE` and frequent anti-entropy. All of them hold the keys `gone0`, `gone1`
/// and so on.
fn start_purging_cluster(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    cluster.on_disk = true;
    cluster.gc_grace = Some(GRACE);
    cluster.repair_every = Some(Duration::from_secs(2));
    let cluster = cluster.started();
    for at in 0..DELETED_KEYS {
        write(&cluster, A, (&format!("gone{at}"), Some("old")), 3);
    }
    cluster
}

/// Deletes half of the keys, and overwrites the others with a value that expires.
fn delete_keys(cluster: &TestCluster) {
    for at in 0..DELETED_KEYS {
        let key = format!("gone{at}");
        match at % 2 {
            0 => write(cluster, A, (&key, None), 2),
            _ => assert_eq!(cluster.request(A, &put_with("w=2&ttl=1s", &key, "new")), "200 OK"),
        }
    }
}

/// Waits for longer than `GC_GRACE`, and then writes until compactions have processed every tombstone.
fn wait_out_grace_and_compact(cluster: &TestCluster) {
    cluster.world.run_for(GRACE + SETTLE_TIME);
    compact(cluster);
    cluster.world.run_for(SETTLE_TIME);
}

/// Overwrites a few keys on both sides of the deleted ones, often enough for every shard to compact.
fn compact(cluster: &TestCluster) {
    let value = "v".repeat(200);
    for at in 0..240 {
        let key = format!("{}{}", ["a", "z"][at % 2], at % 24);
        write(cluster, A, (&key, Some(&value)), 2);
    }
}

fn keys_found(cluster: &TestCluster, node: u16) -> usize {
    let responses = (0..DELETED_KEYS).map(|at| read_local(cluster, node, &format!("gone{at}")));
    let found = responses.filter(|response| response != NOT_FOUND);
    let check = |response: &String| assert_eq!(response, "200 old", "{}", cluster.seed());
    found.inspect(check).count()
}

fn warning(cluster: &TestCluster, node: u16) -> Value {
    let response = cluster.request(node, &get("/health"));
    let health: Value = serde_json::from_str(&response[4..]).expect("JSON");
    health["purge_warning"].clone()
}

fn watermarks(cluster: &TestCluster, node: u16) -> Watermarks {
    let file = purge_file::decode(cluster.file(node, "PURGE").as_bytes());
    file.expect("intact").expect("watermarks")
}

/// Deletes the keys while C is down for longer than `GC_GRACE`, and then restarts C.
fn delete_while_c_is_down(cluster: &TestCluster) {
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(cluster, A, C, "down");
    delete_keys(cluster);
    wait_out_grace_and_compact(cluster);
    (A..=B).for_each(|node| cluster.boot(node));
    wait_out_grace_and_compact(cluster);
    cluster.boot(C);
    cluster.world.run_for(2 * SETTLE_TIME);
}

#[test]
#[ignore = "long run"]
fn a_member_down_for_longer_than_gc_grace_resurrects_no_key() {
    for seed in seeds(2) {
        let cluster = start_purging_cluster(seed);
        delete_while_c_is_down(&cluster);
        (A..=C).for_each(|node| assert_eq!(keys_found(&cluster, node), 0, "SEED={seed}"));
        wait_out_grace_and_compact(&cluster);
        for node in A..=C {
            assert_eq!(cluster.metric(node, "tombstones"), 0, "SEED={seed}");
            assert_eq!(keys_found(&cluster, node), 0, "SEED={seed}");
            assert_eq!(warning(&cluster, node), Value::Null, "SEED={seed}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn purging_by_age_alone_resurrects_keys() {
    bugs::inject(Some(Bug::PurgedByAgeAlone));
    let cluster = start_purging_cluster(0);
    delete_while_c_is_down(&cluster);
    bugs::inject(None);
    assert_eq!(keys_found(&cluster, A), DELETED_KEYS);
}

#[test]
#[ignore = "long run"]
fn fully_replicated_tombstones_are_purged_after_a_restart_with_a_member_down() {
    let cluster = start_purging_cluster(1);
    delete_keys(&cluster);
    cluster.world.run_for(SETTLE_TIME);
    cluster.world.kill(ip_of(C));
    compact(&cluster);
    assert!(cluster.metric(A, "tombstones") > 0);
    (A..=B).for_each(|node| cluster.boot(node));
    wait_out_grace_and_compact(&cluster);
    assert_eq!(cluster.metric(A, "tombstones"), 0);
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    (A..=C).for_each(|node| assert_eq!(keys_found(&cluster, node), 0));
}

#[test]
#[ignore = "long run"]
fn the_purge_warning_names_a_down_member_until_it_is_removed() {
    let cluster = start_purging_cluster(0);
    cluster.world.run_for(SETTLE_TIME);
    cluster.world.kill(ip_of(C));
    let killed_ms = cluster.client.wall_ms();
    delete_keys(&cluster);
    wait_out_grace_and_compact(&cluster);
    assert_eq!(cluster.metric(A, "tombstones"), DELETED_KEYS as u64);
    let purge_warning = warning(&cluster, A);
    assert_eq!(purge_warning["reason"], "member_down");
    assert_eq!(purge_warning["members"], json!(["c:1"]));
    let since_ms = purge_warning["since_ms"].as_u64().expect("a time");
    assert!((killed_ms - 20_000..killed_ms).contains(&since_ms), "{purge_warning}");
    let message = purge_warning["message"].as_str().expect("a sentence");
    assert!(message.contains("kvstore cluster remove -lost c:1"));
    assert!(cluster.metric(A, "purge_held_seconds") > GRACE.as_secs());
    cluster.apply_change(A, r#"{"remove":["c:1"],"lost":["c:1"]}"#);
    wait_out_grace_and_compact(&cluster);
    assert_eq!(warning(&cluster, A), Value::Null);
    assert_eq!(cluster.metric(A, "tombstones"), 0);
}

#[test]
fn removing_a_member_is_suggested_only_when_purging_is_overdue_and_a_majority_is_left() {
    let mut cluster = TestCluster::new(0);
    cluster.gc_grace = Some(GRACE);
    cluster.repair_every = Some(GRACE);
    let cluster = cluster.started();
    let advice = |after| {
        cluster.world.run_for(after);
        let warning = warning(&cluster, A);
        let message = warning["message"].as_str().expect("a sentence");
        assert_eq!(message.contains("-lost"), message.contains("give up the writes"));
        (warning["needs_attention"] == true, message.contains("-lost"))
    };
    wait_for_peer_state(&cluster, A, C, "up");
    cluster.stop(C);
    assert_eq!(advice(Duration::from_secs(6)), (false, false));
    assert_eq!(advice(GRACE), (true, true));
    cluster.stop(B);
    assert_eq!(advice(Duration::from_secs(6)), (true, false));
}

/// Returns true if A's purge watermarks advance while C can read none of its tables.
fn advances_without_readable_tables() -> bool {
    let cluster = start_purging_cluster(0);
    fill(&cluster, A, "w=3", 100);
    // The rows must be in tables, but too recent for any pass to have compared them.
    cluster.world.run_for(Duration::from_millis(500));
    let disk = cluster.world.disk(ip_of(C));
    disk.rot_reads("/sst/", 1);
    cluster.world.run_for(2 * SETTLE_TIME);
    let before = cluster.file(A, "PURGE");
    cluster.world.run_for(2 * GRACE);
    let advances = cluster.file(A, "PURGE") != before;
    assert!(advances || warning(&cluster, A)["reason"] == "repair_incomplete");
    assert!(advances || warning(&cluster, A).to_string().contains("look for damaged files"));
    advances
}

#[test]
#[ignore = "long run"]
fn a_pass_that_skips_unreadable_rows_does_not_count() {
    assert!(!advances_without_readable_tables());
    bugs::inject(Some(Bug::PartialPassCounts));
    let advances = advances_without_readable_tables();
    bugs::inject(None);
    assert!(advances);
}

/// Restarts A and B, so that neither remembers a later state of C, and then starts C on the snapshot.
fn restore_c(cluster: &TestCluster, snapshot: &Files) {
    (A..=C).for_each(|node| cluster.stop(node));
    cluster.forget_generations(&[A, B]);
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.restore(C, snapshot);
    cluster.world.run_for(SETTLE_TIME);
}

/// Returns a snapshot of C's directory that still has the keys. All members have since deleted them and purged the
/// tombstones.
fn outdated_snapshot(cluster: &TestCluster) -> Files {
    cluster.world.run_for(SETTLE_TIME);
    let snapshot = cluster.snapshot(C);
    delete_keys(cluster);
    wait_out_grace_and_compact(cluster);
    snapshot
}

#[test]
#[ignore = "long run"]
fn a_snapshot_from_before_a_purge_neither_serves_nor_sends_until_replaced() {
    for seed in seeds(2) {
        let cluster = start_purging_cluster(seed);
        let mut snapshot = outdated_snapshot(&cluster);
        if seed == 1 {
            // Simulate a snapshot from an earlier release, which has no `PURGE` file.
            snapshot.retain(|(path, _)| !path.ends_with("PURGE"));
        }
        restore_c(&cluster, &snapshot);
        assert!(cluster.logged(C, "has purged tombstones up to"), "SEED={seed}");
        cluster.assert_refuses(C, "then kvstore cluster replace c:1");
        assert_eq!(keys_found(&cluster, A), 0, "SEED={seed}");
        (A..=B).for_each(|node| cluster.stop(node));
        cluster.boot(C);
        cluster.assert_refuses(C, "old copy");
        (A..=B).for_each(|node| cluster.boot(node));
        cluster.wipe(C, 201);
        cluster.boot(C);
        cluster.apply_change(A, r#"{"replace":{"c:1":"c:1"}}"#);
        cluster.boot(C);
        cluster.wait_for_health(C, "\"status\":\"ok\"");
        assert_eq!(keys_found(&cluster, C), 0, "SEED={seed}");
    }
}

#[test]
#[ignore = "long run"]
fn serving_a_snapshot_from_before_a_purge_resurrects_keys() {
    let cluster = start_purging_cluster(0);
    let snapshot = outdated_snapshot(&cluster);
    bugs::inject(Some(Bug::OutdatedServes));
    restore_c(&cluster, &snapshot);
    bugs::inject(None);
    assert_eq!(keys_found(&cluster, A), DELETED_KEYS);
}

#[test]
#[ignore = "long run"]
fn an_outdated_snapshot_serves_once_its_purge_file_is_removed() {
    let cluster = start_purging_cluster(0);
    restore_c(&cluster, &outdated_snapshot(&cluster));
    cluster.stop(C);
    assert!(cluster.world.disk(ip_of(C)).remove(Path::new("/data/PURGE")));
    cluster.boot(C);
    cluster.wait_for_health(C, "\"status\":\"ok\"");
    assert_eq!(keys_found(&cluster, C), DELETED_KEYS);
}

#[test]
#[ignore = "long run"]
fn a_snapshot_younger_than_gc_grace_serves_and_is_repaired() {
    let mut cluster = start_purging_cluster(0);
    cluster.gc_grace = Some(10 * GRACE);
    (A..=C).for_each(|node| cluster.boot(node));
    cluster.world.run_for(11 * GRACE);
    let snapshot = cluster.snapshot(C);
    delete_keys(&cluster);
    cluster.world.run_for(SETTLE_TIME);
    restore_c(&cluster, &snapshot);
    cluster.wait_for_health(C, "\"status\":\"ok\"");
    (A..=C).for_each(|node| assert_eq!(keys_found(&cluster, node), 0));
}

/// The snapshot stands for a crash after the first rows, and before the directory has learned any peer's watermarks.
#[test]
#[ignore = "long run"]
fn a_new_directory_whose_clock_is_behind_is_not_taken_for_an_old_copy() {
    let mut cluster = TestCluster::new(0);
    cluster.gc_grace = Some(GRACE);
    cluster.repair_every = Some(Duration::from_secs(2));
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.launch(C);
    cluster.world.set_skew_ms(ip_of(C), -3_600_000);
    wait_for_peer_state(&cluster, A, C, "up");
    write(&cluster, A, ("k", Some("v")), 3);
    cluster.world.run_for(Duration::from_secs(2));
    let snapshot = cluster.snapshot(C);
    assert_eq!(watermarks(&cluster, C).received_ms, 0);
    cluster.world.set_skew_ms(ip_of(C), 0);
    cluster.world.run_for(SETTLE_TIME);
    assert!(watermarks(&cluster, A).purged_ms > 0);
    cluster.forget_generations(&[A, B, C]);
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.world.set_skew_ms(ip_of(C), -3_600_000);
    cluster.restore(C, &snapshot);
    cluster.world.set_skew_ms(ip_of(C), 0);
    cluster.wait_for_health(C, "\"status\":\"ok\"");
    assert_eq!(read_local(&cluster, C, "k"), "200 v");
}

/// The snapshot stands for a crash after old rows have arrived, and before the node has reached all of its peers.
#[test]
#[ignore = "long run"]
fn a_directory_that_is_killed_in_its_first_start_is_as_old_as_that_start() {
    let mut cluster = TestCluster::new(0);
    cluster.gc_grace = Some(Duration::from_secs(4));
    cluster.repair_every = Some(Duration::from_secs(2));
    let cluster = cluster.started();
    write(&cluster, A, ("k", Some("v")), 3);
    let mut snapshot = cluster.snapshot(C);
    snapshot.retain(|(path, _)| !path.ends_with("PURGE") && !path.ends_with("CLOCK"));
    cluster.world.run_for(2 * SETTLE_TIME);
    assert!(watermarks(&cluster, A).purged_ms > 0);

    (A..=B).for_each(|node| cluster.world.pause(ip_of(node)));
    cluster.replace_files(C, &Files::new());
    let is_announced = cluster.launch(C);
    cluster.world.run_for(Duration::from_millis(700));
    assert!(!is_announced.get());
    snapshot.push(("/data/CLOCK".into(), cluster.file(C, "CLOCK").into_bytes()));
    cluster.world.kill(ip_of(C));
    cluster.forget_generations(&[A, B]);
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.restore(C, &snapshot);
    cluster.wait_for_health(C, "\"status\":\"ok\"");
    assert_eq!(read_local(&cluster, C, "k"), "200 v");

    cluster.world.run_for(2 * SETTLE_TIME);
    restore_c(&cluster, &snapshot);
    cluster.assert_refuses(C, "old copy");
}

/// Without anti-entropy the node does not adopt its peers' watermarks, as when epochs follow each other quickly.
#[test]
#[ignore = "long run"]
fn a_joining_node_whose_clock_is_behind_is_not_taken_for_an_old_copy() {
    let mut cluster = TestCluster::new(0);
    cluster.members = 2;
    cluster.gc_grace = Some(Duration::from_secs(4));
    cluster.repair_every = Some(Duration::from_secs(2));
    (A..=B).for_each(|node| cluster.boot(node));
    wait_for_peer_state(&cluster, A, B, "up");
    write(&cluster, A, ("k", Some("v")), 2);
    cluster.world.run_for(SETTLE_TIME);
    assert!(watermarks(&cluster, A).purged_ms > 0);
    cluster.repair_every = None;
    cluster.world.set_skew_ms(ip_of(C), -3_600_000);
    cluster.boot(C);
    cluster.apply_change(A, ADD_C);
    cluster.boot(C);
    cluster.world.run_for(Duration::from_secs(2));
    assert_eq!(read_local(&cluster, C, "k"), "200 v");
}

#[test]
#[ignore = "long run"]
fn a_member_is_not_taken_for_an_old_copy_after_its_removal_as_lost_is_cancelled() {
    let mut cluster = TestCluster::new(0);
    cluster.gc_grace = Some(Duration::from_secs(4));
    cluster.repair_every = Some(Duration::from_secs(2));
    cluster.adjust = Box::new(|config| config.cluster.as_mut().expect("a member").reconfig.move_rate = 1);
    let cluster = cluster.started();
    (0..10).for_each(|at| write(&cluster, A, (&format!("k{at}"), Some("v")), 3));
    cluster.world.run_for(Duration::from_secs(2));
    // A full disk keeps C from recording what it has received.
    cluster.world.disk(ip_of(C)).set_capacity(0);
    cluster.world.run_for(SETTLE_TIME);
    cluster.world.kill(ip_of(C));
    cluster.world.disk(ip_of(C)).heal();
    let [of_a, of_c] = [A, C].map(|node| watermarks(&cluster, node));
    assert!(of_a.received_ms > of_c.age_ms(), "{of_a:?} {of_c:?}");
    cluster.request_change(A, r#"{"remove":["c:1"],"lost":["c:1"]}"#);
    cluster.world.run_for(Duration::from_secs(5));
    let cancelled = cluster.request(A, &get("/cluster").replacen("GET", "DELETE", 1));
    assert!(cancelled.starts_with("202 "), "{cancelled}");
    cluster.boot(C);
    cluster.world.run_for(Duration::from_secs(2));
    assert_eq!(read_local(&cluster, C, "k0"), "200 v");
}

#[test]
#[ignore = "long run"]
fn a_member_without_anti_entropy_makes_all_purge_by_age_and_warn() {
    let mut cluster = start_purging_cluster(0);
    cluster.repair_every = None;
    cluster.boot(B);
    delete_keys(&cluster);
    wait_out_grace_and_compact(&cluster);
    for node in A..=C {
        assert_eq!(warning(&cluster, node)["reason"], "repair_disabled");
        assert!(cluster.logged(node, "REPAIR_INTERVAL is 0s on b:1"));
        assert_eq!(cluster.metric(node, "purge_by_age"), 1);
        assert_eq!(cluster.metric(node, "tombstones"), 0);
    }
}

#[test]
#[ignore = "long run"]
fn deleting_frees_a_full_disk_while_a_member_is_down() {
    let mut cluster = TestCluster::new(0);
    cluster.gc_grace = Some(GRACE);
    cluster.repair_every = Some(Duration::from_secs(2));
    for node in A..=C {
        cluster.world.disk(ip_of(node)).set_capacity(48 << 20);
    }
    let cluster = cluster.started();
    let value = "v".repeat(256 << 10);
    let put = |at: usize, w: &str| cluster.request(A, &put_with(w, &format!("large{at}"), &value));
    let stored = (0..).take_while(|at| put(*at, "w=3") == "200 OK").count();
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(&cluster, A, C, "down");
    let mut responses = (stored..).map(|at| (at, put(at, "w=2")));
    let (written, response) = responses.find(|answer| answer.1 != "200 OK").expect("endless");
    assert!(response.starts_with("507 "), "{response}");
    cluster.world.run_for(GRACE + SETTLE_TIME);
    for at in 0..=written {
        let delete = post(&format!("/delete?key=large{at}&w=2"), "");
        assert_eq!(cluster.request(A, &delete), "200 Deleted");
    }
    cluster.world.run_for(2 * SETTLE_TIME);
    assert_eq!(warning(&cluster, A)["reason"], "member_down");
    (0..stored / 4).for_each(|at| assert_eq!(put(at, "w=2"), "200 OK", "{at} of {stored}"));
}
