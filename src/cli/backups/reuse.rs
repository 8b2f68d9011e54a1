//! Shares tables and blob files with earlier backups, through hard links.
//!
//! Only the content decides, because names and lengths repeat after a member is replaced.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use super::label::is_plain_path;
use crate::base::limits::BACKUP_PIECE_BYTES;
use crate::node::shared::backup_files::is_data_file;
use crate::rt::tree;

/// A table or blob file of a backup, as its node describes it.
pub(in crate::cli) struct DataFile {
    pub path: String,
    checksum: u128,
}

impl DataFile {
    /// Parses a node's list of checksums. Returns `None` if any line is invalid.
    pub(in crate::cli) fn parse_list(list: &[u8]) -> Option<Vec<DataFile>> {
        let parse = |line: &str| {
            let (checksum, path) = line.split_once("  ")?;
            let checksum = u128::from_str_radix(checksum, 16).ok()?;
            let path = path.to_owned();
            (is_plain_path(&path) && is_data_file(&path)).then_some(DataFile { path, checksum })
        };
        str::from_utf8(list).ok()?.lines().map(parse).collect()
    }

    /// Links this file into `dir` from the first of the `earlier` backups that has its name, and returns its length.
    /// Returns `None` if it must be downloaded.
    pub(in crate::cli) fn reuse(&self, earlier: &[PathBuf], dir: &Path) -> io::Result<Option<u64>> {
        let mut candidates = earlier.iter().map(|backup| backup.join(&self.path));
        let link = dir.join(&self.path);
        // The file is read through the new link, because another run may remove the earlier backup meanwhile.
        if !candidates.any(|file| tree::link(&file, &link).is_ok()) {
            return Ok(None);
        }
        match checksum(&link) {
            Ok(found) if found == self.checksum => tree::file_len(&link).map(Some),
            _ => tree::remove(&link).map(|()| None),
        }
    }
}

fn checksum(path: &Path) -> io::Result<u128> {
    let mut file = tree::open(path)?;
    let mut hasher = Xxh3::new();
    let mut buffer = vec![0; BACKUP_PIECE_BYTES as usize];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.digest128()),
            bytes => hasher.update(&buffer[..bytes]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_only_data_files_within_the_backup() {
        let count = |list: &str| DataFile::parse_list(list.as_bytes()).map(|files| files.len());
        assert_eq!(count(""), Some(0));
        assert_eq!(count("1f  shards/0000/sst/1.sst\n"), Some(1));
        for list in ["1f  NODE", "1f  ../sst/1.sst", "1f  /sst/1.sst", "x  a/sst/1.sst", "1f"] {
            assert_eq!(count(list), None, "{list}");
        }
    }
}
