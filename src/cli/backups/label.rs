//! Reads and amends the file `BACKUP`, which marks a directory as the backup of one member and lists its files.

use std::io;
use std::path::Path;

use crate::base::checksummed;
use crate::base::limits::BACKUP_LABEL_BYTES_MAX;
use crate::node::shared::backup_files::{BackupLabel, LABEL};
use crate::rt::blocking_fs;

/// Reads the file `BACKUP` of a directory. Returns `None` if there is none. The error describes what is wrong with the
/// file.
pub(in crate::cli) fn read_label(dir: &Path) -> Result<Option<BackupLabel>, String> {
    let bytes = blocking_fs::read_within(&dir.join(LABEL), BACKUP_LABEL_BYTES_MAX);
    let Some(bytes) = bytes.map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    let label = BackupLabel::decode(&bytes).map_err(|bad| bad.to_string())?;
    match label.files.iter().find(|(path, _)| !is_plain_path(path)) {
        Some((path, _)) => Err(format!("it lists the path {path:?}, which no backup has")),
        None => Ok(Some(label)),
    }
}

/// Changes the file `BACKUP` of a directory.
pub(super) fn amend_label(dir: &Path, change: impl FnOnce(&mut BackupLabel)) -> io::Result<()> {
    let label = read_label(dir).map_err(io::Error::other)?;
    let mut label = label.ok_or(io::ErrorKind::NotFound)?;
    change(&mut label);
    blocking_fs::replace_small(&dir.join(LABEL), &checksummed::encode(&label))
}

/// True if `path` is relative, cannot escape its directory, and has only the characters that backups use.
pub(super) fn is_plain_path(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    path.split('/').all(|part| !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_plain))
}
