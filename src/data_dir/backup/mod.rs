//! The format of backups (docs/internals/backups.md). `backups/NAME` in a data directory is itself a data directory.
//!
//! A backup consists of a checkpoint of every shard, then the metadata files, `BACKUP` and finally `NODE`. No node
//! starts on shards without `NODE`, so that file is written last, sent last and removed first. After any interruption,
//! a backup is therefore either complete or rejected. A backup has a new `node_uuid`, so that running members do not
//! mistake it for the directory that they know.

pub(crate) mod archive;
pub(crate) mod folder;
pub(crate) mod label;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod tar;
pub(crate) mod unpack;

use std::fmt;
use std::path::{Path, PathBuf};

use crate::base::limits::BACKUP_NAME_BYTES_MAX;

/// The prefix of the name that `kvstore backup -to` gives a backup on the nodes. The rest is unique to the run.
pub(crate) const DOWNLOAD_PREFIX: &str = "download-";
/// The folder of all backups, in the data directory.
pub(crate) const FOLDER: &str = "backups";

/// The name of a backup, validated so that it cannot escape the backup folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupName(String);

impl BackupName {
    pub(crate) const RULE: &str = "the name of a backup has 1 to 64 of A-Z a-z 0-9 . _ - and no dot in front";

    pub(crate) fn new(name: &[u8]) -> Option<BackupName> {
        let name = str::from_utf8(name).ok()?;
        (name.len() <= BACKUP_NAME_BYTES_MAX && is_plain_name(name)).then(|| BackupName(name.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The directory of this backup below the given data directory.
    pub(crate) fn path_in(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(FOLDER).join(&self.0)
    }
}

/// True for a name such as `download-2026-12-26T031500.123Z-0a9f`, which `kvstore backup -to` has chosen. Operators may
/// use the prefix too, so the whole name must match.
pub(crate) fn is_download(name: &str) -> bool {
    let Some((time, random)) = name.strip_prefix(DOWNLOAD_PREFIX).and_then(|rest| rest.rsplit_once('-')) else {
        return false;
    };
    time.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00T000000.000Z"
        && random.len() == 4
        && random.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// True for the path of a table or a blob file. These files never change, so backups can share them.
pub(crate) fn is_data_file(path: &str) -> bool {
    path.contains("/sst/")
}

/// True if `path` is relative, cannot escape its directory, and has only the characters that backups use.
pub(crate) fn is_plain_path(path: &str) -> bool {
    path.split('/').all(is_plain_name)
}

fn is_plain_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_plain)
}
