//! Tests of what the replicas of a key hold after outages, hints, repairs, batches and unusual keys. They include a
//! short scenario for each bug of the program that kvstore replaces (docs/internals/original-bugs.md).

use std::cell::RefCell;

use super::repair::damage_tables;
use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::test_size::seeds;
use crate::http::client::put_query_value;
use crate::node::tests::boot::{start, until_announced};

const ALL: [u16; NODES as usize] = [A, B, C];

/// Runs a scenario twice. It must pass normally, and fail when `bug` is injected.
pub(super) fn assert_broken_only_by(bug: Bug, scenario: impl Fn() -> bool) {
    assert!(scenario());
    bugs::inject(Some(bug));
    let passed = scenario();
    bugs::inject(None);
    assert!(!passed, "the scenario passes with {bug:?} too");
}

fn target(path: &str, key: &str, level: &str) -> String {
    let mut target = format!("{path}?{level}&key=");
    put_query_value(&mut target, key.as_bytes());
    target
}

/// Writes a key, or deletes it if there is no value, with W = `write_quorum`.
pub(super) fn write(cluster: &TestCluster, node: u16, (key, value): (&str, Option<&str>), write_quorum: u8) {
    let request = match value {
        Some(value) => {
            let body = serde_json::json!({ "key": key, "value": value }).to_string();
            post(&format!("/put?w={write_quorum}"), &body)
        }
        None => post(&target("/delete", key, &format!("w={write_quorum}")), ""),
    };
    let response = cluster.request(node, &request);
    assert!(response.starts_with("200 "), "{}: {response}", cluster.seed());
}

/// Reads a key with R=1, which uses the node's local replica if it has one.
pub(super) fn read_local(cluster: &TestCluster, node: u16, key: &str) -> String {
    cluster.request(node, &get(&target("/get", key, "r=1")))
}

/// Waits until the `/health` of `node` reports the peer `other` in this state.
pub(super) fn wait_for_peer_state(cluster: &TestCluster, node: u16, other: u16, state: &str) {
    let name = NAMES[usize::from(other)];
    cluster.wait_for_health(node, &format!("{{\"name\":\"{name}\",\"state\":\"{state}\"}}"));
}

/// Two nodes miss a write and a deletion, come back, and store newer values. The node that holds their hints then comes
/// back too, and delivers the outdated hints.
#[test]
#[ignore = "long run"]
fn late_hints_do_not_overwrite_newer_values() {
    for seed in seeds(3) {
        assert_broken_only_by(Bug::HintGetsNewVersion, || {
            let cluster = TestCluster::running(seed);
            for key in ["put", "deleted"] {
                write(&cluster, A, (key, Some("first")), 3);
            }
            for node in [B, C] {
                cluster.world.kill(ip_of(node));
                wait_for_peer_state(&cluster, A, node, "down");
            }
            write(&cluster, A, ("put", Some("old")), 1);
            write(&cluster, A, ("deleted", None), 1);
            cluster.world.run_for(SETTLE_TIME);
            cluster.world.kill(ip_of(A));
            for node in [B, C] {
                cluster.boot(node);
            }
            wait_for_peer_state(&cluster, B, C, "up");
            for key in ["put", "deleted"] {
                write(&cluster, B, (key, Some("new")), 2);
            }
            cluster.boot(A);
            cluster.world.run_for(SETTLE_TIME);
            assert!(cluster.metric(A, "hints_replayed") >= 4, "SEED={seed}");
            let replica_values = ALL.map(|node| ["put", "deleted"].map(|key| read_local(&cluster, node, key)));
            replica_values.as_flattened().iter().all(|value_read| value_read == "200 new")
        });
    }
}

