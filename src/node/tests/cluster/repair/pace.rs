//! Tests of how long anti-entropy passes take, what they read, and that purging keeps up with rows that expire.

use super::passes::{request_full_pass, run_until, status};
use super::*;
use crate::base::time::millis;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
/// The time of each disk operation, which is nearly all the work of a simulated page.
const DISK_DELAY: Duration = Duration::from_millis(40);

/// Creates members with one core and one shard each.
fn create(members: usize, memtable_bytes: u64, full_interval: Option<Duration>) -> TestCluster {
    let mut cluster = TestCluster::of(1, TestCluster::new(1).identities[..members].to_vec(), 1);
    cluster.world.widen_sockets();
    cluster.world.end_stalls();
    cluster.replication_factor = members;
    cluster.on_disk = true;
    cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
    cluster.adjust = Box::new(move |config| {
        config.store.memtable_bytes = memtable_bytes;
        config.repair_full_interval = full_interval;
        let anti_entropy = &mut config.cluster.as_mut().expect("a member").anti_entropy;
        anti_entropy.rows = 50;
        anti_entropy.versions_max = 400;
    });
    cluster
}

/// Starts members that have about 2 MB in overlapping tables, and have never compared them.
fn loaded(members: usize, full_interval: Option<Duration>) -> TestCluster {
    let cluster = create(members, 700 << 10, full_interval).started();
    for batch in 0..20 {
        let keys = (0..100).map(|number| format!("{number:02}/{batch:02}"));
        write_batch(&cluster, "consistency=all", keys, 1000);
    }
    cluster.world.run_for(2 * SECOND);
    cluster
}

