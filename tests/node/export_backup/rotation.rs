//! `kvstore backup -into` in a directory that has the backups of another store, or of a host with a wrong clock.

use std::fs;
use std::path::{Path, PathBuf};

use super::TestNode;
use crate::process::scratch;

/// Makes a backup with `-keep 1`, and returns the target of `latest` and the warnings.
fn back_up(test_node: &TestNode, into: &Path) -> (PathBuf, String) {
    let run = test_node.run_with_input(&format!("backup -into {} -keep 1", into.display()), "").exits(0);
    let latest = fs::read_link(into.join("latest")).expect("a link");
    (into.join(latest), run.err())
}

#[test]
fn keep_removes_only_the_backups_of_the_same_store() {
    let one = TestNode::new();
    let other = TestNode::new();
    let all = scratch();
    let (of_one, _) = back_up(&one, all.path());
    let (older, _) = back_up(&other, all.path());
    let (newer, warnings) = back_up(&other, all.path());
    assert!(of_one.exists() && !older.exists());
    let warning = format!("{}, because it is a backup of another store", of_one.display());
    assert!(warnings.contains(&warning), "{warnings}");
    back_up(&one, all.path());
    assert!(!of_one.exists() && newer.exists());
}

#[test]
fn a_backup_from_the_future_is_not_the_latest() {
    let test_node = TestNode::new();
    let all = scratch();
    let future = all.path().join("2999-01-01T000000.000Z");
    fs::rename(back_up(&test_node, all.path()).0, &future).expect("it is ours");
    let (latest, warnings) = back_up(&test_node, all.path());
    assert!(latest != future && latest.exists() && future.exists());
    assert!(warnings.contains("000Z is dated in the future"), "{warnings}");
}

#[test]
fn a_latest_that_cannot_be_updated_fails_the_command() {
    let test_node = TestNode::new();
    let all = scratch();
    fs::create_dir(all.path().join("latest")).expect("it is ours");
    let run = test_node.run_with_input(&format!("backup -into {}", all.path().display()), "");
    assert!(!run.status.success());
    run.says("the backup is complete, but the link is not up to date");
}
