//! Tests of backups during writes, flushes and compactions, with a fault injected at each disk operation.

use std::path::Path;

use super::*;
use crate::base::record::Row;
use crate::base::sealed;
use crate::node::client::rows::{put_last_line, put_line};
use crate::store::format::Owner;
use crate::store::rescue::{self, Tree};

const SHARDS: u16 = 2;
const COPY: &str = "/data/backups/b";
const REMOVE: &str = "DELETE /backup?name=b HTTP/1.1\r\nHost: node\r\n\r\n";

/// Crashes the node, and restarts it on this directory with settings by which each flush triggers a compaction.
fn restart(town: &Town, dir: &str, node_uuid: u128) {
    town.world.crash(SERVER);
    town.world.disk(SERVER).heal();
    let config = || {
        let mut config = config(SHARDS);
        (config.store.dir, config.store.node_uuid) = (dir.into(), node_uuid);
        (config.store.memtable_bytes, config.store.l0_files_max) = (4096, 1);
        config
    };
    let announced = start(town.world.boot(SERVER, 2), config, &town.log, &town.ended);
    until_announced(&town.world, &announced);
}

fn ask(town: &Town, request: &str) -> String {
    town.client(async |client: &mut Client| client.ask(request).await)
}

/// Returns a node with rows in tables and in memory, and its response to a scan of those rows.
fn filled(seed: u64) -> (Town, String) {
    let town = Town::new(seed, 2, SHARDS);
    let identity = sealed::encode(&serde_json::json!({"format": 1, "node_uuid": "7"}));
    town.world
        .disk(SERVER)
        .write(Path::new("/data/NODE"), &identity);
    restart(&town, "/data", 7);
    for n in 0..12 {
        let value = "v".repeat(if n < 8 { 2500 } else { 1 });
        assert_eq!(ask(&town, &put(&format!("k{n}"), &value)), "200 OK");
    }
    assert_eq!(ask(&town, &post("/delete?key=k0", "")), "200 Deleted");
    let rows = ask(&town, &get("/scan?prefix=k"));
    (town, rows)
}

/// Sends a request while another client writes. Returns the response, or an empty string if none arrives.
fn amid_writes(town: &Town, request: String) -> String {
    let answer = Rc::new(RefCell::new(String::new()));
    let connect = || Client::connect(&town.client, town.server(), town.world.seed());
    let (mut asking, mut writing, told) = (connect(), connect(), Rc::clone(&answer));
    town.client
        .spawn(async move { drop(told.replace(asking.ask(&request).await)) });
    town.client.spawn(async move {
        for n in 0..4 {
            writing.ask(&put(&format!("a{n}"), &"w".repeat(2500))).await;
        }
    });
    town.world.run_for(Duration::from_secs(3));
    answer.take()
}

/// Cuts the power, and asserts that the node still has `rows`. If the backup has an identity file, so that a node can
/// start on it, asserts the same of the backup and returns true.
fn is_copied(town: &Town, rows: &str, case: &str) -> bool {
    restart(town, "/data", 7);
    assert!(
        ask(town, &get("/scan?prefix=k")) == rows,
        "the node, {case}"
    );
    let read = |name| town.world.disk(SERVER).read(&Path::new(COPY).join(name));
    let Some(identity) = read("NODE").or(read("NODE.bak")) else {
        return false;
    };
    let identity: serde_json::Value = sealed::decode(&identity, 1).unwrap();
    let node_uuid = u128::from_str_radix(identity["node_uuid"].as_str().unwrap(), 16).unwrap();
    assert_ne!(node_uuid, 7);
    restart(town, COPY, node_uuid);
    assert!(
        ask(town, &get("/scan?prefix=k")) == rows,
        "the backup, {case}"
    );
    true
}

