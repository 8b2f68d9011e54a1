//! The staging directory in which a backup set is assembled, and the rotation of completed sets.
//!
//! A set is renamed to its final name once it is verified and durable, and is renamed back to a hidden name before it
//! is deleted. A later run removes any hidden directory whose lock no process holds.

use std::io;
use std::path::{Path, PathBuf};

use super::{io_failure, is_unused, set};
use crate::cli::StartError;
use crate::cli::server::log::format_time;
use crate::node::shared::backup_files::LABEL;
use crate::rt::linux::random_u64;
use crate::rt::{blocking_fs, tree};

const HIDDEN_PREFIX: &str = ".kvstore-incomplete-";
/// The symbolic link to the newest set of a rotation.
const LATEST: &str = "latest";

/// A hidden staging directory, which is removed on drop unless it has been published.
pub(in crate::cli) struct Staging {
    parent: PathBuf,
    hidden: PathBuf,
    target: PathBuf,
    /// The lock on the directory. It is `None` on a file system without locks, where no directory is treated as
    /// abandoned either.
    _claim: Option<tree::Claim>,
}

impl Staging {
    /// Creates a staging directory for the target `dir`, which must not exist.
    pub(in crate::cli) fn begin(dir: &Path) -> Result<Staging, StartError> {
        let (Some(parent), Some(target), false) =
            (dir.parent(), dir.file_name(), tree::exists(dir))
        else {
            return Err(StartError::usage(
                format!("{} exists", dir.display()),
                "-to names a new directory; -into adds a backup to an existing one",
            ));
        };
        let (parent, hidden) = (Path::new(".").join(parent), hidden_name());
        let path = parent.join(&hidden);
        remove_abandoned(&parent);
        tree::create_dir(&path).map_err(io_failure(dir))?;
        Ok(Staging {
            _claim: tree::claim(&path).ok().flatten(),
            target: target.into(),
            parent,
            hidden,
        })
    }

    pub(in crate::cli) fn path(&self) -> PathBuf {
        self.parent.join(&self.hidden)
    }

    /// Renames the directory to its final name. Its content must already be durable.
    pub(in crate::cli) fn publish(self) -> io::Result<()> {
        tree::rename_in(&self.parent, &self.hidden, &self.target)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // If the removal fails, the next run repeats it.
        tree::remove(&self.path()).unwrap_or_default();
    }
}

fn hidden_name() -> PathBuf {
    format!("{HIDDEN_PREFIX}{:016x}", random_u64()).into()
}

/// Removes the staging directories that killed runs have left in `parent`. A failure only wastes space.
fn remove_abandoned(parent: &Path) {
    let names = blocking_fs::list(parent).unwrap_or_default();
    for name in names.iter().filter(|name| name.starts_with(HIDDEN_PREFIX)) {
        if let Ok(Some(_claim)) = tree::claim(&parent.join(name)) {
            tree::remove(&parent.join(name)).unwrap_or_default();
        }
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

/// Points the link `latest` at the newest set in `parent`. That may be the set of a run that started later and finished
/// earlier.
pub(in crate::cli) fn mark_latest(parent: &Path) -> Result<(), StartError> {
    match dated_sets(parent)?.last() {
        Some(name) => {
            tree::replace_symlink(parent, LATEST, name).map_err(io_failure(&parent.join(LATEST)))
        }
        None => Ok(()),
    }
}

/// True if a node has been started on a member's backup in this set, which has thereby become a data directory.
fn is_in_use(set: &Path) -> bool {
    let folders = blocking_fs::list(set).unwrap_or_default();
    let mut folders = folders.iter().map(|name| set.join(name));
    folders.any(|folder| tree::exists(&folder.join(LABEL)) && !is_unused(&folder))
}

/// Removes the oldest dated sets in `parent`, so that `keep` remain up to and including `own`, the set of this run.
/// Newer sets from overlapping runs are kept. Sets on which a node has run are kept too, and reported to `warn`.
/// Returns the removed paths.
pub(in crate::cli) fn rotate(
    parent: &Path,
    own: &str,
    keep: usize,
    warn: impl Fn(&str),
) -> Result<Vec<PathBuf>, StartError> {
    let mut names = dated_sets(parent)?;
    names.retain(|name| name.as_str() < own);
    names.truncate((names.len() + 1).saturating_sub(keep));
    names.retain(|name| {
        let path = parent.join(name);
        let stays = is_in_use(&path);
        if stays {
            let path = path.display();
            warn(&format!(
                "{path} is not removed, because a node has run on it"
            ));
        }
        !stays
    });
    let remove = |name: &String| {
        let (hidden, path) = (hidden_name(), parent.join(name));
        tree::rename_in(parent, name.as_ref(), &hidden)
            .and_then(|()| tree::remove(&parent.join(&hidden)))
            .map_err(io_failure(&path))?;
        Ok(path)
    };
    names.iter().map(remove).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a set with one member for each of these days, and returns their names.
    fn make_sets<const N: usize>(parent: &Path, days: [u64; N]) -> [String; N] {
        days.map(|day| {
            let name = dated_name(day * 86_400_000);
            let member = parent.join(&name).join("node");
            tree::create_dir(&member).expect("scratch is writable");
            for file in [parent.join(&name).join(set::FILE), member.join(LABEL)] {
                tree::create(&file).expect("scratch is writable");
            }
            name
        })
    }

    #[test]
    fn a_slow_run_leaves_the_backup_of_a_later_run_and_its_link() {
        let dir = tempfile::tempdir().expect("scratch");
        let [old, slow, later] = make_sets(dir.path(), [1, 2, 3]);
        mark_latest(dir.path()).expect("a link");
        let removed = rotate(dir.path(), &slow, 1, |text| panic!("{text}"));
        assert_eq!(removed.expect("it is removed"), [dir.path().join(old)]);
        assert_eq!(
            dated_sets(dir.path()).expect("a list"),
            [slow, later.clone()]
        );
        let link = dir.path().join(LATEST).read_link();
        assert_eq!(link.expect("a link"), Path::new(&later));
    }

    #[test]
    fn a_backup_that_a_node_runs_on_is_not_removed() {
        let dir = tempfile::tempdir().expect("scratch");
        let [used, old, new] = make_sets(dir.path(), [1, 2, 3]);
        tree::create(&dir.path().join(&used).join("node/LOCK")).expect("scratch is writable");
        let warnings = std::cell::Cell::new(0);
        let removed = rotate(dir.path(), &new, 1, |_| warnings.update(|count| count + 1));
        assert_eq!(removed.expect("it is removed"), [dir.path().join(old)]);
        assert_eq!(warnings.get(), 1);
    }
}
