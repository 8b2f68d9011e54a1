//! Pure. The default memory limit of a node, the ceilings within it, and the queue in which large requests wait when
//! the ceiling for requests is reached.
//!
//! | Ceiling | For |
//! |---|---|
//! | 2/5 | memtables |
//! | 3/10 | requests: bodies, responses, scans, reads, queues to peers |
//! | 3/10 | table indexes and filters |
//!
//! A ceiling only decides what is admitted, and reserves nothing. The cache gets the limit less what is in use
//! (`store::table::cache::sizing`).
//!
//! Before a large request is read, it reserves all the memory that it will need. Reservations are granted in order of
//! arrival. The memory of small requests is only counted, and a quarter of the ceiling is left for them.

use std::collections::VecDeque;

use super::limits::{CACHE_BYTES_PER_CORE, MEMORY_BYTES_MIN};

/// The ceiling of a shard's memtables, as a multiple of their size. A shard has one active memtable and up to three
/// that wait for their flush. The fifth allows for their indexes.
const MEMTABLES: u64 = 5;
/// Sizes are rounded down to a multiple of this, so that they are easy to read.
const ROUND_BYTES: u64 = 64 << 10;
/// The limit below which [`Budget::is_small`] is true.
const SMALL_BYTES: u64 = 1 << 30;
/// The minimum memory that each core needs.
const CORE_BYTES_MIN: u64 = 8 << 20;
/// The minimum memory that each shard needs.
const SHARD_BYTES_MIN: u64 = 4 << 20;
/// The memory that a container keeps free, unless that is more than a quarter of it.
const CONTAINER_RESERVE_BYTES_MIN: u64 = 64 << 20;
/// The memory of the program's code and of its threads outside the cores.
const PROGRAM_BYTES: u64 = 16 << 20;
/// The memory of a core's stacks, and of the buffers of its logs, flushes and compactions.
const CORE_BUFFER_BYTES: u64 = 4 << 20;
/// The memory of an idle shard.
const SHARD_BUFFER_BYTES: u64 = 512 << 10;
/// The limit divided by this number is left for memory that has been freed, and that the allocator still holds.
const ALLOCATOR_DIVISOR: u64 = 32;

/// Returns the default memory limit on a machine with this much memory, which other programs may need too.
pub(crate) fn machine_limit(bytes: u64) -> u64 {
    bytes / 4 * 3
}

/// Returns the part of a container's memory that its node leaves free, for the kernel and for commands.
pub(crate) fn container_reserve(bytes: u64) -> u64 {
    (bytes / 8).max(CONTAINER_RESERVE_BYTES_MIN).min(bytes - machine_limit(bytes))
}

/// Returns how much of the memory `limit` a node has for what it counts: caches, memtables, indexes and requests.
pub(crate) fn countable_bytes(limit: u64, cores: usize, shards: u16) -> u64 {
    let fixed = PROGRAM_BYTES + cores as u64 * CORE_BUFFER_BYTES + u64::from(shards) * SHARD_BUFFER_BYTES;
    limit.saturating_sub(fixed + limit / ALLOCATOR_DIVISOR)
}

/// The size from which the ceilings of a node are derived, with the number of cores and shards that share them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Budget {
    /// `MEMORY_LIMIT`, or else three quarters of the memory of the machine or container.
    pub limit: u64,
    pub cores: usize,
    pub shards: u16,
}

impl Budget {
    /// Returns the smallest memory limit that works with this many cores and shards.
    #[must_use]
    pub(crate) fn min_limit(cores: usize, shards: u16) -> u64 {
        let cores = cores as u64 * CORE_BYTES_MIN;
        let shards = u64::from(shards) * SHARD_BYTES_MIN;
        MEMORY_BYTES_MIN.max(cores).max(shards)
    }

    /// Returns true if memory is so scarce that returning freed memory to the system at once is worth the time it
    /// takes.
    #[must_use]
    pub(crate) fn is_small(self) -> bool {
        self.limit < SMALL_BYTES
    }

    /// Returns the maximum size of a shard's memtable.
    #[must_use]
    pub(crate) fn memtable_bytes(self) -> u64 {
        let each = self.limit * 2 / 5 / u64::from(self.shards.max(1)) / MEMTABLES;
        each / ROUND_BYTES * ROUND_BYTES
    }

    /// Returns the memory for all requests together.
    #[must_use]
    pub(crate) fn request_bytes(self) -> u64 {
        self.limit * 3 / 10
    }

    /// Returns the ceiling for one core's table indexes and filters, and for the base size of its cache.
    #[must_use]
    pub(crate) fn table_bytes(self) -> u64 {
        self.limit * 3 / 10 / self.cores.max(1) as u64
    }

    /// Returns the size that one core's block cache may have on a machine that is short of memory, before table indexes
    /// and filters are subtracted. `configured` is `CACHE_SIZE`, if that is set.
    #[must_use]
    pub(crate) fn cache_bytes(self, configured: Option<u64>) -> u64 {
        let shared = configured.map(|all| all / self.cores.max(1) as u64);
        shared.unwrap_or(CACHE_BYTES_PER_CORE).min(self.table_bytes())
    }
}

/// Accounts for the memory of requests, and queues the large requests that wait for a reservation.
#[derive(Debug)]
pub(crate) struct WaitQueue {
    /// The bytes available to all requests together.
    size: u64,
    /// The bytes reserved by large requests.
    reserved: u64,
    /// The bytes in use without a reservation: unsent responses, scans and small requests.
    unreserved: u64,
    /// The ticket and the requested bytes of each waiting request, in order of arrival.
    waiting: VecDeque<(u64, u64)>,
    last_ticket: u64,
}

