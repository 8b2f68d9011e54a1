//! The staging directory in which a backup set is assembled.
//!
//! A set is renamed to its final name once it is verified and durable, and is renamed back to a hidden name before it
//! is deleted. A later run removes any hidden directory whose lock no process holds.

use std::io;
use std::path::{Path, PathBuf};

use super::io_failure;
use crate::cli::StartError;
use crate::rt::linux::random_u64;
use crate::rt::{blocking_fs, tree};

const HIDDEN_PREFIX: &str = ".kvstore-incomplete-";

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
        let (Some(parent), Some(target), false) = (dir.parent(), dir.file_name(), tree::exists(dir)) else {
            return Err(StartError::usage(
                format!("{} exists", dir.display()),
                "-to names a new directory; -into adds a backup to an existing one",
            ));
        };
        let parent = Path::new(".").join(parent);
        let hidden = hidden_name();
        let path = parent.join(&hidden);
        remove_abandoned(&parent);
        tree::create_dir(&path).map_err(io_failure(dir))?;
        Ok(Staging { _claim: tree::claim(&path).ok().flatten(), target: target.into(), parent, hidden })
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

/// Removes the set `name` from `parent`, so that no partly removed set ever has that name.
pub(super) fn remove_set(parent: &Path, name: &str) -> io::Result<()> {
    let hidden = hidden_name();
    tree::rename_in(parent, name.as_ref(), &hidden)?;
    tree::remove(&parent.join(&hidden))
}