/// All replicas store a write with the same version, so a read of all of them finds nothing to repair.
#[test]
#[ignore = "long run"]
fn all_replicas_store_a_write_with_the_same_version() {
    for seed in seeds(3) {
        assert_broken_only_by(Bug::ReplicaAssignsVersion, || {
            let cluster = TestCluster::running(seed);
            write(&cluster, A, ("put", Some("v")), 3);
            write(&cluster, B, ("deleted", None), 3);
            cluster.world.run_for(SETTLE_TIME);
            let syncs = || ALL.map(|node| cluster.metric(node, "wal_syncs"));
            let before = syncs();
            for node in ALL {
                let all = |key| cluster.request(node, &get(&target("/get", key, "r=3")));
                assert_eq!(all("put"), "200 v", "SEED={seed}");
                assert_eq!(all("deleted"), "404 Not Found\n", "SEED={seed}");
            }
            cluster.world.run_for(SETTLE_TIME);
            syncs() == before
        });
    }
}

/// A replica that has missed a deletion and an overwrite takes part in a scan. The deleted key must stay deleted, and
/// the newer value must win although its bytes sort lower. A replica that is down must not count as an empty one.
#[test]
fn scans_return_the_newest_row_of_their_replicas_or_fail() {
    for seed in seeds(3) {
        assert_broken_only_by(Bug::TombstonesOmitted, || {
            let cluster = TestCluster::running(seed);
            for key in ["changed", "deleted"] {
                write(&cluster, A, (key, Some("zzz")), 3);
            }
            cluster.world.kill(ip_of(C));
            wait_for_peer_state(&cluster, A, C, "down");
            write(&cluster, A, ("changed", Some("aaa")), 2);
            write(&cluster, A, ("deleted", None), 2);
            // The hints for C are unavailable while A is down.
            cluster.world.kill(ip_of(A));
            cluster.boot(C);
            wait_for_peer_state(&cluster, B, C, "up");
            wait_for_peer_state(&cluster, B, A, "down");
            wait_for_peer_state(&cluster, C, B, "up");
            // A scan repairs C, so the one that would have C's value must come first.
            let scans = [C, B].map(|node| cluster.request(node, &get("/scan?r=2")));
            assert!(cluster.request(B, &get("/scan?r=3")).starts_with("503 "));
            cluster.world.kill(ip_of(C));
            wait_for_peer_state(&cluster, B, C, "down");
            assert!(cluster.request(B, &get("/scan?r=2")).starts_with("503 "));
            let alone = cluster.request(B, &get("/scan?r=1"));
            let expected = "200 {\"changed\":\"aaa\"}\n";
            assert_eq!(alone, expected, "SEED={seed}");
            scans.iter().all(|scan| scan == expected)
        });
    }
}

/// If a batch has the same key several times, the last item wins on every replica, although its value sorts lowest.
#[test]
fn the_last_duplicate_key_of_a_batch_wins_on_all_replicas() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        let items: Vec<String> = (1..=3)
            .rev()
            .flat_map(|value| (0..20).map(move |key| (key, value)))
            .map(|(key, value)| format!("{{\"key\":\"k{key}\",\"value\":\"{value}\"}}"))
            .collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let response = cluster.request(A, &post("/batch?w=3", &body));
        assert_eq!(response, "200 Batch Processed", "SEED={seed}");
        for (node, key) in ALL.into_iter().flat_map(|node| (0..20).map(move |key| (node, key))) {
            let value_read = read_local(&cluster, node, &format!("k{key}"));
            assert_eq!(value_read, "200 1", "SEED={seed} node {node} k{key}");
        }
    }
}

