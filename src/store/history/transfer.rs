//! Reads the displaced rows of a shard for another replica, and takes in those of one.
//!
//! The pages first cover the rows that are still in the tree below newer ones, and then history. Rows move only in that
//! direction, so none is missed.
//!
//! ```text
//! position = 00, version, key        in the tree: the rows of this key up to this version have been sent
//!          | 01, key                 in history: the rows up to this key of a history table have been sent
//! ```

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use super::History;
use super::archive::Archive;
use super::displaced::{Keeper, Successor};
use super::files::in_history_dir;
use super::read::{Part, PastError};
use crate::base::codec::{Cursor, put_version};
use crate::base::history::key_times::KeyTimes;
use crate::base::history::{DisplacedPage, PageEnd};
use crate::base::limits::DISPLACED_PAGE_ROWS;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::{Direction, ScanRange};
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::format::history::HistoryKey;
use crate::store::memtable::Memtable;
use crate::store::merge::blobs::{read_if_any, resolved};
use crate::store::merge::{Merge, TableFilter};
use crate::store::table::cursor::CacheUse;

const IN_TREE: u8 = 0;
const IN_HISTORY: u8 = 1;
/// A position after all rows. The page that follows it only says since when history is complete.
pub(crate) const END_POSITION: [u8; 64] = {
    let mut position = [u8::MAX; 64];
    position[0] = IN_HISTORY;
    position
};
/// The number of rows that are read ahead in each part of history.
const READ_AHEAD_ROWS: usize = 64;
/// With this many runs, a shard takes no further page until it has merged some.
const RUNS_MAX: usize = 128;
/// The histories of healthy members may begin this far apart.
const UNREPORTED_LOSS_MS: u64 = 60_000;
/// A member that has just started keeps up to this much beyond its window. One that has more has a longer window.
const EXPIRY_LAG_MS_MAX: u64 = 20 * 60_000;

impl History {
    /// Estimates the bytes of the tables that [`Store::displaced_page`] has yet to read after `position`.
    pub(crate) fn bytes_after(&self, position: &[u8]) -> u64 {
        let runs = self.runs.borrow();
        match position {
            [IN_HISTORY, key @ ..] => {
                runs.iter().flat_map(|run| run.tables()).map(|table| table.bytes_after(key)).sum()
            }
            _ => runs.iter().map(|run| run.bytes).sum(),
        }
    }

    /// True if a history that is complete since `theirs` has a past that this one lacks. Healthy members differ a
    /// little in when they were created and in where their windows begin, which does not count.
    pub(crate) fn is_shorter_than(&self, theirs: &KeyTimes) -> bool {
        let coverage = self.coverage();
        let now_ms = self.rt.wall_ms();
        let lag_ms = |own: &KeyTimes| own.combined(theirs, u64::saturating_sub).max();
        let intact_since = coverage.kept_since().at_least(coverage.refill_before_ms().unwrap_or(0));
        let within_window = |since: u64, window: u64| if since > now_ms.saturating_sub(window) { since } else { 0 };
        lag_ms(&intact_since.combined(&self.windows().ms, within_window)) > 0
            || lag_ms(&coverage.readable().combined(&self.windows().ms, within_window)) > UNREPORTED_LOSS_MS
            || lag_ms(&coverage.readable()) > EXPIRY_LAG_MS_MAX
    }
}

impl Store {
    /// Returns the next page of the displaced rows of `slices`. `after` is empty for the first page.
    pub(crate) async fn displaced_page(
        &self,
        slices: &Slices,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<DisplacedPage, PastError> {
        let mut export =
            Export { store: self, slices, rows: Rows::default(), until_ms: Vec::new(), examined: 0, bytes_max };
        let resume = match after {
            _ if !self.history.windows().is_on() => Ok(None),
            [IN_HISTORY, key @ ..] => export.read_history(key).await.map_err(in_history_dir),
            _ => export.read_tree(after.get(1..).unwrap_or_default()).await.map(Some),
        };
        let resume = resume.map_err(|error| PastError::Unreadable(self.on_read_error(error)))?;
        if self.history.coverage().lacks_current_rows(self.has_gaps()) {
            return Err(PastError::Incomplete);
        }
        let end = match resume {
            Some(position) => PageEnd::Resume(position),
            None => PageEnd::Since(self.history.coverage().readable()),
        };
        debug_assert_eq!(export.rows.len(), export.until_ms.len(), "each row has its time");
        Ok(DisplacedPage { rows: export.rows, until_ms: export.until_ms, end })
    }

    /// Makes the rows of a page durable. The shard needs its sender only for the times
    /// before `needed_before_ms`, and for those its history reaches no further back than the sender's. With 0, the
    /// sender's reach does not matter.
    pub(crate) async fn keep_displaced(&self, page: &DisplacedPage, needed_before_ms: u64) -> io::Result<()> {
        let history = &self.history;
        if self.closing.get() || history.runs.borrow().len() >= RUNS_MAX {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        self.scheduler.job_started();
        let windows = history.windows();
        let mut keeper = Keeper::default();
        let mut kept = Memtable::without_index();
        for (row, until_ms) in page.rows.iter().zip(&page.until_ms) {
            keeper.keep(&mut kept, &windows, row, *until_ms);
        }
        let written = Archive::write_all(self, &Rc::new(RefCell::new(kept))).await;
        if let PageEnd::Since(theirs) = &page.end
            && needed_before_ms > 0
        {
            let before_ms = history.update_coverage(|coverage| coverage.limit_to_sender(theirs, needed_before_ms));
            // Expiry is delayed after a start, so the shard may have had more than its window.
            let before_ms = before_ms.max(self.rt.wall_ms().saturating_sub(windows.ms.max()));
            history.on_expired(theirs.max_finite().min(self.rt.wall_ms()));
            let after_ms = history.coverage().kept_since().min().min(self.rt.wall_ms());
            if after_ms.saturating_sub(before_ms) > UNREPORTED_LOSS_MS && history.has_runs_before(after_ms) {
                history.shorten(after_ms, 0, "a member that has sent rows has a shorter history");
            }
        }
        let saved = self.history.save(self).await;
        self.scheduler.job_ended();
        written.and(saved)
    }
}

/// A page that is being read.
struct Export<'a> {
    store: &'a Store,
    slices: &'a Slices,
    rows: Rows,
    until_ms: Vec<u64>,
    examined: usize,
    /// The page ends with the row that reaches this size.
    bytes_max: usize,
}

impl Export<'_> {
    fn is_wanted(&self, key: &[u8], until_ms: u64) -> bool {
        until_ms >= self.store.history.coverage().kept_since().of_key(key)
            && self.slices.contains(self.store.partitioner().hash(key).slice())
    }

