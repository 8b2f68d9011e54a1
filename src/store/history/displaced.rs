//! Pure. Decides which displaced rows are kept, and sorts them in memory under the keys of history tables.
//!
//! A row is *dominated* by one of its key that has a higher version and begins no later. No read ever chooses it, and
//! no run holds both. Within a run, the versions of a key therefore descend with its begins, so one seek finds the row
//! for any time. The begin of a row is here its [`Entry::chosen_from`].

use std::ops::Bound;

use crate::base::condition::record::Record;
use crate::base::history::windows::Windows;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::record::{Entry, OwnedEntry, Row, is_receipt_key, is_reserved_key};
use crate::base::version::Version;
use crate::store::format::history::{
    HistoryKey, has_subject, put_record_subject, put_subject, put_times, without_until,
};
use crate::store::memtable::Memtable;

/// How long a row is kept beyond an event that other clocks may have timed.
pub(super) const CLOCK_MARGIN_MS: u64 = 2 * CLOCK_SPREAD_MS;

/// The row that takes the place of others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    version: Version,
    begin: Version,
}

impl Successor {
    pub(crate) fn of(entry: Entry<'_>) -> Successor {
        Successor { version: entry.version, begin: entry.chosen_from() }
    }

    /// Returns the last millisecond for which a read may need a row that this one displaces, if there is any.
    pub(super) fn until_ms(self, displaced: Row<'_>) -> Option<u64> {
        if is_reserved_key(displaced.key) {
            // A record is replaced only after all its intents are. If a slow clock has dated that, the versions of the
            // writes still show when the intents existed.
            let locks = Record::of_row(displaced.entry).into_iter().flat_map(|record| record.locks);
            let written = locks.filter_map(|lock| lock.new_row).map(|row| row.visible_version());
            let latest = written.filter(|version| !version.is_marked_ahead()).fold(self.version, Version::max);
            return Some(latest.wall_ms() + CLOCK_MARGIN_MS);
        }
        (self.begin > displaced.entry.chosen_from()).then_some(self.begin.wall_ms())
    }
}

/// Turns displaced rows into those of history tables.
#[derive(Default)]
pub(crate) struct Keeper {
    key: Vec<u8>,
}

impl Keeper {
    /// Returns the key under which a client's row is kept.
    pub(super) fn key_of(&mut self, row: Row<'_>, until_ms: u64) -> &[u8] {
        debug_assert!(has_subject(row.key), "only such a key can be restored from its subject");
        self.key.clear();
        put_subject(&mut self.key, row.key);
        put_times(&mut self.key, row.entry.chosen_from(), until_ms);
        &self.key
    }

    /// Adds a row that has lost to `successor` in a memtable. `was_current` is false if it has lost on arrival.
    pub(crate) fn on_displaced(
        &mut self,
        kept: &mut Memtable,
        windows: &Windows,
        (row, was_current): (Row<'_>, bool),
        successor: Entry<'_>,
    ) {
        let Some(until_ms) = Successor::of(successor).until_ms(row) else {
            return;
        };
        // Such a row has the highest version so far, and only a tombstone can begin later than its version.
        if was_current && !row.entry.version.has_meta() && kept.tombstones() == 0 && has_subject(row.key) {
            // The arena recognises the value by its address, and does not copy it again.
            kept.insert(self.key_of(row, until_ms), row.entry, false, 0);
        } else {
            self.keep(kept, windows, row, until_ms);
        }
    }

    /// Adds a row of any kind.
    pub(super) fn keep(&mut self, kept: &mut Memtable, windows: &Windows, row: Row<'_>, until_ms: u64) {
        if has_subject(row.key) {
            insert_undominated(kept, self.key_of(row, until_ms), row.entry);
        } else if is_reserved_key(row.key)
            && let Some((attempt, record)) = reduced_record(row.entry, windows)
        {
            self.key.clear();
            put_record_subject(&mut self.key, row.key, attempt);
            put_times(&mut self.key, Version::ZERO, until_ms);
            insert_undominated(kept, &self.key, record.as_entry());
        }
    }
}

/// Returns the attempt of a record, and its row without the keys that have no history and their values.
pub(super) fn reduced_record(entry: Entry<'_>, windows: &Windows) -> Option<(u32, OwnedEntry)> {
    let mut record = Record::of_row(entry)?;
    record.retain_keys(|key| windows.has_history(key) && !is_receipt_key(key));
    Some((record.id.attempt, entry.metadata().0.wrap(entry.version, record.to_row().as_entry().metadata().1)))
}

/// Inserts a row unless it is dominated, and removes those that it dominates.
fn insert_undominated(kept: &mut Memtable, stored_key: &[u8], entry: Entry<'_>) {
    let key = HistoryKey::of(stored_key);
    let boundary = without_until(stored_key);
    // Of the rows that begin no later, the next one has the highest version. If any dominates, it does.
    let next = kept.range(Bound::Included(boundary)).next().map(|(next, stored)| (next, stored.entry.version));
    if let Some((next, version)) = next.filter(|(next, _)| HistoryKey::of(next).subject == key.subject) {
        let has_same_begin = next.starts_with(boundary);
        // Of two copies of a row, the one that is needed longer sorts first, and stays.
        if version > entry.version || version == entry.version && has_same_begin && next <= stored_key {
            return;
        }
        if has_same_begin {
            let dominated = next.to_vec();
            kept.remove(&dominated);
        }
    }
    // The rows that begin later come before this one, and the nearest has the lowest version.
    let mut nearest = kept.last_before(boundary);
    while let Some((later, version)) = nearest
        && HistoryKey::of(later).subject == key.subject
        && version < entry.version
    {
        let dominated = later.to_vec();
        kept.remove(&dominated);
        // A search from the boundary would cross all the leaves that this loop has emptied.
        nearest = kept.last_before(&dominated);
    }
    kept.insert(stored_key, entry, false, 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::condition::record::{Lock, RecordState, record_key};
    use crate::base::record::State;
    use crate::base::row_meta::{Lineage, Metadata, TransactionId};

    /// Seed 14002733: the record was dropped at once, and a read of the past showed half of its transaction.
    #[test]
    fn a_record_that_a_slow_clock_has_replaced_is_kept_for_the_time_of_its_writes() {
        let lineage = Some(Lineage { first: Version::at_ms(900_000).with_meta(true), base: Version::ZERO });
        let new_row = Metadata { lineage, ..Metadata::default() }.wrap(Version::ZERO, State::text("v"));
        let id = TransactionId { started_ms: 1000, record: 7, attempt: 1 };
        let locks = vec![Lock { key: b"k", new_row: Some(new_row.as_entry()) }];
        let record = Record::new(id, RecordState::Committed, locks).to_row();
        let release = Successor::of(Entry { version: Version::at_ms(1100), state: State::Deleted });
        let until_ms = release.until_ms(Row { key: &record_key(id.record), entry: record.as_entry() });
        assert_eq!(until_ms, Some(900_000 + CLOCK_MARGIN_MS));
    }
}
