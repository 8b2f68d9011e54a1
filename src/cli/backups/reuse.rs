//! Shares tables and blob files with earlier backups, through hard links.
//!
//! Only the content decides, because names and lengths repeat after a member is replaced.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use super::{check_shards, is_unused};
use crate::base::limits::BACKUP_PIECE_BYTES;
use crate::cli::offline::offline_dir::OfflineDir;
use crate::data_dir::backup::{is_data_file, is_plain_path};
use crate::rt::tree;
use crate::store::format::shard_dir;

/// A table or blob file of a backup, as its node describes it.
pub(in crate::cli) struct DataFile {
    pub path: String,
    checksum: u128,
}

/// The result of looking for a file in earlier backups.
pub(in crate::cli) enum Reuse {
    /// The file, which has this length, was linked.
    Linked(u64),
    /// The earlier file is damaged, or is another one with the same name.
    Differs,
    Absent,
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

    /// Links this file into `dir` from the first of the `earlier` backups that has its name, if the content matches.
    pub(in crate::cli) fn reuse(&self, earlier: &[PathBuf], dir: &Path) -> io::Result<Reuse> {
        let mut candidates = earlier.iter().map(|backup| backup.join(&self.path));
        let link = dir.join(&self.path);
        // The file is read through the new link, because another run may remove the earlier backup meanwhile.
        if !candidates.any(|file| tree::link(&file, &link).is_ok()) {
            return Ok(Reuse::Absent);
        }
        match checksum(&link) {
            Ok(found) if found == self.checksum => tree::file_len(&link).map(Reuse::Linked),
            _ => tree::remove(&link).map(|()| Reuse::Differs),
        }
    }
}

/// Checks the files with these `paths` in the member's `folder` of each set, with the rest of their shards. Returns a
/// warning for each damaged file, which names the sets that have it.
pub(in crate::cli) fn describe_damage(sets: &[PathBuf], folder: &str, paths: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut damaged = BTreeMap::<PathBuf, Vec<String>>::new();
    for set in sets {
        let dir = set.join(folder);
        let present: Vec<_> = paths.iter().map(PathBuf::from).filter(|path| tree::exists(&dir.join(path))).collect();
        if present.is_empty() || !is_unused(&dir) {
            continue;
        }
        let is_suspect = move |shard| present.iter().any(|path| path.starts_with(shard_dir(shard)));
        match OfflineDir::open(&dir).and_then(|offline| check_shards(&offline, is_suspect)) {
            // Another run has removed the set meanwhile.
            _ if !tree::exists(&dir) => {}
            Ok(damages) => {
                for damage in damages {
                    damaged.entry(Path::new(folder).join(damage.file)).or_default().push(set.display().to_string());
                }
            }
            Err(failure) => warnings.push(format!("{} may be damaged: {}", set.display(), failure.error)),
        }
    }
    warnings.extend(damaged.iter().map(|(file, sets)| {
        format!(
            "{} is damaged in {}; the new backup is intact, and kvstore check names what the others have lost",
            file.display(),
            sets.join(", ")
        )
    }));
    warnings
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
