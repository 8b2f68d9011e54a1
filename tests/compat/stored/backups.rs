//! Backups that released programs have made. `check`, `export -dir` and `restore` must read each of them.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{
    PORTS, Row, SETTINGS, assert_exports_listing, assert_matches_listing, for_each_folder, for_each_format, lock_ports,
    members, rows, write_more,
};
use crate::process::{Node, Run, command, output};
use crate::three_nodes::get;

/// The folders of `three-named`, one for each member.
const NAMED_BACKUPS: [&str; 3] = ["backups/1", "backups/2", "backups/3"];

/// Verifies the `backups` in `dir`, which together must export what the listing says.
fn check_and_export(dir: &Path, backups: &[&str], rows: &[Row]) {
    for backup in backups {
        command(dir).run(&format!("check {backup}")).exits(0);
    }
    assert_exports_listing(dir, backups, rows);
}

/// Restores the backup of a single node into `<dir>/<target>/data`, and serves it.
fn restore_single_node(dir: &Path, backup: &str, target: &str, mut rows: Vec<Row>) {
    let cwd = dir.join(target);
    std::fs::create_dir(&cwd).expect("our folder");
    command(dir).run(&format!("restore {backup} {target}/data")).exits(0);
    let node = Node::start(&cwd, &SETTINGS, &[]);
    assert_matches_listing(&node, "", &rows);
    write_more(&node, "", &mut rows);
    assert_matches_listing(&node, "", &rows);
}

/// Restores each member from its entry in `backups`, and serves them with this N in their settings. All these clusters
/// had N = 2, so a key is found only where the ring of the release has placed it.
fn restore_members(dir: &Path, backups: [&str; 3], replication_factor: &str, mut rows: Vec<Row>) {
    for ((member, backup), port) in (1..).zip(backups).zip(PORTS) {
        std::fs::create_dir(dir.join(member.to_string())).expect("our folder");
        command(dir).run(&format!("restore {backup} {member}/data -member localhost:{port}")).exits(0);
    }
    let _turn = lock_ports();
    let nodes = members(dir, replication_factor);
    for node in &nodes {
        assert!(get(node, "/cluster").1.contains("\"n\":2,"));
        assert_matches_listing(node, "?r=1", &rows);
    }
    write_more(&nodes[0], "?w=2", &mut rows);
    assert_matches_listing(&nodes[2], "?r=2", &rows);
}

#[test]
fn a_backup_by_name() {
    for_each_format("one-named", |dir, rows| {
        check_and_export(dir, &["backup"], &rows);
        restore_single_node(dir, "backup", "1", rows);
    });
}

/// Returns the folders that `-into` has made in `<dir>/backups`, oldest first.
fn dated_backups(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("backups")).expect("a folder");
    let paths: BTreeSet<PathBuf> = entries.map(|entry| entry.expect("a readable folder").path()).collect();
    paths.into_iter().filter(|path| path.is_dir() && !path.is_symlink()).collect()
}

fn has_hard_link(path: &Path) -> bool {
    if path.is_file() {
        return path.metadata().expect("a file").nlink() > 1;
    }
    std::fs::read_dir(path).expect("a folder").any(|entry| has_hard_link(&entry.expect("a readable folder").path()))
}

#[test]
#[ignore = "long run"]
fn each_backup_of_an_incremental_set_is_complete_by_itself() {
    for_each_folder("one-incremental", |folder, dir, present| {
        let [earlier, later] = dated_backups(dir).try_into().expect("two backups");
        // The first release with `-into` copied all files.
        assert_eq!(has_hard_link(&later), !folder.ends_with("release-0.9.0"));
        std::fs::rename(earlier, dir.join("earlier")).expect("our folder");
        let past = rows(&folder.join("one-incremental-past.txt"));
        check_and_export(dir, &["earlier"], &past);
        restore_single_node(dir, "earlier", "1", past);

        std::fs::remove_dir_all(dir.join("earlier")).expect("our folder");
        std::fs::rename(later, dir.join("later")).expect("our folder");
        check_and_export(dir, &["later"], &present);
        restore_single_node(dir, "later", "2", present);
    });
}

#[test]
fn backups_of_clusters_are_intact_and_export_every_key() {
    for_each_format("three-named", |dir, rows| check_and_export(dir, &NAMED_BACKUPS, &rows));
    for_each_format("three-folder", |dir, rows| check_and_export(dir, &["backup"], &rows));
}

#[test]
fn a_stream_is_intact_and_unpacks_to_a_backup() {
    for_each_format("three-stream", |dir, rows| {
        let stream = std::fs::read(dir.join("backup")).expect("a file");
        command(dir).input(stream).run("check -").exits(0);
        std::fs::create_dir(dir.join("unpacked")).expect("our folder");
        output(Command::new("tar").args(["-xf", "backup", "-C", "unpacked"]).current_dir(dir)).exits(0);
        check_and_export(dir, &["unpacked"], &rows);
    });
}

#[test]
#[ignore = "long run"]
fn a_cluster_is_restored_from_backups_by_name() {
    for_each_format("three-named", |dir, rows| restore_members(dir, NAMED_BACKUPS, "2", rows));
}

/// The members had voted for N = 2, which counts instead of the setting.
#[test]
#[ignore = "long run"]
fn a_cluster_is_restored_from_a_folder() {
    for_each_format("three-folder", |dir, rows| restore_members(dir, ["backup"; 3], "3", rows));
}

#[test]
#[ignore = "long run"]
fn a_cluster_is_restored_from_a_stream() {
    for_each_format("three-stream", |dir, rows| restore_members(dir, ["backup"; 3], "2", rows));
}
