//! The released way to read a secret, which is stricter than the one that a node uses.

use std::io;
use std::path::Path;

use crate::rt::blocking_fs::read_without;

/// Reads a small file. Fails with `PermissionDenied` if anybody but the owner may read or change it.
pub fn read_private(path: &Path) -> io::Result<Option<Vec<u8>>> {
    read_without(path, 0o066)
}
