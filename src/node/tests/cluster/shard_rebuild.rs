//! Tests of members with a corrupt shard. The other replicas serve its keys and, if they are intact themselves, rebuild
//! it.

use super::replication::{read_local, wait_for_peer_state, write};
use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::partitioner::Partitioner;

const KEYS: usize = 60;
/// The shard that the tests corrupt.
const SHARD: u16 = 1;

fn key(at: usize) -> String {
    format!("key{at:03}")
}

fn is_in_shard(key: &str) -> bool {
    Partitioner::UNGROUPED.hash(key.as_bytes()).shard(SHARDS) == SHARD
}

/// Returns the paths and lengths of the shard's files whose paths contain `part`.
fn files(cluster: &TestCluster, node: u16, part: &str) -> Vec<(PathBuf, u64)> {
    let mut files = cluster.world.disk(ip_of(node)).files();
    let dir = format!("/data/shards/{SHARD:04}/");
    files.retain(|(path, _)| {
        let path = path.to_string_lossy();
        path.starts_with(&dir) && path.contains(part)
    });
    files
}

/// Flips a bit in files that the shard needs in order to open. The node must have been shut down cleanly.
fn damage(cluster: &TestCluster, node: u16, part: &str) {
    let disk = cluster.world.disk(ip_of(node));
    let files = files(cluster, node, part);
    assert!(!files.is_empty(), "{}: no {part}", cluster.seed());
    for (path, bytes) in files {
        // Corrupt the last byte of a table's footer, the name in `CURRENT`, or the first group after a log header.
        let at = match part {
            ".sst" => bytes - 1,
            "CURRENT" => 3,
            _ => 4096 + 40,
        };
        assert!(disk.flip(&path, at, 1), "{}: {path:?}", cluster.seed());
    }
}

/// Returns a cluster of three nodes with data, in which A is stopped.
fn filled(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    cluster.on_disk = true;
    cluster.quorum = 2;
    let cluster = cluster.started();
    let value = "v".repeat(300);
    for at in 0..KEYS {
        write(&cluster, A, (&key(at), Some(&value)), 3);
    }
    cluster.stop(A);
    cluster
}

/// Whichever file is corrupt, the member starts, clients always get correct responses from it, and it eventually has
/// all rows again.
#[test]
#[ignore = "long run"]
fn a_shard_that_does_not_open_is_rebuilt_from_other_replicas() {
    for (seed, part) in (0..).zip(["MANIFEST", ".wal", ".sst", "CURRENT"]) {
        let cluster = filled(seed);
        damage(&cluster, A, part);
        cluster.boot(A);
        assert!(cluster.logged(A, "shard 1 is closed and"), "{part}");
        cluster.wait_for_health(A, "\"status\":\"degraded\"");
        assert_eq!(cluster.metric(A, "shards_closed"), 1, "{part}");
        let reads = || {
            for at in 0..KEYS {
                let got = cluster.request(A, &get(&format!("/get?r=1&key={}", key(at))));
                assert!(got.starts_with("200 "), "{part} {at}: {got}");
                let none = cluster.request(A, &get(&format!("/get?r=1&key=none{at}")));
                assert!(none.starts_with("404 "), "{part} {at}: {none}");
            }
            for node in [A, B] {
                let rows = cluster.request(node, &get("/scan?r=1"));
                assert_eq!(rows.matches("key").count(), KEYS, "{part} {node}: {rows}");
            }
        };
        reads();
        let new = (0..).map(|at| format!("new{at}")).find(|key| is_in_shard(key));
        let new = new.expect("there is one");
        write(&cluster, A, (&new, Some("v")), 2);
        let damaged_dir = format!("/data/shards/{SHARD:04}.damaged/");
        let kept = || {
            let files = cluster.world.disk(ip_of(A)).files().into_iter();
            files.filter(|(path, _)| path.starts_with(&damaged_dir)).count()
        };
        while kept() == 0 {
            cluster.world.run_for(Duration::from_millis(10));
        }
        write(&cluster, A, (&new, None), 2);
        reads();
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        assert!(cluster.logged(A, "is kept as shards/0001.damaged"), "{part}");
        assert!(kept() > 3, "{part}");
        for node in [B, C] {
            cluster.world.kill(ip_of(node));
            wait_for_peer_state(&cluster, A, node, "down");
        }
        for at in 0..KEYS {
            let got = read_local(&cluster, A, &key(at));
            assert!(got.starts_with("200 v"), "{part} {at}: {got}");
        }
        assert!(read_local(&cluster, A, &new).starts_with("404 "), "{part}");
    }
}

