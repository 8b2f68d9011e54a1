//! Tests of scans, anti-entropy and repair when values are in blob files.

use super::replication::{read_local, wait_for_peer_state, write};
use super::*;

const KEYS: usize = 12;

/// Returns the value of key `n`. Most are in blob files, and two of the longest exceed a page of anti-entropy.
fn value(n: usize) -> String {
    format!("{n:04}").repeat([1200, 0, 40_000, 1][n % 4])
}

/// Starts a cluster that flushes every large value at once, and compares its replicas every few seconds.
fn start() -> TestCluster {
    let mut cluster = TestCluster::new(0);
    cluster.on_disk = true;
    cluster.repair_every = Some(Duration::from_secs(5));
    cluster.started()
}

fn write_all(cluster: &TestCluster, write_quorum: u8) {
    for n in 0..KEYS {
        write(cluster, A, (&format!("k{n}"), Some(&value(n))), write_quorum);
    }
    cluster.world.run_for(SETTLE_TIME);
}

fn last_blob_file(cluster: &TestCluster, node: u16) -> PathBuf {
    let mut files = cluster.world.disk(ip_of(node)).files().into_iter().map(|(path, _)| path);
    files.rfind(|path| path.extension() == Some("blob".as_ref())).expect("a blob file")
}

/// Asserts that the node has every value, by reading them while the other nodes are down.
fn assert_has_all(cluster: &TestCluster, node: u16) {
    for other in [A, B, C].into_iter().filter(|other| *other != node) {
        cluster.world.kill(ip_of(other));
    }
    for n in 0..KEYS {
        let found = read_local(cluster, node, &format!("k{n}"));
        assert!(found == format!("200 {}", value(n)), "k{n}: {found:.40}");
    }
}

#[test]
#[ignore = "long run"]
fn anti_entropy_sends_whole_large_values_and_reads_none_once_replicas_agree() {
    let cluster = start();
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(&cluster, A, C, "down");
    write_all(&cluster, 2);
    cluster.stop(A);
    cluster.lose_hints(A);
    cluster.boot(A);
    cluster.boot(C);
    cluster.world.run_for(3 * SETTLE_TIME);
    let passes = cluster.metric(A, "repair_passes");
    for node in [A, B, C] {
        assert!(cluster.metric(node, "blob_bytes") > 3 * 160_000);
        cluster.world.disk(ip_of(node)).rot_reads(".blob", 1);
    }
    cluster.world.run_for(SETTLE_TIME);
    assert!(cluster.metric(A, "repair_passes") > passes);
    for node in [A, B, C] {
        assert_eq!(cluster.world.disk(ip_of(node)).rotten_reads(), 0);
        cluster.world.disk(ip_of(node)).end_rot();
    }
    assert_has_all(&cluster, C);
}

#[test]
fn scans_for_keys_or_a_count_read_no_blob_file_on_any_replica() {
    let cluster = start();
    write_all(&cluster, 3);
    let disks = [A, B, C].map(|node| cluster.world.disk(ip_of(node)));
    for disk in &disks {
        disk.rot_reads(".blob", 1);
    }
    for options in ["r=1", "r=3", "r=3&reverse=true&limit=100"] {
        let keys = cluster.request(A, &get(&format!("/scan?keys=true&{options}")));
        assert_eq!(keys.matches("\"k").count(), KEYS, "{options}: {keys}");
    }
    for options in ["r=1", "r=3"] {
        let count = cluster.request(A, &get(&format!("/scan?count=true&{options}")));
        assert!(count.starts_with("200 ") && count.contains(&KEYS.to_string()), "{count}");
    }
    assert!(disks.iter().all(|disk| disk.rotten_reads() == 0));
}

#[test]
#[ignore = "long run"]
fn a_majority_read_takes_a_large_value_from_one_replica() {
    let cluster = start();
    write_all(&cluster, 3);
    // The first request for a core opens the link to it, and goes through another.
    for n in 0..KEYS {
        cluster.request(A, &get(&format!("/kv/k{n}?r=3")));
    }
    cluster.world.run_for(SETTLE_TIME);
    let peer_disks = [B, C].map(|node| cluster.world.disk(ip_of(node)));
    for disk in &peer_disks {
        disk.rot_reads(".blob", 1);
    }
    for n in 0..KEYS {
        for replicas in [2, 3] {
            let found = cluster.request(A, &get(&format!("/kv/k{n}?r={replicas}")));
            assert!(found == format!("200 {}", value(n)), "k{n}: {found:.40}");
        }
    }
    assert_eq!(cluster.request(A, &get("/scan?r=3")), cluster.request(A, &get("/scan?r=1")));
    assert!(peer_disks.iter().all(|disk| disk.rotten_reads() == 0));
}

