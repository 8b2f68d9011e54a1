//! Blocking access to small files on the calling thread, for use before the cores start.
//!
//! The command line uses these functions for settings and for the identity of the data directory. Code on a core uses
//! [`crate::rt::file`], which never blocks.

#![expect(clippy::disallowed_methods, reason = "the one place above which std::fs must not be named")]

use std::fs;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A file this large is not a settings or identity file.
pub(crate) const SMALL_FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads an entire file, or returns `None` if it does not exist. A file above 1 MiB gives `InvalidData`. A pipe gives
/// `InvalidInput`, because it would make startup wait for a writer. /dev/null reads as an empty file.
pub(crate) fn read_small(path: &Path) -> io::Result<Option<Vec<u8>>> {
    read_within(path, SMALL_FILE_BYTES_MAX)
}

/// [`read_small`] with a limit of `bytes_max` bytes.
pub(crate) fn read_within(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    read_if(path, bytes_max, |_| Ok(()))
}

/// Reads a small file with a secret. Fails with `PermissionDenied` unless [`is_key_mode`] holds.
pub(crate) fn read_key(path: &Path) -> io::Result<Option<Vec<u8>>> {
    read_if(path, SMALL_FILE_BYTES_MAX, |file| {
        let mode = file.mode() & 0o777;
        if is_key_mode(mode) {
            return Ok(());
        }
        let why = format!("with mode {mode:03o} others may read or change it");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    })
}

/// True if a file with this mode may hold a secret. Only its owner may change it. Its group may read it, because
/// Debian, systemd and Kubernetes provide secrets that way.
pub(crate) fn is_key_mode(mode: u32) -> bool {
    mode & 0o026 == 0
}

/// Like [`read_small`], and also returns the file's mode.
pub(crate) fn read_with_mode(path: &Path) -> io::Result<Option<(Vec<u8>, u32)>> {
    let mut mode = 0;
    let bytes = read_if(path, SMALL_FILE_BYTES_MAX, |file| {
        mode = file.mode();
        Ok(())
    })?;
    Ok(bytes.map(|bytes| (bytes, mode)))
}

/// Validates the metadata and reads the content through one descriptor, because the path could name a different file on
/// a second open.
fn read_if(
    path: &Path,
    bytes_max: u64,
    validate: impl FnOnce(&fs::Metadata) -> io::Result<()>,
) -> io::Result<Option<Vec<u8>>> {
    let mut options = fs::OpenOptions::new();
    options.read(true).custom_flags(libc::O_NONBLOCK);
    let file = match options.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let metadata = file.metadata()?;
    validate(&metadata)?;
    if metadata.file_type().is_fifo() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a pipe, not a file"));
    }
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("larger than {} MiB", bytes_max >> 20)));
    }
    Ok(Some(bytes))
}

/// Resolves a `host:port` to its addresses. This may block for seconds.
pub(crate) fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    super::lookup::addresses(name)
}

/// Atomically and durably replaces `path`: temporary file beside it, fsync, rename, fsync of the directory.
pub(crate) fn replace_small(path: &Path, bytes: &[u8]) -> io::Result<()> {
    super::dir_guard::check();
    let tmp = temp_path(path);
    let mut file = fs::File::create(&tmp)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename_durably(&tmp, path)
}

fn rename_durably(from: &Path, path: &Path) -> io::Result<()> {
    fs::rename(from, path)?;
    // A bare name is in the current directory.
    let dir = match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    sync_dir(dir)
}

/// Writes a file named on the command line, as [`replace_small`] does. A device, pipe or symbolic link is written to
/// instead of being replaced.
pub(crate) fn write_named(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if !is_replaceable(path) {
        let mut options = fs::OpenOptions::new();
        return options.write(true).truncate(true).open(path)?.write_all(bytes);
    }
    replace_small(path, bytes)
}

/// Checks that [`write_named`] can work, by creating and removing its temporary file.
pub(crate) fn check_named(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if !is_replaceable(path) {
        return Ok(());
    }
    let tmp = temp_path(path);
    fs::File::create(&tmp)?;
    fs::remove_file(&tmp)
}

/// A file named on the command line, which is appended to.
pub(crate) struct AppendFile(fs::File);

impl AppendFile {
    /// Opens a file that is new or empty, so that a mistaken name destroys nothing. Only its owner may read a new one.
    pub(crate) fn create(path: &Path) -> io::Result<AppendFile> {
        let file = fs::OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        if file.metadata()?.len() == 0 { Ok(AppendFile(file)) } else { Err(io::Error::other("it already has content")) }
    }

