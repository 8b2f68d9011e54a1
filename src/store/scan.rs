//! Range scans. A scan returns one page at a time, with the rows of all memtables and tables merged in ascending or
//! descending key order.
//!
//! Each page reads one snapshot of the tree. The next page takes a new snapshot and continues strictly after the last
//! key examined, so a scan holds nothing between pages. Each key appears at most once and in order, and a key that is
//! present throughout is never missed. The scan as a whole is not a snapshot of one instant.
//!
//! Rows are copied once, into the flat buffer of their page, where they stay until the response is written. Together
//! with reading memtables in place, this makes 100 rows take 32.8 µs instead of 47.7, and 74 µs instead of 110 from
//! tables. Another 19 to 28 % is saved by reading data in memory without awaiting, by prefetching a few rows ahead
//! instead of all at once, and by comparing keys in the merge without touching values.

pub(crate) mod blobs;
mod promises;

use std::borrow::Cow;
use std::rc::Rc;

use self::blobs::PageBlobs;
use super::boundary::{SkipTarget, start_of_keys};
use super::error::FileError;
use super::memtable::{MemtableCursor, REFILL_MAX};
use super::merge::{LevelCursor, Merge, Source, TableFilter};
use super::recovery::gaps;
use super::table::blobs::Blob;
use super::table::cursor::CacheUse;
use super::table::scan_buffers::ScanBuffers;
use super::table::{CorruptRange, Table, predecessor_key, successor_key};
use super::{ReadError, Store};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::tunables::Tunables;
use crate::base::limits::{SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::Row;
use crate::base::scan::{Direction, Page, Projection, ScanRange};
use crate::base::slices::Slices;

/// The fewest entries that are read ahead from a memtable at a time.
const REFILL_MIN: usize = 16;

/// The number of dead keys between two attempts to skip doubles with each attempt that fails, up to this limit.
const SKIP_AFTER_MAX: usize = 512;
/// An attempt to skip counts as this many examined entries.
const SKIP_COST: usize = 32;
/// While skipping, this many entries of a memtable count as one examined entry.
const SKIPPED_PER_EXAMINED: usize = 8;

/// What one page reads.
struct PageRequest<'a> {
    range: &'a ScanRange,
    /// If true, the rows whose values are in blob files are returned as with [`Projection::Keys`].
    omits_blobs: bool,
    buffers: Option<&'a Rc<ScanBuffers>>,
    /// The boundary at which the page starts.
    start: Cow<'a, [u8]>,
    rows_max: usize,
    bytes_max: usize,
}

/// Counts consecutive keys without a live row, and says when to try to skip.
struct DeadRun {
    keys: usize,
    skip_after: usize,
    skip_after_min: usize,
}

impl DeadRun {
    fn new(skip_after_min: usize) -> DeadRun {
        DeadRun { keys: 0, skip_after: skip_after_min, skip_after_min }
    }

    /// Counts one key, and returns true if an attempt is due.
    fn extend(&mut self) -> bool {
        self.keys += 1;
        self.keys >= self.skip_after
    }

    fn on_attempt(&mut self, has_skipped: bool) {
        self.keys = 0;
        self.skip_after =
            if has_skipped { 1 } else { (2 * self.skip_after).clamp(self.skip_after_min, SKIP_AFTER_MAX) };
    }
}

