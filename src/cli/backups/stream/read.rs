//! Reads a stream, and verifies its checksums.

use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal};
use std::path::Path;

use super::{CHECKSUMS, Checksums};
use crate::base::limits::{BACKUP_CHECKSUM_BYTES_MAX, BACKUP_PIECE_BYTES, BACKUP_SET_BYTES_MAX};
use crate::cli::StartError;
use crate::cli::backups::set::{self, BackupSet};
use crate::cli::backups::tar_reader::{Piece, TarReader, invalid};
use crate::cli::backups::unpack::Unpacker;

/// Returns standard input, unless it is a terminal.
pub(in crate::cli) fn standard_input() -> Result<impl BufRead, StartError> {
    if io::stdin().is_terminal() {
        return Err(StartError::usage("standard input is a terminal", "pipe a backup into it; ./- names a directory"));
    }
    Ok(BufReader::with_capacity(BACKUP_PIECE_BYTES as usize, io::stdin()))
}

/// True if an error of a [`StreamReader`] is the fault of the stream.
pub(in crate::cli) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::AlreadyExists)
}

pub(in crate::cli) struct StreamReader<R> {
    input: R,
    reader: TarReader,
    checksums: Checksums,
}

impl<R: BufRead> StreamReader<R> {
    /// Reads the list of members with which a stream begins.
    pub(in crate::cli) fn begin(input: R) -> io::Result<(Self, BackupSet)> {
        let mut stream = StreamReader { input, reader: TarReader::default(), checksums: Checksums::default() };
        let is_set = match stream.next_header() {
            Err(error) if !is_damage(&error) => return Err(error),
            header => header.is_ok_and(|(path, bytes)| path == set::FILE && bytes <= BACKUP_SET_BYTES_MAX),
        };
        if !is_set {
            return Err(invalid("it does not begin like a backup; it may be empty, compressed or encrypted"));
        }
        let set = BackupSet::decode(&stream.whole_file()?).map_err(|why| invalid(&format!("{}: {why}", set::FILE)))?;
        Ok((stream, set))
    }

    /// Verifies the rest of the stream, and returns the number of its files.
    pub(in crate::cli) fn verify(self) -> io::Result<usize> {
        self.read_files(|_| Ok(()))
    }

    /// Verifies the rest of the stream, and writes the files whose paths `is_wanted` accepts to `dir`.
    pub(in crate::cli) fn unpack(self, dir: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<()> {
        let mut unpacker = Unpacker::new(dir);
        let files = self.read_files(|piece| match piece {
            Piece::Begin { path, .. } if !is_wanted(path) => Ok(()),
            piece => unpacker.write(piece),
        });
        files.map(drop)
    }

    fn read_files(mut self, mut visit: impl FnMut(&Piece<'_>) -> io::Result<()>) -> io::Result<usize> {
        loop {
            let (path, bytes) = self.next_header()?;
            if path == CHECKSUMS {
                return self.finish(bytes);
            }
            if self.checksums.lines.len() > BACKUP_CHECKSUM_BYTES_MAX {
                return Err(invalid("it has more files than a backup can"));
            }
            visit(&Piece::Begin { path, bytes })?;
            self.rest_of_file(&mut visit)?;
        }
    }

    /// Compares the stored checksums, whose length is `bytes`, with the computed ones.
    fn finish(mut self, bytes: u64) -> io::Result<usize> {
        let computed = std::mem::take(&mut self.checksums.lines);
        if bytes != computed.len() as u64 {
            return Err(invalid(&format!("it has other files than {CHECKSUMS} lists")));
        }
        let mut stored = &self.whole_file()?[..];
        for line in computed.split_inclusive('\n') {
            let path = line.split_whitespace().last().unwrap_or_default();
            let rest = stored.strip_prefix(line.as_bytes());
            stored = rest.ok_or_else(|| invalid(&format!("{path} does not match its checksum")))?;
        }
        if self.next_piece(|_| ())?.is_some() {
            return Err(invalid(&format!("it has a file after {CHECKSUMS}")));
        }
        Ok(computed.lines().count())
    }

    /// Returns the path and the length of the next file.
    fn next_header(&mut self) -> io::Result<(String, u64)> {
        let header = self.next_piece(|piece| match piece {
            Piece::Begin { path, bytes } => Some((path, bytes)),
            Piece::Content(_) | Piece::End => None,
        });
        header?.flatten().ok_or_else(|| invalid(&format!("it ends without {CHECKSUMS}")))
    }

    fn whole_file(&mut self) -> io::Result<Vec<u8>> {
        let mut whole = Vec::new();
        self.rest_of_file(|piece| {
            if let Piece::Content(content) = piece {
                whole.extend_from_slice(content);
            }
            Ok(())
        })?;
        Ok(whole)
    }

    fn rest_of_file(&mut self, mut visit: impl FnMut(&Piece<'_>) -> io::Result<()>) -> io::Result<()> {
        while let Some(is_end) = self.next_piece(|piece| visit(&piece).map(|()| matches!(piece, Piece::End)))? {
            if is_end? {
                break;
            }
        }
        Ok(())
    }

    /// Passes the next piece to `visit`. Returns `None` at the end of a complete archive.
    fn next_piece<T>(&mut self, visit: impl FnOnce(Piece<'_>) -> T) -> io::Result<Option<T>> {
        loop {
            let mut rest = self.input.fill_buf()?;
            let available = rest.len();
            if let Some(piece) = self.reader.next(&mut rest)? {
                self.checksums.add(&piece);
                let visited = visit(piece);
                let used = available - rest.len();
                self.input.consume(used);
                return Ok(Some(visited));
            }
            if available == 0 {
                return self.reader.end().map(|()| None);
            }
            self.input.consume(available);
        }
    }
}
