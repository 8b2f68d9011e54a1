//! Background scans that fill the expiry index for the subscribed ranges.
//!
//! Tables in which no row has metadata are not read, so a range without expiring values costs only a pass over the
//! memtables.

use std::rc::Rc;

use super::ChangeFeed;
use super::expiries::{ExpiryIndex, FoundPage, PageRequest};
use crate::base::limits::SCAN_PAGE_BYTES;
use crate::store::Store;
use crate::store::compaction::pace::Pace;
use crate::store::error::FileError;
use crate::store::format::edit::LEVELS;
use crate::store::memtable::MemtableCursor;
use crate::store::merge::{Merge, Source};
use crate::store::table::{Table, successor_key};

/// The most keys that one page examines.
const PAGE_KEYS: usize = 1024;
/// The maximum number of pages per call, after which other shards are served.
const PAGES_PER_CALL: usize = 32;
/// The number of entries that a cursor reads ahead.
const READ_AHEAD: usize = 128;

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
    let (sources, to) = sources_with_row_meta(store, from, &last);
    let mut merge = Merge::seek(sources, from).await?;
    let mut page = FoundPage::default();
    let mut examined = 0;
    let mut bytes = 0;
    while let Some((key, stored)) = merge.head().filter(|(key, _)| **key <= *to) {
        let expires_at_ms = stored.entry.metadata().0.ends_ms;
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

/// Returns cursors over the memtables and over the tables with row metadata between two keys, and the last key that
/// the cursors cover. Each level below level 0 contributes only its first such table.
fn sources_with_row_meta(store: &Store, from: &[u8], last: &[u8]) -> (Vec<Source>, Box<[u8]>) {
    let state = store.state.borrow();
    let is_needed = |table: &&Rc<Table>| {
        let meta = table.meta();
        meta.thins_ms.is_some() && *meta.largest >= *from && *meta.smallest <= *last
    };
    let first_of = |level| state.levels.level(level).iter().find(is_needed);
    let sorted: Vec<_> = (1..LEVELS).filter_map(first_of).collect();
    let largest_keys = sorted.iter().map(|table| &table.meta().largest[..]);
    let to = largest_keys.fold(last, Ord::min).into();
    let tables = state.levels.level(0).iter().filter(is_needed).chain(sorted);
    let tables = tables.map(|table| Source::Table(table.cursor(None).with_expected_rows(READ_AHEAD)));
    let memtables = state.memtables();
    let memtables = memtables.map(|memtable| Source::Memtable(MemtableCursor::new(memtable, READ_AHEAD)));
    (memtables.chain(tables).collect(), to)
}
