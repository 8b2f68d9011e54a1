//! Reads a page of a shard as it was at an earlier time.
//!
//! The tree and each part of history yield a page of their own, and the pages are merged one by one. The result ends
//! where the shortest of them does.

#[cfg(fuzzing)]
#[path = "../../../tests/fuzz/harness/history_rows.rs"]
mod fuzz;

use std::cell::RefCell;
use std::cmp::Ordering;
use std::fmt;
use std::rc::Rc;

use super::files::in_history_dir;
use super::run::Run;
use crate::base::condition::record::Record;
use crate::base::hash::KeyHash;
use crate::base::history::{NEVER, PastView, Selection};
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::record::{Entry, RESERVED_KEY_BYTE, Row};
use crate::base::rows::Rows;
use crate::base::scan::{Direction, Page, Projection, ScanRange};
use crate::base::version::Version;
use crate::store::error::FileError;
use crate::store::format::history::{HistoryKey, put_record_subject, put_subject, put_times};
use crate::store::memtable::{Memtable, MemtableCursor};
use crate::store::merge::blobs::{read_for_request, resolved};
use crate::store::merge::{Merge, Source, TableFilter};
use crate::store::table::cursor::CacheUse;
use crate::store::{ReadError, Store};

/// A scan steps through this many rows of one key, and seeks if there are more.
const STEPS_PER_KEY_MAX: usize = 8;
/// The number of rows that a scan reads ahead in a part of history.
const READ_AHEAD_ROWS: usize = 16;

#[derive(Debug)]
pub(crate) enum PastError {
    /// The history of the range is complete only since this later time.
    NotCovered {
        since_ms: u64,
    },
    /// The shard waits for current rows from other replicas.
    Incomplete,
    Unreadable(ReadError),
}

impl fmt::Display for PastError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotCovered { since_ms } => write!(f, "the history is complete only since Unix time {since_ms} ms"),
            Self::Incomplete => f.write_str("the shard waits for rows from other replicas"),
            Self::Unreadable(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for PastError {}

/// Displaced rows under the keys of history tables.
pub(super) enum Part {
    Memory(Rc<RefCell<Memtable>>),
    Run(Rc<Run>),
}

impl Part {
    /// Returns the parts of history that may have rows for `time_ms` or later.
    pub(super) fn all(store: &Store, time_ms: u64) -> Vec<Part> {
        let state = store.state.borrow();
        let in_memory = state.memtables().filter_map(|memtable| memtable.borrow().displaced.clone());
        let runs = store.history.runs.borrow();
        let runs = runs.iter().filter(|run| run.times.until_ms >= time_ms).cloned();
        in_memory.map(Part::Memory).chain(runs.map(Part::Run)).collect()
    }

    pub(super) fn source(&self, filter: &Rc<TableFilter>, rows: usize, cache: CacheUse) -> Source {
        match self {
            Part::Memory(kept) => Source::Memtable(MemtableCursor::new(kept, rows).with_direction(filter.direction)),
            Part::Run(run) => run.source(filter, rows, cache),
        }
    }
}

/// Like [`Store::scan_page`], for the rows of `view`. A key whose newest row is from the future has that row.
pub(crate) async fn past_page(
    store: &Store,
    range: &ScanRange,
    view: PastView,
    rows_max: usize,
    bytes_max: usize,
) -> Result<Page, PastError> {
    let since_ms = check_coverage(store, range, view)?;
    let needed_until_ms = if view.selection == Selection::LastChange { since_ms } else { view.at.wall_ms() };
    let reader = Reader { store, range, view, needed_until_ms, rows_max, bytes_max };
    store.complete_record();
    let page = reader.read().await;
    // A run may have been given up during the read.
    check_coverage(store, range, view)?;
    page.map_err(|error| PastError::Unreadable(store.on_read_error(error)))
}

/// Returns the time since which the range can be read, unless that is after the time of `view`.
fn check_coverage(store: &Store, range: &ScanRange, view: PastView) -> Result<u64, PastError> {
    let coverage = store.history.coverage();
    if coverage.lacks_current_rows(store.has_gaps()) {
        return Err(PastError::Incomplete);
    }
    let (from, to) = (range.from.as_deref(), range.to.as_deref());
    // The shard may keep more than its settings say, during a grace or while it doubts the clock.
    let window_start_ms = match store.shared.history_windows().ms.of_range(from, to).map(|(_, ms)| ms).min() {
        None => 0,
        Some(0) => NEVER,
        Some(window_ms) => store.history.clock.get().wall_ms.saturating_sub(window_ms),
    };
    let since_ms = coverage.readable_since(from, to).max(window_start_ms);
    if since_ms <= view.at.wall_ms() { Ok(since_ms) } else { Err(PastError::NotCovered { since_ms }) }
}

struct Reader<'a> {
    store: &'a Store,
    range: &'a ScanRange,
    view: PastView,
    /// Displaced rows with an earlier `until_ms` do not count. The tombstone that hid one may be gone.
    needed_until_ms: u64,
    rows_max: usize,
    bytes_max: usize,
}

