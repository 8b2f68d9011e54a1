//! Reads a stream, and verifies its checksums.

use std::fmt;
use std::io::{self, BufRead, ErrorKind};
use std::path::Path;

use super::{CHECKSUMS, Checksums};
use crate::base::limits::{BACKUP_CHECKSUM_BYTES_MAX, BACKUP_SET_BYTES_MAX};
use crate::data_dir::backup::set::{self, BackupSet};
use crate::data_dir::backup::tar::{Piece, TarReader};
use crate::data_dir::backup::unpack::Unpacker;

/// The first bytes of gzip, zstd, xz, bzip2, lz4, zip, age, and of encrypted text.
const WRAPPERS: [&[u8]; 8] = [
    b"\x1f\x8b",
    b"\x28\xb5\x2f\xfd",
    b"\xfd7zXZ",
    b"BZh",
    b"\x04\x22\x4d\x18",
    b"PK\x03\x04",
    b"age-encryption",
    b"-----BEGIN",
];

/// Why a stream was not read to its end.
#[derive(Debug)]
pub(crate) enum StreamError {
    Damaged(String),
    /// The input may hold an intact backup, but another program must unpack it. The text says what it is.
    Packed(&'static str),
    Io(io::Error),
}

impl fmt::Display for StreamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(why) => write!(f, "the stream is damaged: {why}"),
            Self::Packed(what) => write!(f, "the stream must be unpacked first: {what}"),
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for StreamError {}

const REPACKED: StreamError = StreamError::Packed("a tar archive, but not as kvstore backup -to - writes it");

impl From<io::Error> for StreamError {
    fn from(error: io::Error) -> StreamError {
        match error.kind() {
            ErrorKind::InvalidData | ErrorKind::AlreadyExists => StreamError::Damaged(error.to_string()),
            _ => StreamError::Io(error),
        }
    }
}

pub(crate) struct StreamReader<R> {
    input: R,
    reader: TarReader,
    checksums: Checksums,
}

impl<R: BufRead> StreamReader<R> {
    /// Reads the list of members with which a stream begins.
    pub(crate) fn begin(mut input: R) -> Result<(Self, BackupSet), StreamError> {
        let beginning = input.fill_buf()?;
        if WRAPPERS.iter().any(|magic| beginning.starts_with(magic)) {
            return Err(StreamError::Packed("compressed or encrypted"));
        }
        let mut stream = StreamReader { input, reader: TarReader::default(), checksums: Checksums::default() };
        match stream.next_header() {
            Ok((path, bytes)) if path == set::FILE && bytes <= BACKUP_SET_BYTES_MAX => {}
            // The archive that a node sends has no folder for its member.
            Ok((path, _)) if path.starts_with("shards/") || !path.contains('/') => return Err(REPACKED),
            Ok(_) | Err(StreamError::Damaged(_)) => {
                return Err(stream.unexpected("it does not begin like a backup; it may be empty or encrypted".into()));
            }
            Err(error) => return Err(error),
        }
        let set = BackupSet::decode(&stream.whole_file()?);
        Ok((stream, set.map_err(|why| StreamError::Damaged(format!("{}: {why}", set::FILE)))?))
    }

    /// Returns the error for an entry that is out of place. That is no damage if another program has packed the files.
    fn unexpected(&self, why: String) -> StreamError {
        if self.reader.is_foreign { REPACKED } else { StreamError::Damaged(why) }
    }

    /// Verifies the rest of the stream, and returns the number of its files.
    pub(crate) fn verify(self) -> Result<usize, StreamError> {
        self.read_files(|_| Ok(()))
    }

    /// Verifies the rest of the stream, and writes the files whose paths `is_wanted` accepts to `dir`.
    pub(crate) fn unpack(self, dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<(), StreamError> {
        let mut unpacker = Unpacker::new(dir);
        let files = self.read_files(|piece| match piece {
            Piece::Begin { path, .. } if !is_wanted(path) => Ok(()),
            piece => unpacker.write(piece),
        });
        files.map(drop)
    }

    fn read_files(mut self, mut visit: impl FnMut(&Piece<'_>) -> io::Result<()>) -> Result<usize, StreamError> {
        loop {
            let (path, bytes) = self.next_header()?;
            if path == CHECKSUMS {
                return self.finish(bytes);
            }
            if self.checksums.lines.len() > BACKUP_CHECKSUM_BYTES_MAX {
                return Err(StreamError::Damaged("it has more files than a backup can".into()));
            }
            visit(&Piece::Begin { path, bytes })?;
            self.rest_of_file(&mut visit)?;
        }
    }

    /// Compares the stored checksums, whose length is `bytes`, with the computed ones.
    fn finish(mut self, bytes: u64) -> Result<usize, StreamError> {
        let computed = std::mem::take(&mut self.checksums.lines);
        if bytes != computed.len() as u64 {
            return Err(self.unexpected(format!("it has other files than {CHECKSUMS} lists")));
        }
        let mut stored = &self.whole_file()?[..];
        for line in computed.split_inclusive('\n') {
            let path = line.split_whitespace().last().unwrap_or_default();
            let (stored_line, rest) = stored.split_at(line.len());
            stored = rest;
            if stored_line != line.as_bytes() {
                let why = format!("{path} does not match its checksum");
                let is_same_file = stored_line.ends_with(format!(" {path}\n").as_bytes());
                return Err(if is_same_file { StreamError::Damaged(why) } else { self.unexpected(why) });
            }
        }
        if self.next_piece(|_| ())?.is_some() {
            return Err(self.unexpected(format!("it has a file after {CHECKSUMS}")));
        }
        Ok(computed.lines().count())
    }

    /// Returns the path and the length of the next file.
    fn next_header(&mut self) -> Result<(String, u64), StreamError> {
        let header = self.next_piece(|piece| match piece {
            Piece::Begin { path, bytes } => Some((path, bytes)),
            Piece::Content(_) | Piece::End => None,
        });
        header?.flatten().ok_or_else(|| StreamError::Damaged(format!("it ends without {CHECKSUMS}")))
    }

    fn whole_file(&mut self) -> Result<Vec<u8>, StreamError> {
        let mut whole = Vec::new();
        self.rest_of_file(|piece| {
            if let Piece::Content(content) = piece {
                whole.extend_from_slice(content);
            }
            Ok(())
        })?;
        Ok(whole)
    }

    fn rest_of_file(&mut self, mut visit: impl FnMut(&Piece<'_>) -> io::Result<()>) -> Result<(), StreamError> {
        while let Some(is_end) = self.next_piece(|piece| visit(&piece).map(|()| matches!(piece, Piece::End)))? {
            if is_end? {
                break;
            }
        }
        Ok(())
    }

    /// Passes the next piece to `visit`. Returns `None` at the end of a complete archive.
    fn next_piece<T>(&mut self, visit: impl FnOnce(Piece<'_>) -> T) -> Result<Option<T>, StreamError> {
        loop {
            let mut rest = self.input.fill_buf()?;
            let available = rest.len();
            let piece = match self.reader.next(&mut rest) {
                Ok(piece) => piece,
                Err(error) => return Err(self.unexpected(error.to_string())),
            };
            if let Some(piece) = piece {
                self.checksums.add(&piece);
                let visited = visit(piece);
                let used = available - rest.len();
                self.input.consume(used);
                return Ok(Some(visited));
            }
            if available == 0 {
                self.reader.end()?;
                return Ok(None);
            }
            self.input.consume(available);
        }
    }
}
