//! Pure. The format of blob files, and of the references with which tables point into them.
//!
//! ```text
//! blob file = blob *, zeros to a page boundary
//! blob      = a stored value, including its row metadata; or that value compressed like a block (compress.rs)
//! reference = [row metadata], file id u64, offset u64, blob length u32, value length u32, crc32 of the value u32
//! file list = (file id varint, bytes varint) *    by ascending id: the bytes that a table refers to in each file
//! ```
//!
//! A reference takes the place of the value in a data block, whose entry then has the flag BLOB. It begins with a copy
//! of the row metadata, so expiry times and Paxos lineage can be read without the blob. A blob is compressed if it is
//! shorter than its value.
//!
//! A blob file has no header and no index. All that describes a blob is in the table, under the table's checksums and
//! format number, so no byte of a blob file matters to more than one value.

use std::collections::BTreeMap;

use super::Corrupt;
use super::compress::decompress;
use crate::base::codec::{Cursor, put_varint};
use crate::base::record::{Entry, State};

/// The length of a reference without its row metadata.
pub(crate) const REFERENCE_BYTES: usize = 28;
/// The most bytes in blob files that one table may claim, so that sums over all tables do not overflow.
const LISTED_BYTES_MAX: u64 = 1 << 44;

/// The location and the checksum of one value in a blob file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlobRef {
    pub file: u64,
    pub offset: u64,
    /// The length in the file.
    pub blob_bytes: u32,
    pub value_bytes: u32,
    pub crc: u32,
}

/// The number of bytes that a table refers to in each blob file, by file id.
pub(crate) type FileList = BTreeMap<u64, u64>;

impl BlobRef {
    /// Decodes the reference of an entry that has the flag BLOB.
    pub(crate) fn of(entry: &Entry<'_>) -> BlobRef {
        let bytes = entry.value().and_then(<[u8]>::last_chunk::<REFERENCE_BYTES>);
        let decoded = bytes.and_then(|bytes| BlobRef::decode(&mut Cursor::new(bytes)).ok());
        decoded.expect("a block checks the length of its references")
    }

    fn decode(cursor: &mut Cursor<'_>) -> Result<BlobRef, Corrupt> {
        Ok(BlobRef {
            file: cursor.u64()?,
            offset: cursor.u64()?,
            blob_bytes: cursor.u32()?,
            value_bytes: cursor.u32()?,
            crc: cursor.u32()?,
        })
    }

    /// Returns the bytes that a table stores in place of the value of `entry`.
    pub(crate) fn encode(&self, entry: &Entry<'_>) -> Vec<u8> {
        let stored = entry.value().unwrap_or_default();
        let meta = &stored[..stored.len() - client_value_len(entry)];
        let mut out = Vec::with_capacity(meta.len() + REFERENCE_BYTES);
        out.extend_from_slice(meta);
        out.extend_from_slice(&self.file.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        for number in [self.blob_bytes, self.value_bytes, self.crc] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out
    }

    /// Returns the verified value, given the bytes that were read from the file.
    pub(crate) fn unpack(&self, blob: Vec<u8>) -> Result<Vec<u8>, Corrupt> {
        let corrupt = Corrupt("the checksum of a value does not match");
        let value = if self.blob_bytes < self.value_bytes { decompress(&blob).map_err(|_| corrupt)? } else { blob };
        if fingerprint(&value) == self.fingerprint() { Ok(value) } else { Err(corrupt) }
    }

    /// Returns the length and the checksum of the value.
    pub(crate) fn fingerprint(&self) -> (usize, u32) {
        (self.value_bytes as usize, self.crc)
    }
}

/// Returns what [`BlobRef::fingerprint`] would return for a reference to `value`.
pub(crate) fn fingerprint(value: &[u8]) -> (usize, u32) {
    (value.len(), crc32fast::hash(value))
}

/// Returns the length of the value without its row metadata, or 0 for a tombstone.
#[inline]
pub(crate) fn client_value_len(entry: &Entry<'_>) -> usize {
    match entry.metadata().1 {
        State::Live { value, .. } => value.len(),
        State::Deleted => 0,
    }
}

/// Returns `entry` with other stored bytes: a reference in place of its value, or the value in place of its reference.
pub(crate) fn with_value<'a>(entry: Entry<'_>, value: &'a [u8]) -> Entry<'a> {
    let text = matches!(entry.state, State::Live { text: true, .. });
    Entry { version: entry.version, state: State::Live { value, text } }
}

pub(crate) fn encode_file_list(files: &FileList) -> Vec<u8> {
    let mut out = Vec::new();
    for (id, bytes) in files {
        put_varint(&mut out, *id);
        put_varint(&mut out, *bytes);
    }
    out
}

pub(crate) fn decode_file_list(payload: &[u8]) -> Result<FileList, Corrupt> {
    let mut cursor = Cursor::new(payload);
    let mut files = FileList::new();
    let mut bytes_left = LISTED_BYTES_MAX;
    while !cursor.is_empty() {
        let id = cursor.varint()?;
        let bytes = cursor.varint()?;
        if files.last_key_value().is_some_and(|(last, _)| *last >= id) {
            return Err(Corrupt("the blob files of a table do not ascend"));
        }
        bytes_left = bytes_left.checked_sub(bytes).ok_or(Corrupt("a table lists impossibly large blob files"))?;
        files.insert(id, bytes);
    }
    Ok(files)
}