#[test]
#[ignore = "long run"]
fn a_large_value_with_a_flipped_bit_is_restored_from_other_replicas() {
    let cluster = start();
    write_all(&cluster, 3);
    assert!(cluster.world.disk(ip_of(B)).flip(&last_blob_file(&cluster, B), 100, 1));
    for n in 0..KEYS {
        let found = read_local(&cluster, B, &format!("k{n}"));
        assert!(found == format!("200 {}", value(n)), "k{n}: {found:.40}");
    }
    cluster.world.run_for(2 * SETTLE_TIME);
    assert!(cluster.logged(B, "1 of ") && cluster.logged(B, ".blob.damaged"));
    assert_eq!(cluster.metric(B, "gaps"), 0);
    assert_has_all(&cluster, B);
}

#[test]
#[ignore = "long run"]
fn large_values_that_the_disk_refuses_to_read_are_restored_from_other_replicas() {
    let cluster = start();
    write_all(&cluster, 3);
    cluster.world.disk(ip_of(B)).refuse_reads(&last_blob_file(&cluster, B));
    for n in 0..KEYS {
        read_local(&cluster, B, &format!("k{n}"));
    }
    cluster.world.run_for(Duration::from_secs(300));
    assert!(cluster.logged(B, ".blob.damaged"));
    assert_eq!(cluster.metric(B, "gaps"), 0);
    assert_has_all(&cluster, B);
}

#[test]
fn sizes_exclude_metadata_and_dead_rows_and_come_from_no_blob_file() {
    let cluster = start();
    let long = value(0);
    for (key, options, value) in [
        ("a", "", &*long),
        ("b", "&ttl=1h&if=absent", &long),
        ("c", "&ttl=1h", "four"),
        ("d", "", ""),
        ("deleted", "", &long),
        ("expired", "&ttl=100ms", &long),
    ] {
        let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        assert_eq!(cluster.request(A, &post(&format!("/put?w=3{options}"), &body)), "200 OK");
    }
    let deletion = cluster.request(A, &post("/delete?key=deleted&if=present", ""));
    assert_eq!(deletion, "200 Deleted");
    cluster.world.run_for(Duration::from_secs(1));
    let disks = [A, B, C].map(|node| {
        assert!(cluster.metric(node, "blob_bytes") >= 2 * 4800);
        let disk = cluster.world.disk(ip_of(node));
        disk.rot_reads(".blob", 1);
        disk
    });
    for options in ["r=1", "r=3", "r=3&reverse=true&limit=100"] {
        let lines = cluster.request(A, &get(&format!("/scan?sizes&format=ndjson&{options}")));
        for part in [
            r#"{"key":"a","bytes":4800,"version":"#,
            r#"{"key":"b","bytes":4800,"ends":"#,
            r#"{"key":"c","bytes":4,"ends":"#,
            r#"{"key":"d","bytes":0,"version":"#,
            r#"{"end":true,"rows":4}"#,
        ] {
            assert!(lines.contains(part), "{options}: {lines}");
        }
    }
    assert!(disks.iter().all(|disk| disk.rotten_reads() == 0));
}

#[test]
#[ignore = "long run"]
fn large_values_that_the_disk_refuses_to_read_are_kept_while_they_get_their_first_copies() {
    let cluster = TestCluster { on_disk: true, replication_factor: 1, ..TestCluster::new(0) }.started();
    write_all(&cluster, 1);
    let disk = cluster.world.disk(ip_of(B));
    disk.refuse_reads(&last_blob_file(&cluster, B));
    cluster.request_change(A, r#"{"set":{"n":3}}"#);
    cluster.world.run_for(Duration::from_secs(300));
    assert!(cluster.logged(B, "no other replica has these rows") && !cluster.logged(B, ".blob.damaged"));
    cluster.wait_for_health(B, "\"status\":\"damaged\"");
    disk.heal();
    cluster.world.run_for(Duration::from_secs(120));
    assert_has_all(&cluster, C);
}