impl Reader<'_> {
    async fn read(&self) -> Result<Page, FileError> {
        let mut page = self.read_tree().await?;
        for part in Part::all(self.store, self.needed_until_ms) {
            let found = match self.only_key() {
                Some(key) => self.read_key(&part, key).await,
                None => self.read_part(&part, page.resume.as_deref().or(self.last_key())).await,
            };
            page = self.merge(page, &found.map_err(in_history_dir)?);
        }
        Ok(page)
    }

    fn only_key(&self) -> Option<&[u8]> {
        let range = self.range;
        range.from.as_deref().filter(|_| range.from == range.to && range.after.is_none())
    }

    fn last_key(&self) -> Option<&[u8]> {
        match self.range.direction {
            Direction::Forward => self.range.to.as_deref(),
            Direction::Reverse => self.range.from.as_deref(),
        }
    }

    fn is_wanted(&self, key: &[u8]) -> bool {
        self.range.in_slices(self.store.partitioner(), key)
    }

    fn is_full(&self, rows: &Rows, examined: usize) -> bool {
        rows.len() >= self.rows_max
            || rows.byte_len() >= self.bytes_max
            || examined >= self.store.shared.tunables.page_entries_max
    }

    async fn read_tree(&self) -> Result<Page, FileError> {
        let direction = self.range.direction;
        let start = self.range.start();
        let filter = Rc::new(TableFilter::between(direction, &start, self.last_key().map(Box::from)));
        let sources = match self.only_key() {
            Some(key) => self.sources_of_key(key),
            None => self.store.sources_of_range(self.range, self.rows_max, &filter),
        };
        let mut merge = Merge::seek_in_direction(sources, &start, direction).await?;
        let mut page = Page::default();
        let mut examined = 0;
        while let Some((key, newest)) = merge.head().filter(|(key, _)| !filter.ends_before(key)) {
            if self.is_wanted(key) {
                match self.view.selection {
                    Selection::Record { attempt } => add_record(&mut page.rows, &merge, key, attempt).await?,
                    _ => self.add_from_tree(&mut page.rows, &merge, Row { key, entry: newest.entry }).await?,
                }
            }
            examined += 1;
            if self.only_key().is_some() {
                break;
            }
            if self.is_full(&page.rows, examined) {
                page.resume = Some(key.into());
                break;
            }
            if !merge.step()? {
                merge.advance().await?;
            }
        }
        Ok(page)
    }

    fn sources_of_key(&self, key: &[u8]) -> Vec<Source> {
        let direction = self.range.direction;
        let state = self.store.state.borrow();
        let memtables = state.memtables().map(|memtable| MemtableCursor::new(memtable, 1).with_direction(direction));
        let tables = state.levels.candidates(key, KeyHash::of(key));
        let tables = tables.map(|table| table.cursor(self.cache()).with_direction(direction).with_expected_rows(1));
        memtables.map(Source::Memtable).chain(tables.map(Source::Table)).collect()
    }

    fn cache(&self) -> CacheUse {
        CacheUse::Fill(Rc::clone(self.store.shared.cache()))
    }

    async fn add_from_tree(&self, rows: &mut Rows, merge: &Merge, newest: Row<'_>) -> Result<(), FileError> {
        let key = newest.key;
        let chosen = if newest.entry.chosen_from() <= self.view.at || self.is_from_future(newest.entry) {
            Some((newest.entry, merge.blob()))
        } else {
            let begun = merge.entries().filter(|(entry, _)| entry.chosen_from() <= self.view.at);
            begun.max_by(|(one, _), (other, _)| one.order(other))
        };
        match (chosen, self.range.projection) {
            (None, _) => {}
            (Some((entry, Some(blob))), Projection::Sizes) => {
                rows.push_size(Row { key, entry }, Some(blob.value_bytes()))
            }
            (Some((entry, blob @ Some(_))), Projection::Values) => {
                let value = Box::pin(read_for_request(blob)).await?;
                rows.push(Row { key, entry: resolved(entry, value.as_ref()) });
            }
            (Some((entry, _)), projection) => rows.push_projected(Row { key, entry }, projection),
        }
        Ok(())
    }

    fn is_from_future(&self, entry: Entry<'_>) -> bool {
        self.store.shared.clock_is_confirmed() && entry.begin().wall_ms() > self.store.rt.wall_ms() + CLOCK_SPREAD_MS
    }

    async fn read_key(&self, part: &Part, key: &[u8]) -> Result<Page, FileError> {
        let mut subject = Vec::new();
        match self.view.selection {
            Selection::Record { attempt } => put_record_subject(&mut subject, key, attempt),
            Selection::State | Selection::LastChange => put_subject(&mut subject, key),
        }
        let mut page = Page::default();
        if self.is_wanted(key) {
            self.seek_row(&mut page.rows, part, &subject, key).await?;
        }
        Ok(page)
    }

    /// Adds the row that `part` has of one subject, if any.
    async fn seek_row(&self, rows: &mut Rows, part: &Part, subject: &[u8], key: &[u8]) -> Result<(), FileError> {
        let mut target = subject.to_vec();
        put_times(&mut target, self.view.at, u64::MAX);
        let filter = TableFilter::up_to(Direction::Forward, Some(end_of(subject).into()));
        let cursor = Merge::seek(vec![part.source(&filter, 1, self.cache())], &target).await?;
        if let Some((stored_key, stored)) = cursor.head()
            && let found = HistoryKey::of(stored_key)
            && found.subject == subject
            && found.until_ms >= self.needed_until_ms
        {
            rows.push_projected(Row { key, entry: stored.entry }, self.range.projection);
        }
        Ok(())
    }

    /// Reads the rows of `part` up to the key `last`.
    async fn read_part(&self, part: &Part, last: Option<&[u8]>) -> Result<Page, FileError> {
        let direction = self.range.direction;
        // The cursor is bounded by subjects. A scan without an end stops before the transaction records.
        let beyond = |subject: &[u8]| if direction == Direction::Forward { end_of(subject) } else { subject.to_vec() };
        let last = last.or((direction == Direction::Forward).then_some(&[RESERVED_KEY_BYTE]));
        let filter = TableFilter::up_to(direction, last.map(|last| beyond(&subject_of(last)).into()));
        let source = || vec![part.source(&filter, READ_AHEAD_ROWS, self.cache())];
        let mut cursor = Merge::seek_in_direction(source(), &subject_of(&self.range.start()), direction).await?;
        let mut page = Page::default();
        let (mut subject, mut key) = (Vec::new(), Vec::new());
        let mut examined = 0;
        while let Some((stored_key, _)) = cursor.head().filter(|(stored_key, _)| !filter.ends_before(stored_key)) {
            let first = HistoryKey::of(stored_key);
            first.subject.clone_into(&mut subject);
            first.copy_row_key(&mut key);
            let rows_before = page.rows.len();
            if !self.step_through(&mut page.rows, &mut cursor, &subject, &key).await? {
                // The key has many rows, so one seek finds its row, and another the next key.
                truncate(&mut page.rows, rows_before);
                self.seek_row(&mut page.rows, part, &subject, &key).await?;
                cursor = Merge::seek_in_direction(source(), &beyond(&subject), direction).await?;
            }
            if !self.is_wanted(&key) {
                truncate(&mut page.rows, rows_before);
            }
            examined += 1;
            if self.is_full(&page.rows, examined) {
                page.resume = Some(key.into());
                break;
            }
        }
        Ok(page)
    }

    /// Moves the cursor past a subject, and adds its row. Returns false if the subject has too many rows for that.
    async fn step_through(
        &self,
        rows: &mut Rows,
        cursor: &mut Merge,
        subject: &[u8],
        key: &[u8],
    ) -> Result<bool, FileError> {
        let rows_before = rows.len();
        let mut latest_begin = None;
        for _ in 0..STEPS_PER_KEY_MAX {
            let head = cursor.head().map(|(stored_key, stored)| (HistoryKey::of(stored_key), stored.entry));
            let Some((found, entry)) = head.filter(|(found, _)| found.subject == subject) else {
                return Ok(true);
            };
            if found.begin <= self.view.at && Some(found.begin) > latest_begin {
                latest_begin = Some(found.begin);
                truncate(rows, rows_before);
                if found.until_ms >= self.needed_until_ms {
                    rows.push_projected(Row { key, entry }, self.range.projection);
                }
            }
            if !cursor.step()? {
                cursor.advance().await?;
            }
        }
        Ok(false)
    }

    /// Returns the higher row of each key. `found` must not reach beyond `page`.
    fn merge(&self, page: Page, found: &Page) -> Page {
        if found.rows.is_empty() && found.resume.is_none() {
            return page;
        }
        let direction = self.range.direction;
        let mut merged = Page { resume: found.resume.clone().or(page.resume), ..Page::default() };
        merged.rows.reserve(page.rows.len(), page.rows.byte_len());
        let (mut earlier, mut added) = (page.rows.iter().peekable(), found.rows.iter().peekable());
        loop {
            // Take the next key from whichever page has it, or from both.
            let order = earlier.peek().zip(added.peek()).map(|(one, other)| direction.order(one.key, other.key));
            let one = earlier.next_if(|_| order != Some(Ordering::Greater));
            let other = added.next_if(|_| order != Some(Ordering::Less));
            let higher = one.into_iter().chain(other).max_by(|one, other| one.entry.order(&other.entry));
            // Beyond the end of the shorter page, its part may have rows that have not been read.
            let is_within =
                |row: &Row<'_>| merged.resume.as_ref().is_none_or(|end| direction.order(row.key, end).is_le());
            let Some(row) = higher.filter(is_within) else {
                return merged;
            };
            merged.rows.push(row);
            if self.is_full(&merged.rows, 0) && self.only_key().is_none() {
                merged.resume = Some(row.key.into());
                return merged;
            }
        }
    }
}

