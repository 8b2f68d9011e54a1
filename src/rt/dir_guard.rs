//! Ends a node whose data directory has been moved, removed or replaced.
//!
//! Files are made and removed by path, so the node would otherwise damage whatever takes the directory's place. Even a
//! graceful shutdown would, so the process ends as in a crash. It checks before each use of a path, and periodically.

#![expect(clippy::disallowed_types, reason = "all threads of the process check the same directory")]
#![expect(clippy::disallowed_methods, reason = "files are rt's business")]

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once, PoisonError, Weak};
use std::time::Duration;

use super::log::journald;
use super::threaded::wall_ms;
use crate::base::time::timestamp;

/// The exit code of a node whose disk or sockets failed while it was serving (EX_IOERR).
pub(crate) const EXIT_IO: u8 = 74;
/// How long the exit waits for its message to be written.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);

static GUARDED: Mutex<Weak<DirGuard>> = Mutex::new(Weak::new());

/// A locked data directory, which [`check`] watches while this lives.
pub(crate) struct DirGuard {
    dir: PathBuf,
    /// The open file `LOCK`.
    lock: File,
}

/// Ends the process if the path of the guarded directory no longer leads to it.
pub(super) fn check() {
    static EXIT: Once = Once::new();
    let guard = GUARDED.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
    if let Some(guard) = guard.filter(|guard| guard.is_displaced()) {
        EXIT.call_once(|| guard.exit());
    }
}

impl DirGuard {
    pub(super) fn new(dir: &Path, lock: File) -> Arc<DirGuard> {
        let guard = Arc::new(DirGuard { dir: dir.to_owned(), lock });
        // A file system without stable inode numbers cannot be watched.
        if !guard.is_displaced() {
            *GUARDED.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&guard);
        }
        guard
    }

    fn is_displaced(&self) -> bool {
        match self.dir.join("LOCK").metadata() {
            Ok(found) => self.lock.metadata().is_ok_and(|own| (own.dev(), own.ino()) != (found.dev(), found.ino())),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }

    fn exit(&self) -> ! {
        // A write to standard error blocks if its reader has stopped.
        let exit_later = || {
            std::thread::sleep(MESSAGE_TIMEOUT);
            std::process::exit(EXIT_IO.into())
        };
        std::thread::Builder::new().spawn(exit_later).ok();
        let why = format!("{} or its file LOCK has been moved or removed, so the node stops", self.dir.display());
        if let Some(mut log) = self.moved_log() {
            writeln!(log, "{:.3} ERROR {why}", timestamp(wall_ms())).ok();
        }
        journald::write_stderr(&format!(
            "error: {why}\nhint: a moved directory has everything answered OK; stop a node before moving its directory\n"
        ));
        std::process::exit(EXIT_IO.into())
    }

    /// Opens `node.log` at the new place of the directory, if it has one.
    fn moved_log(&self) -> Option<File> {
        let lock = std::fs::canonicalize(format!("/proc/self/fd/{}", self.lock.as_raw_fd())).ok()?;
        OpenOptions::new().append(true).open(lock.with_file_name("node.log")).ok()
    }
}
