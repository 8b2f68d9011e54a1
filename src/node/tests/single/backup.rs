//! Tests of backups during writes, flushes and compactions, with a fault injected at each disk operation.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use super::*;
use crate::base::checksummed;
use crate::base::record::Row;
use crate::node::api::response::row_format::{put_last_line, put_line};
use crate::store::format::Owner;
use crate::store::offline;
use crate::store::offline::ShardFiles;

const SHARDS: u16 = 2;
const BACKUP_DIR: &str = "/data/backups/b";
const REMOVE: &str = "DELETE /backup?name=b HTTP/1.1\r\nHost: node\r\n\r\n";

/// Crashes the node, and restarts it on this directory with settings by which each flush triggers a compaction.
fn restart(node: &TestNode, dir: &str, node_uuid: u128) {
    node.world.crash(SERVER);
    node.world.disk(SERVER).heal();
    let config = || {
        let mut config = config(SHARDS);
        config.store.dir = dir.into();
        config.store.node_uuid = node_uuid;
        config.store.memtable_bytes = 4096;
        config.store.l0_files_max = 1;
        config
    };
    let announced = start(node.world.boot(SERVER, 2), config, &node.log, &node.core_results);
    until_announced(&node.world, &announced);
}

fn send_request(node: &TestNode, request: &str) -> String {
    node.client(async |client: &mut Client| client.request(request).await)
}

/// Returns a node with rows in tables and in memory, and its response to a scan of those rows.
fn filled(seed: u64) -> (TestNode, String) {
    let node = TestNode::new(seed, 2, SHARDS);
    let identity = checksummed::encode(&serde_json::json!({"format": 1, "node_uuid": "7"}));
    node.world.disk(SERVER).write(Path::new("/data/NODE"), &identity);
    restart(&node, "/data", 7);
    for n in 0..12 {
        let value = "v".repeat(if n < 8 { 2500 } else { 1 });
        assert_eq!(send_request(&node, &put(&format!("k{n}"), &value)), "200 OK");
    }
    assert_eq!(send_request(&node, &post("/delete?key=k0", "")), "200 Deleted");
    let rows = send_request(&node, &get("/scan?prefix=k"));
    (node, rows)
}

/// Sends a request while another client writes. Returns the response, or an empty string if none arrives.
fn request_during_writes(node: &TestNode, request: String) -> String {
    let response = Rc::new(RefCell::new(String::new()));
    let connect = || Client::connect(&node.client, node.server(), node.world.seed());
    let mut requester = connect();
    let mut writer = connect();
    let response_slot = Rc::clone(&response);
    node.client.spawn(async move { drop(response_slot.replace(requester.request(&request).await)) });
    node.client.spawn(async move {
        for n in 0..4 {
            writer.request(&put(&format!("a{n}"), &"w".repeat(2500))).await;
        }
    });
    node.world.run_for(Duration::from_secs(3));
    response.take()
}

/// Cuts the power, and asserts that the node still has `rows`. If the backup has an identity file, so that a node can
/// start on it, asserts the same of the backup and returns true.
fn verify_after_power_loss(node: &TestNode, rows: &str, case: &str) -> bool {
    restart(node, "/data", 7);
    assert!(send_request(node, &get("/scan?prefix=k")) == rows, "the node, {case}");
    let read = |name| node.world.disk(SERVER).read(&Path::new(BACKUP_DIR).join(name));
    let Some(identity) = read("NODE").or(read("NODE.bak")) else {
        return false;
    };
    let identity: serde_json::Value = checksummed::decode(&identity, 1).unwrap();
    let node_uuid = u128::from_str_radix(identity["node_uuid"].as_str().unwrap(), 16).unwrap();
    assert_ne!(node_uuid, 7);
    restart(node, BACKUP_DIR, node_uuid);
    assert!(send_request(node, &get("/scan?prefix=k")) == rows, "the backup, {case}");
    true
}

/// Each operation uses a different seed, so that the backup interleaves with compactions in many ways.
#[test]
#[ignore = "long run"]
fn power_loss_leaves_the_node_intact_and_the_backup_complete_or_unstartable() {
    let mut op = 0;
    let mut made = 0;
    while made < 20 {
        let (node, rows) = filled(op);
        let disk = node.world.disk(SERVER);
        disk.crash_at(disk.ops() + op);
        let response = request_during_writes(&node, post("/backup?name=b", ""));
        let is_made = response.starts_with("200 ");
        assert!(is_made || ["", "reset", "closed"].contains(&&*response), "{op}: {response}");
        if !verify_after_power_loss(&node, &rows, &op.to_string()) {
            assert!(!is_made, "{op}");
            let again = send_request(&node, &post("/backup?name=b", ""));
            assert!(again.starts_with("200 "), "{op}: {again}");
        }
        op += 1;
        made += u32::from(is_made);
    }
    assert!(op > 80, "a backup has more operations than {op}");
}