fn write_batch(cluster: &TestCluster, query: &str, keys: impl Iterator<Item = String>, value_bytes: usize) {
    let value = "v".repeat(value_bytes);
    let items: Vec<String> = keys.map(|key| format!(r#"{{"key":"{key}","value":"{value}"}}"#)).collect();
    let request = post(&format!("/batch?{query}"), &format!(r#"{{"items":[{}]}}"#, items.join(",")));
    assert_eq!(cluster.request(A, &request), "200 Batch Processed");
}

/// Restarts `nodes` with anti-entropy, and slows down all disks.
fn enable_repair(cluster: &mut TestCluster, nodes: &[u16], interval: Duration) {
    cluster.repair_every = Some(interval);
    nodes.iter().for_each(|node| cluster.boot(*node));
    for node in cluster.nodes() {
        cluster.wait_for_health(node, "\"status\":\"ok\"");
        cluster.world.disk(ip_of(node)).slow_down(DISK_DELAY);
    }
}

/// Returns the milliseconds that a routine pass of A takes. B has no anti-entropy, so each pass compares all rows.
fn routine_pass_ms(interval: Duration) -> u64 {
    let mut cluster = loaded(2, None);
    enable_repair(&mut cluster, &[A], interval);
    let next_end_ms = || {
        let last = status(&cluster).routine_ended_ms;
        run_until(&cluster, || status(&cluster).routine_ended_ms > last);
        status(&cluster).routine_ended_ms.unwrap()
    };
    let began_ms = next_end_ms() + millis(interval);
    next_end_ms() - began_ms
}

/// Waits for A's full pass, and returns the milliseconds that it took.
fn full_pass_ms(cluster: &TestCluster) -> u64 {
    run_until(cluster, || status(cluster).full_ended_ms.is_some());
    let ended = status(cluster);
    ended.full_ended_ms.unwrap() - ended.full_began_ms.unwrap()
}

#[test]
#[ignore = "long run"]
fn a_routine_pass_speeds_up_only_as_far_as_its_interval_requires() {
    let [on_time, hurried, late] = [12 * SECOND, 4 * SECOND, SECOND / 2].map(routine_pass_ms);
    assert!((2500..4500).contains(&hurried), "{hurried}");
    // A page with its pause takes twenty times its work at most, and twice at least.
    assert!((6 * late..12 * late).contains(&on_time), "{on_time} {late}");
}

#[test]
#[ignore = "long run"]
fn a_full_pass_runs_at_full_speed_only_on_request() {
    let mut periodic = loaded(2, Some(20 * SECOND));
    enable_repair(&mut periodic, &[A], HOUR);
    let mut requested = loaded(2, Some(20 * SECOND));
    enable_repair(&mut requested, &[A], HOUR);
    request_full_pass(&requested);
    let [periodic, requested] = [&periodic, &requested].map(full_pass_ms);
    assert!((6 * requested..12 * requested).contains(&periodic), "{periodic} {requested}");
}

#[test]
#[ignore = "long run"]
fn a_requested_pass_keeps_its_speed_after_a_restart() {
    let [uninterrupted, restarted] = [false, true].map(|restarts| {
        let mut cluster = loaded(2, Some(HOUR));
        enable_repair(&mut cluster, &[A], HOUR);
        request_full_pass(&cluster);
        cluster.world.run_for(SECOND / 4);
        if restarts {
            enable_repair(&mut cluster, &[A], HOUR);
        }
        let remaining_bytes = status(&cluster).remaining_bytes;
        run_until(&cluster, || status(&cluster).remaining_bytes != remaining_bytes);
        let went_on_at = cluster.world.now();
        run_until(&cluster, || status(&cluster).full_ended_ms.is_some());
        cluster.world.now() - went_on_at
    });
    assert!(restarted < 3 * uninterrupted, "{restarted:?} {uninterrupted:?}");
}

#[test]
#[ignore = "long run"]
fn concurrent_comparisons_read_each_block_once_in_long_reads() {
    let mut cluster = loaded(3, None);
    enable_repair(&mut cluster, &[A, B, C], HOUR);
    cluster.world.run_for(SETTLE_TIME);
    let reads = |node| ["disk_background_bytes", "disk_background_operations"].map(|name| cluster.metric(node, name));
    let before = [A, B, C].map(reads);
    for node in cluster.nodes() {
        assert!(cluster.request(node, &post("/repair", "")).starts_with("200 "));
        cluster.world.run_for(SECOND / 2);
    }
    run_until(&cluster, || cluster.nodes().all(|node| cluster.metric(node, "repair_full_ended_at") > 0));
    for (node, [bytes_before, reads_before]) in cluster.nodes().zip(before) {
        let [bytes, count] = reads(node);
        let bytes = bytes - bytes_before;
        let count = count - reads_before;
        // A member takes part in two comparisons as the sender, and in two as the receiver.
        let percent = 100 * bytes / (4 * cluster.metric(node, "sstable_bytes"));
        assert!((90..=105).contains(&percent) && bytes / count > 128 << 10, "{percent} % in {count} reads");
        assert_eq!(cluster.metric(node, "cache_misses"), 0);
    }
}

#[test]
#[ignore = "long run"]
fn a_slow_pass_shows_its_progress_and_is_named_in_the_warning() {
    let mut cluster = loaded(2, None);
    cluster.gc_grace = Some(5 * SECOND);
    // The fixture's own pages have three rows, so a pass takes hundreds of round trips.
    cluster.adjust = Box::new(|config| config.store.memtable_bytes = 1 << 20);
    cluster.world.delay_link(ip_of(A), ip_of(B), SECOND / 10);
    enable_repair(&mut cluster, &[A, B], 2 * SECOND);
    let [first, second] = [(); 2].map(|()| {
        cluster.world.run_for(15 * SECOND);
        status(&cluster)
    });
    assert!((1..first.routine_remaining_bytes).contains(&second.routine_remaining_bytes), "{first:?} {second:?}");
    assert!(second.routine_running_ms > Some(15_000) && !second.running && second.remaining_bytes == 0, "{second:?}");
    cluster.wait_for_health(A, "a pass takes longer than REPAIR_INTERVAL");
    cluster.wait_for_health(B, "a:1, a pass takes longer than REPAIR_INTERVAL");
    let health = cluster.request(A, &get("/health"));
    assert!(health.contains("repair_incomplete") && !health.contains("damaged"), "{health}");
}

#[test]
#[ignore = "long run"]
fn rows_that_expire_level_off_and_do_so_again_after_a_member_was_away() {
    const ROWS_PER_SECOND: u64 = 200;
    const TTL_SECONDS: u64 = 30;
    const VALUE_BYTES: usize = 200;
    let mut cluster = create(3, 128 << 10, None);
    cluster.gc_grace = Some(10 * SECOND);
    enable_repair(&mut cluster, &[A, B, C], 5 * SECOND);
    // Writes for this many seconds, and returns the most bytes of tables and the most tombstones that A has had.
    let write_for = |seconds: u64| {
        let mut peaks = (0, 0);
        for _ in 0..seconds {
            let began = cluster.world.now();
            let keys = (0..ROWS_PER_SECOND).map(|source| format!("{source:03}/{:015}", began.0));
            write_batch(&cluster, &format!("w=2&ttl={TTL_SECONDS}s"), keys, VALUE_BYTES);
            peaks = (cluster.metric(A, "sstable_bytes").max(peaks.0), cluster.metric(A, "tombstones").max(peaks.1));
            cluster.world.run_for(began + SECOND - cluster.world.now());
        }
        peaks
    };
    let assert_level = |(bytes, tombstones): (u64, u64)| {
        let live_rows = ROWS_PER_SECOND * TTL_SECONDS;
        assert!(bytes < 3 * live_rows * VALUE_BYTES as u64 && tombstones < live_rows, "{bytes} {tombstones}");
    };
    assert_level(write_for(100));
    cluster.world.kill(ip_of(C));
    let (_, held) = write_for(80);
    assert!(held > ROWS_PER_SECOND * TTL_SECONDS, "{held}");
    cluster.boot(C);
    write_for(100);
    assert_level(write_for(40));
}