/// The keys contain characters that are special in URLs, forms or file names, and the values resemble markers or
/// metadata.
#[test]
#[ignore = "long run"]
fn keys_and_values_are_opaque_between_nodes() {
    const KEYS: [&str; 12] =
        ["a b", "a+b", "a&b=c", "100%", "%41", "A", "x#y", "k?key=z", "../up/_/:", "\"q\"\\", "é\u{1f600}", " "];
    const VALUES: [&str; 6] = ["__DELETED__", "", "null", "{\"ts\":0}", "\u{fffd}", "\u{0}\u{1}"];
    let cluster = TestCluster::running(1);
    for (at, key) in KEYS.iter().enumerate() {
        let value = VALUES[at % VALUES.len()];
        write(&cluster, ALL[at % 3], (key, Some(value)), 3);
    }
    let syncs = || ALL.map(|node| cluster.metric(node, "wal_syncs"));
    cluster.world.run_for(SETTLE_TIME);
    let before = syncs();
    for (at, key) in KEYS.iter().enumerate() {
        let value = format!("200 {}", VALUES[at % VALUES.len()]);
        for node in ALL {
            assert_eq!(read_local(&cluster, node, key), value, "{key} at node {node}");
            let all = cluster.request(node, &get(&target("/get", key, "r=3")));
            assert_eq!(all, value, "{key} of all at node {node}");
        }
    }
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(syncs(), before, "a replica was asked for another key, and repaired");
    for (at, key) in KEYS.iter().enumerate() {
        write(&cluster, ALL[(at + 1) % 3], (key, None), 3);
        let left = KEYS.iter().filter(|key| read_local(&cluster, A, key).starts_with("200 "));
        assert_eq!(left.count(), KEYS.len() - at - 1, "after {key}");
    }
}

/// Reads of absent keys, scans and deletions use the links that already exist.
#[test]
#[ignore = "long run"]
fn requests_between_nodes_open_no_connections() {
    let cluster = TestCluster::running(2);
    let accepted = || cluster.metric(B, "connections_accepted");
    let mut before = 0;
    for n in 0..110 {
        // The first requests open links to further cores.
        if n == 10 {
            cluster.world.run_for(SETTLE_TIME);
            before = accepted();
        }
        let miss = cluster.request(A, &get(&format!("/get?r=3&key=miss{n}")));
        assert_eq!(miss, "404 Not Found\n");
        assert_eq!(cluster.request(C, &get("/scan?r=3&end=b")), "200 {}\n");
        write(&cluster, A, (&format!("n{n}"), None), 3);
    }
    // The one extra connection is the one that requests this metric.
    assert_eq!(accepted(), before + 1);
}

/// A request waits only for the replicas that its consistency level needs. It waits neither for unresponsive replicas,
/// nor for the failure detector to mark them as down.
#[test]
fn unresponsive_replicas_delay_no_request_that_does_not_need_them() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        write(&cluster, A, ("k", Some("v")), 3);
        let silence = |node| {
            for other in ALL {
                cluster.world.partition(ip_of(node), ip_of(other));
                cluster.world.partition(ip_of(other), ip_of(node));
            }
        };
        let quick = |request: &str, expected: &str| {
            let before = cluster.world.now();
            assert_eq!(cluster.request(A, request), expected, "SEED={seed}");
            let took = cluster.world.now().since(before);
            assert!(took < Duration::from_millis(300), "SEED={seed}: {took:?}");
        };
        silence(B);
        quick(&get("/get?r=2&key=k"), "200 v");
        quick(&get("/get?r=2&key=miss"), "404 Not Found\n");
        quick(&put_with("w=2", "k2", "v"), "200 OK");
        silence(C);
        for n in 0..20 {
            quick(&get("/get?r=1&key=k"), "200 v");
            quick(&put(&format!("n{n}"), "v"), "200 OK");
        }
        for node in [B, C] {
            wait_for_peer_state(&cluster, A, node, "down");
        }
        let refused = cluster.request(A, &get("/get?r=2&key=k"));
        assert!(refused.starts_with("503 "), "SEED={seed}: {refused}");
    }
}

