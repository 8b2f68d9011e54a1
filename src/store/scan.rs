//! Range scans. A scan returns one page at a time, with the rows of all memtables and tables merged in key order.
//!
//! Each page reads one snapshot of the tree. The next page takes a new snapshot and continues strictly after the last
//! key examined, so a scan holds nothing between pages. Each key appears at most once and in order, and a key that is
//! present throughout is never missed. The scan as a whole is not a snapshot of one instant.
//!
//! Rows are copied once, into the flat buffer of their page, where they stay until the response is written. Together
//! with reading memtables in place, this makes 100 rows take 32.8 µs instead of 47.7, and 74 µs instead of 110 from
//! tables. Another 19 to 28 % is saved by reading data in memory without awaiting, by prefetching a few rows ahead
//! instead of all at once, and by comparing keys in the merge without touching values.

use std::rc::Rc;

use super::error::FileError;
use super::format::edit::LEVELS;
use super::memtable::MemtableCursor;
use super::merge::{LevelCursor, Merge, Source, TableFilter};
use super::recovery::gaps;
use super::table::{CorruptRange, Table, predecessor_key, successor_key};
use super::{Page, ReadError, ScanRange, Store};
use crate::base::hash::KeyHash;
use crate::base::record::Row;
use crate::base::slices::Slice;

/// The maximum number of entries examined for one page, including tombstones. A page that covers mostly tombstones ends
/// early, possibly without a row, so that it does not block the core.
const EXAMINED_MAX: usize = 4096;

/// The bounds on the number of entries that are read ahead from a memtable at a time.
const REFILL_MIN: usize = 16;
const REFILL_MAX: usize = 128;

impl TableFilter {
    /// Excludes a corrupt table, and ends the page before the first key that the corruption can affect.
    fn exclude(&mut self, damage: &CorruptRange) {
        self.excluded.push(damage.table);
        let before = predecessor_key(&damage.from);
        if self.to.as_ref().is_none_or(|to| before < *to) {
            self.to = Some(before);
        }
    }
}

impl Store {
    /// Returns one page of the range. The page has at most `rows_max` rows, and ends early when it reaches `bytes_max`.
    pub async fn scan(
        &self,
        range: &ScanRange,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        let mut page = Page::default();
        let mut bounds = TableFilter {
            to: range.to.clone(),
            excluded: Vec::new(),
        };
        let start = range.after.as_deref().map(successor_key);
        let start = start.as_deref().max(range.from.as_deref());
        let readable_end = match range.remains {
            true => Ok(None),
            false => self
                .state
                .borrow()
                .gaps
                .readable_end(start.unwrap_or_default(), range.to.as_deref()),
        };
        let before_gap =
            readable_end.map_err(|upto| gaps::gap_error(self.options.shard, Some(upto)))?;
        if before_gap.is_some() {
            bounds.to = before_gap;
        }
        let mut bounds = Rc::new(bounds);
        loop {
            let filled = self.fill_page(&mut page, range, &bounds, (rows_max, bytes_max));
            let Err(error) = filled.await else {
                if page.resume.is_none() {
                    // If the page was cut short before corruption, the next page resumes there and reports it. The end
                    // of the requested range needs no resume key.
                    page.resume = bounds.to.clone().filter(|to| Some(to) != range.to.as_ref());
                }
                return Ok(page);
            };
            // A background scan returns the rows before the corruption, and meets it again at the start of a later
            // page.
            if let Some(last) = page.rows.last().filter(|_| range.apart) {
                page.resume = Some(last.key.into());
                return Ok(page);
            }
            let Some(damage) = self.corrupt_range(&error).filter(|_| range.apart) else {
                return Err(self.on_read_error(error));
            };
            let start = range.after.as_ref().max(range.from.as_ref());
            if start.is_some_and(|start| successor_key(start) >= damage.from) {
                let upto = Some(damage.upto);
                return Err(ReadError {
                    upto,
                    ..self.on_read_error(error)
                });
            }
            Rc::make_mut(&mut bounds).exclude(&damage);
        }
    }

