//! Cuts during and right after `backup`, `restore` and `reshard`. The output of a finished command is complete, and
//! that of an interrupted one is complete or refused.
//!
//! Each test has a node's directory at `disk/data`, and a second disk at `other`.

use std::fs;
use std::path::Path;

use super::disk::{Disk, cut_power, restore_power, with_disks};
use super::{Rows, on_both_backends, scan, value};
use crate::node::held_calls::intercept;
use crate::node::reshard::expect;
use crate::process::{Ended, Node, Run, command};
use crate::three_nodes::{ports, put};

/// Returns the number of syncs from one cut to the next. The first is random, so that repeated runs reach them all.
fn stride() -> usize {
    std::env::var("POWER_CUT_STRIDE").map_or(5, |text| text.parse().expect("a number"))
}

fn rows() -> Rows {
    let keys = (0..150).map(|n| format!("k{n}"));
    keys.map(|key| (key.clone(), value(&key))).collect()
}

fn start(cwd: &Path, dir: &str) -> Result<Node, String> {
    let settings = [("KVSTORE_DIR", dir), ("MEMTABLE_SIZE", "64KB")];
    Node::try_start(cwd, ports::<1>()[0], &settings, &["-cores", "1"])
}

/// Starts a node on `dir`, and expects it to have all rows. The error is the output of a refused start.
fn serve(cwd: &Path, dir: &str) -> Result<(), String> {
    let found = scan(&start(cwd, dir)?).expect("the node serves");
    assert!(found == rows(), "{dir} has {} rows", found.len());
    Ok(())
}

/// Returns true if `dir` serves all rows, and false if it is missing or a node refuses it with the text `refusal`.
fn is_complete(cwd: &Path, dir: &str, refusal: &str) -> bool {
    let check = |text: &String| assert!(text.contains(refusal), "{text}");
    cwd.join(dir).exists() && serve(cwd, dir).inspect_err(check).is_ok()
}

fn remove(cwd: &Path, dir: &str) {
    if cwd.join(dir).exists() {
        fs::remove_dir_all(cwd.join(dir)).expect("the disk has power");
    }
}

/// Runs `test` on both backends, with the rows in `disk/data` and in the backup `saved`, which no cut affects.
fn with_data(test: impl Fn(&[Disk], &Path) + Sync) {
    on_both_backends(|| {
        with_disks(2, |disks| {
            let cwd = disks[0].cwd();
            std::os::unix::fs::symlink(disks[1].root(), cwd.join("other")).expect("a new name");
            let node = start(cwd, "disk/data").expect("the node starts");
            for (key, value) in rows() {
                put(&node, "/put", &key, &value);
            }
            expect(cwd, &format!("backup -to saved localhost:{}", node.port), 0, "");
            node.kill();
            test(disks, cwd);
        });
    });
}

/// Repeats `command`, and cuts the power before ever later `fsync` calls on paths that contain `part`. The last cut
/// follows the command's end. After each, `check` is told whether the command had finished.
fn cut_at_syncs(disks: &[Disk], part: &str, command: impl Fn() -> Ended + Sync, check: impl Fn(bool)) {
    for cut_at in (fastrand::usize(1..=stride())..).step_by(stride()) {
        disks.iter().for_each(Disk::sync);
        let mut syncs = 0;
        let ended = intercept(libc::SYS_fsync, &command, |sync| {
            let path = fs::read_link(sync.descriptor_path()).unwrap_or_default();
            if path.to_string_lossy().contains(part) {
                syncs += 1;
                if syncs == cut_at {
                    println!("cut before sync {cut_at}, of {}", path.display());
                    cut_power(disks);
                }
            }
        });
        let Some(ended) = ended else { return };
        let has_finished = syncs < cut_at;
        if has_finished {
            assert!(ended.status.success() && syncs > 0, "{syncs} syncs: {ended:?}");
            println!("cut after the end");
            cut_power(disks);
        }
        restore_power(disks);
        check(has_finished);
        if has_finished {
            return;
        }
    }
}

fn back_up(cwd: &Path, target: &str) -> Ended {
    let node = start(cwd, "disk/data").expect("the node starts");
    assert!(scan(&node) == Ok(rows()), "the node has lost rows");
    command(cwd).run(&format!("backup {target} localhost:{}", node.port))
}

#[test]
#[ignore = "long run"]
fn a_backup_on_the_node_is_complete_or_refused() {
    with_data(|disks, cwd| {
        let check = |has_finished: bool| {
            assert!(is_complete(cwd, "disk/data/backups/b", "no NODE file") || !has_finished);
            remove(cwd, "disk/data/backups");
        };
        cut_at_syncs(&disks[..1], "/data/backups", || back_up(cwd, "b"), check);
    });
}

#[test]
#[ignore = "long run"]
fn a_downloaded_backup_is_complete_or_missing() {
    with_data(|disks, cwd| {
        let check = |has_finished: bool| {
            if has_finished || cwd.join("other/sets/b").exists() {
                expect(cwd, "check other/sets/b", 0, "");
                assert_eq!(serve(cwd, "other/sets/b/node"), Ok(()));
            }
            remove(cwd, "other/sets/b");
            remove(cwd, "disk/data/backups");
        };
        cut_at_syncs(&disks[1..], "/disk/sets", || back_up(cwd, "-to other/sets/b"), check);
    });
}

#[test]
#[ignore = "long run"]
fn a_restore_is_complete_or_can_be_repeated() {
    with_data(|disks, cwd| {
        let line = "restore saved other/new";
        let check = |has_finished: bool| {
            if has_finished {
                expect(cwd, line, 2, "holds the data of a node");
            }
            if !is_complete(cwd, "other/new", "restore has not finished") {
                expect(cwd, line, 0, "");
                assert_eq!(serve(cwd, "other/new"), Ok(()));
            }
            remove(cwd, "other/new");
        };
        cut_at_syncs(&disks[1..], "", || command(cwd).run(line), check);
    });
}

#[test]
#[ignore = "long run"]
fn a_reshard_loses_nothing_and_never_leaves_two_directories_that_serve() {
    with_data(|disks, cwd| {
        let check = |has_finished: bool| {
            let was_marked = fs::remove_file(cwd.join("disk/data/RESHARDED")).is_ok();
            if is_complete(cwd, "other/new", "reshard has not finished") {
                assert!(was_marked)
            } else {
                assert!(!has_finished)
            }
            remove(cwd, "other/new");
        };
        cut_at_syncs(disks, "", || command(cwd).run("reshard -shards 2 disk/data other/new"), check);
        assert_eq!(serve(cwd, "disk/data"), Ok(()));
    });
}
