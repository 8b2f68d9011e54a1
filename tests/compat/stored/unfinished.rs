//! Directories in which a crash has interrupted a group of transactions, a pull, a reform, or a change through
//! `-peers`. Each test first shows that the work is half done, and then that the current program completes it.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use super::{
    Row, SETTINGS, assert_exports_listing, assert_matches_listing, check_single_node, compare, export, for_each_format,
    lock_ports, member, members, write_more,
};
use crate::process::{Node, has_room_for_history};
use crate::three_nodes::{get, wait_until};

/// The longest window of history, less a day.
const HISTORY_REACH: Duration = Duration::from_secs(3649 * 24 * 3600);

/// Reads a file that is a line of JSON with a checksum.
fn read_json(path: &Path) -> Value {
    let text = std::fs::read_to_string(path).expect("a file");
    serde_json::from_str(text.lines().next().expect("a line")).expect("JSON")
}

fn metric(node: &Node, name: &str) -> u64 {
    let metrics: Value = serde_json::from_str(&get(node, "/metrics").1).expect("JSON");
    metrics[name].as_u64().expect(name)
}

fn wait_for_metric(node: &Node, name: &str, wanted: u64) {
    wait_until(name, || {
        let value = metric(node, name);
        if value == wanted { Ok(()) } else { Err(value.to_string()) }
    });
}

fn stop(nodes: [Node; 3]) {
    for node in nodes {
        assert_eq!(node.stop().code(), Some(0));
    }
}

/// Returns the logs of all shards as one text.
fn logs(data_dir: &Path) -> String {
    let entries = |dir: &Path| std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("readable").path());
    let segments = entries(&data_dir.join("shards")).flat_map(|shard| entries(&shard.join("wal")));
    let mut bytes = segments.flat_map(|path| std::fs::read(path).expect("a segment")).collect::<Vec<u8>>();
    bytes.retain(|byte| *byte != 0);
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the key and the version of each committed transaction of `one-group` whose value was logged only once. That
/// is in the record, because an apply logs the value again. Each has also written `group:popular`.
fn unapplied_transactions<'a>(dir: &Path, rows: &'a [Row]) -> Vec<(&'a str, &'a str)> {
    let logs = logs(&dir.join("1/data"));
    let mut unapplied = Vec::new();
    for Row { key, value, .. } in rows {
        if let Some(value) = value
            && logs.matches(&format!("own value of {key}.")).count() == 1
        {
            assert_eq!(logs.matches(&format!("popular value of {key}.")).count(), 1);
            unapplied.push((key.as_str(), value.version.as_str()));
        }
    }
    // Only as a group can several transactions on one key be committed and not applied.
    assert!(unapplied.len() >= 3, "{unapplied:?}");
    unapplied
}

#[test]
fn a_committed_group_is_applied() {
    for_each_format("one-group", |dir, rows| {
        unapplied_transactions(dir, &rows);
        assert_exports_listing(dir, &["1/data"], &rows);
    });
    check_single_node("one-group");
}

/// True if history can reach from the clock of this machine back to `version`.
fn is_within_reach(version: &str) -> bool {
    let written_ms = u64::from_str_radix(&version[..12], 16).expect("a version");
    (UNIX_EPOCH + Duration::from_millis(written_ms)).elapsed().is_ok_and(|age| age < HISTORY_REACH)
}

/// Only the last entry of the record has the values that later members of the group have replaced.
#[test]
fn a_committed_group_leaves_its_replaced_writes_in_history() {
    for_each_format("one-group", |dir, rows| {
        let unapplied = unapplied_transactions(dir, &rows);
        if !is_within_reach(unapplied[0].1) || !has_room_for_history() {
            return println!("skipped: the past of the fixture is out of reach");
        }
        let node = Node::start(&dir.join("1"), &[&SETTINGS[..], &[("HISTORY", "3650d")]].concat(), &[]);
        assert_matches_listing(&node, "", &rows);
        for (key, version) in unapplied {
            let past = get(&node, &format!("/kv/group:popular?at={version}"));
            assert_eq!(past, (200, format!("popular value of {key}.")));
        }
    });
}

