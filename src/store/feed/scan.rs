//! The scans of a feed, which fill the expiry index for the subscribed ranges, and find the keys of a catch-up.
//!
//! An old table in which no row has metadata is not read, so a range at rest without expiring values costs only a pass
//! over the memtables.

use std::rc::Rc;

use super::ChangeFeed;
use super::expiries::{ExpiryIndex, FoundPage, PageRequest};
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::FeedRequest;
use crate::base::limits::{SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::Entry;
use crate::base::scan::Direction;
use crate::store::Store;
use crate::store::compaction::pace::Pace;
use crate::store::error::FileError;
use crate::store::memtable::MemtableCursor;
use crate::store::merge::{Merge, Source, TableFilter};
use crate::store::table::cursor::CacheUse;
use crate::store::table::{Table, successor_key};

/// The most keys that one page examines.
const PAGE_KEYS: usize = 1024;
/// The maximum number of pages per call, after which other shards are served. Most pages of many new ranges are tiny.
const PAGES_PER_CALL: usize = 512;
/// The number of entries that a cursor reads ahead.
const READ_AHEAD: usize = 128;
/// The most bytes of unchanged rows that one page of a catch-up examines.
const PAGE_UNCHANGED_BYTES: usize = 1 << 20;

/// Selects the rows of a catch-up.
#[derive(Clone, Copy)]
pub(super) struct ChangeFilter {
    /// Rows with a version from this time on are selected.
    pub since_ms: u64,
    /// So are those that have expired after this time, and by `clock_ms`.
    pub expired_ms: u64,
    pub clock_ms: u64,
}

/// The keys of one page of a catch-up.
pub(super) struct ChangedKeys {
    pub keys: Vec<Box<[u8]>>,
    /// The key after which the scan continues; `None` at the end of the range.
    pub resume: Option<Box<[u8]>>,
}

impl ChangeFilter {
    fn selects(&self, entry: &Entry<'_>) -> bool {
        let metadata = entry.metadata().0;
        let of_value = metadata.expiry_ms.filter(|expiry_ms| *expiry_ms <= self.clock_ms);
        let of_tombstone = metadata.expired_ms.filter(|_| !bugs::is_active(Bug::CompactedExpirySkipped));
        entry.version.wall_ms() >= self.since_ms || of_value.or(of_tombstone).is_some_and(|time| time > self.expired_ms)
    }
}

impl ChangeFeed {
    /// Reads some pages of the scans that the expiry index has started.
    pub(crate) async fn scan_for_expiries(&self, store: &Store) {
        let pace = Pace::new(&store.rt, store.shared.tunables.job_quantum);
        let pages = async {
            for _ in 0..PAGES_PER_CALL {
                let request = self.with_expiries(ExpiryIndex::next_page).flatten();
                let Some(request) = request.filter(|_| !store.rt.stop().is_raised()) else {
                    return;
                };
                let page = read_expiries(store, &request).await;
                let page = page.map_err(|error| store.on_read_error(error)).ok();
                self.with_expiries(|expiries| expiries.add_page(&request, page));
                pace.yield_if_due(|| false).await;
            }
        };
        pace.drive(pages).await;
    }

    fn with_expiries<T>(&self, act: impl FnOnce(&mut ExpiryIndex) -> T) -> Option<T> {
        let mut feed = self.current();
        feed.as_mut().map(|feed| act(&mut feed.expiries))
    }
}

async fn read_expiries(store: &Store, request: &PageRequest) -> Result<FoundPage, FileError> {
    let above = request.after.as_deref().map(successor_key);
    let from = above.as_deref().unwrap_or(&request.keys.prefix);
    let last = request.keys.last();
    let (sources, to) = sources(store, from, &last, u64::MAX);
    let mut merge = Merge::seek(sources, from).await?;
    let mut page = FoundPage::default();
    let mut examined = 0;
    let mut bytes = 0;
    while let Some((key, stored)) = merge.head().filter(|(key, _)| **key <= *to) {
        let expires_at_ms = stored.entry.metadata().0.expiry_ms;
        if let Some(expires_at_ms) = expires_at_ms.filter(|time| *time >= request.from_ms) {
            bytes += key.len();
            page.rows.push(((expires_at_ms, key.into()), stored.entry.version));
        }
        examined += 1;
        if examined >= PAGE_KEYS || bytes >= SCAN_PAGE_BYTES {
            page.resume = Some(key.into());
            return Ok(page);
        }
        merge.advance().await?;
    }
    page.resume = (to < last).then_some(to);
    Ok(page)
}

/// Returns the next keys of `request` after the key `after` whose current rows may pass `filter`.
pub(super) async fn read_changed_keys(
    store: &Store,
    request: &FeedRequest,
    filter: ChangeFilter,
    after: &[u8],
) -> Result<ChangedKeys, FileError> {
    let from = successor_key(after).max(request.keys.prefix.to_vec());
    let last = request.keys.last();
    let (sources, to) = sources(store, &from, &last, filter.since_ms);
    let mut merge = Merge::seek(sources, &from).await?;
    let mut keys = Vec::new();
    let mut examined = 0;
    let mut changed_bytes = 0;
    let mut unchanged_bytes = 0;
    while let Some((key, stored)) = merge.head().filter(|(key, _)| **key <= *to) {
        let bytes = key.len() + stored.entry.value().map_or(0, <[u8]>::len);
        if filter.selects(&stored.entry) && request.selects(store.partitioner(), key) {
            changed_bytes += bytes + merge.blob().map_or(0, |blob| blob.value_bytes());
            keys.push(key.into());
        } else {
            unchanged_bytes += bytes;
        }
        examined += 1;
        let is_full = keys.len() >= SCAN_PAGE_ROWS || changed_bytes >= SCAN_PAGE_BYTES;
        if is_full || examined >= store.shared.tunables.page_entries_max || unchanged_bytes >= PAGE_UNCHANGED_BYTES {
            return Ok(ChangedKeys { keys, resume: Some(key.into()) });
        }
        if !merge.step()? {
            merge.advance().await?;
        }
    }
    Ok(ChangedKeys { keys, resume: (to < last).then_some(to) })
}

/// Returns cursors over the memtables, and over the tables between two keys that have row metadata or a version from
/// `since_ms` on. Each level below level 0 contributes only its first such table, so the last key that the cursors
/// cover is returned too.
fn sources(store: &Store, from: &[u8], last: &[u8], since_ms: u64) -> (Vec<Source>, Box<[u8]>) {
    let state = store.state.borrow();
    let filter = Rc::new(TableFilter::between(Direction::Forward, from, Some(last.into())));
    let is_needed = |table: &&Rc<Table>| {
        let meta = table.meta();
        let has_row_meta = meta.thins_ms.is_some();
        let has_rows = has_row_meta || meta.max_version.wall_ms() >= since_ms;
        has_rows && *meta.largest >= *from && filter.accepts(table)
    };
    let first_of = |level| state.levels.level(level).iter().find(is_needed);
    let sorted: Vec<_> = (1..state.levels.depth()).filter_map(first_of).collect();
    let largest_keys = sorted.iter().map(|table| &table.meta().largest[..]);
    let to = largest_keys.fold(last, Ord::min).into();
    let tables = state.levels.level(0).iter().filter(is_needed).chain(sorted);
    let cursors = tables.map(|table| table.cursor(CacheUse::Bypass).within(&filter).with_expected_rows(READ_AHEAD));
    let memtables = state.memtables();
    let memtables = memtables.map(|memtable| Source::Memtable(MemtableCursor::new(memtable, READ_AHEAD)));
    (memtables.chain(cursors.map(Source::Table)).collect(), to)
}
