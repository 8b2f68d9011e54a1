//! A backup set as one tar archive: `BACKUPSET`, then the files of each member, and last `SHA256SUMS`.
//!
//! The checksums are in the format of `sha256sum`, and in the order of the files. They are written only after a
//! success, so the stream of a failed backup is never taken for a complete one.

pub(in crate::cli) mod read;
pub(in crate::cli) mod write;

use std::path::Path;

use sha2::{Digest, Sha256};

use super::tar_reader::Piece;
use crate::rt::blocking_fs;

/// The argument that stands for standard input or output.
pub(in crate::cli) const ARGUMENT: &str = "-";
const CHECKSUMS: &str = "SHA256SUMS";

/// True if an argument names a stream: standard input, a file or a pipe.
pub(in crate::cli) fn is_stream(path: &Path) -> bool {
    path.as_os_str() == ARGUMENT || blocking_fs::is_file_or_pipe(path)
}

/// Returns what messages call the stream at `path`.
pub(in crate::cli) fn name(path: &Path) -> String {
    if path.as_os_str() == ARGUMENT { "the stream".to_owned() } else { path.display().to_string() }
}

/// Computes the content of `SHA256SUMS`.
#[derive(Default)]
struct Checksums {
    lines: String,
    /// The path of the current file.
    path: String,
    hasher: Sha256,
}

impl Checksums {
    fn add(&mut self, piece: &Piece<'_>) {
        match piece {
            Piece::Begin { path, .. } => self.path.clone_from(path),
            Piece::Content(content) => self.hasher.update(content),
            Piece::End => {
                self.lines.push_str(&hex::encode(self.hasher.finalize_reset()));
                self.lines.extend(["  ", &self.path, "\n"]);
            }
        }
    }
}

#[cfg(test)]
mod tests;
