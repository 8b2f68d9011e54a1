//! Pure. A list of rows that is packed into one buffer. Scan pages are passed in this form between tasks, cores and
//! nodes.
//!
//! ```text
//! bytes = key value | key value | ..
//! index = for each row: its offset, the two lengths, its version and its kind
//! ```
//!
//! A page of a hundred rows thus takes two allocations instead of two hundred.

use super::record::{Entry, Row, State};
use super::version::Version;

/// A list of rows that owns its bytes. It keeps the rows in the order in which they were added, and does not sort them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    bytes: Vec<u8>,
    spans: Vec<RowSpan>,
}

/// The location of one row in the buffer, with its version and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RowSpan {
    start: usize,
    key_len: u32,
    value_len: u32,
    version: Version,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Deleted,
    Live { text: bool },
}

impl Rows {
    /// Creates a list with room for exactly `rows` rows whose keys and values have `bytes` bytes in total.
    pub(crate) fn with_capacity(rows: usize, bytes: usize) -> Rows {
        Rows { spans: Vec::with_capacity(rows), bytes: Vec::with_capacity(bytes) }
    }

    /// Reserves capacity for `rows` more rows whose keys and values have `bytes` bytes in total.
    pub(crate) fn reserve(&mut self, rows: usize, bytes: usize) {
        self.spans.reserve(rows);
        self.bytes.reserve(bytes);
    }

    /// Frees the unused capacity if less than half of the capacity for rows is in use.
    pub(crate) fn trim(&mut self) {
        if self.spans.len() < self.spans.capacity() / 2 {
            self.spans.shrink_to_fit();
            self.bytes.shrink_to_fit();
        }
    }

    /// Returns the bytes of memory that are allocated, including unused capacity.
    #[must_use]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<RowSpan>()
    }

    /// Appends a copy of `row`.
    #[inline(always)]
    pub(crate) fn push(&mut self, row: Row<'_>) {
        let (kind, value) = match row.entry.state {
            State::Deleted => (Kind::Deleted, &[][..]),
            State::Live { value, text } => (Kind::Live { text }, value),
        };
        let to_u32 = |len| u32::try_from(len).expect("keys and values are bounded by base::limits");
        self.spans.push(RowSpan {
            start: self.bytes.len(),
            key_len: to_u32(row.key.len()),
            value_len: to_u32(value.len()),
            version: row.entry.version,
            kind,
        });
        self.bytes.extend_from_slice(row.key);
        self.bytes.extend_from_slice(value);
    }

    /// Appends bytes to the value of the last row.
    pub(super) fn extend_last_value(&mut self, bytes: &[u8]) {
        let span = self.spans.last_mut().expect("a row has been pushed");
        span.value_len += bytes.len() as u32;
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes all rows, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    /// Removes the last row, and returns its version.
    pub(crate) fn pop(&mut self) -> Option<Version> {
        let span = self.spans.pop()?;
        self.bytes.truncate(span.start);
        Some(span.version)
    }

    /// Returns the row at index `at`.
    #[must_use]
    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<Row<'_>> {
        self.spans.get(at).map(|span| self.row_at(span))
    }

    /// Returns the key of the row at index `at`.
    #[inline]
    pub(crate) fn key(&self, at: usize) -> Option<&[u8]> {
        let span = self.spans.get(at)?;
        Some(&self.bytes[span.start..][..span.key_len as usize])
    }

    #[must_use]
    pub(crate) fn last(&self) -> Option<Row<'_>> {
        self.spans.last().map(|span| self.row_at(span))
    }

    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the total length of all keys and values.
    #[must_use]
    pub(crate) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Iterates over the rows from first to last.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Row<'_>> + ExactSizeIterator {
        self.spans.iter().map(|span| self.row_at(span))
    }

    #[inline]
    fn row_at(&self, span: &RowSpan) -> Row<'_> {
        let (key, rest) = self.bytes[span.start..].split_at(span.key_len as usize);
        let state = match span.kind {
            Kind::Deleted => State::Deleted,
            Kind::Live { text } => State::Live { value: &rest[..span.value_len as usize], text },
        };
        let version = span.version;
        Row { key, entry: Entry { version, state } }
    }
}

impl<'a> FromIterator<Row<'a>> for Rows {
    fn from_iter<I: IntoIterator<Item = Row<'a>>>(rows: I) -> Rows {
        let mut all = Rows::default();
        for row in rows {
            all.push(row);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_back_as_they_went_in() {
        let version = |hlc| Version { hlc, origin: 3 };
        let row = |key, hlc, state| Row { key, entry: Entry { version: version(hlc), state } };
        let live = |value, text| State::Live { value, text };
        let want = [
            row(b"a".as_slice(), 1, live(b"one".as_slice(), true)),
            row(b"", 2, live(b"", false)),
            row(b"gone", 3, State::Deleted),
            row(b"b", 4, live(b"\xff", false)),
        ];
        let rows: Rows = want.into_iter().collect();
        assert_eq!(rows.iter().collect::<Vec<_>>(), want);
        assert_eq!((rows.len(), rows.byte_len()), (4, 10));
        assert_eq!((rows.get(2), rows.get(4)), (Some(want[2]), None));
        assert_eq!((rows.last(), Rows::default().last()), (Some(want[3]), None));
        assert!(!rows.is_empty() && Rows::default().is_empty());
    }
}
