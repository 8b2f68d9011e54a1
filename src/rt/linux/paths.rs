//! Blocking operations on names and on small files. Cores call them on an I/O thread.

use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::usage::space;
use crate::rt::{blocking_fs, dir_guard};

/// Adds the operation and the path to an error. Two cases are reclassified so that the operator gets the right hint:
/// too many open files become [`ErrorKind::ResourceBusy`], and a file system without free inodes is reported as such,
/// not as full.
pub(super) fn with_context(operation: &str, path: &Path, error: &io::Error) -> io::Error {
    let kind = match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE) => ErrorKind::ResourceBusy,
        _ => error.kind(),
    };
    let lacks_inodes = kind == ErrorKind::StorageFull && space(parent(path)).is_ok_and(|space| space.free_inodes == 0);
    let why = if lacks_inodes { "no inodes are left on its file system (df -i)".to_owned() } else { error.to_string() };
    io::Error::new(kind, format!("{operation} {}: {why}", path.display()))
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| with_context("read", path, &error))
}

pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    blocking_fs::replace_small(path, bytes).map_err(|error| with_context("replace", path, &error))
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn list(dir: &Path) -> io::Result<Vec<String>> {
    let entries = std::fs::read_dir(dir).map_err(|error| with_context("list", dir, &error))?;
    let mut names = entries
        .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// Each directory created is synced into its parent before the next one is created in it.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent_dir = parent(dir);
    if parent_dir != dir {
        create_dir(parent_dir)?;
    }
    match std::fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !dir.is_dir() => {
            let error = io::ErrorKind::NotADirectory.into();
            Err(with_context("create", dir, &error))
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(with_context("create", dir, &error)),
        _ => sync_dir(parent_dir),
    }
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to).map_err(|error| with_context("rename", from, &error))
}

/// Atomically swaps two paths.
pub(super) fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)
        .map_err(|error| with_context("exchange", one, &error.into()))
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path).map_err(|error| with_context("remove", path, &error))
}

/// Gives a file a second name, or copies it where the file system has no hard links or `to` is on another one.
pub(super) fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    const NO_LINK: [i32; 5] = [libc::EPERM, libc::EOPNOTSUPP, libc::ENOSYS, libc::EMLINK, libc::EXDEV];
    dir_guard::check();
    match std::fs::hard_link(from, to) {
        Err(error) if NO_LINK.contains(&error.raw_os_error().unwrap_or(0)) => {
            copy(from, to).map_err(|error| with_context("copy to", to, &error))
        }
        linked => linked.map_err(|error| with_context("link", to, &error)),
    }
}

/// Copies a file to a name that must be free, and syncs the copy. After an error the caller removes what is there.
#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut original = std::fs::File::open(from)?;
    let mut copy = std::fs::File::create_new(to)?;
    io::copy(&mut original, &mut copy)?;
    copy.sync_all()
}

pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    std::fs::remove_dir(dir).map_err(|error| with_context("remove", dir, &error))
}

/// fsync, not fdatasync: POSIX does not promise that the latter makes directory entries durable.
#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| with_context("sync", dir, &error))
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if dir.as_os_str().is_empty() => Path::new("."),
        Some(dir) => dir,
        None => path,
    }
}
