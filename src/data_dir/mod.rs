//! The files of a data directory that both the server and the commands use (docs/formats.md).

pub(crate) mod identity;
pub(crate) mod incomplete;
pub(crate) mod retained;

use std::io;
use std::path::Path;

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
