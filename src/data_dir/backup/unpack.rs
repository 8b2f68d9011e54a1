//! Incrementally unpacks the tar archive of a backup that a node sends.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use super::is_data_file;
use super::label::{BackupLabel, LABEL, read_label};
use super::tar::{Piece, TarReader, invalid};
use crate::data_dir::identity;
use crate::rt::tree;

/// Writes the files of a tar stream to a directory as the bytes arrive.
pub(crate) struct Unpacker<'a> {
    dir: &'a Path,
    reader: TarReader,
    /// The file that is being written.
    file: Option<tree::NewFile>,
    paths: Vec<String>,
    fed_bytes: u64,
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(dir: &'a Path) -> Unpacker<'a> {
        Unpacker { dir, reader: TarReader::default(), file: None, paths: Vec::new(), fed_bytes: 0 }
    }

    /// Processes the next bytes of the archive. Fails with `InvalidData` if they are not what a node sends.
    pub(crate) fn feed(&mut self, mut input: &[u8]) -> io::Result<()> {
        self.fed_bytes += input.len() as u64;
        while let Some(piece) = self.reader.next(&mut input)? {
            self.write(&piece)?;
        }
        Ok(())
    }

    /// Writes one piece. A file is skipped if its beginning is left out.
    pub(super) fn write(&mut self, piece: &Piece<'_>) -> io::Result<()> {
        match piece {
            Piece::Begin { path, .. } => {
                self.file = Some(tree::create(&self.dir.join(path))?);
                self.paths.push(path.clone());
                Ok(())
            }
            Piece::Content(content) => self.file.as_mut().map_or(Ok(()), |file| file.append(content)),
            Piece::End => self.file.take().map_or(Ok(()), tree::NewFile::finish),
        }
    }

    /// Checks that the archive is complete. Another may follow.
    pub(crate) fn end_archive(&mut self) -> io::Result<()> {
        self.reader.end()
    }

    /// Gives up an archive that has broken off. Only the complete tables and blob files stay, so that the metadata and
    /// the [missing files](Unpacker::missing_data_files) can follow.
    pub(crate) fn abandon_archive(&mut self) -> io::Result<()> {
        self.reader = TarReader::default();
        let incomplete = self.file.take().and_then(|_| self.paths.pop());
        for path in incomplete.into_iter().chain(self.paths.extract_if(.., |path| !is_data_file(path))) {
            tree::remove(&self.dir.join(path))?;
        }
        Ok(())
    }

    pub(crate) fn file_count(&self) -> usize {
        self.paths.len()
    }

    /// Returns the bytes of all archives so far, including those that were abandoned.
    pub(crate) fn fed_bytes(&self) -> u64 {
        self.fed_bytes
    }

    /// Returns the files that the backup lists and the directory lacks. The metadata must have been unpacked.
    pub(crate) fn missing_data_files(&self) -> io::Result<Vec<String>> {
        let present: BTreeSet<&String> = self.paths.iter().collect();
        let listed = self.label()?.into_iter().flat_map(|label| label.files).map(|(path, _)| path);
        Ok(listed.filter(|path| is_data_file(path) && !present.contains(path)).collect())
    }

    fn label(&self) -> io::Result<Option<BackupLabel>> {
        read_label(self.dir).map_err(|why| invalid(&format!("{LABEL}: {why}")))
    }

    /// Records a file that has been linked into the directory instead of being unpacked.
    pub(crate) fn add_linked(&mut self, path: String) {
        self.paths.push(path);
    }

    /// Checks that the directory has got exactly the files of a backup, and then makes these durable.
    pub(crate) fn finish(self) -> io::Result<()> {
        check_paths(self.label()?.as_ref(), self.paths)?;
        tree::sync(self.dir)
    }
}

/// Checks that `paths` are exactly those of the backup with this label.
pub(super) fn check_paths(label: Option<&BackupLabel>, mut paths: Vec<String>) -> io::Result<()> {
    let listed = label.iter().flat_map(|label| &label.files).map(|(path, _)| &**path);
    let mut expected: Vec<&str> = listed.chain([LABEL]).chain(identity::FILES).collect();
    expected.sort_unstable();
    paths.sort_unstable();
    if paths == expected { Ok(()) } else { Err(invalid("the archive has other files than its BACKUP lists")) }
}
