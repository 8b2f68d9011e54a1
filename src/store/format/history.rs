//! Pure. The keys of history tables, the file `history/INDEX` that lists those tables, and `history/WINDOWS`.
//!
//! A history table is an ordinary table. Its entries are displaced rows as they were, under these keys:
//!
//! ```text
//! key     = subject, begin (hlc u64, origin u32), until_ms u48        big-endian and inverted, so later is first
//! subject = the client's key with 1 added to each byte, 00
//!         | record key, attempt u32 big-endian                        the begin of a record is zero
//!
//! INDEX   = format u8 (1), owner u64, two stamps u64, created_ms, lost_ms, shortened_to_ms, since, run*, crc32 u32
//! run     = until_ms, shortest window ms, fingerprint u64, count, (id, bytes, props: varint length and bytes)*
//!
//! WINDOWS = format u8 (1), last_expiry_ms, retention, [10 bytes of earlier releases, ignored], crc32 u32
//! ```
//!
//! Other numbers are varints. `since` is described in `base::history::key_times`, `retention` in
//! `base::history::retention`, and `props` in `format::edit`.

use super::Corrupt;
use super::edit::TableMeta;
use crate::base::codec::{Cursor, put_prefixed, put_varint};
use crate::base::history::key_times::KeyTimes;
use crate::base::history::retention::Retention;
use crate::base::record::{RESERVED_KEY_BYTE, is_reserved_key};
use crate::base::version::Version;

const FORMAT: u8 = 1;
const UNTIL_BYTES: usize = 6;
const TIMES_BYTES: usize = 12 + UNTIL_BYTES;

/// The parts of a key of a history table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryKey<'a> {
    pub subject: &'a [u8],
    pub begin: Version,
    /// The last millisecond for which a read may need the row.
    pub until_ms: u64,
}

impl HistoryKey<'_> {
    /// Splits a key. One that is too short has an empty subject, which no read asks for.
    pub(crate) fn of(stored: &[u8]) -> HistoryKey<'_> {
        let (subject, times) = stored.split_last_chunk().unwrap_or((&[], &[u8::MAX; TIMES_BYTES]));
        let first = !u128::from_be_bytes(*times.first_chunk().expect("the times are longer"));
        let last = !u64::from_be_bytes(*times.last_chunk().expect("the times are longer"));
        let begin = Version { hlc: (first >> 64) as u64, origin: (first >> 32) as u32 };
        HistoryKey { subject, begin, until_ms: last & ((1 << (8 * UNTIL_BYTES)) - 1) }
    }

    /// Replaces the content of `out` with the key that the row had in the tree.
    pub(crate) fn copy_row_key(self, out: &mut Vec<u8>) {
        out.clear();
        match self.subject {
            [key @ .., _, _, _, _] if is_reserved_key(key) => out.extend_from_slice(key),
            [shifted @ .., _] => out.extend(shifted.iter().map(|byte| byte.wrapping_sub(1))),
            [] => {}
        }
    }
}

/// True if a client's key has a subject. Those that have none are not UTF-8, and so never have a value.
pub(crate) fn has_subject(key: &[u8]) -> bool {
    key.iter().all(|byte| *byte < RESERVED_KEY_BYTE - 2)
}

/// Appends the subject of a client's key. For any other bound of a scan, the result has the same order among subjects.
pub(crate) fn put_subject(out: &mut Vec<u8>, key: &[u8]) {
    out.extend(key.iter().map(|&byte| byte.min(RESERVED_KEY_BYTE - 2) + 1));
    out.push(0);
}

pub(crate) fn put_record_subject(out: &mut Vec<u8>, key: &[u8], attempt: u32) {
    out.extend_from_slice(key);
    out.extend_from_slice(&attempt.to_be_bytes());
}

/// Completes a key after its subject.
pub(crate) fn put_times(out: &mut Vec<u8>, begin: Version, until_ms: u64) {
    out.extend_from_slice(&(!begin.hlc).to_be_bytes());
    out.extend_from_slice(&(!begin.origin).to_be_bytes());
    out.extend_from_slice(&(!until_ms).to_be_bytes()[8 - UNTIL_BYTES..]);
}

