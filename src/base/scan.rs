//! Pure. The range and the pages of a scan, which the store, the coordinator and the messages between nodes share.

use std::cmp::Ordering;

use super::rows::Rows;
use super::slices::Slices;

/// One page of a scan.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The rows in the order of the scan. Tombstones are included only on request.
    pub rows: Rows,
    /// The key strictly after which the scan continues, or `None` if the range is exhausted.
    pub resume: Option<Box<[u8]>>,
    /// True if tombstones or expired values have been left out because of [`ScanRange::live_at_ms`].
    pub omits_dead_rows: bool,
}

/// The key range and the options of one page of a scan. A bound of `None` is open.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScanRange {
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
    /// If set, only the rows that are live at this time are returned, whatever `with_tombstones` says, and blocks
    /// without such a row are not read.
    pub live_at_ms: Option<u64>,
    /// If true, rows are returned with their metadata, but with an empty value.
    pub keys_only: bool,
}

/// The order of the rows of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Direction {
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
