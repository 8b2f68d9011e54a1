//! Pure. The range and the pages of a scan, which the store, the coordinator and the messages between nodes share.

use std::cmp::Ordering;

use super::record::{Entry, Row, State};
use super::rows::Rows;
use super::slices::Slices;
use crate::base::history::PastView;

/// One page of a scan.
#[derive(Debug, Default)]
pub struct Page {
    /// The rows in the order of the scan. Tombstones are included only on request.
    pub rows: Rows,
    /// The key strictly after which the scan continues, or `None` if the range is exhausted.
    pub resume: Option<Box<[u8]>>,
    /// True if tombstones or expired values have been left out because of [`ScanRange::live_at_ms`].
    pub omits_dead_rows: bool,
}

/// The key range and the options of one page of a scan. A bound of `None` is open.
#[derive(Clone, Debug, Default)]
pub struct ScanRange {
    /// The least key, inclusive.
    pub from: Option<Box<[u8]>>,
    /// If set, only keys beyond this one are returned. This is the `resume` key of an earlier page.
    pub after: Option<Box<[u8]>>,
    /// The greatest key, inclusive.
    pub to: Option<Box<[u8]>>,
    /// Whether tombstones are returned as rows.
    pub with_tombstones: bool,
    /// Restricts the scan to the keys of these slices of the ring. `None` selects all keys.
    pub slices: Option<Box<Slices>>,
    /// Marks a background scan of the whole shard. Such a scan bypasses the block cache, so that it does not evict what
    /// clients read, and can continue past corrupt blocks (see `ReadError::upto`).
    pub is_background: bool,
    /// If true, gaps are skipped without an error. The scan returns the rows that survive, which may be incomplete.
    pub skips_gaps: bool,
    /// In reverse, a page begins at `to` or below `after`. Background scans only go forward.
    pub direction: Direction,
    /// If set, only the rows that are live at this time or have an intent are returned, whatever `with_tombstones`
    /// says, and blocks without such a row are not read.
    pub live_at_ms: Option<u64>,
    /// If true, a key with an open Paxos promise is returned as a tombstone, whatever row it has.
    pub marks_promises: bool,
    /// Rows with an earlier timestamp (`Version::hlc`) are left out, and tables without a later row are not read.
    pub since: u64,
    pub projection: Projection,
    /// If set, the page has the rows of an earlier time, always with tombstones.
    pub past: Option<PastView>,
}

/// What the rows of a page hold after their metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Projection {
    /// The client's value.
    #[default]
    Values,
    /// Nothing.
    Keys,
    /// The length of the client's value, as a little-endian `u32`. Tombstones are unchanged.
    Sizes,
}

impl<'a> Entry<'a> {
    /// Returns the entry with its metadata, but with an empty value in place of the client's.
    pub(crate) fn without_value(self) -> Entry<'a> {
        let (State::Live { value: stored, text }, State::Live { value, .. }) = (self.state, self.metadata().1) else {
            return self;
        };
        let value = &stored[..stored.len() - value.len()];
        let state = State::Live { value, text };
        Entry { state, ..self }
    }

    /// Reads the size from an entry of [`Projection::Sizes`]. A tombstone and a malformed entry have none.
    pub(crate) fn projected_size(&self) -> Option<u32> {
        match self.metadata().1 {
            State::Live { value, .. } => value.try_into().ok().map(u32::from_le_bytes),
            State::Deleted => None,
        }
    }
}

impl Rows {
    /// True if these rows and `resume` continue a scan that has reached `after`. A page from another node must pass
    /// this check: its reader relies on the order, and would request a `resume` that does not advance forever.
    pub(crate) fn is_page_after(&self, after: Option<&[u8]>, resume: Option<&[u8]>, direction: Direction) -> bool {
        let mut last = after;
        for row in self.iter() {
            if last.is_some_and(|last| direction.order(row.key, last).is_le()) {
                return false;
            }
            last = Some(row.key);
        }
        match (resume, last) {
            (Some(resume), Some(last)) if self.is_empty() => direction.order(resume, last).is_gt(),
            (Some(resume), Some(last)) => direction.order(resume, last).is_ge(),
            _ => true,
        }
    }

    /// Appends a row that has its value, in the form of `projection`.
    pub(crate) fn push_projected(&mut self, row: Row<'_>, projection: Projection) {
        match projection {
            Projection::Values => self.push(row),
            Projection::Keys => self.push(Row { entry: row.entry.without_value(), ..row }),
            Projection::Sizes => self.push_size(row, None),
        }
    }

    /// Appends a row in the form of [`Projection::Sizes`]. If it only refers to a blob, `blob_len` is the length of the
    /// stored value there, which includes the metadata.
    pub(crate) fn push_size(&mut self, row: Row<'_>, blob_len: Option<usize>) {
        let stored_len = |entry: Entry<'_>| entry.value().map_or(0, <[u8]>::len);
        let entry = row.entry.without_value();
        self.push(Row { entry, ..row });
        if !entry.is_deletion() {
            let size = blob_len.unwrap_or(stored_len(row.entry)).saturating_sub(stored_len(entry));
            self.extend_last_value(&(size as u32).to_le_bytes());
        }
    }
}

/// The order of the rows of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    #[default]
    Forward,
    /// Descending keys.
    Reverse,
}

impl Direction {
    /// Compares two keys by the order in which a scan reaches them.
    #[inline]
    pub(crate) fn order(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Direction::Forward => one.cmp(other),
            Direction::Reverse => other.cmp(one),
        }
    }

    /// Like [`Direction::order`], for the last keys that two scans have examined. `None` is the start of a scan.
    pub(crate) fn order_positions(self, one: Option<&[u8]>, other: Option<&[u8]>) -> Ordering {
        match one.zip(other) {
            Some((one, other)) => self.order(one, other),
            None => one.is_some().cmp(&other.is_some()),
        }
    }
}
