//! The files of a data directory that both the server and the commands use (docs/formats.md).

pub(crate) mod backup;
pub(crate) mod epoch_file;
pub(crate) mod hint_folders;
pub(crate) mod hint_row;
pub(crate) mod identity;
pub(crate) mod incomplete;
pub(crate) mod member_list;
pub(crate) mod old_members;
pub(crate) mod purge_file;
pub(crate) mod retained;
pub(crate) mod time_file;

use std::path::Path;
use std::{fmt, io};

use serde::de::DeserializeOwned;

use crate::base::checksummed::{self, InvalidFile};
use crate::rt::linux::remedy;
use crate::rt::{Rt, blocking_fs};

/// Why a directory cannot be used, and what to do about it.
#[derive(Debug)]
pub(crate) struct DirError {
    pub error: String,
    pub hint: String,
}

impl DirError {
    fn new(error: String, hint: impl Into<String>) -> DirError {
        DirError { error, hint: hint.into() }
    }

    /// Returns a function that describes an I/O error on `path`.
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> DirError {
        move |error| DirError::new(format!("{}: {error}", path.display()), remedy(error.kind()))
    }
}

/// The error for a metadata file that cannot be read or is invalid. `why` names the file, and `kind` is the underlying
/// I/O error, if there is one.
#[derive(Debug)]
pub(crate) struct BadFile {
    pub why: String,
    pub kind: Option<io::ErrorKind>,
}

impl fmt::Display for BadFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for BadFile {}

/// Reads and decodes a metadata file. If the file does not exist, returns the default value.
pub(crate) async fn read_or_default<T: Default>(
    rt: &Rt,
    path: &Path,
    decode: impl FnOnce(&[u8]) -> Result<T, InvalidFile>,
) -> Result<T, BadFile> {
    let (why, kind) = match rt.read_file(path).await {
        Ok(bytes) => match decode(&bytes) {
            Ok(content) => return Ok(content),
            Err(bad) => (bad.to_string(), None),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(T::default()),
        Err(error) => (error.to_string(), Some(error.kind())),
    };
    let why = format!("{}: {why}", path.display());
    Err(BadFile { why, kind })
}

/// Reads a checksummed file whose format is at most `known`, if it exists. The error says what is wrong with it.
pub(crate) fn read_within<T: DeserializeOwned>(path: &Path, bytes_max: u64, known: u32) -> Result<Option<T>, String> {
    let bytes = blocking_fs::read_within(path, bytes_max).map_err(|error| error.to_string())?;
    bytes.map(|bytes| checksummed::decode(&bytes, known)).transpose().map_err(|bad| bad.to_string())
}

/// Reads a small checksummed file of any format, if it exists. The error names the file.
pub(crate) fn read_checksummed<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    read_within(path, blocking_fs::SMALL_FILE_BYTES_MAX, u32::MAX).map_err(|why| format!("{}: {why}", path.display()))
}
