//! Tests of what the replicas of a key hold after outages, hints, repairs, batches and unusual keys. They include a
//! short scenario for each bug of the program that kvstore replaces (docs/original-bugs.md).

use std::cell::RefCell;

use super::healing_tests::damage_tables;
use super::*;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::planted::{self, Bug};
use crate::http::client::put_query_value;

const ALL: [u16; NODES as usize] = [A, B, C];

/// Runs a scenario twice. It must pass normally, and fail when `bug` is injected.
fn holds_but_for(bug: Bug, story: impl Fn() -> bool) {
    assert!(story());
    planted::plant(Some(bug));
    let held = story();
    planted::plant(None);
    assert!(!held, "the scenario passes with {bug:?} too");
}

fn target(path: &str, key: &str, level: &str) -> String {
    let mut target = format!("{path}?{level}&key=");
    put_query_value(&mut target, key.as_bytes());
    target
}

/// Writes a key, or deletes it if there is no value, with W = `copies`.
pub(super) fn write(town: &Town, node: u16, (key, value): (&str, Option<&str>), copies: u8) {
    let request = match value {
        Some(value) => {
            let body = serde_json::json!({ "key": key, "value": value }).to_string();
            post(&format!("/put?w={copies}"), &body)
        }
        None => post(&target("/delete", key, &format!("w={copies}")), ""),
    };
    let told = town.ask(node, &request);
    assert!(told.starts_with("200 "), "{}: {told}", town.seed());
}

/// Reads a key with R=1, which uses the node's local replica if it has one.
pub(super) fn own(town: &Town, node: u16, key: &str) -> String {
    town.ask(node, &get(&target("/get", key, "r=1")))
}

/// Waits until the `/health` of `node` reports the peer `other` in this state.
pub(super) fn sees(town: &Town, node: u16, other: u16, state: &str) {
    let name = NAMES[usize::from(other)];
    town.until(
        node,
        &format!("{{\"name\":\"{name}\",\"state\":\"{state}\"}}"),
    );
}

/// Two nodes miss a write and a deletion, come back, and store newer values. The node that holds their hints then comes
/// back too, and delivers the outdated hints.
#[test]
fn late_hints_bring_nothing_old_back() {
    for seed in 0..3 {
        holds_but_for(Bug::HintStamped, || {
            let town = Town::whole(seed);
            for key in ["put", "deleted"] {
                write(&town, A, (key, Some("first")), 3);
            }
            for node in [B, C] {
                town.world.kill(ip_of(node));
                sees(&town, A, node, "down");
            }
            write(&town, A, ("put", Some("old")), 1);
            write(&town, A, ("deleted", None), 1);
            town.world.run_for(SOON);
            town.world.kill(ip_of(A));
            for node in [B, C] {
                town.boot(node);
            }
            sees(&town, B, C, "up");
            for key in ["put", "deleted"] {
                write(&town, B, (key, Some("new")), 2);
            }
            town.boot(A);
            town.world.run_for(SOON);
            assert!(town.metric(A, "hints_replayed") >= 4, "SEED={seed}");
            let copies = ALL.map(|node| ["put", "deleted"].map(|key| own(&town, node, key)));
            copies.as_flattened().iter().all(|copy| copy == "200 new")
        });
    }
}

/// All replicas store a write with the same version, so a read of all of them finds nothing to repair.
#[test]
fn copies_of_one_write_have_one_version() {
    for seed in 0..3 {
        holds_but_for(Bug::ReplicaStamps, || {
            let town = Town::whole(seed);
            write(&town, A, ("put", Some("v")), 3);
            write(&town, B, ("deleted", None), 3);
            town.world.run_for(SOON);
            let syncs = || ALL.map(|node| town.metric(node, "wal_syncs"));
            let before = syncs();
            for node in ALL {
                let all = |key| town.ask(node, &get(&target("/get", key, "r=3")));
                assert_eq!(all("put"), "200 v", "SEED={seed}");
                assert_eq!(all("deleted"), "404 Not Found\n", "SEED={seed}");
            }
            town.world.run_for(SOON);
            syncs() == before
        });
    }
}

