//! Pure. Decides whether a block or row that a request has missed may evict others from a full cache.
//!
//! It may if it was missed before, not long ago, as with the ghost queue of S3-FIFO. A long scan reads each block once,
//! and so evicts nothing that is in use.

use std::hash::Hash;

use super::recent_misses::RecentMisses;

/// The filter remembers about one miss for this many entries of the cache.
const ENTRIES_PER_MISS: u64 = 4;

#[derive(Default)]
pub(super) struct AdmissionFilter {
    misses: RecentMisses,
    /// An estimate of the cached bytes that nobody has asked for. Any miss is worth more than those.
    unrequested_bytes: u64,
}

impl AdmissionFilter {
    /// Records that a cache of this `capacity` has taken `bytes` that no request has read.
    pub(super) fn on_unrequested(&mut self, bytes: u64, capacity: u64) {
        // That many bytes of misses are admitted unchecked. With more than half of the cache, their sweeps could pass a
        // block twice, and so evict one that has been used.
        self.unrequested_bytes = (self.unrequested_bytes + bytes).min(capacity / 2);
    }

    /// Records a miss of `bytes` in a full cache with this many `entries`. Returns true if it may evict others.
    pub(super) fn admits(&mut self, id: impl Hash, bytes: u64, entries: u64) -> bool {
        if let Some(rest) = self.unrequested_bytes.checked_sub(bytes) {
            self.unrequested_bytes = rest;
            return true;
        }
        self.misses.record(id, entries / ENTRIES_PER_MISS)
    }
}
