//! `kvstore reshard` on the directories that released programs have written: the copies hold what the listings say.

use std::path::Path;

use super::{
    INTACT_SINGLE_NODES, SETTINGS, assert_matches_listing, compare, for_each_format, lock_ports, members, write_more,
};
use crate::process::{Node, command, output};
use crate::three_nodes::{get, wait_until};

/// Replaces `<cwd>/data` with a copy that has `shards` shards.
pub(super) fn reshard(cwd: &Path, shards: &str) {
    output(command(cwd).args(["reshard", "-shards", shards, "data", "new"])).exits(0);
    std::fs::remove_dir_all(cwd.join("data")).expect("our folder");
    std::fs::rename(cwd.join("new"), cwd.join("data")).expect("our folder");
}

fn reshard_members(dir: &Path) {
    for (member, shards) in [("1", "3"), ("2", "1"), ("3", "4")] {
        reshard(&dir.join(member), shards);
    }
}

#[test]
#[ignore = "long run"]
fn single_nodes_keep_their_rows_and_versions() {
    for name in INTACT_SINGLE_NODES {
        for_each_format(name, |dir, mut rows| {
            let cwd = dir.join("1");
            reshard(&cwd, "5");
            let node = Node::start(&cwd, &SETTINGS, &[]);
            write_more(&node, "", &mut rows);
            node.kill();
            reshard(&cwd, "2");
            assert_matches_listing(&Node::start(&cwd, &SETTINGS, &[]), "", &rows);
        });
    }
}

#[test]
fn a_manifest_with_a_gap_is_refused() {
    for_each_format("one-damaged", |dir, _| {
        let ended = output(command(dir).args(["reshard", "-shards", "2", "1/data", "new"]));
        let text = ended.err();
        assert!(ended.status.code() == Some(1) && text.contains("was lost"), "{text}");
    });
}

/// Only the hints can bring the third member what it has missed.
#[test]
#[ignore = "long run"]
fn hints_are_delivered() {
    for_each_format("three-hints", |dir, rows| {
        reshard_members(dir);
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        wait_until("equal to the others", || compare(&nodes[2], "?r=1", &rows));
    });
}

#[test]
#[ignore = "long run"]
fn a_change_of_members_is_completed() {
    for_each_format("three-moving", |dir, rows| {
        reshard_members(dir);
        let _turn = lock_ports();
        for node in &members(dir, "2") {
            wait_until("calm", || {
                let (_, text) = get(node, "/metrics");
                text.contains("\"epoch\":4").then_some(()).ok_or(text)
            });
            // With three copies every member answers from its own.
            wait_until("complete", || compare(node, "?r=1", &rows));
        }
    });
}