/// The coordinator's own WAL rejects a write that the other replicas accept. The coordinator then gets a hint like any
/// other replica.
#[test]
#[ignore = "long run"]
fn a_coordinator_whose_own_disk_refuses_a_write_gets_it_later() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        // These writes allocate space for A's hint log before the disk is full.
        cluster.world.kill(ip_of(B));
        wait_for_peer_state(&cluster, A, B, "down");
        for n in 0..20 {
            write(&cluster, A, (&format!("before{n}"), Some("v")), 2);
        }
        cluster.boot(B);
        wait_for_peer_state(&cluster, A, B, "up");
        cluster.world.run_for(SETTLE_TIME);
        let disk = cluster.world.disk(ip_of(A));
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
        let value = "v".repeat(2000);
        let mut keys = Vec::new();
        while cluster.metric(A, "hints_kept") < 25 {
            let key = format!("k{}", keys.len());
            assert!(keys.len() < 5_000, "SEED={seed}: the disk never refused");
            write(&cluster, A, (&key, Some(&value)), 2);
            keys.push(key);
        }
        assert_eq!(cluster.metric(A, "hints_dropped"), 0, "SEED={seed}");
        cluster.wait_for_health(A, "\"status\":\"disk_full\"");
        let ready = cluster.request(A, &get("/ready"));
        assert!(ready.starts_with("200 "), "it still reads: {ready}");
        disk.heal();
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(cluster.metric(A, "hint_bytes"), 0, "SEED={seed}");
        for node in [B, C] {
            cluster.world.kill(ip_of(node));
        }
        cluster.wait_for_health(A, "\"status\":\"degraded\"");
        for key in &keys {
            let value_read = read_local(&cluster, A, key);
            assert!(value_read == format!("200 {value}"), "SEED={seed} {key}: {value_read:.40}");
        }
    }
}

/// A node has stored or returned a row whose version is ahead of its clock. The next write through that node must still
/// win.
#[test]
fn a_write_wins_over_rows_that_its_coordinator_has_stored_or_returned() {
    for seed in seeds(8) {
        let cluster = TestCluster::running(seed);
        // This skew is small enough for A's clock to follow. The rows arrive over the few links that are open at first,
        // so some must be forwarded to another core.
        cluster.world.set_skew_ms(ip_of(C), 400);
        let keys: Vec<String> = (0..8).map(|key| format!("stored{key}")).collect();
        for key in &keys {
            write(&cluster, C, (key, Some("first")), 3);
        }
        cluster.world.set_skew_ms(ip_of(C), 0);
        for key in &keys {
            write(&cluster, A, (key, Some("second")), 1);
        }
        cluster.world.run_for(SETTLE_TIME);
        for key in &keys {
            assert_eq!(read_local(&cluster, A, key), "200 second", "SEED={seed} {key}");
        }
        // This version is too far ahead for A's clock to follow when it arrives, but no longer when it is read.
        cluster.kill_until_clock_forgotten(B);
        cluster.world.set_skew_ms(ip_of(C), 3_000);
        write(&cluster, C, ("shown", Some("first")), 2);
        cluster.world.set_skew_ms(ip_of(C), 0);
        cluster.world.run_for(Duration::from_millis(2_700));
        assert_eq!(read_local(&cluster, A, "shown"), "200 first", "SEED={seed}");
        write(&cluster, A, ("shown", Some("second")), 2);
        assert_eq!(read_local(&cluster, A, "shown"), "200 second", "SEED={seed}");
    }
}

/// For most reads with R=1, a coordinator that is not a replica contacts one replica instead of all.
#[test]
#[ignore = "long run"]
fn most_reads_with_r_1_contact_one_replica() {
    const KEYS: usize = 200;
    for seed in seeds(2) {
        let mut cluster = TestCluster::new(seed);
        cluster.replication_factor = 2;
        cluster.on_disk = true;
        let cluster = cluster.started();
        fill(&cluster, A, "w=2", KEYS);
        cluster.world.run_for(SETTLE_TIME);
        // Without a block cache, every read of a replica causes the same number of cache misses.
        let misses = || -> u64 { ALL.map(|node| cluster.metric(node, "cache_misses")).iter().sum() };
        let cost = |level: &str| {
            let before = misses();
            for (node, key) in ALL.into_iter().flat_map(|n| (0..KEYS).map(move |k| (n, k))) {
                let got = cluster.request(node, &get(&target("/get", &format!("k{key}"), level)));
                assert!(got.starts_with("200 "), "SEED={seed} k{key}: {got}");
            }
            misses() - before
        };
        let one = cost("r=1");
        let both = cost("r=2");
        assert!(both > 0 && one * 10 < both * 6, "SEED={seed}: {one} {both}");
    }
}

