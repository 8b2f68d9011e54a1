//! The part of the event loop that keeps the node within its memory limit.
//!
//! ```text
//! requests ──┐
//!            ├─▶ pool of the node ─▶ each core's cache shrinks ─▶ at its minimum, memtables are flushed early
//! overhead ──┘
//! ```
//!
//! An iteration only compares the pool's total with the last one. A core writes to the pool when its requests or its
//! overhead have changed by more than a small request.

use std::time::Duration;

use super::EventLoop;
use super::peers::peer_request_bytes;
use crate::base::limits::SMALL_REQUEST_BYTES_MAX;
use crate::base::time::Instant;
use crate::node::replica::link::InboundLink;
use crate::rt::usage::MemoryBound;

/// The interval at which a busy core sums up its overhead.
const SURVEY_INTERVAL: Duration = Duration::from_millis(10);
/// The most that the cache returns in one iteration. That is more than an iteration reads from its sockets.
const SHRINK_STEP_BYTES: u64 = 8 << 20;
/// The memory of an idle connection, most of which is the kernel's.
const CONNECTION_BYTES: u64 = 4 << 10;

/// What a core has last exchanged with the pool.
#[derive(Default)]
pub(super) struct MemoryWatch {
    /// The pool's total to which the cache has been fitted, or `None` while the cache has more to return.
    fitted_to: Option<u64>,
    /// What this core has added to the pool's overhead.
    overhead: u64,
    survey_at: Instant,
    /// The cause of the present shortage, once it is in the log.
    logged: Option<MemoryBound>,
}

impl EventLoop<'_> {
    /// Reports this core's memory, and fits its cache to what all cores hold. Returns true if the cache has more to
    /// return.
    #[inline]
    pub(super) fn balance_memory(&mut self) -> bool {
        self.router.core.shards.memory.report();
        if self.memory.survey_at <= self.now {
            self.survey_memory();
        }
        let in_transit = self.rt.memory_pool().in_transit();
        if self.memory.fitted_to == Some(in_transit) {
            return false;
        }
        let fits = self.router.core.shards.shared.table_memory.refit_cache(SHRINK_STEP_BYTES);
        self.memory.fitted_to = fits.then_some(in_transit);
        !fits
    }

    /// Reports the overhead, and reacts to a lack of memory.
    #[cold]
    fn survey_memory(&mut self) {
        self.memory.survey_at = self.now + SURVEY_INTERVAL;
        let overhead = self.overhead_bytes();
        if overhead.abs_diff(self.memory.overhead) > SMALL_REQUEST_BYTES_MAX as u64 {
            self.rt.memory_pool().replace_overhead(self.memory.overhead, overhead);
            self.memory.overhead = overhead;
        }
        let shards = &self.router.core.shards;
        if shards.shared.table_memory.is_exhausted() {
            for (_, store) in shards.open() {
                store.flush_early();
            }
        }
        // Core 0 always has a shard, and speaks for the node.
        if self.rt.core() == 0
            && let Some(shortage) = shards.shared.table_memory.shortage()
        {
            let reason = shortage.bound.reason();
            if self.memory.logged.replace(shortage.bound) != Some(shortage.bound) {
                shards.logger.warn_once_a_minute(reason, &format!("the cache is held down, because {reason}"));
            }
        } else {
            self.memory.logged = None;
        }
    }

    /// Returns the memory that this core holds beyond its cache, memtables, indexes and admitted requests.
    fn overhead_bytes(&self) -> u64 {
        let shards = &self.router.core.shards;
        let mut bytes = self.clients.conns.len() as u64 * CONNECTION_BYTES;
        bytes += self.router.watches.memory_bytes() as u64;
        bytes += shards.open().map(|(_, store)| store.queued_bytes()).sum::<u64>();
        if let Some(cluster) = &self.router.core.cluster {
            bytes += peer_request_bytes(cluster).saturating_sub(shards.memory.peer_requests.get()) as u64;
            bytes += self.inbound_links.values().map(InboundLink::memory_bytes).sum::<usize>() as u64;
            bytes += self.router.repair.memory_bytes() + shards.comparison_bytes();
        }
        bytes
    }
}
