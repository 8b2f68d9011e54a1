//! The released range and page of a scan.

use crate::base::rows::Rows;
use crate::base::scan;
use crate::base::slices::Slices;
use crate::store::{ReadError, Store};

/// One page of a scan.
#[derive(Debug, Default)]
pub struct Page {
    /// The rows in key order. Tombstones are included only on request.
    pub rows: Rows,
    /// The key strictly after which the scan continues, or `None` if the range is exhausted.
    pub resume: Option<Box<[u8]>>,
}

/// The key range and the options of one page of a scan. A bound of `None` is open.
#[derive(Clone, Debug, Default)]
pub struct ScanRange {
    /// First key, inclusive.
    pub from: Option<Box<[u8]>>,
    /// If set, only greater keys are returned. This is the `resume` key of an earlier page.
    pub after: Option<Box<[u8]>>,
    /// Last key, inclusive.
    pub to: Option<Box<[u8]>>,
    /// Whether tombstones are returned as rows.
    pub dead: bool,
    /// Restricts the scan to the keys of these slices of the ring. `None` selects all keys.
    pub slices: Option<Box<Slices>>,
    /// Marks a background scan of the whole shard. Such a scan bypasses the block cache, so that it does not evict what
    /// clients read, and can continue past corrupt blocks (see `ReadError::upto`).
    pub apart: bool,
    /// If true, gaps are skipped without an error. The scan returns the rows that survive, which may be incomplete.
    pub remains: bool,
}

impl Store {
    /// Returns one page of the range. The page has at most `rows_max` rows, and ends early when it reaches `bytes_max`.
    pub async fn scan(&self, range: &ScanRange, rows_max: usize, bytes_max: usize) -> Result<Page, ReadError> {
        let range = scan::ScanRange {
            from: range.from.clone(),
            after: range.after.clone(),
            to: range.to.clone(),
            with_tombstones: range.dead,
            slices: range.slices.clone(),
            is_background: range.apart,
            skips_gaps: range.remains,
            ..scan::ScanRange::default()
        };
        let scan::Page { rows, resume, .. } = self.scan_page(&range, rows_max, bytes_max).await?;
        Ok(Page { rows, resume })
    }

    /// Returns an empty page if the shard has no gap and no suspect table, and an error otherwise.
    pub fn check_intact(&self) -> Result<Page, ReadError> {
        self.ensure_intact().map(|()| Page::default())
    }
}