/// A replica that has missed a deletion and an overwrite takes part in a scan. The deleted key must stay deleted, and
/// the newer value must win although its bytes sort lower. A replica that is down must not count as an empty one.
#[test]
fn scans_show_the_newest_of_all_copies_or_fail() {
    for seed in 0..3 {
        holds_but_for(Bug::GravesStripped, || {
            let town = Town::whole(seed);
            for key in ["changed", "deleted"] {
                write(&town, A, (key, Some("zzz")), 3);
            }
            town.world.kill(ip_of(C));
            sees(&town, A, C, "down");
            write(&town, A, ("changed", Some("aaa")), 2);
            write(&town, A, ("deleted", None), 2);
            // The hints for C are unavailable while A is down.
            town.world.kill(ip_of(A));
            town.boot(C);
            sees(&town, B, C, "up");
            sees(&town, B, A, "down");
            sees(&town, C, B, "up");
            let scans = [B, C].map(|node| town.ask(node, &get("/scan?r=2")));
            assert!(town.ask(B, &get("/scan?r=3")).starts_with("503 "));
            town.world.kill(ip_of(C));
            sees(&town, B, C, "down");
            assert!(town.ask(B, &get("/scan?r=2")).starts_with("503 "));
            let alone = town.ask(B, &get("/scan?r=1"));
            let wanted = "200 {\"changed\":\"aaa\"}\n";
            assert_eq!(alone, wanted, "SEED={seed}");
            scans.iter().all(|scan| scan == wanted)
        });
    }
}

/// If a batch has the same key several times, the last item wins on every replica, although its value sorts lowest.
#[test]
fn of_equal_keys_in_a_batch_all_replicas_keep_the_last() {
    for seed in 0..4 {
        let town = Town::whole(seed);
        let items: Vec<String> = (1..=3)
            .rev()
            .flat_map(|value| (0..20).map(move |key| (key, value)))
            .map(|(key, value)| format!("{{\"key\":\"k{key}\",\"value\":\"{value}\"}}"))
            .collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let told = town.ask(A, &post("/batch?w=3", &body));
        assert_eq!(told, "200 Batch Processed", "SEED={seed}");
        for (node, key) in ALL
            .into_iter()
            .flat_map(|node| (0..20).map(move |key| (node, key)))
        {
            let copy = own(&town, node, &format!("k{key}"));
            assert_eq!(copy, "200 1", "SEED={seed} node {node} k{key}");
        }
    }
}

/// The keys contain characters that are special in URLs, forms or file names, and the values resemble markers or
/// metadata.
#[test]
fn no_key_and_no_value_means_anything_to_the_nodes() {
    const KEYS: [&str; 12] = [
        "a b",
        "a+b",
        "a&b=c",
        "100%",
        "%41",
        "A",
        "x#y",
        "k?key=z",
        "../up/_/:",
        "\"q\"\\",
        "é\u{1f600}",
        " ",
    ];
    const VALUES: [&str; 6] = [
        "__DELETED__",
        "",
        "null",
        "{\"ts\":0}",
        "\u{fffd}",
        "\u{0}\u{1}",
    ];
    let town = Town::whole(1);
    for (at, key) in KEYS.iter().enumerate() {
        let value = VALUES[at % VALUES.len()];
        write(&town, ALL[at % 3], (key, Some(value)), 3);
    }
    let syncs = || ALL.map(|node| town.metric(node, "wal_syncs"));
    town.world.run_for(SOON);
    let before = syncs();
    for (at, key) in KEYS.iter().enumerate() {
        let value = format!("200 {}", VALUES[at % VALUES.len()]);
        for node in ALL {
            assert_eq!(own(&town, node, key), value, "{key} at node {node}");
            let all = town.ask(node, &get(&target("/get", key, "r=3")));
            assert_eq!(all, value, "{key} of all at node {node}");
        }
    }
    town.world.run_for(SOON);
    assert_eq!(
        syncs(),
        before,
        "a replica was asked for another key, and repaired"
    );
    for (at, key) in KEYS.iter().enumerate() {
        write(&town, ALL[(at + 1) % 3], (key, None), 3);
        let left = KEYS
            .iter()
            .filter(|key| own(&town, A, key).starts_with("200 "));
        assert_eq!(left.count(), KEYS.len() - at - 1, "after {key}");
    }
}

