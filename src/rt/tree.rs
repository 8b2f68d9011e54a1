//! Blocking operations on files of any size and on directory trees, for the commands that import, back up and restore.

#![expect(clippy::disallowed_methods, reason = "files are rt's business")]

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::geteuid;

/// An exclusive lock on a directory, held until this is dropped or the process ends.
pub(crate) struct Claim {
    _dir: File,
}

/// Locks a directory. `None`: another process has the lock. An error may mean that the file system has no such locks.
pub(crate) fn claim(dir: &Path) -> io::Result<Option<Claim>> {
    let dir = File::open(dir)?;
    match dir.try_lock() {
        Ok(()) => Ok(Some(Claim { _dir: dir })),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Whether anything has this name, even a symbolic link that leads nowhere.
pub(crate) fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// The length of a regular file.
pub(crate) fn file_len(path: &Path) -> io::Result<u64> {
    match fs::metadata(path)? {
        metadata if metadata.is_file() => Ok(metadata.len()),
        _ => Err(io::Error::other("not a regular file")),
    }
}

/// Opens a file or a pipe for reading.
pub(crate) fn open(path: &Path) -> io::Result<impl Read + use<>> {
    File::open(path)
}

/// A file that is being written.
pub(crate) struct NewFile(File);

impl NewFile {
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    /// Makes the content durable. A descriptor that is opened later may never learn of a failed write.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.0.sync_all()
    }
}

/// Creates a file that must not exist, and the directories above it. The names are not durable before [`sync`].
pub(crate) fn create(path: &Path) -> io::Result<NewFile> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create_new(path).map(NewFile)
}

/// Copies the content of a file durably to a name that [`create`] accepts, and returns its length.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<u64> {
    let (mut from, mut to) = (File::open(from)?, create(to)?);
    let bytes = io::copy(&mut from, &mut to.0)?;
    to.finish().map(|()| bytes)
}

/// Moves a file within its file system, and returns its length. The new name is not durable before [`sync`].
pub(crate) fn move_file(from: &Path, to: &Path) -> io::Result<u64> {
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::rename(from, to)?;
    file_len(to)
}

/// Makes a hard link to a regular file, with a name that [`create`] accepts.
pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(from)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::hard_link(from, to)
}

/// Creates a directory and its missing parents durably.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|ancestor| !exists(ancestor)).count();
    fs::create_dir_all(&dir)?;
    let mut parents = dir.ancestors().skip(1).take(missing);
    parents.try_for_each(super::blocking_fs::sync_dir)
}

/// Makes the names and owners of `path` and of everything in it durable.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    visit(path, &|path| File::open(path)?.sync_all())
}

/// Gives a file, or a directory with everything in it, the owner and group of `model`. Only root may do that, so for
/// other users nothing changes.
pub(crate) fn chown_like(path: &Path, model: &Path) -> io::Result<()> {
    let model = fs::metadata(model)?;
    let (user, group) = (model.uid(), model.gid());
    visit(path, &|path| {
        let found = fs::symlink_metadata(path)?;
        // Some file systems refuse even a call that changes nothing.
        if (found.uid(), found.gid()) == (user, group) {
            return Ok(());
        }
        match std::os::unix::fs::lchown(path, Some(user), Some(group)) {
            Err(error) if error.kind() != ErrorKind::PermissionDenied || geteuid().is_root() => {
                let why = format!("cannot give {} the owner {user}:{group}: {error}", path.display());
                Err(io::Error::new(error.kind(), why))
            }
            _ => Ok(()),
        }
    })
}

/// Returns the user and group that own `dir`, if this process runs as root and the owner is another user.
pub(crate) fn other_owner_if_root(dir: &Path) -> Option<(u32, u32)> {
    let found = fs::metadata(dir).ok()?;
    if geteuid().is_root() && found.uid() != 0 { Some((found.uid(), found.gid())) } else { None }
}

/// Calls `action` for everything below `path`, and then for `path`. Symbolic links are not followed.
fn visit(path: &Path, action: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            visit(&entry?.path(), action)?;
        }
    }
    action(path)
}

/// Removes a file, or a directory with everything in it, if it exists. Symbolic links are not followed.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes a directory, which must be empty.
pub(crate) fn remove_empty(dir: &Path) -> io::Result<()> {
    fs::remove_dir(dir)
}

/// Renames an entry of `dir` durably.
pub(crate) fn rename_in(dir: &Path, from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(dir.join(from), dir.join(to))?;
    super::blocking_fs::sync_dir(dir)
}

/// Atomically makes the entry `link` of `dir` a symbolic link to `target`. Only a symbolic link is replaced.
pub(crate) fn replace_symlink(dir: &Path, link: &str, target: &str) -> io::Result<()> {
    if fs::symlink_metadata(dir.join(link)).is_ok_and(|metadata| !metadata.is_symlink()) {
        return Err(ErrorKind::AlreadyExists.into());
    }
    let temporary = format!(".{link}-{target}");
    std::os::unix::fs::symlink(target, dir.join(&temporary))?;
    rename_in(dir, temporary.as_ref(), link.as_ref())
}
