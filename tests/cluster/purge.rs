//! Deleted and expired keys do not come back, however long a member was down, and the status names the member that
//! blocks purging.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::fleet::Fleet;
use crate::process::{Node, command, output};
use crate::trio::{get, is, put, tells, until};

const GRACE: Duration = Duration::from_secs(1);
const SETTINGS: [(&str, &str); 5] = [
    ("GC_GRACE", "1s"),
    ("REPAIR_INTERVAL", "200ms"),
    ("MEMTABLE_SIZE", "512KB"),
    ("MAX_L0_FILES", "1"),
    ("KVSTORE_SHARDS", "2"),
];
/// One key is deleted, and the other is overwritten with a value that expires.
const KEYS: [&str; 2] = ["m:deleted", "m:expired"];

fn json(node: &Node, target: &str) -> Value {
    serde_json::from_str(&get(node, target).1).expect("JSON")
}

fn start() -> Fleet {
    let fleet = Fleet::start(&SETTINGS);
    for key in KEYS {
        put(fleet.node(0), "/put?w=3", key, "old");
    }
    fleet
}

fn remove_keys(node: &Node) {
    let deleted = node.connect().post("/delete?key=m:deleted", b"");
    assert_eq!(deleted.expect("an answer").status, 200);
    put(node, "/put?ttl=1s", "m:expired", "new");
}

/// Fills some memtables of every shard with keys on both sides of [`KEYS`], so that compactions meet their tombstones.
fn compact(node: &Node) {
    for at in 0..48 {
        let key = format!("{}{}", ["a", "z"][at % 2], at % 12);
        put(node, "/put", &key, &"v".repeat(30_000));
    }
}

/// Compacts until the tombstones have been old enough for purging for a while.
fn outlast_grace(node: &Node) {
    let end = SystemTime::now() + 4 * GRACE;
    until("past the grace", || {
        compact(node);
        let left = end.duration_since(SystemTime::now());
        left.map_or(Ok(()), |left| Err(format!("{left:?} left")))
    });
}

/// Whether a node has no row for either key: a tombstone would show its version.
fn has_purged(node: &Node) -> bool {
    KEYS.iter().all(|key| {
        let answer = node.connect().get(&format!("/kv/{key}?consistency=all"));
        let answer = answer.expect("an answer");
        assert_ne!(answer.status, 200, "{key} is back: {}", answer.text());
        answer.status == 404 && answer.field("x-kv-version").is_none()
    })
}

/// Waits until the members have agreed to purge all present tombstones.
fn until_agreed(node: &Node) {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
    until("agreed", || {
        let cluster = json(node, "/cluster");
        let mut members = cluster["members"].as_array().into_iter().flatten();
        let has_agreed = |member: &Value| {
            let purged_ms = member["purge"]["watermarks"]["purged_ms"].as_u64();
            purged_ms > Some(now.as_millis() as u64)
        };
        let have_all = members.all(has_agreed);
        have_all.then_some(()).ok_or(cluster.to_string())
    });
}

fn until_purged(node: &Node) {
    until_agreed(node);
    until("purged", || {
        compact(node);
        let metrics = get(node, "/metrics").1;
        has_purged(node).then_some(()).ok_or(metrics)
    });
}

#[test]
fn keys_stay_deleted_when_a_member_returns_after_the_grace_and_after_members_have_changed() {
    let mut fleet = start();
    fleet.begin(3);
    fleet.says(0, "add @3", 0, "done after ");
    fleet.says(0, "set n=4", 0, "done after ");
    fleet.kill(2);
    remove_keys(fleet.node(0));
    outlast_grace(fleet.node(0));
    fleet.begin(4);
    fleet.says(0, "replace @3 @4", 0, "done after ");
    outlast_grace(fleet.node(4));
    fleet.begin(2);
    fleet.is_whole(&[0, 1, 2, 4]);
    until_purged(fleet.node(0));
    fleet.has_all(&[0, 1, 2, 4]);
}

#[test]
fn status_names_the_member_that_holds_up_purging_and_removing_it_ends_that() {
    let mut fleet = start();
    fleet.kill(2);
    remove_keys(fleet.node(0));
    outlast_grace(fleet.node(0));
    let (node, lost) = (fleet.node(0), fleet.name(2));
    let warning = &json(node, "/health")["purge_warning"];
    assert_eq!(warning["members"][0], lost, "{warning}");
    let status = output(command(&node.cwd).args(["status", &fleet.name(0)]));
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("held up since 20"), "{text}");
    assert!(text.contains(&format!("remove -lost {lost}\n")), "{text}");
    let series = format!("\nkvstore_purge_held_seconds{{member=\"{lost}\",");
    assert!(get(node, "/metrics?format=prometheus").1.contains(&series));
    fleet.says(0, "remove -lost @2", 0, "done after ");
    until_purged(node);
    until("without a warning", || {
        let warning = &json(node, "/health")["purge_warning"];
        warning.is_null().then_some(()).ok_or(warning.to_string())
    });
}

#[test]
fn a_backup_from_before_the_purge_is_refused_and_the_member_is_refilled() {
    let mut fleet = start();
    until_agreed(fleet.node(0));
    fleet.back_up(2);
    assert!(fleet.data(2).join("backups/b/PURGE").exists());
    remove_keys(fleet.node(0));
    until_purged(fleet.node(0));
    fleet.restore(2);
    fleet.begin(2);
    let name = fleet.name(2);
    for at in 0..2 {
        fleet.kill(at);
        fleet.begin_with(at, &[("KVSTORE_ACCEPT_MEMBER", &name)]);
    }
    tells(fleet.node(2), "neither serves nor sends its rows");
    is(fleet.node(2), 503, "not_member");
    let (status, text) = get(fleet.node(2), "/kv/m:deleted?r=1");
    assert!(status == 503 && text.contains("empty -dir"), "{text}");
    fleet.lose(2);
    fleet.begin(2);
    fleet.has_all(&[0, 1, 2]);
    until("refilled", || {
        has_purged(fleet.node(2))
            .then_some(())
            .ok_or_else(String::new)
    });
}

#[test]
fn salvage_keeps_the_record_of_received_tombstones() {
    let mut fleet = start();
    let record = fleet.data(2).join("PURGE");
    until("recorded", || {
        record.exists().then_some(()).ok_or_else(String::new)
    });
    fleet.kill(2);
    let salvaged = output(command(&fleet.data(2).join("..")).args(["salvage", "data", "new"]));
    assert_eq!(salvaged.status.code(), Some(0), "{salvaged:?}");
    let copy = fleet.data(2).with_file_name("new").join("PURGE");
    assert_eq!(std::fs::read(copy).ok(), std::fs::read(record).ok());
}