/// Each operation uses a different seed, so that the backup interleaves with compactions in many ways.
#[test]
fn power_lost_at_any_operation_leaves_the_node_whole_and_the_copy_whole_or_refused() {
    let (mut op, mut made) = (0, 0);
    while made < 20 {
        let (town, rows) = filled(op);
        let disk = town.world.disk(SERVER);
        disk.crash_at(disk.ops() + op);
        let answer = amid_writes(&town, post("/backup?name=b", ""));
        let is_made = answer.starts_with("200 ");
        assert!(
            is_made || ["", "reset", "closed"].contains(&&*answer),
            "{op}: {answer}"
        );
        if !is_copied(&town, &rows, &op.to_string()) {
            assert!(!is_made, "{op}");
            let again = ask(&town, &post("/backup?name=b", ""));
            assert!(again.starts_with("200 "), "{op}: {again}");
        }
        (op, made) = (op + 1, made + u32::from(is_made));
    }
    assert!(op > 80, "a backup has more operations than {op}");
}

#[test]
fn power_lost_during_a_removal_leaves_no_half_that_starts() {
    for op in 0.. {
        let (town, rows) = filled(op);
        assert!(amid_writes(&town, post("/backup?name=b", "")).starts_with("200 "));
        let disk = town.world.disk(SERVER);
        disk.crash_at(disk.ops() + op);
        let answer = amid_writes(&town, REMOVE.to_owned());
        is_copied(&town, &rows, &op.to_string());
        if answer == "200 Deleted" {
            return assert_eq!(ask(&town, &get("/backup")), "200 []\n");
        }
        assert!(op < 500, "{answer}");
    }
}

#[test]
fn on_a_full_disk_what_was_begun_is_removed() {
    for op in (0..70).step_by(5) {
        let (town, _) = filled(op);
        town.world.run_for(Duration::from_secs(1));
        let disk = town.world.disk(SERVER);
        disk.fail_from(disk.ops() + op, Fault::Full);
        let answer = amid_writes(&town, post("/backup?name=b", ""));
        // A failed write to the manifest stops the node.
        if town.ended.borrow().is_empty() {
            assert!(answer.starts_with("507 "), "{op}: {answer}");
            assert_eq!(ask(&town, &get("/backup")), "200 []\n", "{op}");
        }
    }
}

/// Cuts the power, and returns the lines that `kvstore export -dir` would print.
fn exported(town: &Town) -> String {
    town.world.crash(SERVER);
    town.world.disk(SERVER).heal();
    let rt = town.world.boot(SERVER, 1).remove(0);
    let tree = |shard| Tree {
        dir: "/data".into(),
        below: PathBuf::new(),
        owner: Owner { node: 7, shard },
    };
    let trees: Vec<Tree> = (0..SHARDS).map(tree).collect();
    let (mut text, mut rows, files) = (Vec::new(), 0, town.world.disk(SERVER).files());
    let mut take = |row: Row<'_>| {
        if row.entry.value().is_some() {
            put_line(&mut text, row, true);
            rows += 1;
        }
        true
    };
    town.world
        .run(&rt, rescue::rows(&rt, &trees, b"", &mut take))
        .unwrap();
    assert_eq!(town.world.disk(SERVER).files(), files);
    put_last_line(&mut text, rows, false);
    String::from_utf8(text).unwrap()
}

#[test]
fn after_power_lost_in_an_import_the_directory_exports_what_its_node_does() {
    let item = |n| format!(r#"{{"key":"k{n}","base64":"{}"}}"#, "////".repeat(500));
    let items: Vec<String> = (4..16).map(item).collect();
    let batch = post("/batch", &format!(r#"{{"items":[{}]}}"#, items.join(",")));
    for op in 0.. {
        let (town, _) = filled(op);
        let disk = town.world.disk(SERVER);
        disk.crash_at(disk.ops() + op);
        let is_stored = amid_writes(&town, batch.clone()).starts_with("200 ");
        let (was_spared, lines) = (town.world.is_up(SERVER), exported(&town));
        assert!(
            !is_stored || lines.matches("base64").count() == items.len(),
            "{op}"
        );
        restart(&town, "/data", 7);
        assert!(
            ask(&town, &get("/scan?format=ndjson"))[4..] == lines,
            "{op}"
        );
        if was_spared {
            return assert!(is_stored && op > 20, "{op}");
        }
    }
}