/// Wrong bytes that change between the attempts point to a cable or the memory, so the shard keeps its rows, which no
/// other replica may have.
#[test]
#[ignore = "long run"]
fn a_shard_whose_table_reads_differently_each_time_is_not_reset() {
    let cluster = filled(1);
    let disk = cluster.world.disk(ip_of(A));
    let (table, bytes) = files(&cluster, A, ".sst").remove(0);
    let flip = |from_end: u64| assert!(disk.flip(&table, bytes - from_end, 1));
    flip(1);
    cluster.boot(A);
    assert!(cluster.logged(A, "shard 1 is closed and"));
    for second in 1..40 {
        cluster.world.run_for(Duration::from_secs(1));
        assert!(!cluster.logged(A, "is kept as"), "after {second} s");
        flip(second);
        flip(second + 1);
    }
    flip(40);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    assert!(cluster.logged(A, "shard 1 is open again"));
    assert!(!cluster.logged(A, "is kept as"));
}

/// One of the replicas that must rebuild the shard has a corrupt block itself, which is detected before or during the
/// rebuild.
#[test]
#[ignore = "long run"]
fn corruption_of_a_second_replica_does_not_block_the_rebuild() {
    for late in [false, true] {
        let cluster = filled(5);
        damage(&cluster, A, "MANIFEST");
        let flip = || {
            let disk = cluster.world.disk(ip_of(B));
            for (table, _) in files(&cluster, B, ".sst") {
                assert!(disk.flip(&table, 100, 1));
            }
        };
        if !late {
            flip();
            cluster.request(B, &get("/scan?r=1"));
        }
        cluster.boot(A);
        while late && !cluster.logged(A, "is kept as") {
            cluster.world.run_for(Duration::from_millis(1));
        }
        if late {
            flip();
        }
        cluster.world.run_for(10 * SETTLE_TIME);
        for node in [A, B] {
            cluster.wait_for_health(node, "\"status\":\"ok\"");
            assert!(cluster.metric(node, "rows_refilled") > 0, "{late} {node}");
        }
        cluster.world.kill(ip_of(C));
        for at in 0..KEYS {
            let got = cluster.request(B, &get(&format!("/get?key={}", key(at))));
            assert!(got.starts_with("200 v"), "{late} {at}: {got}");
        }
    }
}

/// The member with the corrupt block and the member with the new disk each need the other's rows.
#[test]
#[ignore = "long run"]
fn a_corrupt_block_on_one_member_and_a_new_disk_on_another_are_both_repaired() {
    let cluster = filled(5);
    let disk = cluster.world.disk(ip_of(A));
    assert!(disk.flip(&files(&cluster, A, ".sst")[0].0, 100, 1));
    cluster.wipe(B, 201);
    cluster.boot(B);
    cluster.boot(A);
    cluster.replace_in_place(C, B);
    cluster.world.run_for(3 * SETTLE_TIME);
    assert!(cluster.logged(A, "the other replicas have sent what they have"));
    assert_eq!(cluster.stored_epoch(B).next, None);
    let rows = cluster.request(B, &get("/scan?r=3"));
    assert_eq!(rows.matches("key").count(), KEYS, "{rows}");
}

/// Scans avoid a corrupt replica for a while, unless they need it.
#[test]
#[ignore = "long run"]
fn a_scan_of_all_replicas_works_as_soon_as_the_corrupt_one_is_repaired() {
    let cluster = filled(5);
    let disk = cluster.world.disk(ip_of(A));
    assert!(disk.flip(&files(&cluster, A, ".sst")[0].0, 100, 1));
    cluster.boot(A);
    wait_for_peer_state(&cluster, B, A, "up");
    // Repeat the scan, because any core may respond.
    let scans = |node| [node; 6].map(|node| cluster.request(node, &get("/scan?r=3")));
    for refused in scans(A) {
        assert!(refused.starts_with("500 "), "{refused}");
    }
    for refused in scans(B) {
        assert_eq!(refused, "503 too few replicas can be read: 2 of the 3 needed\n");
    }
    cluster.world.run_for(SETTLE_TIME);
    for rows in [A, B].map(scans).concat() {
        assert_eq!(rows.matches("key").count(), KEYS, "{rows}");
    }
}

