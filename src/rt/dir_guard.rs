//! Ends a node whose data directory has been moved, removed or replaced, or whose open log has been removed.
//!
//! Files are made and removed by path, so the node would otherwise damage whatever takes the directory's place. Even a
//! graceful shutdown would, so the process ends as in a crash. It checks before each use of a path, and periodically.

#![expect(clippy::disallowed_types, reason = "all threads of the process check the same directory")]
#![expect(clippy::disallowed_methods, reason = "files are rt's business")]

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::ops::Deref;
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

const HINT_IF_RENAMED: &str = "a moved directory has everything answered OK; stop a node before moving its directory";
/// A move to another file system copies the files and then removes them, while the node goes on writing to them.
const HINT_IF_REMOVED: &str = "a copy of the directory, which a move to another file system also makes, may lack writes \
                               that were answered OK; stop a node before moving its directory";

static GUARDED: Mutex<Weak<DirGuard>> = Mutex::new(Weak::new());

/// A log file, for as long as a shard appends to it.
pub(super) type OpenLog = Weak<dyn Deref<Target = File> + Send + Sync>;

/// A locked data directory, which [`check`] watches while this lives.
pub(crate) struct DirGuard {
    dir: PathBuf,
    /// The open file `LOCK`.
    lock: File,
    logs: Mutex<Vec<OpenLog>>,
}

fn guarded() -> Option<Arc<DirGuard>> {
    GUARDED.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
}

/// Ends the process if the path of the guarded directory no longer leads to it.
pub(super) fn check() {
    if let Some(guard) = guarded().filter(|guard| guard.is_displaced()) {
        let hint = if is_removed(&guard.lock) { HINT_IF_REMOVED } else { HINT_IF_RENAMED };
        guard.exit(&format!("{} or its file LOCK has been moved or removed", guard.dir.display()), hint);
    }
}

/// Has [`check_logs`] watch a log until it is closed.
pub(super) fn add_log(log: OpenLog) {
    if let Some(guard) = guarded() {
        let mut logs = guard.logs.lock().unwrap_or_else(PoisonError::into_inner);
        logs.retain(|log| log.strong_count() > 0);
        logs.push(log);
    }
}

/// Ends the process if an open log has been removed. Writes to it would still succeed, and be lost at the next start.
/// Only one thread may call this.
pub(super) fn check_logs() {
    if let Some(guard) = guarded().filter(|guard| guard.has_removed_log()) {
        guard.exit(&format!("an open log in {} has been removed", guard.dir.display()), HINT_IF_REMOVED);
    }
}

/// True if an open file no longer has a name.
fn is_removed(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
}

impl DirGuard {
    pub(super) fn new(dir: &Path, lock: File) -> Arc<DirGuard> {
        let guard = Arc::new(DirGuard { dir: dir.to_owned(), lock, logs: Mutex::default() });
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

    fn has_removed_log(&self) -> bool {
        // The list is copied, because a core must not wait for it while a disk stalls this thread.
        let logs = self.logs.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // The node itself may have closed and removed a log since the upgrade. Only this thread holds it then.
        let is_any_removed =
            logs.iter().filter_map(Weak::upgrade).any(|log| is_removed(&log) && Arc::strong_count(&log) > 1);
        // A file system that does not count links reports none for `LOCK` either.
        is_any_removed && !is_removed(&self.lock)
    }

    /// Ends the process. If several threads call this, only the first one's reason is printed.
    fn exit(&self, why: &str, hint: &str) {
        static EXIT: Once = Once::new();
        EXIT.call_once(|| self.report_and_exit(why, hint));
    }

    fn report_and_exit(&self, why: &str, hint: &str) -> ! {
        // A write to standard error blocks if its reader has stopped.
        let exit_later = || {
            std::thread::sleep(MESSAGE_TIMEOUT);
            std::process::exit(EXIT_IO.into())
        };
        std::thread::Builder::new().spawn(exit_later).ok();
        let why = format!("{why}, so the node stops");
        if let Some(mut log) = self.moved_log() {
            writeln!(log, "{:.3} ERROR {why}", timestamp(wall_ms())).ok();
        }
        journald::write_stderr(&format!("error: {why}\nhint: {hint}\n"));
        std::process::exit(EXIT_IO.into())
    }

    /// Opens `node.log` at the new place of the directory, if it has one.
    fn moved_log(&self) -> Option<File> {
        let lock = std::fs::canonicalize(format!("/proc/self/fd/{}", self.lock.as_raw_fd())).ok()?;
        OpenOptions::new().append(true).open(lock.with_file_name("node.log")).ok()
    }
}
