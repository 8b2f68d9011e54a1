//! Pure. Writes and incrementally parses the tar archives of backups (POSIX ustar).
//!
//! Only what kvstore writes is accepted: regular files with plain relative paths, followed by the end marker. Anything
//! else fails with `InvalidData`.

use std::io::{self, ErrorKind};

use super::is_plain_path;

pub(crate) const BLOCK_BYTES: usize = 512;
/// The size of the path field. The paths in a data directory take 36 bytes.
const PATH_BYTES_MAX: usize = 100;
/// The size of the field that holds the first folder of a longer path.
const FOLDER_BYTES_MAX: usize = 155;

/// The end-of-archive marker, which follows the last file.
pub(crate) static END: [u8; 2 * BLOCK_BYTES] = [0; 2 * BLOCK_BYTES];

/// The header of a file that only its owner may read. `mtime_s` is the modification time, in seconds since 1970.
pub(crate) fn header(path: &str, bytes: u64, mtime_s: u64) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    let mut put = |at: usize, field: &[u8]| block[at..at + field.len()].copy_from_slice(field);
    let (folder, path) = path.split_once('/').filter(|_| path.len() > PATH_BYTES_MAX).unwrap_or(("", path));
    put(345, &folder.as_bytes()[..folder.len().min(FOLDER_BYTES_MAX)]);
    put(0, &path.as_bytes()[..path.len().min(PATH_BYTES_MAX)]);
    // Mode, user, group.
    put(100, b"0000600");
    put(108, b"0000000");
    put(116, b"0000000");
    put(124, &number(bytes));
    put(136, &number(mtime_s));
    // The checksum field counts as spaces while the sum is computed. The `0` marks a regular file.
    put(148, b"        0");
    put(257, b"ustar");
    put(263, b"00");
    let sum: u32 = block.iter().copied().map(u32::from).sum();
    block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    block
}

/// The padding that follows a file of this length.
pub(crate) fn padding(bytes: u64) -> &'static [u8] {
    &END[..(bytes.next_multiple_of(BLOCK_BYTES as u64) - bytes) as usize]
}

/// Encodes a number as eleven octal digits or, from 8 GiB on, in the binary format of GNU tar.
fn number(value: u64) -> Vec<u8> {
    if value < 1 << 33 {
        format!("{value:011o}").into_bytes()
    } else {
        [&[0x80, 0, 0, 0][..], &value.to_be_bytes()].concat()
    }
}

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
                self.is_foreign |= header != self::header(&path, bytes, mtime_s);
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
        if std::mem::take(self).zero_blocks * BLOCK_BYTES >= END.len() {
            Ok(())
        } else {
            Err(invalid("the archive is cut off"))
        }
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
