//! The dated backup sets of `kvstore backup -into`: their names, the link `latest`, and the removal of old sets.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{io_failure, is_unused, read_set, staging};
use crate::cli::StartError;
use crate::cli::server::log::format_time;
use crate::data_dir::backup::label::LABEL;
use crate::data_dir::backup::set;
use crate::data_dir::{identity, read_checksummed};
use crate::rt::{blocking_fs, tree};

/// The symbolic link to the set that was started last.
const LATEST: &str = "latest";

/// A directory of dated sets, to which this run adds one.
pub(in crate::cli) struct Rotation {
    parent: PathBuf,
    /// The name of this run's set.
    own: String,
    /// The sets that were complete before this run started, and yet have a later date.
    future: Vec<String>,
}

impl Rotation {
    /// Starts a run. `wall_ms` reads the clock.
    pub(in crate::cli) fn begin(parent: &Path, wall_ms: impl FnOnce() -> u64) -> Rotation {
        // An unusable directory is reported when the set is created.
        let mut future = dated_sets(parent).unwrap_or_default();
        let own = dated_name(wall_ms());
        future.retain(|name| *name > own);
        Rotation { parent: parent.to_owned(), own, future }
    }

    /// Returns the path of this run's set.
    pub(in crate::cli) fn path(&self) -> PathBuf {
        self.parent.join(&self.own)
    }

    /// Returns the paths of the complete sets, newest first.
    pub(in crate::cli) fn existing(&self) -> Vec<PathBuf> {
        let names = dated_sets(&self.parent).unwrap_or_default();
        names.iter().rev().map(|name| self.parent.join(name)).collect()
    }

    /// Points `latest` at the set that was started last, which may be that of a run that has overtaken this one.
    pub(in crate::cli) fn mark_latest(&self, warn: impl Fn(&str)) -> Result<(), StartError> {
        let parent = &self.parent;
        for name in &self.future {
            warn(&format!(
                "{} is dated in the future, so {LATEST} and -keep ignore it; check the clock, or move it away",
                parent.join(name).display()
            ));
        }
        let names = dated_sets(parent)?;
        let latest = names.iter().rfind(|name| !self.future.contains(name));
        let link = parent.join(LATEST);
        match tree::replace_symlink(parent, LATEST, latest.unwrap_or(&self.own)) {
            // Some file systems have no symbolic links. Nothing there can pass for the newest backup.
            Err(error) if !tree::exists(&link) => {
                warn(&format!("{} was not created: {error}", link.display()));
                Ok(())
            }
            linked => linked.map_err(io_failure(&link)),
        }
    }

    /// Removes the oldest sets of this run's store until `keep` remain, this run's included, and returns their paths.
    /// Sets with a later date do not count. Sets of other stores, and those on which a node has run, get a warning.
    /// So does the newest set with all members, if it stays only for that reason.
    pub(in crate::cli) fn remove_old(&self, keep: usize, warn: impl Fn(&str)) -> Result<Vec<PathBuf>, StartError> {
        let mut names = self.earlier_sets_of_store(&warn)?;
        let has_all_members = |name: &&String| {
            let set = read_set(&self.parent.join(name));
            set.ok().flatten().is_some_and(|set| set.missing.is_empty())
        };
        let with_all_members = names.iter().chain([&self.own]).rfind(has_all_members).cloned();
        names.truncate((names.len() + 1).saturating_sub(keep));
        let mut removed = Vec::new();
        for name in names {
            let path = self.parent.join(&name);
            if is_in_use(&path) {
                let path = path.display();
                warn(&format!("{path} is not removed, because a node has run on it"));
            } else if with_all_members.as_ref() == Some(&name) {
                let path = path.display();
                warn(&format!("{path} is not removed, because it is the newest backup with all members"));
            } else {
                staging::remove_set(&self.parent, &name).map_err(io_failure(&path))?;
                removed.push(path);
            }
        }
        Ok(removed)
    }

    /// Returns the earlier sets that share a member with this run's set, oldest first. They may do so through the sets
    /// in between, because a cluster can replace all its members over time.
    fn earlier_sets_of_store(&self, warn: impl Fn(&str)) -> Result<Vec<String>, StartError> {
        let mut known = creation_times(&self.path());
        let mut same = Vec::new();
        let names = dated_sets(&self.parent)?.into_iter().rev();
        for name in names.filter(|name| *name < self.own) {
            let path = self.parent.join(&name);
            let members = creation_times(&path);
            if members.is_disjoint(&known) {
                let why = if members.is_empty() {
                    "its files do not show which store it is of"
                } else {
                    "it is a backup of another store; if there is none, check the URL and the nodes' -dir"
                };
                warn(&format!("-keep leaves {}, because {why}", path.display()));
            } else {
                known.extend(members);
                same.push(name);
            }
        }
        same.reverse();
        Ok(same)
    }
}

