//! Tests of hinted handoff and repair when hints are outdated or unreadable, or when tables have corrupt blocks.

mod pace;
mod passes;
mod records;

use super::replication::{read_local, wait_for_peer_state, write};
use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::test_size::seeds;

const KEYS: usize = 300;

/// Flips a bit near the start of each shard's largest table under the directory `below` of a node.
pub(super) fn damage_tables(cluster: &TestCluster, node: u16, below: &str) {
    let disk = cluster.world.disk(ip_of(node));
    let mut tables = disk.files();
    tables.retain(|(path, _)| path.starts_with(below) && path.to_string_lossy().contains("/sst/"));
    tables.sort_by_key(|(_, bytes)| *bytes);
    for shard in 0..cluster.setup(node).shards.get() {
        let shard_dir = format!("/{shard:04}/");
        let is_in_shard = |table: &&(PathBuf, u64)| table.0.to_string_lossy().contains(&shard_dir);
        let (path, _) = tables.iter().rev().find(is_in_shard).expect("a table");
        assert!(disk.flip(path, 100, 1), "{}", cluster.seed());
    }
}

/// Flips a bit near the start of each table that begins with this key.
fn damage_table_of(cluster: &TestCluster, node: u16, key: &str) {
    let disk = cluster.world.disk(ip_of(node));
    let begins = |path: &PathBuf| {
        let bytes = disk.read_durable(path).unwrap_or_default();
        let start = &bytes[..bytes.len().min(100)];
        start.windows(key.len()).any(|found| found == key.as_bytes())
    };
    let mut tables: Vec<PathBuf> = disk.files().into_iter().map(|(path, _)| path).collect();
    tables.retain(|path| path.to_string_lossy().contains("/sst/") && begins(path));
    assert!(!tables.is_empty(), "{}", cluster.seed());
    for path in &tables {
        assert!(disk.flip(path, 100, 1), "{}", cluster.seed());
    }
}

/// B misses a write, for which a hint is stored, and then a deletion, which only marks the slice dirty. By the time
/// that B is accepted with its new disk, the tombstone has been purged everywhere.
#[test]
#[ignore = "long run"]
fn an_old_hint_resurrects_no_deleted_key() {
    for seed in seeds(3) {
        let mut cluster = TestCluster::new(seed);
        cluster.on_disk = true;
        let cluster = cluster.started();
        cluster.world.kill(ip_of(B));
        wait_for_peer_state(&cluster, A, B, "down");
        write(&cluster, A, ("gone", Some("v")), 2);
        assert_eq!(cluster.metric(A, "hints_kept"), 1, "SEED={seed}");
        cluster.wipe(B, 201);
        cluster.boot(B);
        wait_for_peer_state(&cluster, A, B, "mismatch");
        write(&cluster, A, ("gone", None), 2);
        // Advance the clocks by two hours, twice `GC_GRACE`. The following writes cause compactions that purge the
        // tombstone.
        for node in [A, B, C] {
            cluster.world.set_skew_ms(ip_of(node), 7_200_000);
        }
        cluster.world.run_for(SETTLE_TIME);
        fill(&cluster, A, "w=2", 1200);
        cluster.world.run_for(SETTLE_TIME);
        cluster.replace_in_place(A, B);
        cluster.wait_for_health(B, "\"status\":\"ok\"");
        cluster.world.run_for(3 * SETTLE_TIME);
        assert_eq!(cluster.metric(A, "hint_bytes"), 0, "SEED={seed}");
        for node in [A, B, C] {
            assert_eq!(read_local(&cluster, node, "gone"), "404 Not Found\n", "SEED={seed}");
        }
        let before = cluster.metric(A, "dirty_slices");
        assert_eq!(before, 0, "SEED={seed}");
        cluster.world.kill(ip_of(A));
        cluster.world.kill(ip_of(C));
        cluster.wait_for_health(B, "\"status\":\"degraded\"");
        assert!(read_local(&cluster, B, "k7").starts_with("200 v"), "SEED={seed}");
    }
}

/// If N is less than the number of members, a node may coordinate writes of which it is not a replica. Its hints are
/// then its only record of them.
#[test]
#[ignore = "long run"]
fn a_non_replica_keeps_hints_however_long_a_member_is_down() {
    let mut cluster = TestCluster::new(1);
    cluster.replication_factor = 2;
    let cluster = cluster.started();
    for node in [B, C] {
        cluster.world.kill(ip_of(node));
        wait_for_peer_state(&cluster, A, node, "down");
    }
    cluster.world.run_for(Duration::from_secs(4 * 3600));
    cluster.boot(C);
    wait_for_peer_state(&cluster, A, C, "up");
    for at in 0..60 {
        write(&cluster, A, (&format!("key{at}"), Some("v")), 1);
    }
    cluster.boot(B);
    for node in [A, B, C] {
        cluster.wait_for_health(node, "\"status\":\"ok\"");
    }
    cluster.world.run_for(2 * SETTLE_TIME);
    for node in [A, C] {
        cluster.world.kill(ip_of(node));
        wait_for_peer_state(&cluster, B, node, "down");
    }
    let got: Vec<String> = (0..60).map(|at| read_local(&cluster, B, &format!("key{at}"))).collect();
    let found = got.iter().filter(|got| *got == "200 v").count();
    let missing = got.iter().filter(|got| got.starts_with("404 ")).count();
    assert!(found > 20 && missing == 0, "{found} {missing}: {got:#?}");
}