/// Adds the highest row of the merge's current record key that belongs to `attempt`.
async fn add_record(rows: &mut Rows, merge: &Merge, key: &[u8], attempt: u32) -> Result<(), FileError> {
    let mut entries: Vec<_> = merge.entries().collect();
    entries.sort_by_key(|(entry, _)| entry.version);
    while let Some((entry, blob)) = entries.pop() {
        let value = read_for_request(blob).await?;
        let entry = resolved(entry, value.as_ref());
        if Record::of_row(entry).is_some_and(|record| record.id.attempt == attempt) {
            rows.push(Row { key, entry });
            break;
        }
    }
    Ok(())
}

/// Removes the row that has been added since there were `len`, if any.
fn truncate(rows: &mut Rows, len: usize) {
    debug_assert!(rows.len() <= len + 1, "a key has at most one row in a page");
    if rows.len() > len {
        rows.pop();
    }
}

pub(super) fn subject_of(key: &[u8]) -> Vec<u8> {
    let mut subject = Vec::new();
    put_subject(&mut subject, key);
    subject
}

/// Returns the boundary after all rows of a subject.
fn end_of(subject: &[u8]) -> Vec<u8> {
    let mut end = subject.to_vec();
    put_times(&mut end, Version::ZERO, 0);
    end.push(0);
    end
}
