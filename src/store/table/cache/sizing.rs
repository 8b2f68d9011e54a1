//! Pure. Decides how large the block cache of a core is, and how much of it holds decoded blocks.

use crate::base::limits::{CACHE_BYTES_MIN, DECODED_CACHE_BYTES_MAX};
use crate::rt::usage::{MemoryBound, SpareMemory};

/// While the data does not fit, the decoded tier has the cache divided by this number.
const DECODED_DIVISOR: u64 = 32;
/// The decoded tier has this much even in a small cache, unless that is over half of it.
const DECODED_BYTES_MIN: u64 = 2 << 20;
/// Between two measurements, a node takes the spare memory divided by this number. Other nodes may take it too.
const SPARE_DIVISOR: i64 = 4;
/// A shortage is reported once it costs the cache its size divided by this number.
const SHORTAGE_DIVISOR: u64 = 4;

/// How far the cache of a node's core may grow beyond its base size.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheGrowth {
    /// The upper bound for the cache.
    pub bytes_max: u64,
    /// The memory of the whole node, which its caches share with all else that it counts.
    pub node_bytes: u64,
}

/// Says that a cache is much smaller than its data and the node's limit would allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub bound: MemoryBound,
    /// The memory that the cache does without.
    pub bytes: u64,
}

/// What the size of a core's cache depends on, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sizing {
    /// The size that the cache may have even if the machine is short of memory.
    pub base: u64,
    pub growth: CacheGrowth,
    /// The number of open shards.
    pub shards: u64,
    /// The number of the node's shards, or 0 outside a node.
    pub node_shards: u64,
    /// The memory of pinned indexes and filters.
    pub pinned: u64,
    /// What pinned indexes and filters leave of the memory for tables.
    pub own: u64,
    /// The length of all tables and their blobs.
    pub data: u64,
    /// The memory of all memtables.
    pub memtables: u64,
    /// What the whole node holds for requests, connections, logs, hints and peers.
    pub in_transit: u64,
    /// The last measurement of the machine or container.
    pub spare: SpareMemory,
    /// The memory of the cache and the memtables at that measurement.
    pub measured: u64,
}

impl Sizing {
    pub(crate) fn capacity(&self) -> u64 {
        if self.growth.bytes_max == 0 {
            return self.base_left();
        }
        self.left().max(self.bytes_min()).min(self.allowance(self.usable_spare())).min(self.growth.bytes_max)
    }

    /// Returns the spare memory that the node may take until the next measurement, or all that is lacking.
    fn usable_spare(&self) -> i64 {
        self.spare.bytes.min(self.spare.bytes / SPARE_DIVISOR)
    }

    /// Returns what everything else leaves of this core's part of the node's memory.
    fn left(&self) -> u64 {
        let per_shard = self.growth.node_bytes.saturating_sub(self.in_transit) / self.node_shards.max(1);
        (per_shard * self.shards).saturating_sub(self.pinned + self.memtables)
    }

    /// Returns as much of the base size as the pinned indexes and filters leave.
    fn base_left(&self) -> u64 {
        self.own.max(CACHE_BYTES_MIN).min(self.base)
    }

    fn bytes_min(&self) -> u64 {
        CACHE_BYTES_MIN.min(self.base)
    }

    /// Returns the size of the cache with this core's part of `spare` bytes. Only a container takes it below its base
    /// size, because the kernel kills a process as soon as a container is full.
    fn allowance(&self, spare: i64) -> u64 {
        let part = spare / self.node_shards.max(1) as i64 * self.shards as i64;
        let least = if self.is_bound_by_container() { self.bytes_min() } else { self.base_left() };
        self.measured.saturating_add_signed(part).saturating_sub(self.memtables).max(least)
    }

    pub(crate) fn is_bound_by_container(&self) -> bool {
        self.spare.bound == MemoryBound::Container
    }

