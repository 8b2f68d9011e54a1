//! The files of a data directory that both the server and the commands use (docs/formats.md).

pub(crate) mod backup;
pub(crate) mod identity;
pub(crate) mod incomplete;
pub(crate) mod retained;

use std::io;
use std::path::Path;

use serde::de::DeserializeOwned;

use crate::base::checksummed;
use crate::rt::blocking_fs;
use crate::rt::linux::remedy;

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

/// Reads a checksummed file whose format is at most `known`, if it exists. The error says what is wrong with it.
pub(crate) fn read_within<T: DeserializeOwned>(path: &Path, bytes_max: u64, known: u32) -> Result<Option<T>, String> {
    let bytes = blocking_fs::read_within(path, bytes_max).map_err(|error| error.to_string())?;
    bytes.map(|bytes| checksummed::decode(&bytes, known)).transpose().map_err(|bad| bad.to_string())
}

/// Reads a small checksummed file of any format, if it exists. The error names the file.
pub(crate) fn read_checksummed<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    read_within(path, blocking_fs::SMALL_FILE_BYTES_MAX, u32::MAX).map_err(|why| format!("{}: {why}", path.display()))
}
