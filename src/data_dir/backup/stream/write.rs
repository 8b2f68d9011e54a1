//! Joins the archives of all members into one stream.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::{CHECKSUMS, Checksums};
use crate::base::checksummed;
use crate::base::limits::BACKUP_LABEL_BYTES_MAX;
use crate::data_dir::backup::label::{BackupLabel, LABEL};
use crate::data_dir::backup::set::{self, BackupSet, MemberBackup};
use crate::data_dir::backup::tar::{self, Piece, TarReader, invalid};
use crate::data_dir::backup::unpack::check_paths;

/// Writes a stream. An error is `InvalidData` if a member's archive is at fault, and otherwise comes from `out`.
pub(crate) struct StreamWriter<'a> {
    out: &'a mut dyn Write,
    set: &'a BackupSet,
    mtime_s: u64,
    checksums: Checksums,
    /// The length of the file that is being written.
    file_bytes: u64,
    archive: MemberArchive,
}

/// What has been read of the current member's archive.
#[derive(Default)]
struct MemberArchive {
    reader: TarReader,
    lengths: BTreeMap<String, u64>,
    /// The content of `BACKUP`, while it arrives. It is amended before it is written.
    label_bytes: Option<Vec<u8>>,
    label: Option<BackupLabel>,
}

impl<'a> StreamWriter<'a> {
    pub(crate) fn begin(out: &'a mut dyn Write, set: &'a BackupSet, mtime_s: u64) -> io::Result<Self> {
        let checksums = Checksums::default();
        let mut writer =
            StreamWriter { out, set, mtime_s, checksums, file_bytes: 0, archive: MemberArchive::default() };
        writer.write_file(set::FILE.to_owned(), &checksummed::encode(set))?;
        Ok(writer)
    }

    /// Copies the next bytes of a member's archive.
    pub(crate) fn feed(&mut self, member: &MemberBackup, mut input: &[u8]) -> io::Result<()> {
        while let Some(piece) = self.archive.reader.next(&mut input)? {
            match (piece, &mut self.archive.label_bytes) {
                (Piece::Begin { path, bytes }, _) => self.begin_file(member, &path, bytes)?,
                (Piece::Content(content), Some(label)) => label.extend_from_slice(content),
                (Piece::End, Some(_)) => self.write_label(member)?,
                (piece, None) => self.write(&piece)?,
            }
        }
        Ok(())
    }

    fn begin_file(&mut self, member: &MemberBackup, path: &str, bytes: u64) -> io::Result<()> {
        if self.archive.lengths.insert(path.to_owned(), bytes).is_some() {
            return Err(invalid(&format!("the archive has {path} twice")));
        }
        if path != LABEL {
            return self.write(&Piece::Begin { path: format!("{}/{path}", member.folder), bytes });
        }
        if bytes > BACKUP_LABEL_BYTES_MAX {
            return Err(invalid(&format!("{LABEL} is too long")));
        }
        self.archive.label_bytes = Some(Vec::new());
        Ok(())
    }

    fn write_label(&mut self, member: &MemberBackup) -> io::Result<()> {
        let mut bytes = self.archive.label_bytes.take().unwrap_or_default();
        let mut label = BackupLabel::decode(&bytes).map_err(|bad| invalid(&format!("{LABEL}: {bad}")))?;
        member.check_label(&label).map_err(|why| invalid(&why))?;
        if !self.set.missing.is_empty() {
            label.missing.clone_from(&self.set.missing);
            bytes = checksummed::encode(&label);
        }
        self.archive.label = Some(label);
        self.write_file(format!("{}/{LABEL}", member.folder), &bytes)
    }

    /// Checks that the member's archive was complete.
    pub(crate) fn end_member(&mut self) -> io::Result<()> {
        let MemberArchive { mut reader, lengths, label, .. } = std::mem::take(&mut self.archive);
        reader.end()?;
        let mut listed = label.iter().flat_map(|label| &label.files);
        if let Some((path, _)) = listed.find(|(path, bytes)| lengths.get(path) != Some(bytes)) {
            return Err(invalid(&format!("{path} does not have the length that {LABEL} lists")));
        }
        check_paths(label.as_ref(), lengths.into_keys().collect())
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        let lines = std::mem::take(&mut self.checksums.lines);
        self.write_file(CHECKSUMS.to_owned(), lines.as_bytes())?;
        self.out.write_all(&tar::END)?;
        self.out.flush()
    }

    fn write_file(&mut self, path: String, content: &[u8]) -> io::Result<()> {
        let pieces = [Piece::Begin { path, bytes: content.len() as u64 }, Piece::Content(content), Piece::End];
        pieces.iter().try_for_each(|piece| self.write(piece))
    }

    fn write(&mut self, piece: &Piece<'_>) -> io::Result<()> {
        self.checksums.add(piece);
        match piece {
            Piece::Begin { path, bytes } => {
                self.file_bytes = *bytes;
                self.out.write_all(&tar::header(path, *bytes, self.mtime_s))
            }
            Piece::Content(content) => self.out.write_all(content),
            Piece::End => self.out.write_all(tar::padding(self.file_bytes)),
        }
    }
}
