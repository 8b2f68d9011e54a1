//! Pure. The options of a scan, which the store, the coordinator and the messages between nodes share.

use std::cmp::Ordering;

/// The options of a page that the released `ScanRange` lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScanOptions {
    /// In reverse, a page begins at `ScanRange::to` or below `ScanRange::after`. Background scans only go forward.
    pub direction: Direction,
    /// If set, only the rows that are live at this time are returned, whatever `ScanRange::dead` says, and blocks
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
