//! Pure. Encodes and decodes the fields that all groups of messages share: rows, entries, keys, versions and flags.
//!
//! [`super::protocol`] describes the format. Each reader validates its field, and returns [`Malformed`] if the field is
//! truncated or exceeds a limit.

use std::fmt;

use super::small_list::SmallList;
use crate::base::codec::{Cursor, Short, prefixed_len, put_prefixed, put_varint, put_version};
use crate::base::limits::{
    KEY_BYTES_MAX, MESSAGE_ROWS_MAX, ROW_VALUE_BYTES_MAX, SCAN_BOUND_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::base::record::{Entry, Row, State};
use crate::base::rows::Rows;
use crate::base::slices::{SLICES_BYTES, Slices};
use crate::base::version::Version;

/// The error that a message body is not valid for its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the message is malformed")
    }
}

impl std::error::Error for Malformed {}

impl From<Short> for Malformed {
    fn from(_: Short) -> Malformed {
        Malformed
    }
}

// The states of an entry.
pub(super) const DELETED: u8 = 0;
pub(super) const LIVE: u8 = 1;
const TEXT: u8 = 2;
pub(super) const ABSENT: u8 = 3;

/// The size of the shortest encoded row: state, version, and a one-byte key with its length.
pub(super) const ROW_BYTES_MIN: usize = 1 + 12 + 1 + 1;
const _: () = assert!(size_of::<Row<'_>>() <= 4 * ROW_BYTES_MIN);
/// The encoded size of an entry's state and version.
const ENTRY_HEAD_BYTES: usize = 13;

pub(super) fn read_slices(cursor: &mut Cursor<'_>, present: bool) -> Result<Option<Box<Slices>>, Malformed> {
    let read = |bytes| Box::new(Slices::from_bytes(&bytes));
    present.then(|| read_array::<SLICES_BYTES>(cursor).map(read)).transpose()
}

pub(super) fn put_rows<'a>(out: &mut Vec<u8>, rows: impl ExactSizeIterator<Item = Row<'a>>) {
    assert!(rows.len() <= MESSAGE_ROWS_MAX, "{} rows in one message", rows.len());
    put_varint(out, rows.len() as u64);
    for row in rows {
        put_row(out, &row);
    }
}

#[inline]
pub(super) fn put_row(out: &mut Vec<u8>, row: &Row<'_>) {
    // Reserve for the entire row at once. Otherwise the key would double a buffer that a long value has just filled.
    let value = row.entry.value().unwrap_or_default();
    out.reserve(ENTRY_HEAD_BYTES + prefixed_len(value) + prefixed_len(row.key));
    put_entry(out, &row.entry);
    put_prefixed(out, row.key);
}

#[inline]
pub(super) fn put_entry(out: &mut Vec<u8>, entry: &Entry<'_>) {
    out.push(match entry.state {
        State::Deleted => DELETED,
        State::Live { text: false, .. } => LIVE,
        State::Live { text: true, .. } => TEXT,
    });
    put_version(out, entry.version);
    if let Some(value) = entry.value() {
        put_prefixed(out, value);
    }
}

#[inline]
pub(super) fn read_rows<'a>(cursor: &mut Cursor<'a>) -> Result<SmallList<Row<'a>>, Malformed> {
    let count = read_count(cursor)?;
    if count == 1 {
        return read_row(cursor).map(SmallList::One);
    }
    let mut rows = Vec::with_capacity(count);
    for _ in 0..count {
        rows.push(read_row(cursor)?);
    }
    Ok(rows.into())
}

/// Like [`read_rows`], and copies the rows.
pub(super) fn read_packed_rows(cursor: &mut Cursor<'_>) -> Result<Rows, Malformed> {
    let count = read_count(cursor)?;
    let mut rows = Rows::with_capacity(count, cursor.rest().len() - count * ENTRY_HEAD_BYTES);
    for _ in 0..count {
        rows.push(read_row(cursor)?);
    }
    Ok(rows)
}

#[inline]
pub(super) fn read_row<'a>(cursor: &mut Cursor<'a>) -> Result<Row<'a>, Malformed> {
    let entry = read_entry(cursor)?.ok_or(Malformed)?;
    let key = read_key(cursor)?;
    Ok(Row { key, entry })
}

/// Reads a row count, and rejects one that the remaining bytes cannot hold. That bounds the allocation, because a row
/// in memory takes at most four times the size of its shortest encoding.
pub(super) fn read_count(cursor: &mut Cursor<'_>) -> Result<usize, Malformed> {
    let count = usize::try_from(cursor.varint()?).map_err(|_| Malformed)?;
    if count > MESSAGE_ROWS_MAX || count > cursor.rest().len() / ROW_BYTES_MIN {
        return Err(Malformed);
    }
    Ok(count)
}

/// Reads an entry. Returns `None` for the state `ABSENT`.
#[inline]
pub(super) fn read_entry<'a>(cursor: &mut Cursor<'a>) -> Result<Option<Entry<'a>>, Malformed> {
    let state = cursor.u8()?;
    if state == ABSENT {
        return Ok(None);
    }
    let version = read_version(cursor)?;
    let bytes_max = if version.has_meta() { ROW_VALUE_BYTES_MAX } else { VALUE_BYTES_MAX };
    let state = match state {
        DELETED => State::Deleted,
        LIVE | TEXT => State::Live { value: read_bytes(cursor, bytes_max)?, text: state == TEXT },
        _ => return Err(Malformed),
    };
    Ok(Some(Entry { version, state }))
}

pub(super) fn read_version(cursor: &mut Cursor<'_>) -> Result<Version, Malformed> {
    let version = cursor.version()?;
    version.is_possible().then_some(version).ok_or(Malformed)
}

#[inline]
pub(super) fn read_key<'a>(cursor: &mut Cursor<'a>) -> Result<&'a [u8], Malformed> {
    let key = read_bytes(cursor, KEY_BYTES_MAX)?;
    if key.is_empty() {
        return Err(Malformed);
    }
    Ok(key)
}

pub(super) fn read_bound<'a>(cursor: &mut Cursor<'a>, present: bool) -> Result<Option<&'a [u8]>, Malformed> {
    present.then(|| read_bytes(cursor, SCAN_BOUND_BYTES_MAX)).transpose()
}

pub(super) fn read_bytes<'a>(cursor: &mut Cursor<'a>, bytes_max: usize) -> Result<&'a [u8], Malformed> {
    let bytes = cursor.prefixed()?;
    if bytes.len() > bytes_max {
        return Err(Malformed);
    }
    Ok(bytes)
}

pub(super) fn read_array<const N: usize>(cursor: &mut Cursor<'_>) -> Result<[u8; N], Malformed> {
    cursor.bytes(N)?.first_chunk().copied().ok_or(Malformed)
}

pub(super) fn read_flags(cursor: &mut Cursor<'_>, known: u8) -> Result<u8, Malformed> {
    let flags = cursor.u8()?;
    if flags & !known != 0 {
        return Err(Malformed);
    }
    Ok(flags)
}