/// Corrupt hints make A send whole slices to B, and only A is up to do so. It also sends the rows that follow a
/// corrupt block.
#[test]
#[ignore = "long run"]
fn handoff_continues_past_a_corrupt_block() {
    const LONG_KEYS: usize = 60;
    let cluster = TestCluster::new(0);
    cluster.setup(A).shards.set(1);
    cluster.wipe(A, 100);
    let cluster = cluster.started();
    cluster.world.widen_sockets();
    cluster.world.kill(ip_of(B));
    wait_for_peer_state(&cluster, A, B, "down");
    (0..KEYS).for_each(|at| write(&cluster, A, (&format!("key{at:03}"), Some(&"v".repeat(300))), 2));
    // These make A flush its rows and its hints to tables.
    (0..LONG_KEYS).for_each(|at| write(&cluster, A, (&format!("long{at}"), Some(&"v".repeat(100_000))), 2));
    cluster.world.run_for(SETTLE_TIME);
    [C, A].into_iter().for_each(|node| cluster.stop(node));
    // The first table of the hints begins with this key too.
    damage_table_of(&cluster, A, "key000");
    [A, B].into_iter().for_each(|node| cluster.boot(node));
    cluster.world.run_for(5 * SETTLE_TIME);
    let log = cluster.setup(A).log.borrow().join("\n");
    assert!(log.contains("hints cannot be read") && log.contains("damaged at byte"), "{log}");
    cluster.world.kill(ip_of(A));
    cluster.world.run_for(SETTLE_TIME);
    let is_on_b = |at: usize| read_local(&cluster, B, &format!("key{at:03}")).starts_with("200 ");
    assert!(!is_on_b(0) && is_on_b(KEYS - 1));
}

/// If hints are corrupt, their target member is sent all its rows. This holds whether the corruption is detected while
/// serving or at startup, and even if the node crashes right afterwards.
#[test]
#[ignore = "long run"]
fn corrupt_hints_are_replaced_by_sending_entire_slices() {
    const KEYS: usize = 60;
    let value = "v".repeat(100_000);
    for seed in seeds(8) {
        let cluster = TestCluster::new(seed);
        cluster.setup(A).shards.set(1);
        cluster.wipe(A, 100);
        let cluster = cluster.started();
        cluster.world.widen_sockets();
        cluster.world.kill(ip_of(B));
        wait_for_peer_state(&cluster, A, B, "down");
        // Write enough hints to cause a flush to a table.
        for at in 0..KEYS {
            write(&cluster, A, (&format!("key{at}"), Some(&value)), 2);
        }
        cluster.world.run_for(SETTLE_TIME);
        let restarts = seed % 2 == 0;
        if restarts {
            cluster.stop(A);
        }
        damage_tables(&cluster, A, "/data/hints");
        if restarts {
            cluster.boot(A);
        }
        cluster.boot(B);
        let log_text = "hints cannot be read";
        for _ in 0..10_000 {
            if cluster.logged(A, log_text) {
                break;
            }
            cluster.world.run_for(Duration::from_millis(1));
        }
        assert!(cluster.logged(A, log_text), "SEED={seed}");
        if seed % 4 > 1 {
            cluster.world.run_for(Duration::from_millis(2 * seed));
            cluster.world.crash(ip_of(A));
            cluster.boot(A);
        }
        for node in [A, B, C] {
            cluster.wait_for_health(node, "\"status\":\"ok\"");
        }
        let waiting = || cluster.metric(A, "hint_bytes") + cluster.metric(A, "dirty_slices");
        for _ in 0..60 {
            if waiting() == 0 {
                break;
            }
            cluster.world.run_for(SETTLE_TIME);
        }
        assert_eq!(waiting(), 0, "SEED={seed}");
        for node in [A, C] {
            cluster.world.kill(ip_of(node));
            wait_for_peer_state(&cluster, B, node, "down");
        }
        for at in 0..KEYS {
            let got = read_local(&cluster, B, &format!("key{at}"));
            assert!(got.starts_with("200 v"), "SEED={seed} key{at}: {got:.40}");
        }
    }
}

/// An anti-entropy pass that omits one of the replicas counts as incomplete.
#[test]
fn an_anti_entropy_pass_without_a_member_counts_as_incomplete() {
    let mut cluster = TestCluster::new(1);
    cluster.repair_every = Some(Duration::from_secs(5));
    let cluster = cluster.started();
    cluster.world.run_for(SETTLE_TIME);
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(&cluster, A, C, "down");
    cluster.world.run_for(SETTLE_TIME);
    let passes = || ["repair_passes", "repair_passes_cut"].map(|name| cluster.metric(A, name));
    let before = passes();
    cluster.world.run_for(SETTLE_TIME);
    let after = passes();
    assert!(before[0] > 0, "{before:?}");
    assert!(after[0] == before[0] && after[1] > before[1], "{before:?} {after:?}");
}

