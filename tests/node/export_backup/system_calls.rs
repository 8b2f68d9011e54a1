//! Commands under `strace`, which records their system calls, makes one fail, or kills the command at one.

use std::fs;
use std::process::Command;

use super::{TestNode, rows};
use crate::node::commands::url;
use crate::process::{Ended, Node, Run, command, free_port};

/// Returns a node with three rows and the backup `b`, unless `strace` cannot run.
fn backed_up_node() -> Option<TestNode> {
    let traced = Command::new("strace").arg("true").output();
    if !traced.is_ok_and(|output| output.status.success()) {
        println!("skipped: strace is not installed, or may not trace");
        return None;
    }
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup -q -to b");
    Some(test_node)
}

/// Runs a command with these options of `strace`, which writes the file `trace`.
fn traced(test_node: &TestNode, options: &str, line: &str) -> Ended {
    let dir = test_node.1.path();
    let mut strace = Command::new("strace");
    strace.current_dir(dir).env("KVSTORE_URL", url(&test_node.0));
    strace.args(["-o", "trace"]).args(options.split(' '));
    strace.arg(command(dir).get_program()).run(line)
}

/// Returns false if the command has finished without a `count`th call that begins with `call`.
fn is_killed_at(test_node: &TestNode, call: &str, count: usize, line: &str) -> bool {
    let options = format!("-e inject=/^{call}:signal=KILL:when={count}");
    let run = traced(test_node, &options, line);
    assert!(matches!(run.status.code(), None | Some(0)), "{run:?}");
    !run.status.success()
}

fn assert_no_node_starts(test_node: &TestNode, dir: &str, writer: &str) {
    let started = Node::try_start(test_node.1.path(), free_port(), &[("KVSTORE_DIR", dir)], &[]);
    let text = started.err().unwrap_or_default();
    assert!(text.contains(&format!("kvstore {writer} has not finished")), "{dir}: {text}");
}

#[test]
#[ignore = "long run"]
fn a_killed_restore_does_not_start_and_can_be_repeated() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    let all = test_node.run_ok("export -q");
    // The verification is the only step that starts a thread.
    for (call, is_volume) in [("clone", true), ("mkdir", true), ("rename", false), ("unlink", false)] {
        for count in 1.. {
            let name = format!("{call}{count}");
            let dir = test_node.1.path().join(&name);
            let line = format!("restore -q b {name}");
            if is_volume {
                fs::create_dir(&dir).expect("scratch is writable");
            }
            if !is_killed_at(&test_node, call, count, &line) {
                assert!(count > 1, "{call}");
                break;
            }
            let is_untouched = !dir.exists() || name == "mkdir1";
            if dir.join("NODE.bak").exists() {
                assert_eq!(test_node.run_ok(&format!("export -q -dir {name}")), all);
            } else if !is_untouched {
                assert_no_node_starts(&test_node, &name, "restore");
            }
            test_node.run_ok(&line);
            assert_eq!(test_node.run_ok(&format!("export -q -dir {name}")), all);
        }
    }
}

#[test]
fn a_restore_that_was_killed_at_its_end_is_not_repeated_once_a_node_has_served() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    assert!(is_killed_at(&test_node, "unlink", 1, "restore b new"));
    Node::start(test_node.1.path(), &[("KVSTORE_DIR", "new")], &[]).kill();
    test_node.run_with_input("restore b new", "").exits(2);
}

#[test]
fn no_node_starts_on_the_first_directories_of_a_reshard_or_a_salvage() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    for (writer, flags) in [("reshard", " -shards 1"), ("salvage", "")] {
        fs::create_dir(test_node.1.path().join(writer)).expect("scratch is writable");
        let line = format!("{writer}{flags} b/node {writer}");
        assert!(is_killed_at(&test_node, "mkdir", 2, &line));
        assert_no_node_starts(&test_node, writer, writer);
    }
}

#[test]
fn each_copy_is_synced_through_the_descriptor_that_wrote_it() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    for line in ["restore b new", "backup -to other"] {
        traced(&test_node, "-f -z -y -e trace=openat,fsync,close", line).exits(0);
        let trace = fs::read_to_string(test_node.1.path().join("trace")).expect("it is written");
        let mut calls = trace.lines();
        let mut files = 0;
        while let Some(created) = calls.find(|call| call.contains("O_EXCL")) {
            let descriptor = created.rsplit_once(" = ").expect("a result").1;
            let next = calls.clone().find(|call| call.contains(descriptor));
            assert!(next.is_some_and(|call| call.contains("fsync(")), "{next:?}");
            files += 1;
        }
        assert!(files > 4, "{trace}");
    }
}

#[test]
fn the_removal_of_the_markers_is_synced() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    for (at, line) in ["restore b", "reshard -shards 1 b/node", "salvage b/node"].iter().enumerate() {
        traced(&test_node, "-z -y -e trace=unlinkat,fsync", &format!("{line} new{at}")).exits(0);
        let trace = fs::read_to_string(test_node.1.path().join("trace")).expect("it is written");
        let after = trace.rsplit_once("incomplete-").expect("a removal").1;
        assert!(after.contains(&format!("/new{at}>)")), "{line}: {trace}");
    }
}

#[test]
fn root_does_not_ignore_a_refused_change_of_owner() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    let refusal = "-e inject=/chown:error=EPERM";
    assert!(traced(&test_node, refusal, "restore b own").status.success());
    let volume = test_node.1.path().join("volume");
    fs::create_dir(&volume).expect("scratch is writable");
    if std::os::unix::fs::chown(&volume, Some(4242), None).is_err() {
        return println!("skipped: only root can change an owner");
    }
    let run = traced(&test_node, refusal, "restore b volume").exits(3);
    assert!(run.err().contains("the owner 4242"));
}

#[test]
fn no_command_panics_for_lack_of_a_thread() {
    let Some(test_node) = backed_up_node() else {
        return;
    };
    fs::write(test_node.1.path().join("rows.csv"), "key,value\nk,v\n").expect("a scratch file");
    let url = url(&test_node.0);
    for (line, granted, exit, expected) in [
        ("import rows.csv", 0, 0, "imported 1 row"),
        ("backup kept", 0, 0, "backups/kept"),
        ("backup -to other", 1, 3, "nothing was stored"),
        ("lock job -- true", 1, 3, "ulimit -u"),
        (&format!("bench -workload put -n 100 {url}"), 1, 1, "ulimit -u"),
        (&format!("verify -duration 1s {url}"), 2, 3, "ulimit -u"),
    ] {
        let options = format!("-e inject=/^clone:error=EAGAIN:when={}+", granted + 1);
        let run = traced(&test_node, &options, line);
        let text = run.text();
        assert!(run.status.code() == Some(exit) && text.contains(expected), "{line}: {}: {text}", run.status);
    }
}

#[test]
fn a_stream_into_a_file_fails_unless_that_is_synced() {
    let Some(test_node) = backed_up_node() else { return };
    let dir = test_node.1.path();
    let mut shell = Command::new("sh");
    shell.current_dir(dir).args(["-c", "strace -o trace -e inject=fsync:error=EIO \"$0\" backup -to - $1 >b.tar"]);
    shell.arg(command(dir).get_program()).run(&url(&test_node.0)).exits(3).says("standard output: Input/output error");
    assert!(test_node.run_ok("backup -list").contains("download-"));
}
