//! The error for a file of the store that could not be read, and its conversion into one line that names the file.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::{OpenError, ReadError};
use crate::base::quote::quoted;

/// An error in reading a WAL segment, a manifest or a table.
#[derive(Debug)]
pub struct FileError {
    pub file: PathBuf,
    /// The offset of the corruption, or of the start of the read.
    pub offset: u64,
    /// The kind of the I/O error, after which the data may be intact. `None` means that the data is corrupt, missing or
    /// belongs to another shard or node. At startup an operator must then decide, because starting anyway would lose
    /// data. Later the request fails, and is never answered with "not found".
    pub io: Option<io::ErrorKind>,
    pub why: String,
}

/// An error in loading a file that a shard needs in order to open, with a checksum of the bytes that were rejected.
#[derive(Debug)]
pub(crate) struct LoadError {
    pub(crate) error: FileError,
    /// The checksum of the rejected bytes, as they were read. It is 0 if the error does not depend on any bytes, as for
    /// a file with the wrong length, and `None` if the file may be intact.
    pub(crate) checksum: Option<u32>,
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for LoadError {}

impl LoadError {
    /// Wraps an error after which the file may be intact, whatever its kind.
    pub(crate) fn inconclusive(error: FileError) -> LoadError {
        let checksum = None;
        LoadError { error, checksum }
    }

    /// Returns a number that is the same for two errors only if they were found at the same place and in the same
    /// bytes, or `None` if the file may be intact.
    pub(crate) fn fingerprint(&self) -> Option<u32> {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.checksum?.to_le_bytes());
        hasher.update(self.error.to_string().as_bytes());
        Some(hasher.finalize())
    }
}

impl FileError {
    pub(crate) fn corrupt(file: &Path, offset: u64, why: impl Into<String>) -> FileError {
        FileError { file: file.to_path_buf(), offset, io: None, why: why.into() }
    }

    /// Returns a function for `map_err` that wraps an I/O error on `file`.
    pub(crate) fn io(file: &Path) -> impl FnOnce(io::Error) -> FileError {
        |error| FileError { file: file.to_path_buf(), offset: 0, io: Some(error.kind()), why: error.to_string() }
    }

    /// Returns the error for a file from a newer version of the program, whose integrity this version cannot check.
    /// `why` names what is unknown.
    pub(crate) fn from_newer_version(file: &Path, why: &str) -> FileError {
        FileError::io(file)(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("written by a newer version of kvstore: {why}"),
        ))
    }

    /// True if the error says nothing about the file, because the process lacks descriptors, memory or rights.
    pub(super) fn is_no_damage(&self) -> bool {
        use io::ErrorKind::{OutOfMemory, PermissionDenied, ResourceBusy};
        matches!(self.io, Some(ResourceBusy | OutOfMemory | PermissionDenied))
    }

    /// Adds the checksum of the bytes in which this error was found.
    pub(crate) fn found_in(self, bytes: &[u8]) -> LoadError {
        LoadError { checksum: self.io.is_none().then(|| crc32fast::hash(bytes)), error: self }
    }

    /// Makes the path relative to the data directory `dir`. Such a path is short, and still names the shard.
    pub(crate) fn relative_to(mut self, dir: &Path) -> FileError {
        if let Ok(short) = self.file.strip_prefix(dir) {
            self.file = short.to_path_buf();
        }
        self
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FileError { file, offset, why, .. } = self;
        match self.io {
            Some(_) => write!(f, "{}: {why}", file.display()),
            None => write!(f, "{} at offset {offset}: {why}", file.display()),
        }
    }
}

impl std::error::Error for FileError {}

impl From<FileError> for LoadError {
    fn from(error: FileError) -> LoadError {
        error.found_in(&[])
    }
}

impl From<LoadError> for FileError {
    fn from(failed: LoadError) -> FileError {
        failed.error
    }
}

impl ReadError {
    /// Names the key that could not be read.
    #[cold]
    pub(super) fn for_key(self, key: &[u8]) -> ReadError {
        let why = format!("{} (key {})", self.why, quoted(key));
        ReadError { why, ..self }
    }
}

impl From<FileError> for ReadError {
    fn from(error: FileError) -> ReadError {
        ReadError {
            file: error.file.display().to_string(),
            why: match error.io {
                Some(_) => error.why,
                None => format!("damaged at byte {}: {}", error.offset, error.why),
            },
            upto: None,
        }
    }
}

impl From<FileError> for OpenError {
    fn from(error: FileError) -> OpenError {
        OpenError(error.to_string(), error.io)
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for OpenError {}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file, self.why)
    }
}

impl std::error::Error for ReadError {}
