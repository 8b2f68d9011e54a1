//! The file `BACKUPSET`, which lists the backup of each member, and marks a directory as the complete backup of a
//! cluster.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::io_failure;
use super::label::{amend_label, is_plain_path, read_label};
use crate::base::checksummed;
use crate::base::limits::BACKUP_FOLDER_CHARS_MAX;
use crate::cli::StartError;
use crate::node::shared::backup_files::Replication;
use crate::rt::blocking_fs;

pub(super) const FILE: &str = "BACKUPSET";
/// The newest format version of the file.
const FORMAT: u32 = 1;

/// The content of `BACKUPSET`.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cli) struct BackupSet {
    format: u32,
    pub members: Vec<MemberBackup>,
    /// The members that were down, and that `-allow-down` has left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// The backup of one member within a set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::cli) struct MemberBackup {
    /// The member's name, or `None` for a standalone node.
    pub member: Option<String>,
    /// The subdirectory of the set that holds the backup.
    pub folder: String,
    /// The name of the backup on the node, which distinguishes it from the member's backups in other sets.
    pub backup: String,
    /// The URL from which the backup was downloaded.
    pub url: String,
    /// N, W and R as the node reported them. Nodes before 0.9.0 do not record them in `BACKUP`.
    pub replication: Option<Replication>,
}

impl BackupSet {
    pub(in crate::cli) fn new(members: Vec<MemberBackup>, missing: Vec<String>) -> BackupSet {
        BackupSet { format: FORMAT, members, missing }
    }

    /// Reads the `BACKUPSET` in `dir`. Returns `None` if there is none.
    pub(in crate::cli) fn read(dir: &Path) -> Result<Option<BackupSet>, StartError> {
        let path = dir.join(FILE);
        if !crate::rt::tree::exists(&path) {
            return Ok(None);
        }
        let bytes = blocking_fs::read_small(&path).map_err(io_failure(&path))?;
        let damaged = |why: String| {
            StartError::new(
                format!("{}: {why}", path.display()),
                "each folder beside it is the backup of one member, and can be named instead",
            )
        };
        BackupSet::decode(&bytes.unwrap_or_default()).map(Some).map_err(damaged)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<BackupSet, String> {
        let set: BackupSet = checksummed::decode(bytes, FORMAT).map_err(|bad| bad.to_string())?;
        let is_below = |member: &MemberBackup| is_plain_path(&member.folder) && !member.folder.contains('/');
        if !set.members.is_empty() && set.members.iter().all(is_below) {
            Ok(set)
        } else {
            Err("it does not list folders of members".to_owned())
        }
    }

    /// Completes the set in `dir`, which already has the backups of its members.
    pub(in crate::cli) fn write(&self, dir: &Path) -> Result<(), StartError> {
        for member in self.members.iter().filter(|_| !self.missing.is_empty()) {
            let folder = dir.join(&member.folder);
            // The restored node then sends those members their rows.
            amend_label(&folder, |label| label.missing = self.missing.clone()).map_err(io_failure(&folder))?;
        }
        let path = dir.join(FILE);
        blocking_fs::replace_small(&path, &checksummed::encode(self)).map_err(io_failure(&path))
    }
}

impl MemberBackup {
    /// Returns a directory name for a member that is valid on every file system and is not used by any of `others`.
    pub(in crate::cli) fn folder_for(member: Option<&str>, others: &[MemberBackup]) -> String {
        let plain = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        let name = member.unwrap_or("node").trim_start_matches(['.', '-']);
        let mut folder: String = name.chars().map(plain).take(BACKUP_FOLDER_CHARS_MAX).collect();
        while folder.is_empty() || others.iter().any(|other| other.folder == folder) {
            folder.push('_');
        }
        folder
    }

    pub(in crate::cli) fn name(&self) -> &str {
        self.member.as_deref().unwrap_or("the node")
    }

    /// Checks that the subdirectory of the set `dir` holds this backup. Returns the reason if it does not.
    pub(in crate::cli) fn mismatch(&self, dir: &Path) -> Option<String> {
        let name = self.name();
        match read_label(&dir.join(&self.folder)) {
            Ok(Some(label)) if label.member == self.member && label.name == self.backup => None,
            Ok(Some(_)) => Some(format!("it is not the backup that was made of {name}")),
            Ok(None) => Some(format!("the copy of {name} is missing")),
            Err(why) => Some(format!("the file BACKUP of {name}: {why}")),
        }
    }
}
