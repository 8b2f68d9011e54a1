//! Incrementally unpacks the tar archive of a backup that a node sends (`node::shared::tar`).
//!
//! Only what a node writes is accepted: regular files with unique, plain relative paths, followed by the end marker.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::label::{is_plain_path, read_label};
use crate::node::shared::backup_files::{IDENTITY, LABEL};
use crate::rt::tree;

const BLOCK_BYTES: usize = 512;
/// The number of zero blocks that end an archive.
const END_BLOCKS: usize = 2;

/// Writes the files of a tar stream to a directory as the bytes arrive.
pub(in crate::cli) struct Unpacker<'a> {
    dir: &'a Path,
    /// The bytes of the next header that have arrived so far.
    header: Vec<u8>,
    /// The file that is being written, and the number of bytes that it still lacks.
    file: Option<(tree::NewFile, u64)>,
    padding_left: u64,
    zero_blocks: usize,
    paths: Vec<String>,
}

impl<'a> Unpacker<'a> {
    pub(in crate::cli) fn new(dir: &'a Path) -> Unpacker<'a> {
        Unpacker { dir, header: Vec::new(), file: None, padding_left: 0, zero_blocks: 0, paths: Vec::new() }
    }

    /// Processes the next bytes of the archive. Fails with `InvalidData` if they are not what a node sends.
    pub(in crate::cli) fn feed(&mut self, mut input: &[u8]) -> io::Result<()> {
        while !input.is_empty() {
            let mut take = |max: u64| {
                let taken;
                (taken, input) = input.split_at(max.min(input.len() as u64) as usize);
                taken
            };
            if let Some((file, left)) = self.file.as_mut().filter(|(_, left)| *left > 0) {
                let content = take(*left);
                file.append(content)?;
                *left -= content.len() as u64;
            } else if self.padding_left > 0 {
                self.padding_left -= take(self.padding_left).len() as u64;
            } else {
                self.header.extend(take((BLOCK_BYTES - self.header.len()) as u64));
                if self.header.len() == BLOCK_BYTES {
                    let header = std::mem::take(&mut self.header);
                    self.begin_entry(&header)?;
                }
            }
        }
        Ok(())
    }

    fn begin_entry(&mut self, header: &[u8]) -> io::Result<()> {
        if let Some((file, _)) = self.file.take() {
            file.finish()?;
        }
        if header.iter().all(|byte| *byte == 0) {
            self.zero_blocks += 1;
            return Ok(());
        }
        if self.zero_blocks > 0 {
            return Err(invalid("the archive has data after its end marker"));
        }
        let (path, bytes) = parse_header(header)?;
        self.file = Some((tree::create(&self.dir.join(&path))?, bytes));
        self.padding_left = bytes.wrapping_neg() % BLOCK_BYTES as u64;
        self.paths.push(path);
        Ok(())
    }

    /// Checks that the archive is complete. Another may follow.
    pub(in crate::cli) fn end_archive(&mut self) -> io::Result<()> {
        self.header.clear();
        match std::mem::take(&mut self.zero_blocks) {
            END_BLOCKS.. => Ok(()),
            _ => Err(invalid("the archive is cut off")),
        }
    }

    /// Records a file that has been linked into the directory instead of being unpacked.
    pub(in crate::cli) fn add_linked(&mut self, path: String) {
        self.paths.push(path);
    }

    /// Checks that the directory has got exactly the files of a backup, and then makes these durable.
    pub(in crate::cli) fn finish(mut self) -> io::Result<()> {
        let label = read_label(self.dir).map_err(|why| invalid(&format!("{LABEL}: {why}")))?;
        let listed = label.iter().flat_map(|label| &label.files).map(|(path, _)| &**path);
        let mut expected: Vec<&str> = listed.chain([LABEL]).chain(IDENTITY).collect();
        expected.sort_unstable();
        self.paths.sort_unstable();
        if self.paths != expected {
            return Err(invalid("the archive has other files than its BACKUP lists"));
        }
        tree::sync(self.dir)
    }
}

/// Parses the tar header of a regular file, and returns its path and length.
fn parse_header(header: &[u8]) -> io::Result<(String, u64)> {
    let text = |field: &[u8]| {
        let end = field.iter().position(|byte| *byte == 0);
        String::from_utf8_lossy(&field[..end.unwrap_or(field.len())]).into_owned()
    };
    let octal = |field: &[u8]| u64::from_str_radix(text(field).trim(), 8).ok();
    let checksum = 148..156;
    let kind = header[156];
    let prefix = header[345];
    let counted = |(at, byte): (usize, &u8)| u64::from(if checksum.contains(&at) { b' ' } else { *byte });
    let sum: u64 = header.iter().enumerate().map(counted).sum();
    let bytes = match header[124..136] {
        [0x80, 0, 0, 0, ref binary @ ..] => binary.try_into().ok().map(u64::from_be_bytes),
        ref digits => octal(digits),
    };
    let Some(bytes) = bytes.filter(|_| octal(&header[checksum.clone()]) == Some(sum)) else {
        return Err(invalid("the archive has a damaged header"));
    };
    let path = text(&header[..100]);
    if kind != b'0' || prefix != 0 || !is_plain_path(&path) {
        return Err(invalid(&format!("the archive has the entry {path:?}, which no backup has")));
    }
    Ok((path, bytes))
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