#[test]
#[ignore = "long run"]
fn power_loss_during_removal_leaves_no_partial_backup_that_starts() {
    for op in 0.. {
        let (node, rows) = filled(op);
        assert!(request_during_writes(&node, post("/backup?name=b", "")).starts_with("200 "));
        let disk = node.world.disk(SERVER);
        disk.crash_at(disk.ops() + op);
        let response = request_during_writes(&node, REMOVE.to_owned());
        verify_after_power_loss(&node, &rows, &op.to_string());
        if response == "200 Deleted" {
            return assert_eq!(send_request(&node, &get("/backup")), "200 []\n");
        }
        assert!(op < 500, "{response}");
    }
}

#[test]
fn a_backup_that_hits_a_full_disk_is_removed() {
    for op in (0..70).step_by(5) {
        let (node, _) = filled(op);
        node.world.run_for(Duration::from_secs(1));
        let disk = node.world.disk(SERVER);
        disk.fail_from(disk.ops() + op, Fault::Full);
        let response = request_during_writes(&node, post("/backup?name=b", ""));
        // A failed write to the manifest stops the node.
        if node.core_results.borrow().is_empty() {
            assert!(response.starts_with("507 "), "{op}: {response}");
            assert_eq!(send_request(&node, &get("/backup")), "200 []\n", "{op}");
        }
    }
}

/// Cuts the power, and returns the lines that `kvstore export -dir` would print.
fn exported(node: &TestNode) -> String {
    node.world.crash(SERVER);
    node.world.disk(SERVER).heal();
    let rt = node.world.boot(SERVER, 1).remove(0);
    let tree = |shard| ShardFiles { dir: "/data".into(), below: PathBuf::new(), owner: Owner { node: 7, shard } };
    let trees: Vec<ShardFiles> = (0..SHARDS).map(tree).collect();
    let mut text = Vec::new();
    let mut rows = 0;
    let files = node.world.disk(SERVER).files();
    let mut on_row = |row: Row<'_>| {
        if row.entry.value().is_some() {
            put_line(&mut text, row, true);
            rows += 1;
        }
        true
    };
    node.world.run(&rt, offline::rows(&rt, &trees, b"", &mut on_row)).unwrap();
    assert_eq!(node.world.disk(SERVER).files(), files);
    put_last_line(&mut text, rows, false);
    String::from_utf8(text).unwrap()
}

#[test]
#[ignore = "long run"]
fn offline_export_matches_the_node_after_power_loss_during_an_import() {
    let item = |n| format!(r#"{{"key":"k{n}","base64":"{}"}}"#, "////".repeat(500));
    let items: Vec<String> = (4..16).map(item).collect();
    let batch = post("/batch", &format!(r#"{{"items":[{}]}}"#, items.join(",")));
    for op in 0.. {
        let (node, _) = filled(op);
        let disk = node.world.disk(SERVER);
        disk.crash_at(disk.ops() + op);
        let is_stored = request_during_writes(&node, batch.clone()).starts_with("200 ");
        let was_spared = node.world.is_up(SERVER);
        let lines = exported(&node);
        assert!(!is_stored || lines.matches("base64").count() == items.len(), "{op}");
        restart(&node, "/data", 7);
        assert!(send_request(&node, &get("/scan?format=ndjson"))[4..] == lines, "{op}");
        if was_spared {
            return assert!(is_stored && op > 20, "{op}");
        }
    }
}

#[test]
fn the_metrics_say_when_a_backup_was_made_and_downloaded() {
    let (node, _) = filled(0);
    let now = || node.client.wall_ms() / 1000;
    let times = || {
        let response = send_request(&node, &get("/metrics"));
        let metrics: serde_json::Value = serde_json::from_str(&response[4..]).unwrap();
        ["backup_kept_at", "backup_downloaded_at"].map(|name| metrics[name].as_u64().unwrap())
    };
    assert_eq!(times(), [0, 0]);
    let began = now();
    send_request(&node, &post("/backup?name=b", ""));
    restart(&node, "/data", 7);
    let [kept, downloaded] = times();
    assert!((began..=now()).contains(&kept) && downloaded == 0);
    // The connections reach both cores.
    for _ in 0..6 {
        send_request(&node, &get("/backup?name=b"));
    }
    send_request(&node, REMOVE);
    let [kept, downloaded] = times();
    assert!(kept == 0 && (began..=now()).contains(&downloaded));
}