/// Visits the newest row of each key in `slices`, including tombstones, but without the values in blob files. It skips
/// gaps and corrupt blocks, and ends early if the store is closing.
pub(crate) async fn visit_rows(
    store: &Store,
    slices: &Slices,
    mut visit: impl FnMut(Row<'_>),
) -> Result<(), ReadError> {
    let mut range = ScanRange {
        slices: Some(Box::new(slices.clone())),
        with_tombstones: true,
        is_background: true,
        skips_gaps: true,
        ..ScanRange::default()
    };
    let buffers = Rc::default();
    loop {
        range.after = match store.scan_without_blobs(&range, &buffers, SCAN_PAGE_ROWS, SCAN_PAGE_BYTES).await {
            Ok(page) => {
                page.rows.iter().for_each(&mut visit);
                page.resume
            }
            Err(error) if error.upto.is_some() => error.upto,
            Err(error) => return Err(error),
        };
        if range.after.is_none() || store.closing.get() {
            return Ok(());
        }
        store.rt.yield_now().await;
    }
}

impl Store {
    /// Returns one page of the range. The page has at most `rows_max` rows, and ends early when it reaches `bytes_max`.
    pub async fn scan_page(&self, range: &ScanRange, rows_max: usize, bytes_max: usize) -> Result<Page, ReadError> {
        let request = PageRequest::new(self, range, rows_max, bytes_max);
        let reader = range.marks_promises.then(|| self.acceptor.promises().begin_read());
        let mut page = self.read_page(&request).await;
        if let Some(reader) = reader {
            let fulfilled = self.acceptor.promises().end_read(reader);
            let has_promises = !fulfilled.is_empty() || self.acceptor.promises().has_open();
            if has_promises && let Ok(page) = &mut page {
                self.mark_promises(page, &request, &fulfilled);
            }
        }
        page
    }

    /// Like [`Store::scan_page`], but reads no blob file. A row whose value is in one has its metadata and an empty
    /// value, until [`Store::add_values`] reads it. All pages of a scan share its `buffers`, and bypass the cache.
    pub(crate) async fn scan_without_blobs(
        &self,
        range: &ScanRange,
        buffers: &Rc<ScanBuffers>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        debug_assert_eq!(range.direction, Direction::Forward, "the buffers read ahead in one direction");
        let request = PageRequest {
            omits_blobs: true,
            buffers: Some(buffers),
            ..PageRequest::new(self, range, rows_max, bytes_max)
        };
        self.read_page(&request).await
    }

    async fn read_page(&self, request: &PageRequest<'_>) -> Result<Page, ReadError> {
        let mut blobs = PageBlobs::default();
        self.complete_record();
        let mut page = self.merge_page(request, &mut blobs).await?;
        // Another record may have been begun while the page waited for the disk.
        self.complete_record();
        if !blobs.is_empty() {
            Box::pin(self.read_page_blobs(&mut page, blobs, request.range.is_background)).await?;
        }
        Ok(page)
    }

    /// Returns a page in which the rows that are listed in `blobs` still hold references.
    async fn merge_page(&self, request: &PageRequest<'_>, blobs: &mut PageBlobs) -> Result<Page, ReadError> {
        let range = request.range;
        let last = match range.direction {
            Direction::Forward => &range.to,
            Direction::Reverse => &range.from,
        };
        let reachable = self.last_before_gap(request)?.or_else(|| last.clone());
        // A table that is skipped for its prefixes would lose its buffer, which a later page needs.
        let start = if request.buffers.is_some() { &[] } else { &*request.start };
        let mut bounds = TableFilter::between(range.direction, start, reachable);
        bounds.since = range.since;
        let mut bounds = Rc::new(bounds);
        let mut page = Page::default();
        loop {
            let filled = self.fill_page(&mut page, blobs, request, &bounds).await;
            let Err(error) = filled else {
                if page.resume.is_none() && bounds.last() != last.as_deref() {
                    // If the page was cut short before corruption, the next page resumes there and reports it. The end
                    // of the requested range needs no resume key.
                    page.resume = bounds.last().map(Box::from);
                }
                return Ok(page);
            };
            // A background scan returns the rows before the corruption, and meets it again at the start of a later
            // page.
            if let Some(last) = page.rows.last().filter(|_| range.is_background) {
                page.resume = Some(last.key.into());
                return Ok(page);
            }
            let Some(damage) = self.corrupt_range(&error).filter(|_| range.is_background) else {
                return Err(self.on_read_error(error));
            };
            let start = range.after.as_ref().max(range.from.as_ref());
            if start.is_some_and(|start| successor_key(start) >= damage.from) {
                let upto = Some(damage.upto);
                return Err(ReadError { upto, ..self.on_read_error(error) });
            }
            // The page ends before the first key that the corruption can affect.
            Rc::make_mut(&mut bounds).exclude(damage.table, predecessor_key(&damage.from));
        }
    }

    /// Returns the last key that a page can reach before a gap, or `None` if its range has no gap. Fails if the page
    /// starts in a gap.
    fn last_before_gap(&self, request: &PageRequest<'_>) -> Result<Option<Box<[u8]>>, ReadError> {
        let gaps = &self.state.borrow().gaps;
        let range = request.range;
        let last = match range.direction {
            _ if range.skips_gaps => Ok(None),
            Direction::Forward => gaps.readable_end(&request.start, range.to.as_deref()).map_err(Some),
            Direction::Reverse => {
                let from = range.from.as_deref().unwrap_or_default();
                let ahead = gaps.iter().filter(|gap| *gap.smallest < *request.start && *gap.largest >= *from);
                match ahead.map(|gap| successor_key(&gap.largest)).max() {
                    Some(above) if *above >= *request.start => Err(None),
                    above => Ok(above.map(Vec::into_boxed_slice)),
                }
            }
        };
        last.map_err(|upto| gaps::gap_error(self.options.shard, upto))
    }

    /// Returns the key range that is affected by the corrupt block that `error` names.
    fn corrupt_range(&self, error: &FileError) -> Option<CorruptRange> {
        let state = self.state.borrow();
        state.levels.tables().find_map(|table| table.corrupt_range(error))
    }

    /// Fills a page from a merge of the current memtables and tables.
    async fn fill_page(
        &self,
        page: &mut Page,
        blobs: &mut PageBlobs,
        request: &PageRequest<'_>,
        bounds: &Rc<TableFilter>,
    ) -> Result<(), FileError> {
        let range = request.range;
        let sources = self.scan_sources(request, bounds);
        let mut merge = Merge::seek_in_direction(sources, &request.start, range.direction).await?;
        let Tunables { page_entries_max, skip_after_min, .. } = self.shared.tunables;
        let mut examined = 0;
        let mut old_bytes = 0;
        let mut dead_run = DeadRun::new(skip_after_min);
        while let Some((key, stored)) = merge.head().filter(|(key, _)| !bounds.ends_before(key)) {
            let entry = stored.entry;
            let is_wanted = match range.live_at_ms {
                Some(now_ms) => entry.is_live_or_locked(now_ms),
                None => entry.value().is_some() || range.with_tombstones,
            };
            if entry.version.hlc < range.since {
                // A table that is not read may hold a tombstone for this row.
                old_bytes += entry.value().map_or(0, <[u8]>::len);
            } else if is_wanted {
                dead_run = DeadRun::new(skip_after_min);
                if range.in_slices(self.partitioner(), key) {
                    request.add_row(page, blobs, Row { key, entry }, merge.blob());
                }
            } else {
                page.omits_dead_rows = range.live_at_ms.is_some();
            }
            examined += 1;
            let bytes = page.rows.byte_len() + blobs.bytes + old_bytes;
            let is_full = page.rows.len() >= request.rows_max || bytes >= request.bytes_max;
            if is_full || examined >= page_entries_max {
                page.resume = Some(key.into());
                return Ok(());
            }
            if let Some(now_ms) = range.live_at_ms.filter(|_| !is_wanted && dead_run.extend()) {
                let end = SkipTarget::beyond(range.direction, bounds.last(), now_ms);
                let mut target = end.clone();
                examined += SKIP_COST + merge.limit_skip(&mut target) / SKIPPED_PER_EXAMINED;
                if target == end {
                    break;
                }
                dead_run.on_attempt(target.skips(key));
                if target.skips(key) {
                    merge.skip_to(&target).await?;
                    continue;
                }
            }
            if !merge.step()? {
                merge.advance().await?;
            }
        }
        page.rows.trim();
        Ok(())
    }

    /// Returns the cursors for a page of about `rows` rows.
    pub(super) fn sources_of_range(&self, range: &ScanRange, rows: usize, bounds: &Rc<TableFilter>) -> Vec<Source> {
        self.scan_sources(&PageRequest::new(self, range, rows, usize::MAX), bounds)
    }

    /// Returns the cursors that a page merges, newest first.
    fn scan_sources(&self, request: &PageRequest<'_>, bounds: &Rc<TableFilter>) -> Vec<Source> {
        let rows_max = request.rows_max;
        let direction = bounds.direction;
        // A table outside the range would be read needlessly, and would fail the page if it is corrupt.
        let overlaps = |table: &&Rc<Table>| {
            let meta = table.meta();
            let is_ahead = match direction {
                Direction::Forward => *meta.largest >= *request.start,
                Direction::Reverse => *meta.smallest < *request.start,
            };
            is_ahead && bounds.accepts(table)
        };
        let state = self.state.borrow();
        // A memtable reads ahead its share of the page, assuming equal sources, plus the key after which the page
        // starts.
        let count = state.memtables().count() + state.levels.level(0).len() + state.levels.depth() - 1;
        let refill = (rows_max / count + 1).clamp(REFILL_MIN, REFILL_MAX);
        let cache = match request.buffers {
            Some(buffers) => {
                buffers.begin_page(count);
                CacheUse::Buffered(Rc::clone(buffers))
            }
            None => CacheUse::Page {
                cache: (!request.range.is_background).then(|| Rc::clone(self.shared.cache())),
                long_scans: Rc::clone(&self.shared.long_scans),
            },
        };
        let mut sources = Vec::with_capacity(count);
        sources.extend(
            state
                .memtables()
                .filter(|memtable| memtable.borrow().max_version().hlc >= bounds.since)
                .map(|memtable| MemtableCursor::new(memtable, refill).with_direction(direction))
                .map(|cursor| Source::Memtable(cursor.with_values(request.range.projection == Projection::Values))),
        );
        sources.extend(state.levels.level(0).iter().filter(overlaps).map(|table| {
            let rows = state.levels.expected_rows(rows_max, table.meta().entries);
            Source::Table(table.cursor(cache.clone()).within(bounds).with_expected_rows(rows))
        }));
        for level in 1..state.levels.depth() {
            let rows = state.levels.expected_rows(rows_max, state.levels.entries(level));
            let cursor = LevelCursor::for_scan(&state.levels, level, bounds, rows, cache.clone());
            sources.push(Source::Level(cursor));
        }
        sources
    }
}

impl<'a> PageRequest<'a> {
    fn new(store: &Store, range: &'a ScanRange, rows_max: usize, bytes_max: usize) -> PageRequest<'a> {
        PageRequest {
            range,
            omits_blobs: false,
            buffers: None,
            start: range.start(),
            rows_max: rows_max.min(store.shared.tunables.page_entries_max),
            bytes_max,
        }
    }

    /// Adds a row to the page if it lies in one of the requested slices. `blob` is set if the row is a reference.
    #[inline]
    fn add_row(&self, page: &mut Page, blobs: &mut PageBlobs, mut row: Row<'_>, blob: Option<Blob>) {
        match (self.range.projection, blob) {
            (Projection::Values, None) => {}
            (Projection::Values, Some(blob)) if !self.omits_blobs => blobs.push(page.rows.len(), blob),
            (Projection::Values | Projection::Keys, _) => row.entry = row.entry.without_value(),
            (Projection::Sizes, blob) => {
                return page.rows.push_size(row, blob.map(|blob| blob.value_bytes()));
            }
        }
        if page.rows.is_empty() {
            // The rows of a range are mostly similar, so the first one predicts the size of the page.
            let row_bytes = row.key.len() + row.entry.value().unwrap_or_default().len();
            let bytes = row_bytes.saturating_mul(self.rows_max).min(self.bytes_max);
            page.rows.reserve(self.rows_max, bytes + bytes / 8);
        }
        page.rows.push(row);
    }
}

impl ScanRange {
    /// Returns the boundary at which a page starts.
    pub(super) fn start(&self) -> Cow<'_, [u8]> {
        let after = self.after.as_deref();
        let direction = self.direction;
        let start = match direction {
            Direction::Forward => {
                let above = after.map(|after| Cow::Owned(successor_key(after)));
                above.max(self.from.as_deref().map(Cow::Borrowed))
            }
            Direction::Reverse => {
                let above = self.to.as_deref().map(|to| [to, &[0]].concat().into());
                above.into_iter().chain(after.map(Cow::Borrowed)).min()
            }
        };
        start.unwrap_or(Cow::Borrowed(start_of_keys(direction)))
    }

    /// Whether `key` lies in one of the requested slices.
    pub(super) fn in_slices(&self, partitioner: Partitioner, key: &[u8]) -> bool {
        self.slices.as_ref().is_none_or(|slices| slices.contains(partitioner.hash(key).slice()))
    }
}
