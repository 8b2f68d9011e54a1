//! Marks a data directory as incomplete while a command writes it, so that no node takes it for a new, empty store.
//!
//! There are two markers. The directory `incomplete-COMMAND` is the command's first change and is removed as its last,
//! each with one system call. The other is a directory in `shards/incomplete`, where commands also keep their
//! temporary files. Nodes ignore both once `NODE` exists.

use std::io;
use std::path::Path;

use super::DirError;
use crate::rt::{blocking_fs, tree};

/// The parent of the second marker, which also holds the temporary files of `kvstore reshard`.
pub(crate) const INCOMPLETE: &str = "shards/incomplete";

/// A command that writes a data directory.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    command: &'static str,
    /// The name of its marker in [`INCOMPLETE`].
    inner: &'static str,
    /// What to do after an interruption.
    hint: &'static str,
}

pub(crate) const RESTORE: Writer = Writer { command: "restore", inner: "restore", hint: "run kvstore restore again" };
pub(crate) const RESHARD: Writer = Writer {
    command: "reshard",
    inner: "data",
    hint: "delete it and run kvstore reshard again; the old directory has all the data",
};
pub(crate) const SALVAGE: Writer =
    Writer { command: "salvage", inner: "salvage", hint: "delete it and run kvstore salvage again" };

impl Writer {
    fn outer(self) -> String {
        format!("incomplete-{}", self.command)
    }

    /// Creates `dir` if it is missing. It appears with the first marker in it.
    pub(crate) fn create(self, dir: &Path) -> io::Result<()> {
        let dir = std::path::absolute(dir)?;
        let (Some(parent), Some(name), false) = (dir.parent(), dir.file_name(), tree::exists(&dir)) else {
            return Ok(());
        };
        // A repeated command gets the same name, and so takes over what a killed one has left.
        let hash = crc32fast::hash(name.as_encoded_bytes());
        let hidden = format!(".kvstore-{}-{hash:08x}", self.command);
        tree::create_dir(&parent.join(&hidden).join(self.outer()))?;
        tree::rename_in(parent, hidden.as_ref(), name.as_ref())
    }

    /// Creates `dir` if it is missing, and marks it durably.
    pub(crate) fn mark(self, dir: &Path) -> io::Result<()> {
        self.create(dir)?;
        tree::create_dir(&dir.join(self.outer()))?;
        tree::create_dir(&dir.join(INCOMPLETE).join(self.inner))
    }

    pub(crate) fn has_marked(self, dir: &Path) -> bool {
        tree::exists(&dir.join(self.outer())) || tree::exists(&dir.join(INCOMPLETE).join(self.inner))
    }

    /// Durably removes the markers, and `shards` if it has held nothing else.
    pub(crate) fn unmark(self, dir: &Path) -> io::Result<()> {
        tree::remove(&dir.join(INCOMPLETE))?;
        let shards = dir.join("shards");
        tree::remove_empty(&shards).or_else(|_| blocking_fs::sync_dir(&shards))?;
        tree::remove(&dir.join(self.outer()))?;
        blocking_fs::sync_dir(dir)
    }
}

/// Rejects the partial output of an interrupted command. Call this only for a directory without `NODE`.
pub(super) fn check_not_incomplete(dir: &Path) -> Result<(), DirError> {
    let mut writers = [RESTORE, RESHARD, SALVAGE].into_iter();
    let Some(Writer { command, hint, .. }) = writers.find(|writer| writer.has_marked(dir)) else {
        return Ok(());
    };
    let error = format!("{} is incomplete: kvstore {command} has not finished it", dir.display());
    Err(DirError::new(error, hint))
}
