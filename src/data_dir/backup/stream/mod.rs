//! A backup set as one tar archive: `BACKUPSET`, then the files of each member, and last `SHA256SUMS`.
//!
//! The checksums are in the format of `sha256sum`, and in the order of the files. They are written only after a
//! success, so the stream of a failed backup is never taken for a complete one.

pub(crate) mod read;
pub(crate) mod write;

use sha2::{Digest, Sha256};

use super::tar::Piece;

const CHECKSUMS: &str = "SHA256SUMS";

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
