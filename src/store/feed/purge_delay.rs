//! Delays the purge of newly expired values in a watched shard.
//!
//! The age of such a tombstone counts from the write, so a value with a long TTL could be purged as soon as it expires.
//! Every stream that was away at that moment would then get the whole state.

use std::ops::Range;
use std::time::Duration;

use super::ChangeFeed;
use crate::base::record::Entry;
use crate::base::time::Instant;
use crate::store::Store;
use crate::store::space::disk_space::DiskSpace;

/// How long the tombstone stays after the expiry, unless `GC_GRACE` is shorter.
const DELAY: Duration = Duration::from_secs(3600);

/// The ids of the tables that a compaction has written, and until when they have delayed tombstones.
pub(super) type DelayedTables = (Range<u64>, Instant);

/// The delay in one compaction. When it is dropped, it records the new tables if they have delayed tombstones.
pub(in crate::store) struct PurgeDelay<'a> {
    store: &'a Store,
    delay: Duration,
    /// Later expiries are kept.
    expired_ms: u64,
    first_table_id: u64,
    has_kept: bool,
}

impl PurgeDelay<'_> {
    pub(in crate::store) fn new(store: &Store) -> PurgeDelay<'_> {
        let delay = DELAY.min(store.options.gc_grace);
        let expired_ms = if is_in_force(store) { store.version_at_age(delay).wall_ms() } else { u64::MAX };
        PurgeDelay { store, delay, expired_ms, first_table_id: store.next_table_id.get(), has_kept: false }
    }

    /// Returns true if a tombstone must stay although it could be purged.
    pub(in crate::store) fn keeps(&mut self, tombstone: &Entry<'_>) -> bool {
        let is_recent = tombstone.metadata().0.expired_ms > Some(self.expired_ms);
        self.has_kept |= is_recent;
        is_recent
    }
}

impl Drop for PurgeDelay<'_> {
    fn drop(&mut self) {
        if self.has_kept {
            let ids = self.first_table_id..self.store.next_table_id.get();
            self.store.feed.delayed_tables.borrow_mut().push((ids, self.store.rt.now() + self.delay));
        }
    }
}

impl ChangeFeed {
    /// Returns the ids of the tables that would be compacted again and again for their delayed tombstones.
    pub(in crate::store) fn delayed_tables(&self, store: &Store) -> Vec<Range<u64>> {
        let mut tables = self.delayed_tables.borrow_mut();
        tables.retain(|(_, until)| store.rt.now() < *until && is_in_force(store));
        tables.iter().map(|(ids, _)| ids.clone()).collect()
    }
}

fn is_in_force(store: &Store) -> bool {
    !store.repair_state().arrivals().is_empty() && store.admission.space_state() == DiskSpace::Ample
}
