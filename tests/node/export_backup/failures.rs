//! Backups that fail: what they leave on the node, what the metrics say, and the errors for unusable paths.

use std::process::Child;
use std::sync::mpsc;

use serde_json::Value;

use super::downloads::relayed;
use super::{TestNode, rows};
use crate::node::resource_limits::in_mount_namespace;
use crate::node::start::refused;
use crate::process::{Ended, Node, command, command_of, free_port, output, scratch};
use crate::three_nodes::wait_until;

/// A name that `kvstore backup -to` could have chosen.
const RUN: &str = "download-2026-12-26T031500.123Z-0a9f";

fn get_json(test_node: &TestNode, target: &str) -> Value {
    serde_json::from_slice(&test_node.0.connect().get(target).expect("an answer").body).expect("JSON")
}

fn names(test_node: &TestNode) -> Vec<String> {
    let backups = get_json(test_node, "/backup");
    let names = backups.as_array().expect("a list").iter().map(|backup| backup["name"].as_str().expect("a name"));
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort();
    names
}

/// Returns whether the metrics show a kept backup, and a successful download.
fn counted(test_node: &TestNode) -> [bool; 2] {
    let metrics = get_json(test_node, "/metrics");
    ["backup_kept_at", "backup_downloaded_at"].map(|name| metrics[name] != 0)
}

/// Runs a backup that cannot write its files.
fn fail(test_node: &TestNode) -> Ended {
    let dir = test_node.1.path();
    let script = format!("ulimit -f 0 && exec \"$0\" backup -into all {}", test_node.0.port);
    output(command_of("bash", dir).args(["-c", &script]).arg(command(dir).get_program()))
}

/// Runs a backup whose download has a flipped bit.
fn fail_with_damage(test_node: &TestNode) -> Ended {
    let damage = |mut all: Vec<u8>| {
        let at = all.windows(5).position(|window| window == b"n0000").expect("a key");
        all[at] ^= 1;
        all
    };
    relayed(&test_node.0, damage, |port| test_node.run_with_input(&format!("backup -to b {port}"), ""))
}

#[test]
fn a_damaged_backup_does_not_replace_the_leftover_of_an_earlier_run() {
    let test_node = TestNode::with(&rows(3));
    fail(&test_node);
    let earlier = names(&test_node);
    let text = fail_with_damage(&test_node).text();
    assert!(text.contains("is damaged") && text.contains(&format!("kvstore backup -rm {}", earlier[0])), "{text}");
    assert_eq!(names(&test_node), earlier);
}

#[test]
fn a_damaged_backup_makes_the_node_find_the_damage() {
    let mut test_node = TestNode::with(&rows(3));
    test_node.run_ok("compact -q");
    let tables = output(command_of("find", test_node.1.path()).args(["-name", "*.sst"])).stdout;
    let table = test_node.1.path().join(String::from_utf8_lossy(&tables).lines().next().expect("a table"));
    let mut bytes = std::fs::read(&table).expect("it is readable");
    bytes[10] ^= 1;
    std::fs::write(table, bytes).expect("it is writable");
    let text = test_node.run_with_input("backup -to b", "").text();
    assert!(text.contains("is damaged"), "{text}");
    assert!(test_node.0.has_printed("checksum"), "{}", test_node.0.printed());
}

#[test]
fn a_download_counts_only_once_it_is_verified() {
    let test_node = TestNode::with(&rows(3));
    let run = fail_with_damage(&test_node);
    assert_eq!(run.status.code(), Some(3), "{run:?}");
    assert_eq!(counted(&test_node), [false, false]);
    test_node.run_ok(&format!("backup -rm {}", names(&test_node)[0]));
    assert_eq!(counted(&test_node), [false, false]);
    test_node.run_ok("backup -q -to b");
    assert_eq!(counted(&test_node), [false, true]);
    test_node.run_ok("backup download-monday");
    assert_eq!(counted(&test_node), [true, true]);
}

#[test]
fn failed_downloads_leave_only_the_newest_backup_and_a_successful_one_none() {
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup download-monday");
    for _ in 0..3 {
        let text = fail(&test_node).text();
        let names = names(&test_node);
        assert!(names.len() == 2 && text.contains(&format!("kvstore backup -rm {}", names[0])), "{names:?}: {text}");
    }
    test_node.run_ok("backup -q -into all");
    assert_eq!(names(&test_node), ["download-monday"]);
}

#[test]
fn the_leftovers_from_before_a_restart_are_removed() {
    let test_node = TestNode::with(&rows(3));
    for random in ["0001", "0002"] {
        test_node.run_ok(&format!("backup {}", RUN.replace("0a9f", random)));
    }
    let TestNode(node, dir) = test_node;
    node.kill();
    let test_node = TestNode(Node::start(dir.path(), &[], &[]), dir);
    assert_eq!(counted(&test_node), [false, false]);
    test_node.run_ok("backup -q -to b");
    assert_eq!(names(&test_node), [""; 0]);
}