/// Only the pull can bring the third member its rows: there is no anti-entropy, and no read before the end.
#[test]
#[ignore = "long run"]
fn a_half_done_pull_is_completed() {
    for_each_format("three-pulling", |dir, rows| {
        let stored = read_json(&dir.join("3/data/EPOCH"));
        assert!(stored["epoch"]["next"].is_object(), "{stored}");
        assert_eq!(stored["handed"]["0"]["is_done"], false);
        assert_ne!(stored["handed"]["0"]["after"], Value::Array(Vec::new()));
        let pulled = export(dir, "-partial -dir 3/data");
        assert!(pulled.contains_key("bulk:02") && !pulled.contains_key("bulk:37"), "{pulled:?}");

        let _turn = lock_ports();
        let nodes = members(dir, "3");
        let joint_epoch = stored["epoch"]["number"].as_u64().expect("a number");
        for node in &nodes {
            wait_for_metric(node, "epoch", joint_epoch + 1);
        }
        assert!(metric(&nodes[2], "pulled_bytes") > 0);
        stop(nodes);
        assert_exports_listing(dir, &["3/data -partial"], &rows);
        for node in &members(dir, "3") {
            assert_matches_listing(node, "?r=3", &rows);
        }
    });
}

/// Starts the first and the third member of `three-growing`. They must serve some keys, and give no wrong answer.
fn assert_serve_without_second_member(dir: &Path, rows: &[Row]) {
    let nodes = [0, 2].map(|at| member(dir, at, ("CLUSTER_REPLICATION_FACTOR", "1")));
    wait_until("serving", || {
        let mut served = 0;
        for (node, row) in nodes.iter().flat_map(|node| rows.iter().map(move |row| (node, row))) {
            let answer = node.request(&format!("GET /kv/{}", row.key), "", "");
            if answer.status != 503 {
                let found = (answer.status != 404).then(|| super::Value::new(&answer.body, &answer));
                assert_eq!(found, row.value, "{}", row.key);
                served += 1;
            }
        }
        (served > 0).then_some(()).ok_or_else(|| get(&nodes[0], "/health").1)
    });
}

/// A forced epoch has format 3. Only the first member has the rows, and no client is served before it has sent them.
#[test]
#[ignore = "long run"]
fn a_half_done_reform_is_completed() {
    for_each_format("three-reforming", |dir, mut rows| {
        let stored = read_json(&dir.join("1/data/EPOCH"));
        assert!(stored["format"] == 3 && stored["epoch"]["is_forced"] == true, "{stored}");
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        for node in &nodes {
            assert_matches_listing(node, "?r=1", &rows);
        }
        write_more(&nodes[0], "?w=3", &mut rows);
        assert_matches_listing(&nodes[2], "?r=1", &rows);
    });
}

/// With N = 1, the rows that the second member still owes to the third exist nowhere else. The first has handed its
/// rows over, and keeps stale ones of a key that was then deleted and of one that was overwritten.
#[test]
#[ignore = "long run"]
fn a_half_done_change_through_the_settings_is_completed() {
    for_each_format("three-growing", |dir, mut rows| {
        let stored = read_json(&dir.join("3/data/MEMBERS"));
        assert!(stored["lacks"].is_string() && stored["members"]["localhost:7352"].is_null(), "{stored}");
        assert!(read_json(&dir.join("2/data/MEMBERS"))["provisional"].is_string());
        assert!(!dir.join("3/data/EPOCH").exists());
        let received = export(dir, "-partial -dir 3/data").len();
        assert!(received > 0);
        let of_first = export(dir, "-partial -dir 1/data");
        assert!(rows.iter().any(|row| row.value.is_none() && of_first.contains_key(&row.key)));

        let _turn = lock_ports();
        assert_serve_without_second_member(dir, &rows);
        let nodes = members(dir, "1");
        for node in &nodes {
            wait_for_metric(node, "dirty_slices", 0);
        }
        for node in &nodes {
            wait_until("handed over", || compare(node, "?r=1", &rows));
        }
        stop(nodes);
        assert!(export(dir, "-partial -dir 3/data").len() > received);
        let nodes = members(dir, "1");
        write_more(&nodes[0], "?w=1", &mut rows);
        assert_matches_listing(&nodes[2], "?r=1", &rows);
    });
}