    fn push(&mut self, row: Row<'_>, until_ms: u64) {
        self.rows.push(row);
        self.until_ms.push(until_ms);
    }

    /// Counts a step, and returns true if the page must end with it.
    fn is_full_after_step(&mut self) -> bool {
        self.examined += 1;
        let steps_max = DISPLACED_PAGE_ROWS.min(2 * self.store.shared.tunables.page_entries_max);
        self.examined >= steps_max || self.rows.byte_len() >= self.bytes_max
    }

    /// Returns the position of the next page.
    async fn read_tree(&mut self, after: &[u8]) -> Result<Vec<u8>, FileError> {
        let mut cursor = Cursor::new(after);
        let sent = cursor.version().unwrap_or_default();
        let first_key = cursor.rest();
        let range = ScanRange { from: Some(first_key.into()), is_background: true, ..ScanRange::default() };
        let filter = TableFilter::up_to(Direction::Forward, None);
        let sources = self.store.sources_of_range(&range, DISPLACED_PAGE_ROWS, &filter);
        let mut merge = Merge::seek(sources, first_key).await?;
        while let Some((key, newest)) = merge.head() {
            let successor = Successor::of(newest.entry);
            let is_unsent = |version: Version| key != first_key || version > sent;
            let mut entries: Vec<_> = merge.entries().filter(|(entry, _)| is_unsent(entry.version)).collect();
            entries.sort_by_key(|(entry, _)| (entry.version, entry.begin()));
            entries.dedup_by_key(|(entry, _)| (entry.version, entry.begin()));
            // A value and the tombstone of its expiry have one version, so a page must not end between them.
            for same_version in entries.chunk_by(|(one, _), (other, _)| one.version == other.version) {
                for (entry, blob) in same_version {
                    let until_ms = successor.until_ms(Row { key, entry: *entry });
                    if let Some(until_ms) = until_ms.filter(|until_ms| self.is_wanted(key, *until_ms)) {
                        let value = read_if_any(blob.clone()).await?;
                        self.push(Row { key, entry: resolved(*entry, value.as_ref()) }, until_ms);
                    }
                }
                if self.is_full_after_step() {
                    let mut position = vec![IN_TREE];
                    put_version(&mut position, same_version[0].0.version);
                    return Ok([&position, key].concat());
                }
            }
            merge.advance().await?;
        }
        Ok(vec![IN_HISTORY])
    }

    /// Returns the position of the next page, if there is one.
    async fn read_history(&mut self, after: &[u8]) -> Result<Option<Vec<u8>>, FileError> {
        let filter = TableFilter::up_to(Direction::Forward, None);
        let parts = Part::all(self.store, 0);
        let sources = parts.iter().map(|part| part.source(&filter, READ_AHEAD_ROWS, CacheUse::Bypass)).collect();
        let mut merge = Merge::seek(sources, &[after, &[0]].concat()).await?;
        let mut key = Vec::new();
        while let Some((stored_key, stored)) = merge.head() {
            let found = HistoryKey::of(stored_key);
            found.copy_row_key(&mut key);
            if self.is_wanted(&key, found.until_ms) {
                self.push(Row { key: &key, entry: stored.entry }, found.until_ms);
            }
            if self.is_full_after_step() {
                return Ok(Some([&[IN_HISTORY], stored_key].concat()));
            }
            merge.advance().await?;
        }
        Ok(None)
    }
}