/// With N=1, the keys of a dead member cannot be written. The response must list the items that failed.
#[test]
fn a_partially_failed_batch_lists_the_failed_items() {
    for seed in seeds(4) {
        let mut cluster = TestCluster::new(seed);
        cluster.replication_factor = 1;
        let cluster = cluster.started();
        cluster.stop(C);
        wait_for_peer_state(&cluster, A, C, "down");
        // One key appears twice. Only its last item counts, whether or not it is written.
        let keys: Vec<String> = (0..40).chain([7]).map(|key| format!("k{key}")).collect();
        let items: Vec<String> = keys.iter().map(|key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}")).collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let request = post("/batch", &body);
        let json = request.replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
        let raw_response = cluster.request(A, &json);
        let (status, response) = raw_response.split_once(' ').expect("a status and a body");
        assert_eq!(status, "503", "SEED={seed}: {raw_response}");
        let response: serde_json::Value = serde_json::from_str(response).expect("JSON");
        let failed: Vec<usize> = serde_json::from_value(response["failed_items"].clone())
            .unwrap_or_else(|why| panic!("SEED={seed}: {why}: {response}"));
        let dead = |at: &usize| *at != 7 && read_local(&cluster, A, &keys[*at]).starts_with("503 ");
        let expected: Vec<usize> = (0..keys.len()).filter(dead).collect();
        assert!((5..30).contains(&expected.len()), "SEED={seed}: {expected:?}");
        assert_eq!(failed, expected, "SEED={seed}");
        assert_eq!(response["outcome"], "unknown", "SEED={seed}: some items are stored");
        let plain = cluster.request(A, &request);
        let count = format!("{} of 40 items failed (the others are stored): ", expected.len());
        assert!(plain.contains(&count), "SEED={seed}: {plain}");
    }
}

/// Anti-entropy skips only the unreadable rows, and not everything after them.
#[test]
#[ignore = "long run"]
fn anti_entropy_continues_past_a_corrupt_block() {
    const KEYS: usize = 300;
    for seed in seeds(4) {
        let mut cluster = TestCluster::new(seed);
        cluster.members = 2;
        cluster.replication_factor = 2;
        cluster.on_disk = true;
        cluster.repair_every = Some(Duration::from_secs(5));
        (A..=B).for_each(|node| cluster.boot(node));
        (A..=B).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        cluster.stop(B);
        for at in 0..KEYS {
            let response = cluster.request(A, &put(&format!("key{at:03}"), &"v".repeat(300)));
            assert!(response.starts_with("200 "), "SEED={seed}: {response}");
        }
        cluster.world.run_for(SETTLE_TIME);
        cluster.stop(A);
        cluster.lose_hints(A);
        damage_tables(&cluster, A, "/data/shards");
        (A..=B).for_each(|node| cluster.boot(node));
        cluster.world.run_for(10 * SETTLE_TIME);
        let found = |at: &usize| {
            let got = cluster.request(B, &get(&format!("/get?r=1&key=key{at:03}")));
            got.starts_with("200 ")
        };
        let found = (0..KEYS).filter(found).count();
        assert!((KEYS * 3 / 4..KEYS).contains(&found), "SEED={seed}: {found}");
        assert!(cluster.metric(A, "repair_passes_cut") > 0, "SEED={seed}");
    }
}

