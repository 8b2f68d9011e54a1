//! The file `BACKUPSET`, which lists the backup of each member, and marks a directory as the complete backup of a
//! cluster.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::is_plain_name;
use super::label::{BackupLabel, Replication, amend_label, read_label};
use crate::base::checksummed;
use crate::base::limits::BACKUP_FOLDER_CHARS_MAX;
use crate::data_dir::DirError;
use crate::rt::blocking_fs;

pub(crate) const FILE: &str = "BACKUPSET";
/// The newest format version of the file.
const FORMAT: u32 = 1;

/// The content of `BACKUPSET`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackupSet {
    format: u32,
    pub members: Vec<MemberBackup>,
    /// The members that were down, and that `-allow-down` has left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// The backup of one member within a set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberBackup {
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
    pub(crate) fn new(members: Vec<MemberBackup>, missing: Vec<String>) -> BackupSet {
        BackupSet { format: FORMAT, members, missing }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<BackupSet, String> {
        let set: BackupSet = checksummed::decode(bytes, FORMAT).map_err(|bad| bad.to_string())?;
        if !set.members.is_empty() && set.members.iter().all(|member| is_plain_name(&member.folder)) {
            Ok(set)
        } else {
            Err("it does not list folders of members".to_owned())
        }
    }

    /// Completes the set in `dir`, which already has the backups of its members.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), DirError> {
        for member in self.members.iter().filter(|_| !self.missing.is_empty()) {
            let folder = dir.join(&member.folder);
            // The restored node then sends those members their rows.
            amend_label(&folder, |label| label.missing = self.missing.clone()).map_err(DirError::io(&folder))?;
        }
        let path = dir.join(FILE);
        blocking_fs::replace_small(&path, &checksummed::encode(self)).map_err(DirError::io(&path))
    }
}

impl MemberBackup {
    /// Returns a directory name for a member that is valid on every file system and is not used by any of `others`.
    pub(crate) fn folder_for(member: Option<&str>, others: &[MemberBackup]) -> String {
        let plain = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        let name = member.unwrap_or("node").trim_start_matches(['.', '-']);
        let mut folder: String = name.chars().map(plain).take(BACKUP_FOLDER_CHARS_MAX).collect();
        while folder.is_empty() || others.iter().any(|other| other.folder == folder) {
            folder.push('_');
        }
        folder
    }

    pub(crate) fn name(&self) -> &str {
        self.member.as_deref().unwrap_or("the node")
    }

    pub(super) fn check_label(&self, label: &BackupLabel) -> Result<(), String> {
        let is_ours = label.member == self.member && label.name == self.backup;
        if is_ours { Ok(()) } else { Err(format!("it is not the backup that was made of {}", self.name())) }
    }

    /// Checks that the subdirectory of the set `dir` holds this backup. Returns the reason if it does not.
    pub(crate) fn mismatch(&self, dir: &Path) -> Option<String> {
        let name = self.name();
        match read_label(&dir.join(&self.folder)) {
            Ok(Some(label)) => self.check_label(&label).err(),
            Ok(None) => Some(format!("the copy of {name} is missing")),
            Err(why) => Some(format!("the file BACKUP of {name}: {why}")),
        }
    }
}