/// Reads of absent keys, scans and deletions use the links that already exist.
#[test]
fn requests_between_nodes_open_no_connections() {
    let town = Town::whole(2);
    let accepted = || town.metric(B, "connections_accepted");
    let mut before = 0;
    for n in 0..110 {
        // The first requests open links to further cores.
        if n == 10 {
            town.world.run_for(SOON);
            before = accepted();
        }
        let miss = town.ask(A, &get(&format!("/get?r=3&key=miss{n}")));
        assert_eq!(miss, "404 Not Found\n");
        assert_eq!(town.ask(C, &get("/scan?r=3&end=b")), "200 {}\n");
        write(&town, A, (&format!("n{n}"), None), 3);
    }
    // The one extra connection is the one that requests this metric.
    assert_eq!(accepted(), before + 1);
}

/// A request waits only for the replicas that its consistency level needs. It waits neither for unresponsive replicas,
/// nor for the failure detector to mark them as down.
#[test]
fn silent_replicas_delay_nobody_who_does_not_need_them() {
    for seed in 0..4 {
        let town = Town::whole(seed);
        write(&town, A, ("k", Some("v")), 3);
        let silence = |node| {
            for other in ALL {
                town.world.partition(ip_of(node), ip_of(other));
                town.world.partition(ip_of(other), ip_of(node));
            }
        };
        let quick = |request: &str, wanted: &str| {
            let before = town.world.now();
            assert_eq!(town.ask(A, request), wanted, "SEED={seed}");
            let took = town.world.now().since(before);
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
            sees(&town, A, node, "down");
        }
        let refused = town.ask(A, &get("/get?r=2&key=k"));
        assert!(refused.starts_with("503 "), "SEED={seed}: {refused}");
    }
}

/// The coordinator's own WAL rejects a write that the other replicas accept. The coordinator then gets a hint like any
/// other replica.
#[test]
fn a_coordinator_whose_own_disk_refuses_a_write_gets_it_later() {
    for seed in 0..4 {
        let town = Town::whole(seed);
        // These writes allocate space for A's hint log before the disk is full.
        town.world.kill(ip_of(B));
        sees(&town, A, B, "down");
        for n in 0..20 {
            write(&town, A, (&format!("before{n}"), Some("v")), 2);
        }
        town.boot(B);
        sees(&town, A, B, "up");
        town.world.run_for(SOON);
        let disk = town.world.disk(ip_of(A));
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
        let value = "v".repeat(2000);
        let mut keys = Vec::new();
        while town.metric(A, "hints_kept") < 25 {
            let key = format!("k{}", keys.len());
            assert!(keys.len() < 5_000, "SEED={seed}: the disk never refused");
            write(&town, A, (&key, Some(&value)), 2);
            keys.push(key);
        }
        assert_eq!(town.metric(A, "hints_dropped"), 0, "SEED={seed}");
        town.until(A, "\"status\":\"disk_full\"");
        let ready = town.ask(A, &get("/ready"));
        assert!(ready.starts_with("200 "), "it still reads: {ready}");
        disk.heal();
        town.world.run_for(SOON);
        assert_eq!(town.metric(A, "hint_bytes"), 0, "SEED={seed}");
        for node in [B, C] {
            town.world.kill(ip_of(node));
        }
        town.until(A, "\"status\":\"degraded\"");
        for key in &keys {
            let copy = own(&town, A, key);
            assert!(
                copy == format!("200 {value}"),
                "SEED={seed} {key}: {copy:.40}"
            );
        }
    }
}