/// With a full log queue and a slow disk, every write that a node acknowledges must be readable through that node. The
/// manual exempts a write that outlasts the timeout, so the timeout is too long here for any write to be exempt.
#[test]
fn writes_acknowledged_by_a_busy_coordinator_are_readable_through_it() {
    let mut cluster = TestCluster::new(0);
    cluster.adjust = Box::new(|config| config.cluster.as_mut().unwrap().timeout = Duration::from_secs(600));
    let cluster = cluster.started();
    // The log queues keep the size that the memory for requests had at the start.
    cluster.stop(A);
    let cores = cluster.world.boot(ip_of(A), 1);
    let pool = cores[0].memory_pool().clone();
    pool.resize(100_000);
    let setup = cluster.setup(A);
    until_announced(&cluster.world, &start(cores, || cluster.config(A), &setup.log, &setup.core_results));
    pool.resize(1 << 30);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    let value = "v".repeat(30_000);
    let disk = cluster.world.disk(ip_of(A));
    disk.slow_down(Duration::from_millis(100));
    let results = Rc::new(RefCell::new(Vec::new()));
    for n in 0..20 {
        let rt = cluster.client.clone();
        let results = Rc::clone(&results);
        let request = put(&format!("k{n}"), &value);
        cluster.client.spawn(async move {
            let mut client = Client::connect(&rt, address(A), n);
            let written = client.request(&request).await;
            let read = client.request(&get(&format!("/get?r=1&key=k{n}"))).await;
            results.borrow_mut().push((written, read.len()));
        });
    }
    while results.borrow().len() < 20 {
        cluster.world.run_for(Duration::from_millis(10));
    }
    let results = results.take();
    let refused = results.iter().filter(|(written, ..)| written.starts_with("503 ")).count();
    assert!((1..results.len()).contains(&refused), "{results:?}");
    for (written, read) in results {
        assert!(written.starts_with("503 ") || read == 4 + value.len(), "{written}, then {read} bytes");
    }
}

/// The requests to a hung member, and later its hints, take memory from the cache but not from the clients.
#[test]
fn what_is_held_for_a_hung_member_counts_towards_the_memory_limit() {
    let mut cluster = TestCluster::new(0);
    cluster.adjust = Box::new(|config| config.cluster.as_mut().unwrap().timeout = Duration::from_secs(5));
    let cluster = cluster.started();
    cluster.world.widen_sockets();
    cluster.stop(A);
    let cores = cluster.world.boot(ip_of(A), 1);
    let pool = cores[0].memory_pool().clone();
    pool.resize(4 << 20);
    let setup = cluster.setup(A);
    until_announced(&cluster.world, &start(cores, || cluster.config(A), &setup.log, &setup.core_results));
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    cluster.world.pause(ip_of(C));
    for key in 0..18 {
        assert_eq!(cluster.request(A, &put(&format!("k{key}"), &"v".repeat(100_000))), "200 OK");
    }
    let overhead = || pool.in_transit() - 2 * pool.held();
    assert_eq!(cluster.metric(A, "hints_kept"), 0);
    assert!(pool.held() < 3 << 19 && overhead() > 3 << 19, "{} and {}", pool.held(), overhead());
    // The writes have timed out by then, and their hints are not flushed yet.
    cluster.world.run_for(Duration::from_secs(10));
    let hint_bytes = cluster.metric(A, "hint_bytes");
    assert!(hint_bytes > 1 << 19 && pool.held() < 1 << 19, "{hint_bytes} and {}", pool.held());
    assert!(overhead() > hint_bytes / 2, "{} for {hint_bytes}", overhead());
}

/// Many concurrent scans read rows from disk. Only some of their pages are read at a time, and no scan starves.
#[test]
#[ignore = "long run"]
fn concurrent_scans_that_wait_for_the_disk_do_not_starve() {
    let mut cluster = TestCluster::new(1);
    cluster.on_disk = true;
    let cluster = cluster.started();
    fill(&cluster, A, "w=3", 400);
    let results = Rc::new(RefCell::new(Vec::new()));
    for seed in 0..60 {
        let rt = cluster.client.clone();
        let results = Rc::clone(&results);
        cluster.client.spawn(async move {
            let mut client = Client::connect(&rt, address(A), seed);
            let page = client.request(&get("/scan?limit=400")).await;
            results.borrow_mut().push(page.matches("\"vv").count());
        });
    }
    for _ in 0..600 {
        cluster.world.run_for(Duration::from_millis(100));
    }
    assert_eq!(results.take(), [400; 60]);
}
