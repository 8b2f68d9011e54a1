//! Accounts for the memory that requests hold on one core, against the memory budget of the node.
//!
//! A core sums up what its requests hold, and updates the pool that all cores share only when the sum has changed
//! substantially. Small requests therefore pay only for the local addition.

use std::cell::Cell;

use crate::base::limits::{
    COMPRESSED_PAYLOAD_BYTES_MAX, SCAN_BYTES_PER_CORE_MAX, SCAN_PAGES_READING_MAX, SMALL_REQUEST_BYTES_MAX,
    SPARE_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::rt::memory_pool::MemoryPool;

/// A page that is being read holds a block or blob from about this many tables.
const ITEMS_PER_PAGE: usize = 4;
/// The spare buffers of one kind, on all cores together, take at most one part in this many of the budget.
const SPARES_SHARE: usize = 64;

/// The bytes that requests hold on one core, by kind of holder. The core's tasks share it.
pub(crate) struct MemoryUsage {
    /// Unfinished request bodies and unsent responses, except those that have their own reservation.
    pub connections: Cell<usize>,
    /// Running scans and watches.
    pub scans: Cell<usize>,
    /// The blocks that are being read for single keys.
    pub disk_reads: Cell<usize>,
    /// Unanswered requests to other members.
    pub peer_requests: Cell<usize>,
    /// Empty buffers that are kept for later requests.
    pub spares: Cell<usize>,
    /// The sum that was last reported to the shared pool.
    reported: Cell<usize>,
    pool: MemoryPool,
}

impl MemoryUsage {
    pub(crate) fn new(pool: &MemoryPool) -> MemoryUsage {
        MemoryUsage {
            connections: Cell::new(0),
            scans: Cell::new(0),
            disk_reads: Cell::new(0),
            peer_requests: Cell::new(0),
            spares: Cell::new(0),
            reported: Cell::new(0),
            pool: pool.clone(),
        }
    }

    /// All bytes that requests hold on this core, except those that have their own reservation.
    fn bytes(&self) -> usize {
        self.connections.get() + self.scans.get() + self.disk_reads.get() + self.peer_requests.get() + self.spares.get()
    }

    /// Updates the shared pool if the sum has changed enough. Called once per loop iteration.
    pub(crate) fn report(&self) {
        let bytes = self.bytes();
        let reported = self.reported.get();
        if bytes.abs_diff(reported) > SMALL_REQUEST_BYTES_MAX {
            self.reported.set(bytes);
            self.pool.count(bytes as i64 - reported as i64);
        }
    }

    /// True if requests have used up the memory budget. No large request is started then.
    pub(crate) fn is_full(&self) -> bool {
        self.held() > self.pool.size()
    }

    /// The largest request body for which memory can be reserved.
    pub(crate) fn body_bytes_max(&self) -> usize {
        (self.pool.size() / 8 * 3) as usize
    }

    /// The maximum number of bytes that the scans of a core may hold together.
    pub(crate) fn scan_bytes_max(&self) -> usize {
        SCAN_BYTES_PER_CORE_MAX.min(self.pool.size() as usize)
    }

    /// The maximum number of bytes that each of `cores` cores keeps in spare buffers of one kind.
    pub(super) fn spare_bytes_max(&self, cores: usize) -> usize {
        SPARE_BYTES_MAX.min(self.pool.size() as usize / SPARES_SHARE / cores)
    }

    /// The number of pages that a core reads from disk at once, if no block or blob is longer than `item_bytes` there.
    pub(crate) fn pages_reading_max(&self, item_bytes: usize) -> usize {
        let decoded_bytes = item_bytes.clamp(COMPRESSED_PAYLOAD_BYTES_MAX, VALUE_BYTES_MAX);
        let fit = self.pool.size() as usize / (ITEMS_PER_PAGE * decoded_bytes);
        fit.clamp(1, SCAN_PAGES_READING_MAX)
    }

    /// True if requests exceed the memory budget by more than a quarter. Then small requests and finished responses are
    /// restricted too.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.held() > self.pool.size() / 4 * 5
    }

    fn held(&self) -> u64 {
        let unreported = self.bytes() as i64 - self.reported.get() as i64;
        self.pool.held().saturating_add_signed(unreported)
    }
}