/// A node has stored or returned a row whose version is ahead of its clock. The next write through that node must still
/// win.
#[test]
fn a_write_wins_over_what_the_node_has_stored_or_shown() {
    for seed in 0..8 {
        let town = Town::whole(seed);
        // This skew is small enough for A's clock to follow. The rows arrive over the few links that are open at first,
        // so some must be forwarded to another core.
        town.world.set_skew_ms(ip_of(C), 400);
        let keys: Vec<String> = (0..8).map(|key| format!("stored{key}")).collect();
        for key in &keys {
            write(&town, C, (key, Some("first")), 3);
        }
        town.world.set_skew_ms(ip_of(C), 0);
        for key in &keys {
            write(&town, A, (key, Some("second")), 1);
        }
        town.world.run_for(SOON);
        for key in &keys {
            assert_eq!(own(&town, A, key), "200 second", "SEED={seed} {key}");
        }
        // This version is too far ahead for A's clock to follow when it arrives, but no longer when it is read.
        town.hide(B);
        town.world.set_skew_ms(ip_of(C), 3_000);
        write(&town, C, ("shown", Some("first")), 2);
        town.world.set_skew_ms(ip_of(C), 0);
        town.world.run_for(Duration::from_millis(2_700));
        assert_eq!(own(&town, A, "shown"), "200 first", "SEED={seed}");
        write(&town, A, ("shown", Some("second")), 2);
        assert_eq!(own(&town, A, "shown"), "200 second", "SEED={seed}");
    }
}

/// For most reads with R=1, a coordinator that is not a replica contacts one replica instead of all.
#[test]
fn most_reads_of_one_copy_ask_one_replica() {
    const KEYS: usize = 200;
    for seed in 0..2 {
        let mut town = Town::new(seed);
        (town.copies, town.on_disk) = (2, true);
        let town = town.started();
        fill(&town, A, "w=2", KEYS);
        town.world.run_for(SOON);
        // Without a block cache, every read of a replica causes the same number of cache misses.
        let misses = || -> u64 {
            ALL.map(|node| town.metric(node, "cache_misses"))
                .iter()
                .sum()
        };
        let cost = |level: &str| {
            let before = misses();
            for (node, key) in ALL.into_iter().flat_map(|n| (0..KEYS).map(move |k| (n, k))) {
                let got = town.ask(node, &get(&target("/get", &format!("k{key}"), level)));
                assert!(got.starts_with("200 "), "SEED={seed} k{key}: {got}");
            }
            misses() - before
        };
        let (one, both) = (cost("r=1"), cost("r=2"));
        assert!(both > 0 && one * 10 < both * 6, "SEED={seed}: {one} {both}");
    }
}

/// With N=1, the keys of a dead member cannot be written. The response must list the items that failed.
#[test]
fn a_batch_of_which_a_part_fails_tells_which_items() {
    for seed in 0..4 {
        let mut town = Town::new(seed);
        town.copies = 1;
        let town = town.started();
        town.stop(C);
        sees(&town, A, C, "down");
        // One key appears twice. Only its last item counts, whether or not it is written.
        let keys: Vec<String> = (0..40).chain([7]).map(|key| format!("k{key}")).collect();
        let items: Vec<String> = keys
            .iter()
            .map(|key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}"))
            .collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let request = post("/batch", &body);
        let json = request.replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
        let told = town.ask(A, &json);
        let (status, answer) = told.split_once(' ').expect("a status and a body");
        assert_eq!(status, "503", "SEED={seed}: {told}");
        let answer: serde_json::Value = serde_json::from_str(answer).expect("JSON");
        let failed: Vec<usize> = serde_json::from_value(answer["failed_items"].clone())
            .unwrap_or_else(|why| panic!("SEED={seed}: {why}: {answer}"));
        let dead = |at: &usize| *at != 7 && own(&town, A, &keys[*at]).starts_with("503 ");
        let wanted: Vec<usize> = (0..keys.len()).filter(dead).collect();
        assert!((5..30).contains(&wanted.len()), "SEED={seed}: {wanted:?}");
        assert_eq!(failed, wanted, "SEED={seed}");
        let plain = town.ask(A, &request);
        let count = format!(
            "{} of 40 items failed (the others are stored): ",
            wanted.len()
        );
        assert!(plain.contains(&count), "SEED={seed}: {plain}");
    }
}

