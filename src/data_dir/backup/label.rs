//! The file `BACKUP`, which describes the backup of one member.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::is_plain_path;
use crate::base::checksummed;
use crate::base::limits::BACKUP_LABEL_BYTES_MAX;
use crate::base::slices::Slices;
use crate::cluster::quorum::ChosenQuorums;
use crate::data_dir::read_within;
use crate::rt::blocking_fs;

/// The file that describes a backup.
pub(crate) const LABEL: &str = "BACKUP";
/// The newest format of `BACKUP`, which a member's backup has. Release 0.18.0 would take that for a single node's.
pub(super) const FORMAT: u32 = 2;
/// The format of `BACKUP` in a backup of a single node. It has the same layout.
pub(super) const SINGLE_NODE_FORMAT: u32 = 1;

/// The content of `BACKUP`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupLabel {
    pub(super) format: u32,
    pub name: String,
    /// The node's name in its cluster, or `None` for a standalone node.
    pub member: Option<String>,
    /// Every write that was answered before this time is in the backup.
    pub began_ms: u64,
    /// The relative paths and lengths of the backup's files, except `BACKUP` and `NODE`.
    pub files: Vec<(String, u64)>,
    /// `None` for a single node, and in backups made before 0.9.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<RecordedReplication>,
    /// The members that `kvstore backup -allow-down` has left out. The command adds them after the download.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The slices that the member no longer replicated, and whose rows count nevertheless: a release up to 0.18.0 had
    /// yet to hand them over, or `-keep-stale` has asked for them. It is `None` for a single node, and before 0.13.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsent: Option<Box<Slices>>,
}

/// The backup from which a data directory was restored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub name: String,
    pub began_ms: u64,
    #[serde(default, skip_serializing)]
    pub replication: Option<RecordedReplication>,
    /// The slices that the member had yet to hand over.
    #[serde(default, skip_serializing)]
    pub unsent: Option<Box<Slices>>,
}

/// The replication factor of a cluster, which may exceed its number of members, and a member's quorums for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replication {
    pub n: u16,
    pub w: u16,
    pub r: u16,
}

/// What a backup records of N, W and R.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedReplication {
    #[serde(flatten)]
    pub in_force: Replication,
    /// Whether W, and whether R, was chosen instead of being the default. Backups up to 0.17.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<(bool, bool)>,
}

impl RecordedReplication {
    /// Returns the quorums that a restored member keeps. A 1 in a backup that does not say may be the default of its
    /// time, so it gives way to a majority.
    pub(crate) fn chosen_quorums(self) -> ChosenQuorums {
        let Replication { w, r, .. } = self.in_force;
        let (is_w_chosen, is_r_chosen) = self.chosen.unwrap_or((w > 1, r > 1));
        ChosenQuorums { write: is_w_chosen.then_some(w), read: is_r_chosen.then_some(r) }
    }
}

impl BackupLabel {
    pub(crate) fn decode(bytes: &[u8]) -> Result<BackupLabel, checksummed::InvalidFile> {
        checksummed::decode(bytes, FORMAT)
    }
}

impl Origin {
    /// Reads `BACKUP`, if the directory has an intact one.
    pub(crate) fn read(dir: &Path) -> Option<Origin> {
        read_within(&dir.join(LABEL), BACKUP_LABEL_BYTES_MAX, FORMAT).ok().flatten()
    }

    /// Decodes the content of `BACKUP`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Origin, checksummed::InvalidFile> {
        checksummed::decode(bytes, FORMAT)
    }
}

/// Reads the `BACKUP` of a directory, if it has one. The error describes what is wrong with the file.
pub(crate) fn read_label(dir: &Path) -> Result<Option<BackupLabel>, String> {
    let label: Option<BackupLabel> = read_within(&dir.join(LABEL), BACKUP_LABEL_BYTES_MAX, FORMAT)?;
    match label.iter().flat_map(|label| &label.files).find(|(path, _)| !is_plain_path(path)) {
        Some((path, _)) => Err(format!("it lists the path {path:?}, which no backup has")),
        None => Ok(label),
    }
}

/// Changes the file `BACKUP` of a directory.
pub(crate) fn amend_label(dir: &Path, change: impl FnOnce(&mut BackupLabel)) -> io::Result<()> {
    let mut label = read_label(dir).map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
    change(&mut label);
    blocking_fs::replace_small(&dir.join(LABEL), &checksummed::encode(&label))
}