/// Returns a directory name that sorts by time, such as `2026-12-26T031500.123Z`.
pub(in crate::cli) fn dated_name(wall_ms: u64) -> String {
    format_time(wall_ms).replace(':', "")
}

fn is_dated(name: &str) -> bool {
    let shape = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "0");
    shape(name) == shape(&dated_name(0))
}

/// Returns the names of the complete dated sets in `parent`, oldest first.
fn dated_sets(parent: &Path) -> Result<Vec<String>, StartError> {
    let mut names = blocking_fs::list(parent).map_err(io_failure(parent))?;
    names.retain(|name| is_dated(name) && tree::exists(&parent.join(name).join(set::FILE)));
    names.sort_unstable();
    Ok(names)
}

fn entries(set: &Path) -> impl Iterator<Item = PathBuf> {
    let names = blocking_fs::list(set).unwrap_or_default();
    names.into_iter().map(|name| set.join(name))
}

/// Returns when the data directories of a set's members were created. That identifies a member across backups,
/// restores and reshards, whereas each backup has a new UUID, and unrelated stores may have the same names.
fn creation_times(set: &Path) -> BTreeSet<u64> {
    let files = entries(set).flat_map(|folder| identity::FILES.map(|name| folder.join(name)));
    let records = files.filter_map(|file| read_checksummed::<Value>(&file).ok()?);
    records.filter_map(|record| record["created_ms"].as_u64()).collect()
}

/// True if a node has been started on a member's backup in this set, which has thereby become a data directory.
fn is_in_use(set: &Path) -> bool {
    entries(set).any(|folder| tree::exists(&folder.join(LABEL)) && !is_unused(&folder))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::base::checksummed;

    /// Runs a backup on this day, of members with these creation times.
    fn back_up(parent: &Path, day: u64, members: &[u64]) -> Rotation {
        let run = Rotation::begin(parent, || day * 86_400_000);
        tree::create(&run.path().join(set::FILE)).expect("scratch is writable");
        for created_ms in members {
            let folder = run.path().join(created_ms.to_string());
            tree::create(&folder.join(LABEL)).expect("scratch is writable");
            let record = serde_json::json!({"format": 1, "created_ms": created_ms});
            blocking_fs::replace_small(&folder.join("NODE"), &checksummed::encode(&record))
                .expect("scratch is writable");
        }
        run
    }

    /// Returns the removed sets and the number of warnings.
    fn keep_one(run: &Rotation) -> (Vec<PathBuf>, usize) {
        let warnings = Cell::new(0);
        let removed = run.remove_old(1, |_| warnings.update(|count| count + 1));
        (removed.expect("they are removed"), warnings.get())
    }

    #[test]
    fn a_slow_run_leaves_the_backup_of_a_later_run_and_its_link() {
        let dir = tempfile::tempdir().expect("scratch");
        let [old, slow, later] = [1, 2, 3].map(|day| back_up(dir.path(), day, &[7]));
        slow.mark_latest(|text| panic!("{text}")).expect("a link");
        assert_eq!(keep_one(&slow), (vec![old.path()], 0));
        let link = dir.path().join(LATEST).read_link();
        assert_eq!(link.expect("a link"), Path::new(&later.own));
        assert_eq!(dated_sets(dir.path()).expect("a list"), [slow.own, later.own]);
    }

    #[test]
    fn a_backup_that_a_node_runs_on_is_not_removed() {
        let dir = tempfile::tempdir().expect("scratch");
        let [used, old, new] = [1, 2, 3].map(|day| back_up(dir.path(), day, &[7]));
        tree::create(&used.path().join("7/LOCK")).expect("scratch is writable");
        assert_eq!(keep_one(&new), (vec![old.path()], 1));
    }

    #[test]
    fn a_cluster_that_replaces_its_members_in_turn_stays_one_store() {
        let dir = tempfile::tempdir().expect("scratch");
        let first = back_up(dir.path(), 1, &[1, 2]);
        let second = back_up(dir.path(), 2, &[2, 3]);
        back_up(dir.path(), 3, &[9]);
        back_up(dir.path(), 4, &[]);
        let last = back_up(dir.path(), 5, &[3, 4]);
        assert_eq!(keep_one(&last), (vec![first.path(), second.path()], 2));
    }
}
