//! Pure. Incrementally parses the tar archive of a backup (`node::shared::tar`).
//!
//! Only what kvstore writes is accepted: regular files with plain relative paths, followed by the end marker. Anything
//! else fails with `InvalidData`.

use std::io::{self, ErrorKind};

use super::label::is_plain_path;
use crate::node::shared::tar::{self, BLOCK_BYTES, padding};

/// The number of zero blocks that end an archive.
const END_BLOCKS: usize = 2;

/// A part of one file in an archive.
pub(super) enum Piece<'a> {
    Begin { path: String, bytes: u64 },
    Content(&'a [u8]),
    End,
}

#[derive(Default)]
pub(super) struct TarReader {
    /// The bytes of the next header that have arrived so far.
    header: Vec<u8>,
    /// The number of bytes that the current file still lacks.
    content_left: Option<u64>,
    padding_left: usize,
    zero_blocks: usize,
    /// True once the archive has had a valid header that kvstore would not have written.
    pub(super) is_foreign: bool,
}

fn take<'a>(input: &mut &'a [u8], bytes_max: u64) -> &'a [u8] {
    let taken;
    (taken, *input) = input.split_at(bytes_max.min(input.len() as u64) as usize);
    taken
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

impl TarReader {
    /// Takes the next piece from `input`. Returns `None` once all of that is used.
    pub(super) fn next<'a>(&mut self, input: &mut &'a [u8]) -> io::Result<Option<Piece<'a>>> {
        if self.content_left.take_if(|left| *left == 0).is_some() {
            return Ok(Some(Piece::End));
        }
        while !input.is_empty() {
            if let Some(left) = &mut self.content_left {
                let content = take(input, *left);
                *left -= content.len() as u64;
                return Ok(Some(Piece::Content(content)));
            }
            self.padding_left -= take(input, self.padding_left as u64).len();
            self.header.extend(take(input, (BLOCK_BYTES - self.header.len()) as u64));
            if self.zero_blocks > 0 && !is_zero(&self.header) {
                return Err(invalid("the archive has data after its end marker"));
            }
            if self.header.len() < BLOCK_BYTES {
                break;
            }
            let header = std::mem::take(&mut self.header);
            if !is_zero(&header) {
                let Header { path, bytes, mtime_s, is_file } = parse_header(&header)?;
                self.is_foreign |= header != tar::header(&path, bytes, mtime_s);
                if !is_file || !is_plain_path(&path) {
                    return Err(invalid(&format!("the archive has the entry {path:?}, which no backup has")));
                }
                self.content_left = Some(bytes);
                self.padding_left = padding(bytes % BLOCK_BYTES as u64).len();
                return Ok(Some(Piece::Begin { path, bytes }));
            }
            self.zero_blocks += 1;
        }
        Ok(None)
    }

    /// Checks that the archive is complete. Another may follow.
    pub(super) fn end(&mut self) -> io::Result<()> {
        if std::mem::take(self).zero_blocks >= END_BLOCKS { Ok(()) } else { Err(invalid("the archive is cut off")) }
    }
}

struct Header {
    path: String,
    bytes: u64,
    mtime_s: u64,
    is_file: bool,
}

fn parse_header(header: &[u8]) -> io::Result<Header> {
    let text = |field: &[u8]| {
        let end = field.iter().position(|byte| *byte == 0);
        String::from_utf8_lossy(&field[..end.unwrap_or(field.len())]).into_owned()
    };
    let octal = |field: &[u8]| u64::from_str_radix(text(field).trim(), 8).ok();
    let checksum = 148..156;
    let counted = |(at, byte): (usize, &u8)| u64::from(if checksum.contains(&at) { b' ' } else { *byte });
    let sum: u64 = header.iter().enumerate().map(counted).sum();
    let bytes = match header[124..136] {
        [0x80, 0, 0, 0, ref binary @ ..] => binary.try_into().ok().map(u64::from_be_bytes),
        ref digits => octal(digits),
    };
    let Some(bytes) = bytes.filter(|_| octal(&header[checksum.clone()]) == Some(sum)) else {
        return Err(invalid("the archive has a damaged header"));
    };
    let name = text(&header[..100]);
    let folder = text(&header[345..500]);
    let path = if folder.is_empty() { name } else { format!("{folder}/{name}") };
    Ok(Header { path, bytes, mtime_s: octal(&header[136..148]).unwrap_or(0), is_file: header[156] == b'0' })
}

pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