#[test]
#[ignore = "long run"]
fn scans_avoid_a_corrupt_replica_for_a_while_if_they_can() {
    let cluster = filled(5);
    let disk = cluster.world.disk(ip_of(A));
    assert!(disk.flip(&files(&cluster, A, ".sst")[0].0, 100, 1));
    cluster.boot(A);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    let blocks_read = || {
        let before = cluster.metric(A, "cache_misses");
        // Repeat the scan, because any core may respond.
        for rows in [A; 6].map(|node| cluster.request(node, &get("/scan?r=1"))) {
            assert_eq!(rows.matches("key").count(), KEYS, "{rows}");
        }
        cluster.metric(A, "cache_misses") - before
    };
    assert!(blocks_read() > 0);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(blocks_read(), 0);
    cluster.world.run_for(SETTLE_TIME);
    assert!(blocks_read() > 0);
}

/// Corrupts the same bit on all three nodes. Returns how many of them have reset the shard after a while.
fn reset_count(seed: u64) -> usize {
    let cluster = filled(seed);
    cluster.stop(B);
    cluster.stop(C);
    for node in [A, B, C] {
        damage(&cluster, node, "MANIFEST");
        cluster.launch(node);
    }
    cluster.world.run_for(6 * SETTLE_TIME);
    let damaged_dir = format!("/data/shards/{SHARD:04}.damaged/");
    let is_reset = |node: &u16| {
        let files = cluster.world.disk(ip_of(*node)).files();
        files.iter().any(|(path, _)| path.starts_with(&damaged_dir))
    };
    let count = [A, B, C].iter().filter(|node| is_reset(node)).count();
    for at in (0..KEYS).filter(|_| count == 0) {
        let got = cluster.request(A, &get(&format!("/get?r=1&key={}", key(at))));
        let expected = if is_in_shard(&key(at)) { "503 " } else { "200 " };
        assert!(got.starts_with(expected), "SEED={seed} {at}: {got}");
        let names_manifest = got.contains("shards/0001/MANIFEST-");
        assert_eq!(names_manifest, is_in_shard(&key(at)), "{got}");
    }
    count
}

#[test]
#[ignore = "long run"]
fn no_shard_is_reset_if_all_replicas_are_corrupt() {
    assert_eq!(reset_count(1), 0);
}

#[test]
#[ignore = "long run"]
fn injected_bug_of_a_reset_without_checking_peers_is_detected() {
    bugs::inject(Some(Bug::WipedWithoutIntactReplica));
    let reset_count = reset_count(1);
    bugs::inject(None);
    assert!(reset_count > 0);
}

#[test]
#[ignore = "long run"]
fn range_repair_skips_no_page_that_a_full_disk_has_refused() {
    let cluster = filled(1);
    damage(&cluster, A, "MANIFEST");
    cluster.boot(A);
    while !cluster.logged(A, "shard 1 is open again") {
        cluster.world.run_for(Duration::from_millis(10));
    }
    let disk = cluster.world.disk(ip_of(A));
    disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
    // A shard notices the full disk when it is written to.
    for key in (0..KEYS).map(|at| format!("new{at}")).filter(|key| is_in_shard(key)) {
        write(&cluster, B, (&key, Some(&"v".repeat(300))), 2);
    }
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.metric(A, "rows_refilled"), 0);
    disk.set_capacity(1 << 40);
    cluster.world.run_for(2 * SETTLE_TIME);
    for node in [B, C] {
        cluster.world.kill(ip_of(node));
        wait_for_peer_state(&cluster, A, node, "down");
    }
    for at in 0..KEYS {
        let got = read_local(&cluster, A, &key(at));
        assert!(got.starts_with("200 v"), "{at}: {got}");
    }
}