    /// Returns the key range that is affected by the corrupt block that `error` names.
    fn corrupt_range(&self, error: &FileError) -> Option<CorruptRange> {
        let state = self.state.borrow();
        let mut tables = state.levels.with_levels();
        tables.find_map(|(_, table)| table.corrupt_range(error))
    }

    /// Fills `page` from a merge of the current memtables and tables.
    async fn fill_page(
        &self,
        page: &mut Page,
        range: &ScanRange,
        bounds: &Rc<TableFilter>,
        (rows_max, bytes_max): (usize, usize),
    ) -> Result<(), FileError> {
        let rows_max = rows_max.min(EXAMINED_MAX);
        let after = range.after.as_deref();
        let above = after.map(successor_key);
        let from = above.as_deref().max(range.from.as_deref());
        let from = from.unwrap_or_default();
        let mut merge =
            Merge::seek(self.scan_sources(rows_max, range.apart, from, bounds), from).await?;
        let mut examined = 0;
        while let Some((key, stored)) = merge.head() {
            if bounds.to.as_deref().is_some_and(|to| key > to) {
                break;
            }
            if after.is_none_or(|after| key > after) {
                let value = stored.entry.value();
                if (value.is_some() || range.dead) && range.in_slices(key) {
                    if page.rows.is_empty() {
                        // The rows of a range are mostly similar, so the first one predicts the size of the page.
                        let row = key.len() + value.unwrap_or_default().len();
                        let bytes = row.saturating_mul(rows_max).min(bytes_max);
                        page.rows.reserve(rows_max, bytes + bytes / 8);
                    }
                    let entry = stored.entry;
                    page.rows.push(Row { key, entry });
                }
                examined += 1;
                let full = page.rows.len() >= rows_max || page.rows.byte_len() >= bytes_max;
                if full || examined >= EXAMINED_MAX {
                    page.resume = Some(key.into());
                    return Ok(());
                }
            }
            if !merge.step()? {
                merge.advance().await?;
            }
        }
        page.rows.trim();
        Ok(())
    }

    /// Returns the cursors that a page merges, newest first.
    fn scan_sources(
        &self,
        rows_max: usize,
        is_background: bool,
        from: &[u8],
        bounds: &Rc<TableFilter>,
    ) -> Vec<Source> {
        // A table outside the range would be read needlessly, and would fail the page if it is corrupt.
        let overlaps = |table: &&Rc<Table>| {
            let meta = table.meta();
            &meta.largest[..] >= from && bounds.accepts(meta)
        };
        let state = self.state.borrow();
        let cache = (!is_background).then(|| Rc::clone(self.shared.cache()));
        // A memtable reads ahead its share of the page, assuming equal sources, plus the key after which the page
        // starts.
        let tables = (0..LEVELS).map(|level| match level {
            0 => state.levels.level(0).len(),
            _ => usize::from(!state.levels.level(level).is_empty()),
        });
        let count = state.memtables().count() + tables.sum::<usize>();
        let refill = (rows_max / count + 1).clamp(REFILL_MIN, REFILL_MAX);
        let mut sources = Vec::with_capacity(count);
        sources.extend(
            state
                .memtables()
                .map(|memtable| Source::Memtable(MemtableCursor::new(memtable, refill))),
        );
        sources.extend(state.levels.level(0).iter().filter(overlaps).map(|table| {
            let rows = state.levels.expected_rows(rows_max, table.meta().entries);
            Source::Table(table.cursor(cache.clone()).with_expected_rows(rows))
        }));
        for level in 1..LEVELS {
            if !state.levels.level(level).is_empty() {
                let rows = state
                    .levels
                    .expected_rows(rows_max, state.levels.entries(level));
                let reading = (rows, cache.clone());
                let cursor = LevelCursor::for_scan(&state.levels, level, bounds, reading);
                sources.push(Source::Level(cursor));
            }
        }
        sources
    }
}

impl ScanRange {
    /// Whether `key` lies in one of the requested slices.
    fn in_slices(&self, key: &[u8]) -> bool {
        self.slices
            .as_ref()
            .is_none_or(|slices| slices.contains(Slice::of(KeyHash::of(key).token())))
    }
}