impl WaitQueue {
    #[must_use]
    pub(crate) fn new(size: u64) -> WaitQueue {
        WaitQueue { size, reserved: 0, unreserved: 0, waiting: VecDeque::new(), last_ticket: 0 }
    }

    pub(crate) fn resize(&mut self, size: u64) {
        self.size = size;
    }

    /// Returns all bytes that requests hold, with or without a reservation.
    #[must_use]
    pub(crate) fn held(&self) -> u64 {
        self.reserved + self.unreserved
    }

    /// Reserves `bytes` immediately, and returns true. Returns false if they do not fit or if other requests are
    /// waiting.
    pub(crate) fn take(&mut self, bytes: u64) -> bool {
        let granted = self.waiting.is_empty() && self.fits(bytes);
        self.reserved += if granted { bytes } else { 0 };
        granted
    }

    /// Grows an existing reservation if the bytes fit, and returns whether they did. It bypasses the queue, because the
    /// queued requests may be waiting for this reservation to be released.
    pub(crate) fn extend(&mut self, bytes: u64) -> bool {
        let fits = self.reserved + self.unreserved + bytes <= self.size;
        self.reserved += if fits { bytes } else { 0 };
        fits
    }

    /// Joins the queue and returns a ticket. [`WaitQueue::grant_next`] returns the same ticket once the bytes have been
    /// reserved.
    pub(crate) fn wait(&mut self, bytes: u64) -> u64 {
        self.last_ticket += 1;
        self.waiting.push_back((self.last_ticket, bytes));
        self.last_ticket
    }

    /// Removes a waiting request from the queue.
    pub(crate) fn leave(&mut self, ticket: u64) {
        self.waiting.retain(|(waiting, _)| *waiting != ticket);
    }

    /// Releases reserved bytes.
    pub(crate) fn release(&mut self, bytes: u64) {
        self.reserved -= bytes;
    }

    /// Adds `delta`, which may be negative, to the bytes that are in use without a reservation.
    pub(crate) fn add_unreserved(&mut self, delta: i64) {
        self.unreserved = self.unreserved.saturating_add_signed(delta);
    }

    /// Reserves memory for the first request in the queue if it fits, and returns the request's ticket.
    pub(crate) fn grant_next(&mut self) -> Option<u64> {
        let (ticket, bytes) = *self.waiting.front()?;
        if !self.fits(bytes) {
            return None;
        }
        self.waiting.pop_front();
        self.reserved += bytes;
        Some(ticket)
    }

    /// Returns true if `bytes` can be reserved. The first reservation always fits, regardless of its size and of
    /// unreserved memory, so that the queue always makes progress.
    fn fits(&self, bytes: u64) -> bool {
        self.reserved == 0 || self.held() + bytes <= self.size / 4 * 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_granted_in_order_of_arrival() {
        let mut queue = WaitQueue::new(100);
        assert!(queue.take(40) && queue.take(35) && !queue.take(1), "a quarter is left");
        let large = queue.wait(60);
        let small = queue.wait(5);
        assert_eq!(queue.grant_next(), None);
        queue.release(40);
        assert_eq!(queue.grant_next(), None, "the small one does not overtake");
        assert!(!queue.take(1), "nor does a new one");
        queue.release(35);
        assert_eq!((queue.grant_next(), queue.grant_next()), (Some(large), Some(small)));
        assert_eq!(queue.held(), 65);
    }

    #[test]
    fn the_first_reservation_always_fits() {
        let mut queue = WaitQueue::new(100);
        queue.add_unreserved(90);
        assert!(queue.take(500) && !queue.extend(1) && !queue.take(1));
        let cancelled = queue.wait(10);
        let next = queue.wait(10);
        queue.leave(cancelled);
        queue.release(500);
        assert_eq!((queue.grant_next(), queue.grant_next()), (Some(next), None));
        queue.add_unreserved(-90);
        assert!(queue.extend(90) && !queue.extend(1));
    }

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_container_keeps_an_eighth_free_within_bounds() {
        for (container, reserve) in [(128, 32), (256, 64), (512, 64), (4096, 512)] {
            assert_eq!(container_reserve(container * MIB), reserve * MIB);
        }
    }

    #[test]
    fn shares_add_up_to_at_most_the_limit() {
        for (limit, cores, shards) in [(96, 1, 1), (192, 2, 2), (192, 2, 8), (4096, 64, 1024)] {
            let limit = limit * MIB;
            assert!(limit >= Budget::min_limit(cores, shards));
            let budget = Budget { limit, cores, shards };
            let memtables = budget.memtable_bytes() * MEMTABLES * u64::from(shards);
            let cache = budget.cache_bytes(None) * cores as u64;
            assert!(budget.memtable_bytes() > 0 && cache > 0);
            assert!(memtables + budget.request_bytes() + cache <= limit);
        }
    }

    #[test]
    fn a_cache_that_is_set_is_shared_by_the_cores() {
        let budget = |limit| Budget { limit: limit * MIB, cores: 2, shards: 2 };
        assert_eq!(budget(16384).cache_bytes(None), 256 * MIB);
        assert_eq!(budget(16384).cache_bytes(Some(128 * MIB)), 64 * MIB);
        assert_eq!(budget(200).cache_bytes(Some(128 * MIB)), 30 * MIB);
    }
}
