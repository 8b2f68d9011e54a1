//! The rows that wait for their sync, which the memtable does not show yet.
//!
//! A fast round (docs/internals/fast-rounds.md) needs them for two reasons. An acceptor must not overlook one when it
//! checks that a key is unchanged. And a client may have its answer before this replica has stored the row, so reads of
//! that key are *held* until then.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::base::bugs::{self, Bug};
use crate::base::hash::{KeyHash, Map};
use crate::base::record::Row;
use crate::base::version::Version;
use crate::store::{Lookup, Store};

/// The most rows that are listed. A search of the list must stay cheap beside the request that needs it.
const LISTED_ROWS_MAX: usize = 4096;
/// Reads are no longer held once the log has finished nothing for this long.
const STALLED_AFTER: Duration = Duration::from_millis(300);

/// The records in a shard's log queue. A *position* counts the records since the shard was opened.
#[derive(Default)]
pub(in crate::store) struct QueuedRows {
    /// The position of the last record that was queued.
    appended: u64,
    /// The position of the last record that is durable or has failed.
    finished: u64,
    listed: VecDeque<ListedRow>,
    /// It is zero until the list is first searched, so a shard with only plain writes does not pay for it.
    listed_max: usize,
    /// The position of the last record whose rows are not listed.
    unlisted: u64,
    /// The position for which reads wait, by the fingerprint of their key.
    held: Map<u64, u64>,
    /// The position for which scans wait.
    held_for_scans: u64,
    readers: Vec<Waker>,
    is_stalled: bool,
}

struct ListedRow {
    position: u64,
    fingerprint: u64,
    version: Version,
}

impl QueuedRows {
    #[inline]
    pub(in crate::store) fn on_appended(&mut self, rows: &[Row<'_>]) {
        self.appended += 1;
        if self.listed.len() + rows.len() > self.listed_max {
            self.unlisted = self.appended;
        } else {
            self.list(rows);
        }
    }

    fn list(&mut self, rows: &[Row<'_>]) {
        for row in rows.iter().filter(|row| !row.entry.is_promise()) {
            let fingerprint = KeyHash::of(row.key).fingerprint();
            self.listed.push_back(ListedRow { position: self.appended, fingerprint, version: row.entry.version });
        }
    }

    /// Notes that the oldest records are visible now, or have failed.
    pub(in crate::store) fn on_finished(&mut self, records: usize) {
        self.finished += records as u64;
        self.is_stalled = false;
        let finished = self.finished;
        while self.listed.pop_front_if(|row| row.position <= finished).is_some() {}
        if !self.held.is_empty() {
            self.held.retain(|_, position| *position > finished);
        }
        self.readers.drain(..).for_each(Waker::wake);
    }

    /// Returns a version that no queued row of the key exceeds, or `None` if some rows are not listed.
    fn newest(&mut self, hash: KeyHash) -> Option<Version> {
        self.listed_max = LISTED_ROWS_MAX;
        let rows = self.listed.iter().filter(|row| row.fingerprint == hash.fingerprint());
        (self.unlisted <= self.finished).then(|| rows.map(|row| row.version).max().unwrap_or_default())
    }
}

impl Store {
    /// Returns the version of the key's visible row, which is zero if it has none. `None` means that the disk would
    /// have to be read.
    pub(crate) fn version_in_memory(&self, key: &[u8]) -> Option<Version> {
        match self.get_without_blob(key, |row| row.map(|row| row.version)) {
            Ok(Lookup::Answer(version)) => Some(version.unwrap_or_default()),
            Ok(Lookup::Disk(_)) | Err(_) => None,
        }
    }

    /// Like [`Store::version_in_memory`], but the rows that wait for their sync count too.
    pub(super) fn version_with_queued_rows(&self, key: &[u8]) -> Option<Version> {
        if bugs::is_active(Bug::QueuedRowsOverlooked) {
            return self.version_in_memory(key);
        }
        let queued = self.queued_rows.borrow_mut().newest(KeyHash::of(key))?;
        Some(queued.max(self.version_in_memory(key)?))
    }

    /// Makes reads of `key` wait for the record that has just been queued.
    pub(crate) fn hold_reads(&self, key: &[u8]) {
        let queued = &mut *self.queued_rows.borrow_mut();
        queued.held.insert(KeyHash::of(key).fingerprint(), queued.appended);
    }

    /// Makes scans wait for the record that has just been queued.
    pub(crate) fn hold_scans(&self) {
        let queued = &mut *self.queued_rows.borrow_mut();
        queued.held_for_scans = queued.appended;
    }

    /// True if a read of this key must first await [`Store::catch_up`].
    #[inline]
    pub(crate) fn holds_reads_of(&self, hash: KeyHash) -> bool {
        let queued = self.queued_rows.borrow();
        !queued.held.is_empty() && !queued.is_stalled && queued.held.contains_key(&hash.fingerprint())
    }

    /// Waits for the record that holds the reads of this key, if there is one.
    pub(crate) async fn catch_up(&self, hash: KeyHash) {
        let position = self.queued_rows.borrow().held.get(&hash.fingerprint()).copied();
        self.wait_for_record(position.unwrap_or(0)).await;
    }

    /// Waits for the record that holds scans, if there is one.
    pub(crate) async fn catch_up_for_scan(&self) {
        let position = self.queued_rows.borrow().held_for_scans;
        self.wait_for_record(position).await;
    }

    /// Waits until the record at this position is finished, or the log has stalled.
    async fn wait_for_record(&self, position: u64) {
        while self.queued_rows.borrow().finished < position && !self.queued_rows.borrow().is_stalled {
            Box::pin(self.wait_for_progress()).await;
        }
    }

    async fn wait_for_progress(&self) {
        let finished = self.queued_rows.borrow().finished;
        let mut timeout = pin!(self.rt.sleep(STALLED_AFTER));
        poll_fn(|cx| {
            let mut queued = self.queued_rows.borrow_mut();
            if queued.finished > finished {
                return Poll::Ready(());
            }
            queued.readers.push(cx.waker().clone());
            timeout.as_mut().poll(cx).map(|()| queued.is_stalled = true)
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, State};

    fn row(key: &[u8], wall_ms: u64) -> Row<'_> {
        Row { key, entry: Entry { version: Version::at_ms(wall_ms), state: State::Deleted } }
    }

    #[test]
    fn a_queued_row_is_either_found_or_makes_the_search_fail() {
        let mut queued = QueuedRows::default();
        let key = KeyHash::of(b"k");
        queued.on_appended(&[row(b"k", 1)]);
        assert_eq!(queued.newest(key), None);
        queued.on_appended(&[row(b"k", 3), row(b"other", 9)]);
        queued.on_appended(&[Row { key: b"k", entry: Entry::promise(Version::at_ms(5)) }]);
        queued.on_finished(1);
        assert_eq!(queued.newest(key), Some(Version::at_ms(3)));
        queued.on_appended(&vec![row(b"other", 9); LISTED_ROWS_MAX]);
        queued.on_finished(2);
        assert_eq!(queued.newest(key), None);
        queued.on_finished(1);
        assert_eq!(queued.newest(key), Some(Version::ZERO));
    }
}
