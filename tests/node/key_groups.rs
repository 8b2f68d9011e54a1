//! Key groups with real processes: the separator stays with the data through every command.

use std::fs;
use std::path::Path;

use crate::node::reshard::expect;
use crate::process::{Node, free_port, scratch};
use crate::three_nodes::wait_for_health;

const KEYS: &str = "-keys 200 -key-format u{seq:02}::{item:1}";

/// Starts a node with twenty groups of ten keys, which `kvstore bench` loads, scans and verifies.
fn start_filled(cwd: &Path, flags: &[&str]) -> Node {
    let node = Node::start(cwd, &[("KEY_GROUP_SEPARATOR", "::")], flags);
    expect(cwd, &format!("bench -workload scan {KEYS} -load -verify -n 50 -c 2 localhost:{}", node.port), 0, "");
    node
}

/// Starts a node without the setting, and checks that it finds keys alone and by their group.
fn assert_serves_all(cwd: &Path, dir: &str) {
    let node = Node::start(cwd, &[("KVSTORE_DIR", dir)], &[]);
    let mut client = node.connect();
    for group in (0..20).map(|number| format!("u{number:02}::")) {
        let mut get = |target: String| client.get(&target).expect("an answer");
        let keys = get(format!("/scan?keys=true&prefix={group}")).text();
        assert_eq!(keys.matches(&group).count(), 10, "{dir}: {keys}");
        assert_eq!(get(format!("/kv/{group}7")).status, 200, "{dir}");
    }
}

#[test]
#[ignore = "long run"]
fn every_copy_of_a_directory_keeps_its_separator() {
    let dir = scratch();
    let cwd = dir.path();
    let node = start_filled(cwd, &["-shards", "3"]);
    let url = format!("localhost:{}", node.port);
    expect(cwd, &format!("top -once -url {url}"), 0, "GROUP");
    expect(cwd, &format!("du -delimiter :: -url {url}"), 0, "10  u19::");
    expect(cwd, &format!("backup -to kept {url}"), 0, "");
    node.kill();
    expect(cwd, "check data", 0, "data has the group separator \"::\"");
    expect(cwd, "export -dir kept -prefix u07::", 0, "u07::9");
    expect(cwd, "salvage -group-separator / data wrong", 2, "leave -group-separator out");
    for (command, copy) in
        [("restore kept", "restored"), ("salvage data", "salvaged"), ("reshard -shards 2 data", "resharded")]
    {
        expect(cwd, &format!("{command} {copy}"), 0, "");
        assert_serves_all(cwd, copy);
    }

    for name in ["salvaged/NODE", "salvaged/NODE.bak"] {
        fs::remove_file(cwd.join(name)).expect("our file");
    }
    expect(cwd, "salvage salvaged guessed", 3, "keys are in the wrong shards");
    expect(cwd, "salvage -group-separator :: salvaged named", 0, "");
    assert_serves_all(cwd, "named");
}

/// With one shard, no misplaced key shows that the separator is missing.
#[test]
fn salvage_says_that_a_copy_without_node_has_no_separator() {
    let dir = scratch();
    Node::start(dir.path(), &[("KEY_GROUP_SEPARATOR", "::")], &["-shards", "1"]).kill();
    for name in ["data/NODE", "data/NODE.bak"] {
        fs::remove_file(dir.path().join(name)).expect("our file");
    }
    expect(dir.path(), "salvage data copy", 0, "copy has no group separator");
}

#[test]
fn a_start_with_another_separator_is_refused() {
    for (created, stored) in [("::", "the group separator \"::\""), ("", "no group separator")] {
        let dir = scratch();
        Node::start(dir.path(), &[("KEY_GROUP_SEPARATOR", created)], &[]).kill();
        let start = format!("-port {} -dir data -group-separator /", free_port());
        expect(dir.path(), &start, 1, &format!("was created with {stored}, not with"));
        let identity = fs::read_to_string(dir.path().join("data/NODE")).expect("a file");
        assert_eq!(identity.starts_with("{\"format\":1,"), created.is_empty());
    }
}

#[test]
fn a_separator_that_looks_like_a_comment_never_vanishes() {
    let setting = [("KEY_GROUP_SEPARATOR", "#")];
    let new = scratch();
    fs::write(new.path().join("my.env"), "KEY_GROUP_SEPARATOR=#\n").expect("a scratch file");
    Node::start(new.path(), &setting, &[]).kill();
    expect(new.path(), "check data", 0, "data has the group separator \"#\"");
    expect(new.path(), &format!("-env-file my.env -dir other -port {}", free_port()), 1, "put it in quotes");
}

#[test]
fn a_joining_node_stores_the_separator_of_its_cluster() {
    let dirs = [scratch(), scratch()];
    let [old, new] = dirs.each_ref().map(|dir| dir.path());
    start_filled(old, &[]).kill();
    let member = Node::start(old, &[], &["-join"]);
    wait_for_health(&member, 200, "ok");
    let joiner = Node::start(new, &[], &["-join"]);
    expect(old, &format!("cluster add -url localhost:{} localhost:{}", member.port, joiner.port), 0, "");
    expect(new, &format!("backup -to kept localhost:{}", joiner.port), 0, "");
    expect(new, &format!("restore kept restored -member localhost:{}", joiner.port), 0, "");
    for (dir, format) in [("data", 4), ("restored", 3)] {
        let identity = fs::read_to_string(new.join(dir).join("NODE")).expect("a file");
        assert!(identity.contains(&format!("\"format\":{format},")), "{identity}");
        assert!(identity.contains("\"group_separator\":\"::\""), "{identity}");
    }
}
