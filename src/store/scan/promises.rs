//! Marks the keys of a page that have an open Paxos promise.
//!
//! A round may be about to replace such a key's row, even if a majority has that row. A majority scan must then read
//! the key as a GET does, so the page has a tombstone in place of its row. Only the coordinator of that scan sees it.

use std::ops::Bound;

use super::PageRequest;
use crate::base::record::{Entry, Row, State};
use crate::base::rows::Rows;
use crate::base::scan::{Direction, Page};
use crate::base::version::Version;
use crate::store::Store;

const MARK: Entry<'static> = Entry { version: Version::ZERO, state: State::Deleted };

impl Store {
    /// Marks the keys that the page has examined, and whose promise is open or among those `fulfilled` while the page
    /// was read. The page may have the row from before that fulfilment.
    #[cold]
    pub(super) fn mark_promises(&self, page: &mut Page, request: &PageRequest<'_>, fulfilled: &[Box<[u8]>]) {
        let range = request.range;
        let (lowest, highest) = match range.direction {
            Direction::Forward => {
                let last = page.resume.as_deref().or(range.to.as_deref());
                (&*request.start, last.map_or(Bound::Unbounded, Bound::Included))
            }
            Direction::Reverse => {
                let last = page.resume.as_deref().or(range.from.as_deref());
                (last.unwrap_or_default(), Bound::Excluded(&*request.start))
            }
        };
        let is_not_beyond = |key: &&[u8]| match highest {
            Bound::Included(highest) => *key <= highest,
            Bound::Excluded(highest) => *key < highest,
            Bound::Unbounded => true,
        };
        let promises = self.acceptor.promises();
        let open = promises.open_keys_from(lowest).take_while(is_not_beyond);
        let fulfilled = fulfilled.iter().map(|key| &**key).filter(|key| *key >= lowest).filter(is_not_beyond);
        let marked = open.chain(fulfilled).filter(|key| range.in_slices(self.partitioner(), key));
        let mut rows: Vec<Row<'_>> = marked.map(|key| Row { key, entry: MARK }).collect();
        if rows.is_empty() {
            return;
        }
        // The sort is stable, so a key's mark comes before its row, and replaces it.
        rows.extend(page.rows.iter());
        rows.sort_by(|one, other| range.direction.order(one.key, other.key));
        rows.dedup_by_key(|row| row.key);
        let mut kept = Rows::default();
        for row in rows {
            if let Some(last) = kept.last()
                && (kept.len() >= request.rows_max || kept.byte_len() >= request.bytes_max)
            {
                page.resume = Some(last.key.into());
                break;
            }
            kept.push(row);
        }
        page.rows = kept;
    }
}
