//! Pure. The on-disk format of a data directory: the names of its files and their encodings. This module does no I/O.
//!
//! ```text
//! <data>/NODE, NODE.bak            identity (cli/server/identity.rs)
//! <data>/shards/0000/
//!     CURRENT                      names the live manifest; created before NODE, and never missing afterwards
//!     MANIFEST-000007              log of manifest edits: frame + edit
//!     wal/00000000000000a1.wal     write-ahead log segment: frame + record
//!     sst/00000000000004d2.sst     table
//!     sst/00000000000004d3.blob    blob file: large values that tables refer to
//!     reserve.tmp                  disk space held back for a full disk; has no data (store/space/reserve.rs)
//!     *.tmp                        leftovers of a crash, removed when the shard is opened
//! ```
//!
//! Golden files in `tests/golden/format` pin every format. Bytes from disk are never trusted: each decoder checks
//! lengths before it allocates, and returns an error that says what is wrong.

pub(crate) mod blob;
pub mod block;
pub mod bloom;
pub mod compress;
pub(crate) mod edit;
pub(crate) mod frame;
pub(crate) mod header_recovery;
pub(crate) mod history;
pub mod index;
pub(crate) mod log_reader;
pub(crate) mod partitions;
pub(crate) mod prefixes;
pub(crate) mod record;
pub(crate) mod row_format;
pub mod table;

use std::fmt;
use std::path::{Path, PathBuf};

use crate::base::codec::Short;

/// A decoding error caused by corrupt bytes. The caller reports the file and the offset, and never turns the error into
/// "not found".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt(pub &'static str);

impl fmt::Display for Corrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Corrupt {}

impl From<Short> for Corrupt {
    fn from(_: Short) -> Corrupt {
        Corrupt("bytes end too early")
    }
}

/// The node and shard that a log belongs to. The header of every log file records the owner, so that a file copied from
/// another node or moved between shard directories is rejected instead of replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The `node_uuid` of the NODE file.
    pub node: u128,
    pub shard: u16,
}

/// The name of the file that identifies the live manifest.
pub(crate) const CURRENT: &str = "CURRENT";
/// The manifest name that `CURRENT` contains in a shard that has never been opened.
pub(crate) const NO_MANIFEST: &str = "EMPTY";
/// The suffix that is added to the name of a corrupt table, or of a corrupt shard's directory, once it has been
/// replaced.
pub(crate) const DAMAGED_SUFFIX: &str = ".damaged";
/// The suffix of unfinished files. They are not part of the shard, and are removed when it is opened.
pub(crate) const TMP_SUFFIX: &str = ".tmp";
/// The name of a shard's reserve file, which holds no data and only occupies disk space.
pub(crate) const RESERVE: &str = "reserve.tmp";

/// The greatest sequence number or next file id that a file may state. Counting on from it does not overflow.
pub(super) const COUNTER_MAX: u64 = u64::MAX - u32::MAX as u64;

/// Returns the directory of a shard, relative to the data directory.
#[must_use]
pub(crate) fn shard_dir(shard: u16) -> String {
    format!("shards/{shard:04}")
}

/// Returns the path (relative to the data directory) and content of `CURRENT` for a shard that has never been opened.
/// This is the only file of such a shard.
///
/// The file is made durable before `NODE`. A shard without `CURRENT` has therefore lost its files, and is not mistaken
/// for an empty shard.
#[must_use]
pub fn initial_current(shard: u16) -> (PathBuf, Vec<u8>) {
    let path = Path::new(&shard_dir(shard)).join(CURRENT);
    (path, current_line(NO_MANIFEST))
}

/// Returns the content of `CURRENT` when the manifest `name` is live.
#[must_use]
pub(crate) fn current_line(name: &str) -> Vec<u8> {
    format!("{name} {:08x}\n", crc32fast::hash(name.as_bytes())).into_bytes()
}

/// Returns the file name of a WAL segment.
#[must_use]
pub(crate) fn segment_name(id: u64) -> String {
    format!("{id:016x}.wal")
}

/// Parses the id from a WAL segment's file name. Returns `None` for any other name.
#[must_use]
pub(crate) fn segment_id(name: &str) -> Option<u64> {
    hex_id(name.strip_suffix(".wal")?)
}

/// Returns the file name of a table.
#[must_use]
pub(crate) fn table_name(id: u64) -> String {
    format!("{id:016x}.sst")
}

/// Parses the id from a table's file name. Returns `None` for any other name.
#[must_use]
pub(crate) fn table_id(name: &str) -> Option<u64> {
    hex_id(name.strip_suffix(".sst")?)
}

/// Returns the file name of a blob file.
pub(crate) fn blob_name(id: u64) -> String {
    format!("{id:016x}.blob")
}

/// Parses the id from a blob file's name. Returns `None` for any other name.
pub(crate) fn blob_id(name: &str) -> Option<u64> {
    hex_id(name.strip_suffix(".blob")?)
}

/// Returns the file name of a manifest.
#[must_use]
pub(crate) fn manifest_name(id: u64) -> String {
    format!("MANIFEST-{id:06}")
}

/// Parses the id from a manifest's file name. Returns `None` for any other name.
#[must_use]
pub(crate) fn manifest_id(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("MANIFEST-")?;
    let id = digits.parse().ok()?;
    (manifest_name(id) == name).then_some(id)
}

fn hex_id(digits: &str) -> Option<u64> {
    let id = u64::from_str_radix(digits, 16).ok()?;
    (format!("{id:016x}") == digits).then_some(id)
}

/// Reads golden files, which contain bytes in hex. A line that starts with `#` is a comment.
#[cfg(test)]
pub(crate) mod golden {
    /// Decodes the text of a golden file.
    pub(crate) fn bytes(file: &str) -> Vec<u8> {
        file.lines()
            .filter(|line| !line.starts_with('#'))
            .flat_map(str::split_whitespace)
            .map(|word| u8::from_str_radix(word, 16).unwrap())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_and_similar_names_are_rejected() {
        for id in [0, 1, 0xa1, 999_999, 1_000_000, u64::MAX] {
            assert_eq!(segment_id(&segment_name(id)), Some(id));
            assert_eq!(table_id(&table_name(id)), Some(id));
            assert_eq!(manifest_id(&manifest_name(id)), Some(id));
        }
        for name in ["a1.wal", "+0000000000000a1.wal", "00000000000000A1.wal", "x.sst"] {
            assert_eq!((segment_id(name), table_id(name)), (None, None), "{name}");
        }
        for name in ["MANIFEST-7", "MANIFEST-0000007", "MANIFEST-", "MANIFEST-000007.tmp"] {
            assert_eq!(manifest_id(name), None, "{name}");
        }
        assert_eq!(shard_dir(12), "shards/0012");
        let (path, line) = initial_current(12);
        assert_eq!(path, Path::new("shards/0012/CURRENT"));
        assert_eq!(line, b"EMPTY 9f93ff74\n");
    }
}
