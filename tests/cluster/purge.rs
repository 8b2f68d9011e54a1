//! Deleted and expired keys do not come back, however long a member was down, and the status names the member that
//! blocks purging.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::cluster::six_nodes::SixNodes;
use crate::process::{Node, command, output};
use crate::three_nodes::{SHORT_TIMEOUT, get, put, wait_until};

/// A node keeps tombstones this long, although `GC_GRACE` is shorter.
const GRACE: Duration = Duration::from_secs(5);
const SETTINGS: [(&str, &str); 6] = [
    SHORT_TIMEOUT,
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

fn start() -> SixNodes {
    let six_members = SixNodes::start(&SETTINGS);
    for key in KEYS {
        put(six_members.node(0), "/put?w=3", key, "old");
    }
    six_members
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
fn compact_past_grace(node: &Node) {
    let end = SystemTime::now() + GRACE + Duration::from_secs(3);
    wait_until("past the grace", || {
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
fn wait_for_purge_limit(node: &Node) {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
    wait_until("agreed", || {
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

fn wait_until_purged(node: &Node) {
    wait_for_purge_limit(node);
    wait_until("purged", || {
        compact(node);
        let metrics = get(node, "/metrics").1;
        has_purged(node).then_some(()).ok_or(metrics)
    });
}

#[test]
#[ignore = "long run"]
fn keys_stay_deleted_when_a_member_returns_after_the_grace_and_after_members_have_changed() {
    let mut six_members = start();
    six_members.start_node(3);
    six_members.assert_command(0, "add @3", 0, "done after ");
    six_members.assert_command(0, "set n=4", 0, "done after ");
    six_members.kill(2);
    remove_keys(six_members.node(0));
    compact_past_grace(six_members.node(0));
    six_members.start_node(4);
    six_members.assert_command(0, "replace @3 @4", 0, "done after ");
    compact_past_grace(six_members.node(4));
    six_members.start_node(2);
    six_members.wait_until_healthy(&[0, 1, 2, 4]);
    wait_until_purged(six_members.node(0));
    six_members.assert_all_keys(&[0, 1, 2, 4]);
}

#[test]
#[ignore = "long run"]
fn status_names_the_member_that_holds_up_purging_and_removing_it_ends_that() {
    let mut six_members = start();
    six_members.kill(2);
    remove_keys(six_members.node(0));
    compact_past_grace(six_members.node(0));
    let node = six_members.node(0);
    let lost = six_members.name(2);
    let warning = &json(node, "/health")["purge_warning"];
    assert_eq!(warning["members"][0], lost, "{warning}");
    let status = output(command(&node.cwd).args(["status", &six_members.name(0)]));
    let text = status.out();
    assert!(text.contains("held up since 20"), "{text}");
    assert!(text.contains(&format!("remove -lost {lost}\n")), "{text}");
    let series = format!("\nkvstore_purge_held_seconds{{member=\"{lost}\",");
    assert!(get(node, "/metrics?format=prometheus").1.contains(&series));
    six_members.assert_command(0, "remove -lost @2", 0, "done after ");
    wait_until_purged(node);
    wait_until("without a warning", || {
        let warning = &json(node, "/health")["purge_warning"];
        warning.is_null().then_some(()).ok_or(warning.to_string())
    });
}

#[test]
#[ignore = "long run"]
fn a_backup_from_before_the_purge_is_refused_and_the_member_is_refilled() {
    let mut six_members = start();
    wait_for_purge_limit(six_members.node(0));
    six_members.back_up(2);
    assert!(six_members.data(2).join("backups/b/PURGE").exists());
    remove_keys(six_members.node(0));
    wait_until_purged(six_members.node(0));
    six_members.restore(2);
    six_members.start_node(2);
    six_members.assert_command(0, "replace @2 -force", 1, "empty -dir");
    let (status, text) = get(six_members.node(2), "/kv/m:deleted?r=1");
    assert_eq!(status, 503, "{text}");
    six_members.kill_and_wipe(2);
    six_members.start_node(2);
    six_members.assert_command(0, "replace @2", 0, "done after ");
    six_members.assert_all_keys(&[0, 1, 2]);
    wait_until("refilled", || has_purged(six_members.node(2)).then_some(()).ok_or_else(String::new));
}

#[test]
fn salvage_keeps_the_record_of_received_tombstones() {
    let mut six_members = SixNodes::start(&[("GC_GRACE", "1s"), ("REPAIR_INTERVAL", "200ms")]);
    let record = six_members.data(2).join("PURGE");
    wait_until("recorded", || record.exists().then_some(()).ok_or_else(String::new));
    six_members.kill(2);
    output(command(&six_members.data(2).join("..")).args(["salvage", "data", "new"])).exits(0);
    let copy = six_members.data(2).with_file_name("new").join("PURGE");
    assert_eq!(std::fs::read(copy).ok(), std::fs::read(record).ok());
}
