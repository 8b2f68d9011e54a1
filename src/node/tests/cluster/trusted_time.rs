//! Tests that a clock which steps forward destroys no data, and that expired values are freed all the same.

use std::path::Path;

use super::replication::{read_local, wait_for_peer_state, write};
use super::*;

const HOUR: Duration = Duration::from_hours(1);
const DAY_MS: i64 = 24 * 3_600_000;

/// Starts A without a cluster, and stores the key `k` for a day.
fn single_with_value(seed: u64) -> TestCluster {
    let mut single = TestCluster::new(seed);
    single.adjust = Box::new(|config| config.cluster = None);
    single.boot(A);
    single.expect(A, "PUT /kv/k?ttl=24h", "v", "200");
    single
}

/// Starts this many members, and stores the key `k` on all of them for a day.
fn members_with_value(members: u16) -> TestCluster {
    let mut cluster = TestCluster::new(1);
    cluster.members = members;
    cluster.replication_factor = members.into();
    cluster.adjust = Box::new(|config| {
        config.cluster.as_mut().unwrap().anti_entropy.every = Some(Duration::from_secs(2));
    });
    (0..members).for_each(|node| cluster.boot(node));
    (0..members).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    cluster.expect(A, "PUT /kv/k?ttl=24h&consistency=all", "v", "200");
    cluster
}

fn set_clocks(cluster: &TestCluster, nodes: &[u16], skew_ms: i64) {
    for node in nodes {
        cluster.world.set_skew_ms(ip_of(*node), skew_ms);
    }
    // An earlier, more precise sample of a peer's clock is preferred for five seconds.
    cluster.world.run_for(Duration::from_secs(8));
}

fn compact(cluster: &TestCluster, nodes: &[u16]) {
    for node in nodes {
        cluster.expect(*node, "POST /compact", "", "20");
    }
    cluster.world.run_for(Duration::from_secs(3));
}

/// Compacts while `k` has expired, and returns whether the node still has its value. That shows once the clock is set
/// back.
fn keeps_value(single: &TestCluster) -> bool {
    single.expect(A, "GET /kv/k", "", "404");
    compact(single, &[A]);
    set_clocks(single, &[A], -DAY_MS);
    single.request(A, &get("/kv/k")) == "200 v"
}

#[test]
fn values_are_back_with_the_clock_of_a_single_node() {
    let single = single_with_value(1);
    single.expect(A, "DELETE /kv/gone", "", "200");
    set_clocks(&single, &[A], 2 * DAY_MS);
    // This write takes the hybrid logical clock two days ahead for good.
    single.expect(A, "PUT /kv/later", "v", "200");
    single.expect(A, "GET /kv/k", "", "404");
    compact(&single, &[A]);
    set_clocks(&single, &[A], 0);
    compact(&single, &[A]);
    single.expect(A, "GET /kv/k", "", "200 v");
    assert_eq!(single.metric(A, "tombstones"), 1);
    single.stop(A);
    single.boot(A);
    compact(&single, &[A]);
    single.expect(A, "GET /scan", "", "200 {\"k\":\"v\",\"later\":\"v\"}\n");
}

#[test]
fn a_new_directory_trusts_its_clock_from_the_start() {
    let single = single_with_value(5);
    single.expect(A, "PUT /kv/k?ttl=1s", "v", "200");
    single.world.run_for(Duration::from_secs(3));
    assert!(!keeps_value(&single));
}

#[test]
fn a_restart_does_not_make_a_wrong_clock_trusted() {
    for crashes in [false, true] {
        let single = single_with_value(2);
        set_clocks(&single, &[A], 2 * DAY_MS);
        single.expect(A, "PUT /kv/later", "v", "200");
        single.world.run_for(HOUR / 30);
        assert!(single.logged(A, "the clock has stepped forward"));
        if crashes {
            single.world.crash(ip_of(A));
        } else {
            single.stop(A);
        }
        single.boot(A);
        assert!(keeps_value(&single), "crashes: {crashes}");
    }
}

