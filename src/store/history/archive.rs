//! Takes the rows that a flush or a compaction drops, and makes a run of them.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::io;
use std::ops::Bound;
use std::rc::Rc;

use super::displaced::{CLOCK_MARGIN_MS, Keeper, Successor};
use super::writer::RunWriter;
use crate::base::record::{Entry, Row};
use crate::store::Store;
use crate::store::format::history::has_subject;
use crate::store::memtable::{Memtable, MemtableCursor};
use crate::store::merge::Merge;
use crate::store::merge::blobs::{read_if_any, resolved};
use crate::store::table::blobs::Blob;

/// The number of rows that are copied from memory between two yields.
const STEP_ROWS: usize = 256;
/// The number of jobs in a row that are repeated because their run could not be written.
const FAILED_WRITES_MAX: u32 = 3;

/// What a job does with the newest row that its inputs have of a key.
#[derive(Clone, Copy)]
pub(in crate::store) enum Newest<'a> {
    Kept,
    /// It is dropped for this row: the tombstone of its expiry, or a newer row outside the inputs.
    Replaced(Successor),
    /// It is, or has just become, this tombstone, which is purged.
    Purged(Entry<'a>),
}

pub(in crate::store) struct Archive<'a> {
    store: &'a Store,
    writer: RunWriter<'a>,
    /// Its buffer is reused from key to key.
    keeper: Keeper,
    /// The size of the rows that the run should have.
    bytes: u64,
    failure: Option<io::Error>,
}

impl<'a> Archive<'a> {
    pub(in crate::store) fn new(store: &'a Store) -> Archive<'a> {
        Archive { store, writer: RunWriter::new(store), keeper: Keeper::default(), bytes: 0, failure: None }
    }

    /// Returns false if [`Archive::add_dropped`] would have nothing to do.
    #[inline]
    pub(in crate::store) fn wants(&self, merge: &Merge, newest: Newest<'_>) -> bool {
        self.store.history.is_active() && (merge.has_losers() || !matches!(newest, Newest::Kept))
    }

    /// Adds the rows of the merge's current key that the job drops.
    pub(in crate::store) async fn add_dropped(&mut self, merge: &Merge, newest: Newest<'_>) {
        let (key, stored) = merge.head().expect("the merge is at a key");
        // The merge yields the newest row first, which is the only one that may stay in the tree.
        let (successor, staying) = match newest {
            Newest::Kept => (Successor::of(stored.entry), 1),
            Newest::Replaced(successor) => (successor, 0),
            Newest::Purged(tombstone) => (Successor::of(tombstone), 0),
        };
        let mut dropped = Vec::new();
        for (entry, blob) in merge.entries().skip(staying) {
            // A row whose successor begins no later was never the state of the key.
            if let Some(until_ms) = successor.until_ms(Row { key, entry }) {
                dropped.push((entry, blob, until_ms));
            }
        }
        if let Newest::Purged(tombstone) = newest {
            // Another replica may have missed the tombstone, and keep the older value up to a later write.
            dropped.push((tombstone, None, self.store.rt.wall_ms().max(tombstone.begin().wall_ms()) + CLOCK_MARGIN_MS));
        }
        // The writer would skip the rows that have left their window, but only after their blobs had been read.
        let since_ms = self.store.history.coverage().kept_since().of_key(key);
        dropped.retain(|(.., until_ms)| *until_ms >= since_ms);
        let mut keeper = std::mem::take(&mut self.keeper);
        if has_subject(key) && dropped.iter().all(|(entry, blob, _)| !entry.version.has_meta() && blob.is_none()) {
            // Rows without metadata begin at their versions, so none dominates another. Of two copies of a row,
            // the one that is needed longer is kept.
            dropped.sort_unstable_by_key(|(entry, _, until_ms)| Reverse((entry.version, *until_ms)));
            dropped.dedup_by_key(|(entry, ..)| entry.version);
            for (entry, _, until_ms) in dropped {
                self.add(keeper.key_of(Row { key, entry }, until_ms), entry).await;
            }
        } else if !dropped.is_empty() {
            Box::pin(self.add_undominated(&mut keeper, key, dropped)).await;
        }
        self.keeper = keeper;
    }

    /// Adds rows of any kind, by sorting them in a memtable that leaves out the dominated ones.
    async fn add_undominated(&mut self, keeper: &mut Keeper, key: &[u8], dropped: Vec<(Entry<'_>, Option<Blob>, u64)>) {
        let history = &self.store.history;
        let mut kept = Memtable::without_index();
        for (entry, blob, until_ms) in dropped {
            let bytes = blob.as_ref().map_or(0, Blob::value_bytes) as u64;
            match read_if_any(blob).await {
                Ok(value) => {
                    let row = Row { key, entry: resolved(entry, value.as_ref()) };
                    keeper.keep(&mut kept, &history.windows(), row, until_ms);
                }
                Err(error) => history.shorten(until_ms, bytes, &format!("a value cannot be read: {error}")),
            }
        }
        for (stored_key, stored) in kept.range(Bound::Unbounded) {
            self.add(stored_key, stored.entry).await;
        }
    }

    /// Makes a run of rows that already have the keys of history tables.
    pub(in crate::store) async fn write_all(store: &Store, kept: &Rc<RefCell<Memtable>>) -> io::Result<()> {
        let mut archive = Archive::new(store);
        let mut cursor = MemtableCursor::new(kept, STEP_ROWS);
        cursor.seek(Bound::Unbounded);
        let mut rows = 0;
        while let Some((stored_key, stored)) = cursor.head() {
            archive.add(stored_key, stored.entry).await;
            cursor.advance();
            rows += 1;
            if rows % STEP_ROWS == 0 {
                store.rt.yield_now().await;
            }
        }
        archive.finish().await
    }

    async fn add(&mut self, stored_key: &[u8], entry: Entry<'_>) {
        if !self.writer.admit(stored_key) {
            return;
        }
        self.bytes += (stored_key.len() + entry.value().map_or(0, <[u8]>::len)) as u64;
        if self.failure.is_none()
            && let Err(error) = self.writer.add(stored_key, entry).await
        {
            Box::pin(self.fail(error)).await;
        }
    }

    async fn fail(&mut self, error: io::Error) {
        self.failure = Some(error);
        self.writer.discard();
        self.store.history.unlink_unused(self.store).await;
    }

    /// Ends the run, and begins another. The added rows may leave the tree only after this has succeeded. If the disk
    /// is full or keeps failing, it succeeds by shortening history.
    pub(in crate::store) async fn finish(&mut self) -> io::Result<()> {
        if let Err(error) = self.writer.install().await {
            self.fail(error).await;
        }
        let history = &self.store.history;
        let until_ms = self.writer.times.until_ms;
        match self.failure.take() {
            None if until_ms == 0 => {}
            None => history.failed_writes.set(0),
            Some(error) if error.kind() == io::ErrorKind::StorageFull => history.give_way(until_ms, self.bytes),
            Some(error) if history.failed_writes.get() < FAILED_WRITES_MAX => {
                history.failed_writes.update(|count| count + 1);
                return Err(error);
            }
            Some(error) => history.shorten(until_ms, self.bytes, &format!("it cannot be written: {error}")),
        }
        *self = Archive::new(self.store);
        Ok(())
    }
}
