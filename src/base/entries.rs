//! Pure. A list of optional entries that is packed into one buffer.

use super::record::{Entry, Row, State};
use super::rows::Rows;
use super::version::Version;

/// Stands for the entry of a key that has none. No write has its version.
pub(crate) const NO_ENTRY: Entry<'static> = Entry { version: Version::ZERO, state: State::Deleted };

/// A list of `Option<Entry>` that owns its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entries {
    /// One row for each item, without a key.
    rows: Rows,
    is_some: Vec<bool>,
}

impl Entries {
    pub(crate) fn with_capacity(items: usize) -> Entries {
        Entries { rows: Rows::with_capacity(items, 0), is_some: Vec::with_capacity(items) }
    }

    #[inline]
    pub(crate) fn push(&mut self, entry: Option<Entry<'_>>) {
        self.is_some.push(entry.is_some());
        self.rows.push(Row { key: &[], entry: entry.unwrap_or(NO_ENTRY) });
    }

    /// Returns the item at index `at`, or `None` beyond the end.
    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<Entry<'_>> {
        let row = self.rows.get(at)?;
        self.is_some[at].then_some(row.entry)
    }

    pub(crate) fn len(&self) -> usize {
        self.is_some.len()
    }

    /// Returns the total length of the values.
    pub(crate) fn byte_len(&self) -> usize {
        self.rows.byte_len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes() + self.is_some.capacity()
    }

    /// Removes all items, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.rows.clear();
        self.is_some.clear();
    }
}
