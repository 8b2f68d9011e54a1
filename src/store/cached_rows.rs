//! The rules by which a shard caches rows (docs/decisions/0064-row-cache.md).
//!
//! A cached row is what a search of the tables would answer. It is used and added only within one synchronous search,
//! and only if no memtable has its key. These events change the answer of the tables:
//!
//! | Event | What keeps the cache right |
//! |---|---|
//! | A flush adds a row | It invalidates the key while its memtable still has it, whatever the row's version. |
//! | A compaction drops an expired value | An expired row is a miss, even if the clock has gone back since. |
//! | A cleanup removes slices | The shard drops its rows at the start, and adds none until the end. |
//! | An ingestion adds tables | The shard drops its rows in the step that installs them. |
//! | A scrub loses blocks | The shard drops its rows, and adds none while it has a gap. |
//! | The shard is replaced | Rows belong to one opening of a shard, not to its number. |
//!
//! All other jobs keep the newest row of each key. Purging changes the answer only for keys whose newest row is a
//! tombstone, and neither tombstones nor absent keys are cached.

use std::cell::Cell;
use std::rc::Rc;

use super::Store;
use super::format::blob::{BlobRef, fingerprint};
use super::table::cache::{Cache, CopiedRow, DiskRead, Owner};
use crate::base::bugs::{self, Bug};
use crate::base::hash::KeyHash;
use crate::base::record::is_receipt_key;
use crate::base::record::{Entry, Row};

/// One shard's access to the rows in the cache of its core.
pub(super) struct CachedRows {
    cache: Rc<Cache>,
    owner: Cell<Owner>,
    /// The latest time by which a compaction has dropped expired values.
    expired_ms: Cell<u64>,
}

impl CachedRows {
    pub(super) fn new(cache: &Rc<Cache>) -> CachedRows {
        let owner = if bugs::is_active(Bug::ReplacedShardKeepsRows) { Owner::FIRST } else { cache.add_row_owner() };
        CachedRows { cache: Rc::clone(cache), owner: Cell::new(owner), expired_ms: Cell::new(0) }
    }

    /// Invalidates the row of a key that is being flushed. Returns true if it was in use.
    pub(super) fn invalidate(&self, key: &[u8]) -> bool {
        self.cache.invalidate_row(key)
    }

    /// Records that a compaction drops a value because it has expired by `expired_ms`.
    pub(super) fn on_expired(&self, expired_ms: u64) {
        if !bugs::is_active(Bug::CachedRowOutlivesExpiry) {
            self.expired_ms.update(|latest| latest.max(expired_ms));
        }
    }

    /// Drops all rows of the shard, in a time that does not depend on their number.
    pub(super) fn clear(&self) {
        self.cache.remove_row_owner(self.owner.replace(self.cache.add_row_owner()));
    }
}

impl Drop for CachedRows {
    fn drop(&mut self) {
        self.cache.remove_row_owner(self.owner.get());
    }
}

impl Store {
    /// Returns the cached row of a key that no memtable has.
    #[inline]
    pub(super) fn cached_row(&self, key: &[u8], hash: KeyHash) -> Option<CopiedRow<'_>> {
        let rows = &self.cached_rows;
        let row = rows.cache.get_row(rows.owner.get(), key, hash, |entry| !self.has_expired(entry))?;
        if cfg!(debug_assertions) {
            self.assert_tables_agree(key, hash, row.entry());
        }
        Some(row)
    }

    /// Tells the cache what the tables have answered for a key that no memtable has. `entry` is `None` if they have no
    /// row, or if its value is in a blob file.
    pub(super) fn on_table_lookup(&self, key: &[u8], hash: KeyHash, entry: Option<Entry<'_>>, read: Option<DiskRead>) {
        let mut row = entry.map(|entry| Row { key, entry }).filter(|row| self.may_cache(*row));
        if let Some(row) = row.as_mut().filter(|_| bugs::is_active(Bug::CachedRowLosesVersion)) {
            row.entry.version.hlc ^= 1;
        }
        self.cached_rows.cache.on_lookup(self.cached_rows.owner.get(), hash, row, read);
    }

    fn may_cache(&self, row: Row<'_>) -> bool {
        let is_cleaning_up = self.cleanup.is_running() && !bugs::is_active(Bug::RowCachedDuringCleanup);
        let is_stable = !is_cleaning_up && !self.has_gaps() && !self.closing.get();
        // A compaction drops a receipt without a successor that would invalidate it.
        let is_of_client = !row.is_transactional() && !is_receipt_key(row.key);
        is_stable && !row.entry.is_deletion() && is_of_client && !self.has_expired(row.entry)
    }

    #[inline]
    fn has_expired(&self, entry: Entry<'_>) -> bool {
        entry.version.has_meta() && !entry.is_live(self.rt.wall_ms().max(self.cached_rows.expired_ms.get()))
    }

    /// Panics unless `cached` is the newest row of `key` in the shard's files. Only a simulated disk can be read at
    /// once and without an effect, so elsewhere this compares nothing.
    fn assert_tables_agree(&self, key: &[u8], hash: KeyHash, cached: Entry<'_>) {
        let state = self.state.borrow();
        let in_memtable = state.memtables().any(|memtable| memtable.borrow().get(key).is_some());
        assert!(!in_memtable, "a stale row is cached: a memtable has {key:?}");
        let mut is_stored = false;
        for table in state.levels.candidates(key, hash) {
            let Some(block) = table.inspect_block(key) else {
                return;
            };
            let Ok(Some((stored, is_reference))) = block.lookup(key) else {
                continue;
            };
            let stored = stored.entry;
            let is_newer = if is_reference { stored.version > cached.version } else { stored.order(&cached).is_gt() };
            assert!(!is_newer, "a stale row is cached: {key:?} has {stored:?}, not {cached:?}");
            is_stored |= if is_reference {
                let value = Some(BlobRef::of(&stored).fingerprint());
                stored.version == cached.version && value == cached.value().map(fingerprint)
            } else {
                stored == cached
            };
        }
        assert!(is_stored, "a stale row is cached: no table has {cached:?} for {key:?}");
    }
}