    /// Atomically and durably replaces `path` by a file with `lines`, which only its owner may read.
    pub(crate) fn replace(path: &Path, lines: impl Iterator<Item = String>) -> io::Result<AppendFile> {
        let tmp = temp_path(path);
        let file = fs::OpenOptions::new().append(true).create(true).mode(0o600).open(&tmp)?;
        file.set_len(0)?;
        let mut writer = io::BufWriter::new(file);
        for line in lines {
            writer.write_all(line.as_bytes())?;
        }
        let file = writer.into_inner()?;
        file.sync_all()?;
        rename_durably(&tmp, path)?;
        Ok(AppendFile(file))
    }

    /// Opens a regular file, which may be read first.
    pub(crate) fn open(path: &Path) -> io::Result<AppendFile> {
        let file = fs::OpenOptions::new().read(true).append(true).open(path)?;
        if file.metadata()?.is_file() { Ok(AppendFile(file)) } else { Err(io::Error::other("not a plain file")) }
    }

    /// Returns a reader for the existing content, which can be read only once.
    #[must_use]
    pub(crate) fn content(&self) -> impl Read {
        &self.0
    }

    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Truncates the file to `bytes` bytes.
    pub(crate) fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Returns the temporary path for `path`. The suffix is appended, because `run.tmp` may be an unrelated file next to
/// `run.json`.
fn temp_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    name.into()
}

fn is_replaceable(path: &Path) -> bool {
    fs::symlink_metadata(path).map_or(true, |metadata| metadata.is_file())
}

/// Creates a folder and its missing parents. Each is durable once its parent is synced.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
}

/// Makes the names in a folder durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

/// Names in a folder; none when it does not exist.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Whether the path leads to something other than a directory.
pub(crate) fn is_file_or_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| !metadata.is_dir())
}

/// True if `path`, which need not exist yet, is `dir` or is inside it.
#[must_use]
pub(crate) fn is_within(path: &Path, dir: &Path) -> bool {
    let (Ok(dir), Ok(path)) = (dir.canonicalize(), std::path::absolute(path)) else {
        return false;
    };
    let existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    existing.is_some_and(|ancestor| ancestor.starts_with(dir))
}

/// True if every user of the host can access the directory. Returns false if that cannot be determined.
#[must_use]
pub(crate) fn is_open_to_all(dir: &Path) -> bool {
    let allows = |path: &Path, bits: u32| fs::metadata(path).is_ok_and(|metadata| metadata.mode() & bits != 0);
    let Ok(dir) = dir.canonicalize() else {
        return false;
    };
    allows(&dir, 0o005) && dir.ancestors().skip(1).all(|ancestor| allows(ancestor, 0o001))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_round_trip_and_missing_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let nested = dir.path().join("a");
        assert!(list(&nested).unwrap().is_empty());
        create_dir(&nested).unwrap();
        assert!(list(&nested).unwrap().is_empty());
        let path = nested.join("NODE");
        assert_eq!(read_small(&path).unwrap(), None);
        replace_small(&path, b"one").unwrap();
        replace_small(&path, b"two").unwrap();
        assert_eq!(read_small(&path).unwrap().as_deref(), Some(&b"two"[..]));
        assert_eq!(list(&nested).unwrap(), ["NODE"]);
        fs::write(nested.join("run.tmp"), "somebody's").unwrap();
        check_named(&nested.join("run.json")).unwrap();
        write_named(&nested.join("run.json"), b"{}").unwrap();
        assert_eq!(fs::read(nested.join("run.tmp")).unwrap(), b"somebody's");
        fs::remove_file(nested.join("run.tmp")).unwrap();
        fs::remove_file(nested.join("run.json")).unwrap();
        check_named(&path).unwrap();
        write_named(&path, b"three").unwrap();
        assert_eq!(read_small(&path).unwrap().as_deref(), Some(&b"three"[..]));
        assert_eq!(list(&nested).unwrap(), ["NODE"]);
        assert!(check_named(&nested).is_err() && check_named(&path.join("x")).is_err());
        // A link stays a link.
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        write_named(&link, b"4").unwrap();
        assert_eq!(read_small(&path).unwrap().as_deref(), Some(&b"4"[..]));
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        fs::write(&path, vec![0; (1 << 20) + 1]).unwrap();
        assert_eq!(read_small(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