/// A restored backup has no `TIME`, and neither has a directory of 0.18.0.
#[test]
fn without_a_usable_file_the_newest_row_has_the_last_trusted_time() {
    for (is_damaged, has_later_row) in [(true, false), (false, false), (false, true)] {
        let single = single_with_value(3);
        set_clocks(&single, &[A], 2 * DAY_MS);
        if has_later_row {
            single.expect(A, "DELETE /kv/other", "", "200");
        }
        single.stop(A);
        let (disk, path) = (single.world.disk(ip_of(A)), Path::new("/data/TIME"));
        assert!(if is_damaged { disk.flip(path, 20, 1) } else { disk.remove(path) });
        single.boot(A);
        assert_eq!(single.logged(A, "/data/TIME: checksum does not match"), is_damaged);
        assert_eq!(keeps_value(&single), !has_later_row);
    }
}

#[test]
#[ignore = "long run"]
fn a_node_that_was_off_for_a_week_frees_expired_values_after_a_day_of_running() {
    let single = single_with_value(4);
    // This value outlasts the day for which the node runs, so only the step can free it.
    single.expect(A, "PUT /kv/k?ttl=72h", "v", "200");
    single.stop(A);
    single.world.set_skew_ms(ip_of(A), 7 * DAY_MS);
    for _ in 0..2 {
        single.boot(A);
        single.world.run_for(12 * HOUR + HOUR / 10);
        single.stop(A);
    }
    single.boot(A);
    assert!(!keeps_value(&single));
}

#[test]
#[ignore = "long run"]
fn a_step_of_one_of_three_members_or_of_both_of_two_destroys_nothing() {
    for (members, wrong) in [(3, &[A][..]), (2, &[A, B])] {
        let cluster = members_with_value(members);
        set_clocks(&cluster, wrong, 2 * DAY_MS);
        cluster.world.crash(ip_of(A));
        cluster.boot(A);
        cluster.world.run_for(SETTLE_TIME);
        compact(&cluster, wrong);
        set_clocks(&cluster, wrong, 0);
        for node in wrong {
            assert_eq!(read_local(&cluster, *node, "k"), "200 v", "{members} members");
        }
    }
}

#[test]
fn a_step_that_most_of_three_members_confirm_is_trusted_at_once() {
    let cluster = members_with_value(3);
    set_clocks(&cluster, &[A, B], 2 * DAY_MS);
    compact(&cluster, &[A]);
    set_clocks(&cluster, &[A, B], 0);
    assert_eq!(read_local(&cluster, A, "k"), "404 Not Found\n");
}

/// Otherwise the members would later purge tombstones that they have never compared, and refuse recent backups.
#[test]
fn a_step_of_both_of_two_members_does_not_advance_the_purge_limits() {
    let cluster = members_with_value(2);
    set_clocks(&cluster, &[A, B], 2 * DAY_MS);
    cluster.world.run_for(HOUR / 60);
    let file: serde_json::Value = serde_json::from_str(cluster.file(A, "PURGE").lines().next().unwrap()).unwrap();
    let since_start_ms = |field: &str| file[field].as_i64().unwrap() - file["baseline_ms"].as_i64().unwrap();
    assert!((1..DAY_MS).contains(&since_start_ms("received_ms")), "{file}");
    assert!(since_start_ms("purged_ms") < 0, "{file}");
}

/// A does not replicate all keys, so for some of them it has nothing but the hint.
#[test]
fn hints_outlast_a_wrong_clock() {
    let mut cluster = TestCluster::new(1);
    cluster.replication_factor = 2;
    let cluster = cluster.started();
    cluster.world.kill(ip_of(B));
    wait_for_peer_state(&cluster, A, B, "down");
    for at in 0..30 {
        write(&cluster, A, (&format!("key{at}"), Some("v")), 1);
    }
    cluster.world.run_for(SETTLE_TIME);
    cluster.world.kill(ip_of(C));
    set_clocks(&cluster, &[A], 20 * DAY_MS);
    cluster.boot(B);
    cluster.world.run_for(SETTLE_TIME);
    set_clocks(&cluster, &[A], 0);
    cluster.world.run_for(3 * SETTLE_TIME);
    for at in 0..30 {
        assert_eq!(read_local(&cluster, B, &format!("key{at}")), "200 v", "key{at}");
    }
}
