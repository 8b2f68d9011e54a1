//! Finds how early history may begin after the clock has been set back.
//!
//! It must not begin before the expiry of a value that has been dropped, or a read would miss that value. Nothing
//! records those expiries while history is off, so they are looked up in the tombstones, once they are needed.

use super::History;
use crate::base::history::NEVER;
use crate::base::limits::READ_AHEAD_MS_MAX;
use crate::base::record::{Entry, Row};
use crate::base::slices::Slices;
use crate::base::time::show_time;
use crate::store::Store;
use crate::store::format::row_format::RowFormat;
use crate::store::scan::visit_rows;

/// The search of the tree for the tombstones of expired values, which a process does at most once.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ExpirySearch {
    #[default]
    NotNeeded,
    Due,
    Done,
}

impl History {
    /// Records that values may have been dropped which expired up to `expiry_ms`.
    pub(super) fn on_expired(&self, expiry_ms: u64) {
        self.last_expiry_ms.update(|ms| ms.max(expiry_ms));
    }

    /// Records the expiry of the value that `entry` has replaced, if it is such a tombstone.
    pub(in crate::store) fn note_expiry(&self, entry: Entry<'_>) {
        if entry.metadata().0.expired_ms.is_some() {
            self.on_expired(entry.begin().wall_ms());
        }
    }

    /// Returns a time after which no dropped value has expired. If history begins far ahead of `start_ms`, this makes
    /// the search due, and returns [`NEVER`] until that is done.
    pub(super) fn request_expiry_bound_ms(&self, store: &Store, start_ms: u64) -> u64 {
        let coverage = self.coverage();
        let since_ms = coverage.kept_since().max_finite().max(coverage.readable().max_finite());
        if since_ms > start_ms + READ_AHEAD_MS_MAX
            && store.row_format.get() > RowFormat::Plain
            && self.expiry_search.get() == ExpirySearch::NotNeeded
        {
            self.expiry_search.set(ExpirySearch::Due);
        }
        if self.expiry_search.get() == ExpirySearch::Due { NEVER } else { self.last_expiry_ms.get() }
    }

    /// Searches the tree if that is due. After a failure, history stays where it begins.
    pub(super) async fn search_expiries(&self, store: &Store) {
        if self.expiry_search.get() != ExpirySearch::Due {
            return;
        }
        let searched = visit_rows(store, &Slices::ALL, |row: Row<'_>| self.note_expiry(row.entry)).await;
        if let Err(error) = searched {
            self.warn(&format!("{} cannot be searched for expired values: {}", error.file, error.why));
            self.on_expired(self.coverage().kept_since().max_finite());
        }
        if !store.closing.get() {
            self.expiry_search.set(ExpirySearch::Done);
        }
    }

    /// Warns once if history begins in the future, and cannot begin earlier. `start_ms` is later than every row.
    pub(super) fn warn_if_ahead(&self, now_ms: u64, start_ms: u64) {
        let since_ms = self.coverage().kept_since().max_finite();
        let is_ahead = since_ms > now_ms + READ_AHEAD_MS_MAX && self.expiry_search.get() != ExpirySearch::Due;
        let has_warned = self.has_warned_ahead.replace(is_ahead);
        if !is_ahead || has_warned {
            return;
        }
        let since = show_time(since_ms);
        if since_ms <= start_ms {
            self.warn(&format!("a row was written by a clock that was ahead, so none is kept until {since}"));
        } else {
            self.warn(&format!("the clock was set back, so none is kept until {since}; set it to off and on again"));
        }
    }
}