/// Anti-entropy skips only the unreadable rows, and not everything after them.
#[test]
fn a_damaged_block_does_not_end_the_comparison() {
    const KEYS: usize = 300;
    for seed in 0..4 {
        let mut town = Town::new(seed);
        (town.members, town.copies, town.on_disk) = (2, 2, true);
        town.repair_every = Some(Duration::from_secs(5));
        (A..=B).for_each(|node| town.boot(node));
        (A..=B).for_each(|node| town.until(node, "\"status\":\"ok\""));
        town.stop(B);
        for at in 0..KEYS {
            let told = town.ask(A, &put(&format!("key{at:03}"), &"v".repeat(300)));
            assert!(told.starts_with("200 "), "SEED={seed}: {told}");
        }
        town.world.run_for(SOON);
        town.stop(A);
        town.lose_hints(A);
        damage_tables(&town, A, "/data/shards");
        (A..=B).for_each(|node| town.boot(node));
        town.world.run_for(10 * SOON);
        let found = |at: &usize| {
            let got = town.ask(B, &get(&format!("/get?r=1&key=key{at:03}")));
            got.starts_with("200 ")
        };
        let found = (0..KEYS).filter(found).count();
        assert!(
            (KEYS * 3 / 4..KEYS).contains(&found),
            "SEED={seed}: {found}"
        );
        assert!(town.metric(A, "repair_passes_cut") > 0, "SEED={seed}");
    }
}

/// With large values and a slow disk, every write that a node acknowledges must be readable through that node.
#[test]
fn a_busy_coordinator_acknowledges_nothing_that_it_does_not_show() {
    let town = Town::whole(0);
    let value = "v".repeat(VALUE_BYTES_MAX);
    let disk = town.world.disk(ip_of(A));
    disk.slow_down(Duration::from_millis(100));
    let told = Rc::new(RefCell::new(Vec::new()));
    for n in 0..20 {
        let (rt, told) = (town.client.clone(), Rc::clone(&told));
        let request = put(&format!("k{n}"), &value);
        town.client.spawn(async move {
            let mut client = Client::connect(&rt, address(A), n);
            let written = client.ask(&request).await;
            let read = client.ask(&get(&format!("/get?r=1&key=k{n}"))).await;
            told.borrow_mut().push((written, read.len()));
        });
    }
    while told.borrow().len() < 20 {
        town.world.run_for(Duration::from_millis(10));
    }
    let told = told.take();
    let refused = told
        .iter()
        .filter(|(written, _)| written.starts_with("503 "));
    assert!(refused.count() > 0, "the node was never busy");
    for (written, read) in told {
        assert!(
            written.starts_with("503 ") || read == 4 + value.len(),
            "{written}, then {read} bytes"
        );
    }
}

/// Many concurrent scans read rows from disk. Only some of their pages are read at a time, and no scan starves.
#[test]
fn scans_that_wait_for_the_disk_get_their_turn() {
    let mut town = Town::new(1);
    town.on_disk = true;
    let town = town.started();
    fill(&town, A, "w=3", 400);
    let told = Rc::new(RefCell::new(Vec::new()));
    for seed in 0..60 {
        let (rt, told) = (town.client.clone(), Rc::clone(&told));
        town.client.spawn(async move {
            let mut client = Client::connect(&rt, address(A), seed);
            let page = client.ask(&get("/scan?limit=400")).await;
            told.borrow_mut().push(page.matches("\"vv").count());
        });
    }
    for _ in 0..600 {
        town.world.run_for(Duration::from_millis(100));
    }
    assert_eq!(told.take(), [400; 60]);
}
