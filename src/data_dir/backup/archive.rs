//! Reads a node's backup as a tar archive, chunk by chunk.

use std::collections::VecDeque;
use std::path::PathBuf;

use xxhash_rust::xxh3::Xxh3;

use super::folder::{BackupError, check_not_in_use, label_of_complete};
use super::label::{BackupLabel, LABEL};
use super::{is_data_file, tar};
use crate::base::limits::BACKUP_PIECE_BYTES;
use crate::data_dir::identity;
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::rt::file::Mode;

/// What a download sends of a backup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BackupPart {
    All,
    /// All files except the [data files](is_data_file).
    Metadata,
    /// The data file with this path.
    File(String),
    /// Instead of an archive, a line for each data file: its XXH3-128 in hex, two spaces, and its path.
    Checksums,
}

/// The part of a backup's tar archive that has not been sent yet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Archive {
    dir: PathBuf,
    label: BackupLabel,
    part: BackupPart,
    files: VecDeque<String>,
    /// The number of bytes of the first file that have been sent.
    sent: u64,
    /// The last block that was read, which is sent with the next chunk. `tar` accepts an archive that is cut
    /// off between two files, so no chunk may end there.
    withheld: Vec<u8>,
}

impl BackupPart {
    pub(crate) const RULE: &str = "part is checksums, metadata, or a path that checksums lists";

    pub(crate) fn new(part: &[u8]) -> Option<BackupPart> {
        match str::from_utf8(part).ok()? {
            "checksums" => Some(BackupPart::Checksums),
            "metadata" => Some(BackupPart::Metadata),
            path => is_data_file(path).then(|| BackupPart::File(path.to_owned())),
        }
    }

    fn includes(&self, path: &str) -> bool {
        match self {
            BackupPart::All => true,
            BackupPart::Metadata => !is_data_file(path),
            BackupPart::File(only) => path == only,
            BackupPart::Checksums => is_data_file(path),
        }
    }
}

impl Archive {
    pub(crate) async fn open(rt: &Rt, dir: PathBuf, part: BackupPart) -> Result<Archive, BackupError> {
        let label = label_of_complete(rt, &dir).await?;
        check_not_in_use(rt, &dir).await?;
        let listed = label.files.iter().map(|(path, _)| &**path);
        let mut files: VecDeque<_> = listed.chain([LABEL]).map(str::to_owned).collect();
        let names = rt.list(&dir).await?.into_iter();
        files.extend(names.filter(|name| identity::FILES.contains(&&**name)));
        files.retain(|path| part.includes(path));
        if files.is_empty() && matches!(part, BackupPart::File(_)) {
            return Err(BackupError::NoSuchFile);
        }
        Ok(Archive { dir, label, part, files, sent: 0, withheld: Vec::new() })
    }

    /// Returns the name of the backup, if the client has all of it after the next chunk. An incremental download gets
    /// the metadata last.
    pub(crate) fn completes(&self) -> Option<&str> {
        let is_last = self.files.is_empty() && matches!(self.part, BackupPart::All | BackupPart::Metadata);
        is_last.then_some(&self.label.name)
    }

    /// Returns the line with the checksum of the next file.
    async fn next_checksum(mut self, rt: &Rt) -> Result<(Vec<u8>, Option<Archive>), BackupError> {
        let Some(path) = self.files.pop_front() else {
            return Ok((Vec::new(), None));
        };
        let file = rt.open(&self.dir.join(&path), Mode::Read).await?;
        let mut hasher = Xxh3::new();
        for offset in (0..file.len()).step_by(BACKUP_PIECE_BYTES as usize) {
            let bytes = (file.len() - offset).min(BACKUP_PIECE_BYTES);
            hasher.update(&file.read_as(IoClass::Background, offset, bytes as usize).await?);
        }
        let line = format!("{:032x}  {path}\n", hasher.digest128());
        Ok((line.into_bytes(), Some(self)))
    }

    /// Returns the next chunk, and the rest of the archive if there is more.
    pub(crate) async fn next(mut self, rt: &Rt) -> Result<(Vec<u8>, Option<Archive>), BackupError> {
        if self.part == BackupPart::Checksums {
            return self.next_checksum(rt).await;
        }
        let mut chunk = std::mem::take(&mut self.withheld);
        let Some(path) = self.files.front() else {
            chunk.extend(tar::END);
            return Ok((chunk, None));
        };
        let file = rt.open(&self.dir.join(path), Mode::Read).await?;
        if identity::FILES.contains(&&**path) && label_of_complete(rt, &self.dir).await? != self.label {
            // The backup has been replaced by another one with the same name.
            return Err(BackupError::NotFound);
        }
        if self.sent == 0 {
            chunk.extend(tar::header(path, file.len(), self.label.began_ms / 1000));
        }
        let bytes = file.len().saturating_sub(self.sent).min(BACKUP_PIECE_BYTES);
        chunk.extend(file.read_as(IoClass::Background, self.sent, bytes as usize).await?);
        self.sent += bytes;
        if self.sent >= file.len() {
            chunk.extend(tar::padding(self.sent));
            self.files.pop_front();
            self.sent = 0;
        }
        self.withheld = chunk.split_off(chunk.len() - tar::BLOCK_BYTES);
        Ok((chunk, Some(self)))
    }
}
