//! Pins the JSON field names that are stored on disk or sent between members, so that renaming a Rust field cannot
//! change them.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cluster::change::{ChangeRequest, Transfer};
use crate::cluster::epoch_rpc::{EpochRequest, NodeReport};
use crate::data_dir::backup::folder::BackupInfo;
use crate::data_dir::backup::label::BackupLabel;
use crate::data_dir::epoch_file::EpochFile;
use crate::node::messages::purge::PurgeReport;
use crate::node::peer::clock_bound::ClockFile;

/// Asserts that `T` reads `golden`, and writes exactly the same fields back.
#[track_caller]
fn assert_round_trip<T: Serialize + DeserializeOwned>(golden: &Value) {
    let parsed: T = serde_json::from_str(&golden.to_string()).unwrap();
    assert_eq!(&serde_json::to_value(parsed).unwrap(), golden);
}

fn epoch() -> Value {
    let member = json!({
        "name": "a:1", "zone": "east", "place": "b:1", "number": 2, "node": "0f", "since": 3, "had": 4,
    });
    let configuration = json!({"seats": [member], "n": 3, "virtual_nodes": 16});
    json!({
        "era": 7, "number": 5, "list": configuration, "next": configuration, "lost": ["c:1"], "what": "add a:1",
        "last_number": 2,
    })
}

fn ballot() -> Value {
    json!({"round": 1, "chance": 9})
}

fn acceptor() -> Value {
    json!({"promised": ballot(), "accepted": [ballot(), epoch()]})
}

#[test]
fn the_epoch_file_keeps_its_field_names() {
    assert_round_trip::<EpochFile>(&json!({
        "format": 1, "epoch": epoch(), "vote": [7, acceptor()], "salt": 8, "is_reformed": true, "is_stale": true,
        "unclean": "", "handed": {"0": {"after": [107], "bytes": 6, "is_done": true}}, "former": ["d:1"],
    }));
}

#[test]
fn the_clock_file_keeps_its_field_names() {
    assert_round_trip::<ClockFile>(&json!({"format": 1, "ceiling_ms": 2, "beat": 3, "outrun": true}));
    assert_round_trip::<ClockFile>(&json!({"format": 1, "ceiling_ms": 0, "empty_ms": 4}));
}

#[test]
fn the_files_of_backups_keep_their_field_names() {
    let replication = json!({"n": 3, "w": 2, "r": 1});
    assert_round_trip::<BackupLabel>(&json!({
        "format": 1, "name": "daily", "member": "a:1", "began_ms": 2, "files": [["NODE", 3]],
        "replication": replication,
    }));
    assert_round_trip::<BackupInfo>(&json!({
        "name": "daily", "path": "/p", "complete": true, "began_ms": 1, "files": 2, "bytes": 3, "leftover": false,
    }));
}

#[test]
fn the_membership_rpc_keeps_its_field_names() {
    let operations = [json!("report"), json!({"vote": [ballot(), epoch()]}), json!({"join": "a:1"})];
    for operation in operations {
        assert_round_trip::<EpochRequest>(&json!({"epoch": epoch(), "wish": operation}));
    }
    assert_round_trip::<NodeReport>(&json!({
        "node": "0f", "era": 7, "number": 5, "later": epoch(), "is_member": true, "is_free": true, "is_partial": true,
        "has_handed_over": true, "unclean": "", "data_bytes": 1, "free_bytes": 2, "quorums": [2, 1], "zone": "east",
        "vote": acceptor(), "history_bytes": 3, "headroom_bytes": 4, "disk_bytes": 5, "is_full": true,
    }));
}

#[test]
fn membership_changes_keep_their_field_names() {
    assert_round_trip::<ChangeRequest>(&json!({
        "add": ["a:1"], "remove": ["b:1"], "replace": {"c:1": "d:1"}, "set": {"n": 3}, "lost": ["c:1"],
        "dry_run": true, "force": true,
    }));
    assert_round_trip::<Transfer>(&json!({"from": "a:1", "to": "b:1", "slices": 1, "bytes": 2}));
}

#[test]
fn the_purge_report_keeps_its_field_names() {
    assert_round_trip::<PurgeReport>(&json!({
        "repairs": true,
        "watermarks": {"baseline_ms": 1, "received_ms": 2, "purgeable_ms": 3, "purged_ms": 4, "outdated": true},
        "pass": {"epoch": 5, "age_ms": 6, "sent_ms": 7},
    }));
}