/// A flipped bit in a table loses nothing permanently. The other replicas send the block's rows, including tombstones.
#[test]
#[ignore = "long run"]
fn rows_of_a_corrupt_block_are_restored_from_other_replicas() {
    for seed in seeds(4) {
        let cluster = corrupted_and_repaired(seed);
        assert_eq!(cluster.metric(A, "gaps"), 0, "SEED={seed}");
        assert!(cluster.metric(A, "rows_refilled") > 0, "SEED={seed}");
        assert_eq!(misread(&cluster), 0, "SEED={seed}");
    }
}

/// With R = 2, the other replicas take over from the corrupt one, and no row is missing.
#[test]
#[ignore = "long run"]
fn a_scan_reads_corrupt_ranges_from_other_replicas() {
    for seed in seeds(4) {
        let mut cluster = TestCluster::new(seed);
        cluster.on_disk = true;
        let cluster = cluster.started();
        for at in 0..KEYS {
            let value = "v".repeat(300);
            write(&cluster, A, (&format!("key{at:03}"), Some(&value)), 3);
        }
        cluster.stop(A);
        damage_tables(&cluster, A, "/data/shards");
        cluster.boot(A);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        let scan = cluster.request(A, &get("/scan?r=2"));
        let rows = scan.matches("\"key").count();
        assert!(scan.starts_with("200 {"), "SEED={seed}: {scan}");
        assert_eq!(rows, KEYS, "SEED={seed}");
        cluster.world.run_for(SETTLE_TIME);
        let rows_refilled = cluster.metric(A, "rows_refilled");
        assert!(rows_refilled > 0, "SEED={seed}: the scan has met no damage");
    }
}

#[test]
#[ignore = "long run"]
fn injected_bug_of_closing_a_gap_too_early_is_detected() {
    bugs::inject(Some(Bug::GapClosedEarly));
    let detected = (0..4).any(|seed| misread(&corrupted_and_repaired(seed)) > 0);
    bugs::inject(None);
    assert!(detected);
}

/// Corrupts tables of A, while each of the other two nodes has missed some of the writes, and lets A repair them.
/// Returns the cluster with only A running.
fn corrupted_and_repaired(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    cluster.on_disk = true;
    let cluster = cluster.started();
    for (absent, keys) in [(C, 0..KEYS / 2), (B, KEYS / 2..KEYS)] {
        cluster.stop(absent);
        for at in keys {
            let value = (!at.is_multiple_of(7)).then(|| "v".repeat(300));
            write(&cluster, A, (&format!("key{at:03}"), value.as_deref()), 2);
        }
        cluster.stop(A);
        cluster.lose_hints(A);
        cluster.boot(A);
        cluster.boot(absent);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
    }
    damage_tables(&cluster, A, "/data/shards");
    cluster.stop(A);
    cluster.boot(A);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    // Scans detect the corruption and, unlike gets, do not repair other replicas.
    for _ in 0..4 {
        cluster.request(A, &get("/scan?r=1"));
        cluster.world.run_for(SETTLE_TIME);
    }
    cluster.stop(B);
    cluster.stop(C);
    cluster
}

/// Returns the number of keys that A, running alone, reads wrongly or cannot read.
fn misread(cluster: &TestCluster) -> usize {
    let is_wrong = |at: &usize| {
        let got = cluster.request(A, &get(&format!("/get?r=1&key=key{at:03}")));
        let expected = if at.is_multiple_of(7) { "404 " } else { "200 " };
        !got.starts_with(expected)
    };
    (0..KEYS).filter(is_wrong).count()
}

#[test]
#[ignore = "long run"]
fn a_damaged_backup_makes_its_node_repair_blocks_that_nobody_reads() {
    let mut cluster = TestCluster::new(1);
    cluster.on_disk = true;
    let cluster = cluster.started();
    fill(&cluster, A, "w=3", KEYS);
    // A compaction that is still due would find the damage by itself.
    cluster.expect(A, "POST /compact", "", "20");
    cluster.world.run_for(SETTLE_TIME);
    damage_tables(&cluster, A, "/data/shards");
    for (state, replaced) in [("failed", 0), ("damaged", usize::from(SHARDS))] {
        cluster.expect(A, &format!("POST /backup/download?name=download-1&state={state}"), "", "200");
        cluster.world.run_for(SETTLE_TIME);
        let files = cluster.world.disk(ip_of(A)).files();
        assert_eq!(files.iter().filter(|(path, _)| path.to_string_lossy().ends_with(".damaged")).count(), replaced);
    }
    assert_eq!(cluster.metric(A, "gaps"), 0);
}