/// Starts a backup into `dir`, and runs `meanwhile` with its process while the download stalls. Returns true if it
/// succeeds.
fn stalled(test_node: &TestNode, dir: &str, meanwhile: impl FnOnce(&mut Child)) -> bool {
    let (has_begun, begun) = mpsc::channel();
    let (may_end, end) = mpsc::channel();
    let stall = move |all| {
        has_begun.send(()).expect("the test waits");
        end.recv().unwrap_or_default();
        all
    };
    relayed(&test_node.0, stall, move |port| {
        let mut backup = command(test_node.1.path());
        let mut child = backup.args(["backup", "-q", "-to", dir, &port.to_string()]).spawn();
        let child = child.as_mut().expect("it starts");
        begun.recv().expect("it downloads");
        meanwhile(child);
        may_end.send(()).expect("the relay waits");
        child.wait().expect("it is our child").success()
    })
}

#[test]
#[ignore = "long run"]
fn a_killed_run_leaves_a_leftover_while_a_slow_one_is_spared() {
    let test_node = TestNode::with(&rows(3));
    let is_complete = stalled(&test_node, "slow", |_| {
        let slow = names(&test_node);
        stalled(&test_node, "killed", |child| child.kill().expect("it is our child"));
        // The lease of the slow run is older, so it would have lapsed first.
        wait_until("a leftover", || {
            let backups = get_json(&test_node, "/backup").to_string();
            backups.contains(r#""leftover":true"#).then_some(()).ok_or(backups)
        });
        test_node.run_ok("backup -q -to next");
        assert_eq!(names(&test_node), slow);
    });
    assert!(is_complete && names(&test_node).is_empty());
}

#[test]
#[ignore = "long run"]
fn the_status_of_a_full_disk_names_the_backups_on_it() {
    let dir = scratch();
    let mount = "mkdir -p data && mount -t tmpfs -o size=24m none data";
    if !output(&mut in_mount_namespace(dir.path(), mount)).status.success() {
        return println!("skipped: no tmpfs can be mounted");
    }
    let program = in_mount_namespace(dir.path(), &format!("{mount} && exec \"$0\" \"$@\""));
    let node = Node::try_run(program, dir.path(), free_port(), &["-cores", "1"]).expect("it starts");
    let test_node = TestNode(node, dir);
    test_node.run_ok("backup monday");
    assert!(!test_node.run_ok("status").contains("monday"));
    let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(200_000).collect();
    let mut client = test_node.0.connect();
    let refusal = (0..1000).find(|key| client.put(&key.to_string(), &value).expect("an answer").status == 507);
    assert!(refusal.is_some());
    let text = test_node.run_with_input("status", "").text();
    assert!(text.contains("the disk is") && text.contains(": monday ("), "{text}");
}

#[test]
fn an_address_is_refused_wherever_a_path_is_expected() {
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup -q -to b");
    let bench = format!("bench -n 1 -c 1 localhost:{}", test_node.0.port);
    for line in [
        "backup -to @",
        "backup -into @",
        "restore @ new",
        "restore b @",
        "check @",
        "salvage @ new",
        "salvage b/node @",
        "reshard -shards 1 @ new",
        "reshard -shards 1 b/node @",
        "export -dir @",
        "export -continue @",
        "import @.csv",
        &format!("{bench} -json @"),
        &format!("{bench} -m POST -D @"),
        "bench compare @ @",
        &format!("-port {} -env-file @", free_port()),
        &format!("-port {} -dir @", test_node.0.port),
    ] {
        for address in ["s3://bucket/kv", "me@host:/kv"] {
            let run = test_node.run_with_input(&line.replace('@', address), "");
            assert!(refused(&run, 2).0.contains(address), "{line}: {run:?}");
        }
    }
    assert!(["s3:", "me@host:", "new"].iter().all(|name| !test_node.1.path().join(name).exists()));
}

#[test]
fn a_directory_that_was_created_for_an_address_stays_readable() {
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup -q -into ./s3://bucket/all");
    refused(&test_node.run_with_input("backup -into s3://bucket/all", ""), 2);
    test_node.run_ok("restore -q s3://bucket/all/latest ./s3://bucket/data");
    let node = Node::start(test_node.1.path(), &[("KVSTORE_DIR", "s3://bucket/data")], &[]);
    assert_eq!(node.connect().get("/kv/n00001").expect("an answer").status, 200);
    assert!(node.printed().contains("looks like an address"), "{}", node.printed());
}

#[test]
fn commands_without_the_flag_dir_do_not_advise_it() {
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup -q -to b");
    std::os::unix::fs::symlink("unmounted", test_node.1.path().join("dangling")).expect("scratch is writable");
    for line in [
        "backup -to dangling/b",
        "backup -into dangling/b",
        "restore b dangling/b",
        "salvage b/node dangling/b",
        "reshard -shards 1 b/node dangling/b",
    ] {
        let (_, hint) = refused(&test_node.run_with_input(line, ""), 3);
        assert!(hint.contains("another directory") && !hint.contains("-dir"), "{line}: {hint}");
    }
}