    /// Returns true if the cache has nothing more to give, so that the node or its container is about to be full.
    pub(crate) fn is_exhausted(&self) -> bool {
        let is_container_full = self.is_bound_by_container() && self.allowance(self.usable_spare()) <= self.bytes_min();
        self.growth.bytes_max > 0 && (self.left() <= self.bytes_min() || is_container_full)
    }

    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let wanted = self.left().min(self.growth.bytes_max).min(self.data);
        let bytes = wanted.saturating_sub(self.allowance(self.spare.bytes));
        let is_large = bytes >= CACHE_BYTES_MIN.max(wanted / SHORTAGE_DIVISOR);
        is_large.then_some(Shortage { bound: self.spare.bound, bytes })
    }

    /// Returns the capacity of the decoded tier, which is large only while all data fits beside it. It stays within
    /// the memory for tables, because its small allocations could not be returned.
    pub(crate) fn decoded_capacity(&self) -> u64 {
        let own = self.capacity().min(self.own.max(CACHE_BYTES_MIN));
        let least = (own / DECODED_DIVISOR).max(DECODED_BYTES_MIN.min(own / 2));
        let bytes = (own.saturating_sub(self.data) / 2).clamp(least, own / 2).min(DECODED_CACHE_BYTES_MAX);
        // A power of two changes seldom.
        bytes.checked_ilog2().map_or(0, |exponent| 1 << exponent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns a core that has half of the shards of a node, on a machine with much spare memory.
    fn sizing() -> Sizing {
        Sizing {
            base: 256 * MIB,
            growth: CacheGrowth { bytes_max: u64::MAX, node_bytes: 4200 * MIB },
            shards: 2,
            node_shards: 4,
            own: 900 * MIB,
            spare: SpareMemory { bytes: 1 << 40, bound: MemoryBound::Machine },
            ..Sizing::default()
        }
    }

    #[test]
    fn the_cache_gets_the_limit_less_what_all_else_holds() {
        for (pinned, memtables, in_transit, capacity) in
            [(0, 0, 0, 2100), (100, 500, 0, 1500), (100, 500, 1000, 1000), (100, 1500, 900, 50), (0, 1500, 3000, 2)]
        {
            let sizing =
                Sizing { pinned: pinned * MIB, memtables: memtables * MIB, in_transit: in_transit * MIB, ..sizing() };
            assert_eq!(sizing.capacity(), capacity * MIB);
            assert_eq!(sizing.is_exhausted(), capacity == 2);
        }
        let mut bounded = sizing();
        bounded.growth.bytes_max = 300 * MIB;
        assert_eq!(bounded.capacity(), 300 * MIB);
    }

    #[test]
    fn only_a_shortage_that_keeps_much_data_out_is_reported() {
        let bound = MemoryBound::Container;
        for (data, cached, spare, expected) in
            [(5000, 1000, 0, Some(1100)), (5000, 2000, 0, None), (1000, 1000, 0, None), (5000, 0, 4000, None)]
        {
            let spare = SpareMemory { bytes: spare << 20, bound };
            let sizing = Sizing { data: data * MIB, measured: cached * MIB, spare, ..sizing() };
            assert_eq!(sizing.shortage(), expected.map(|mib| Shortage { bound, bytes: mib * MIB }));
        }
    }

    #[test]
    fn only_memory_that_the_data_leaves_holds_many_decoded_blocks() {
        assert_eq!(sizing().decoded_capacity(), 256 * MIB);
        assert_eq!(Sizing { data: 5000 * MIB, ..sizing() }.decoded_capacity(), 16 * MIB);
        let configured = Sizing { base: 2048 * MIB, own: 4096 * MIB, data: 300 * MIB, ..sizing() };
        assert_eq!(configured.decoded_capacity(), 256 * MIB);
        assert_eq!(Sizing::default().decoded_capacity(), 0);
    }

    #[test]
    fn three_nodes_in_one_container_give_up_their_base_size() {
        let spare = SpareMemory { bytes: 0, bound: MemoryBound::Container };
        let mut node = Sizing { shards: 4, memtables: 20 * MIB, measured: 276 * MIB, spare, ..sizing() };
        for (usable, expected) in [(300, 80), (50, 2), (960, 300)] {
            for _ in 0..30 {
                node.measured = node.capacity() + node.memtables;
                node.spare.bytes = (usable * MIB) as i64 - 3 * node.measured as i64;
                assert!(node.capacity() <= expected * MIB);
            }
            assert_eq!(node.capacity().div_ceil(MIB), expected);
            assert_eq!(node.is_exhausted(), expected == 2);
        }
    }

    #[test]
    fn three_nodes_that_grow_at_once_leave_the_machine_its_reserve() {
        let mut node = Sizing { shards: 4, spare: SpareMemory::default(), ..sizing() };
        node.growth.node_bytes = 2100 * MIB;
        for (usable, expected) in [(3000, 1000), (1500, 500), (300, 256), (9000, 2100)] {
            for _ in 0..30 {
                node.measured = node.capacity();
                node.spare.bytes = (usable * MIB) as i64 - 3 * node.measured as i64;
                assert!(node.capacity() <= expected * MIB);
            }
            assert_eq!(node.capacity().div_ceil(MIB), expected);
        }
        node.spare = SpareMemory::default();
        assert_eq!(node.capacity(), node.base);
    }
}