/// Returns the boundary before all keys with the subject and the begin of this one.
pub(crate) fn without_until(stored: &[u8]) -> &[u8] {
    &stored[..stored.len() - UNTIL_BYTES]
}

/// What is known of a run without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunTimes {
    /// The highest `until_ms` of its rows.
    pub until_ms: u64,
    pub shortest_window_ms: u64,
    /// The fingerprint of the windows by which it was written.
    pub windows: u64,
}

/// The content of `INDEX`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Index {
    /// A hash of the data directory's identity and the shard.
    pub owner: u64,
    /// The states of the manifest for which the file is valid: before and after the edit that follows it.
    pub stamps: [u64; 2],
    pub created_ms: u64,
    pub lost_ms: u64,
    pub shortened_to_ms: u64,
    pub since: KeyTimes,
    pub runs: Vec<(RunTimes, Vec<TableMeta>)>,
}

impl Index {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.extend([self.owner, self.stamps[0], self.stamps[1]].into_iter().flat_map(u64::to_le_bytes));
        put_varint(&mut out, self.created_ms);
        put_varint(&mut out, self.lost_ms);
        put_varint(&mut out, self.shortened_to_ms);
        self.since.put(&mut out);
        for (times, tables) in &self.runs {
            put_varint(&mut out, times.until_ms);
            put_varint(&mut out, times.shortest_window_ms);
            out.extend(times.windows.to_le_bytes());
            put_varint(&mut out, tables.len() as u64);
            for table in tables {
                let mut props = Vec::new();
                table.encode(&mut props);
                put_varint(&mut out, table.id);
                put_varint(&mut out, table.bytes);
                put_prefixed(&mut out, &props);
            }
        }
        out.extend(crc32fast::hash(&out).to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Index, Corrupt> {
        let mut cursor = checked_content(bytes)?;
        let mut index = Index {
            owner: cursor.u64()?,
            stamps: [cursor.u64()?, cursor.u64()?],
            created_ms: cursor.varint()?,
            lost_ms: cursor.varint()?,
            shortened_to_ms: cursor.varint()?,
            since: KeyTimes::read(&mut cursor)?,
            runs: Vec::new(),
        };
        while !cursor.is_empty() {
            let times =
                RunTimes { until_ms: cursor.varint()?, shortest_window_ms: cursor.varint()?, windows: cursor.u64()? };
            let mut tables = Vec::new();
            for _ in 0..cursor.varint()? {
                let (id, bytes) = (cursor.varint()?, cursor.varint()?);
                tables.push(TableMeta::decode(id, bytes, &mut Cursor::new(cursor.prefixed()?))?);
            }
            if !tables.is_sorted_by(|one, next| one.largest < next.smallest) {
                return Err(Corrupt("the tables of a run overlap"));
            }
            index.runs.push((times, tables));
        }
        Ok(index)
    }
}

/// The content of `WINDOWS`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredWindows {
    /// The latest expiry time of a value that the shard may have dropped.
    pub last_expiry_ms: u64,
    pub retention: Retention,
}

impl StoredWindows {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, self.last_expiry_ms);
        self.retention.put(&mut out);
        out.extend(crc32fast::hash(&out).to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<StoredWindows, Corrupt> {
        let mut cursor = checked_content(bytes)?;
        let last_expiry_ms = cursor.varint()?;
        let retention = Retention::read(&mut cursor)?;
        Ok(StoredWindows { last_expiry_ms, retention })
    }
}

/// Returns what lies between the format and the checksum of a file, if both are right.
fn checked_content(bytes: &[u8]) -> Result<Cursor<'_>, Corrupt> {
    let checked = bytes.split_last_chunk().filter(|(body, sum)| crc32fast::hash(body).to_le_bytes() == **sum);
    let mut cursor = Cursor::new(checked.ok_or(Corrupt("its checksum is wrong"))?.0);
    if cursor.u8()? != FORMAT {
        return Err(Corrupt("its format is unknown"));
    }
    Ok(cursor)
}
