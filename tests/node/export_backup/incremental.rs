//! `kvstore backup -into` shares unchanged files with earlier backups.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::downloads::relayed;
use super::{TestNode, rows};
use crate::node::commands::printed;

/// Stores values that cannot be compressed.
fn append(test_node: &TestNode, prefix: &str, count: usize, bytes: usize) {
    let mut rng = fastrand::Rng::with_seed(1);
    for n in 0..count {
        let value: String = (0..bytes).map(|_| rng.alphanumeric()).collect();
        let body = format!(r#"{{"key":"{prefix}{n}","value":"{value}"}}"#);
        let answer = test_node.0.connect().post("/put", body.as_bytes());
        assert_eq!(answer.expect("an answer").status, 200);
    }
}

/// Makes a backup, and returns its directory and the number of bytes that were downloaded.
fn back_up(test_node: &TestNode) -> (PathBuf, usize) {
    let sent = AtomicUsize::new(0);
    let count = |answer: Vec<u8>| {
        sent.fetch_add(answer.len(), Ordering::SeqCst);
        answer
    };
    (back_up_through(test_node, count), sent.into_inner())
}

fn back_up_through(test_node: &TestNode, alter: impl Fn(Vec<u8>) -> Vec<u8> + Send) -> PathBuf {
    let run = relayed(&test_node.0, alter, |port| test_node.run_with_input(&format!("backup -q -into all {port}"), ""));
    printed(&run, 0);
    fs::canonicalize(test_node.1.path().join("all/latest")).expect("a link")
}

fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Returns the sizes of the files that a backup has alone, and of those that it shares.
fn own_and_shared_bytes(backup: &Path) -> [u64; 2] {
    let mut bytes = [0, 0];
    for file in files(backup) {
        let metadata = file.metadata().expect("it is there");
        bytes[usize::from(metadata.nlink() > 1)] += metadata.len();
    }
    bytes
}

fn assert_latest_is_complete(test_node: &TestNode) {
    test_node.run_ok("check all/latest");
    assert!(test_node.run_ok("export -q -dir all/latest") == test_node.run_ok("export -q"));
}

#[test]
fn a_second_backup_transfers_and_occupies_little_and_outlives_the_first() {
    let test_node = TestNode::with(&rows(100));
    append(&test_node, "old", 10, 100_000);
    let (first, first_sent) = back_up(&test_node);
    let [first_bytes, _] = own_and_shared_bytes(&first);
    append(&test_node, "recent", 10, 1000);
    let (second, sent) = back_up(&test_node);
    let [bytes, _] = own_and_shared_bytes(&second);
    assert!(sent * 10 <= first_sent, "{sent} after {first_sent}");
    assert!(bytes * 10 <= first_bytes, "{bytes} after {first_bytes}");
    fs::remove_dir_all(first).expect("it is ours");
    assert_latest_is_complete(&test_node);
}

/// Makes a backup, and returns the warnings.
fn warnings_of_backup(test_node: &TestNode) -> String {
    let run = test_node.run_with_input("backup -into all", "").exits(0);
    let reported = run.err();
    reported.split_inclusive('\n').filter(|line| line.starts_with("warning: ")).collect()
}

#[test]
fn a_damaged_file_of_earlier_backups_is_reported_and_downloaded_again() {
    let changed: fn(&mut Vec<u8>) = |content| content[9] ^= 1;
    let cut: fn(&mut Vec<u8>) = |content| content.truncate(9);
    for (extension, damage) in [("sst", changed), ("sst", cut), ("blob", changed)] {
        let test_node = TestNode::with(&rows(20));
        append(&test_node, "large", 1, 100_000);
        let earlier = [back_up(&test_node).0, back_up(&test_node).0];
        let file = files(&earlier[0]).into_iter().find(|path| path.extension() == Some(extension.as_ref()));
        let file = file.expect(extension);
        let mut content = fs::read(&file).expect("it is there");
        damage(&mut content);
        fs::write(&file, content).expect("it is ours");

        let warnings = warnings_of_backup(&test_node);
        let file = file.strip_prefix(&earlier[0]).expect("it is in there").display();
        let [older, newer] = earlier.each_ref().map(|set| set.file_name().expect("a name").display());
        assert!(warnings.contains(&format!("{file} is damaged in all/{newer}, all/{older};")), "{warnings}");
        let [_, shared] = own_and_shared_bytes(&test_node.1.path().join("all/latest"));
        assert!(shared > 0, "the table of the other shard is intact");
        assert_latest_is_complete(&test_node);
    }
}

#[test]
fn intact_files_with_the_same_name_and_length_but_other_rows_are_not_reused() {
    let [old, new] = ["1", "2"].map(|value| {
        let test_node = TestNode::new();
        test_node.run_ok(&format!("put k {value}"));
        test_node
    });
    back_up(&old);
    fs::rename(old.1.path().join("all"), new.1.path().join("all")).expect("one file system");
    assert_eq!(warnings_of_backup(&new), "");
    assert_eq!(own_and_shared_bytes(&new.1.path().join("all/latest"))[1], 0);
    assert_latest_is_complete(&new);
}

#[test]
fn everything_is_copied_from_a_node_that_reports_no_checksums() {
    let test_node = TestNode::with(&rows(20));
    back_up(&test_node);
    let without_checksums = |answer: Vec<u8>| {
        if answer.windows(9).any(|window| window == b"  shards/") {
            b"HTTP/1.1 500 Internal Server Error\r\n\r\n{\"error\":\"unreadable\"}".to_vec()
        } else {
            answer
        }
    };
    let second = back_up_through(&test_node, without_checksums);
    assert_eq!(own_and_shared_bytes(&second)[1], 0);
    assert_latest_is_complete(&test_node);
}
