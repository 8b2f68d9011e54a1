//! Pure. Classifies the free disk space of a shard, and derives the sizes of its files from the size of the disk.
//!
//! ```text
//!  free ──────────────┬────────────────┬──────────────────────────▶ 0
//!         Ample       │  Low           │  Full
//!         no limits   │  puts accepted,│  only deletions are accepted; accepted writes are flushed and compacted,
//!                     │  compactions   │  and puts resume once that has freed space
//!                     │  use less space│
//! ```
//!
//! A put is accepted only while the free space can hold all data in memory as tables, and two more tables for a
//! compaction. A flush therefore always has space. It frees WAL segments, and compactions free what was overwritten or
//! deleted. Each shard budgets with its share of the free space, because all shards of a node are on one disk.

use super::footprint::{MANIFEST_BYTES, first_bytes};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::usage::Space;
use crate::store::options::Options;

/// A memtable is at most the shard's share of the disk divided by this number.
const MEMTABLES_PER_DISK: u64 = 32;
/// The reserve is at most the shard's share of the disk divided by this number.
const RESERVES_PER_DISK: u64 = 16;
/// The manifest gets the shard's share of the disk divided by this number. Two manifests exist during a rollover.
const MANIFESTS_PER_DISK: u64 = 64;
/// A small disk never reduces the size of WAL segments below this.
const SEGMENT_BYTES_MIN: u64 = 256 << 10;
/// The data of a table is about this many times as large as its index and filter.
const DATA_PER_INDEX: u64 = 16;

/// The classification of a shard's free disk space, which decides what writes it accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// There is enough space for all work.
    #[default]
    Ample,
    /// Puts will soon be refused.
    Low,
    /// Only deletions are accepted.
    Full,
}

/// The amounts of data, in bytes, that a shard must be able to write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceNeeds {
    /// The data in memory that is not yet in a table: the memtables, and the records in the WAL queue.
    pub(crate) in_memory: u64,
    /// The output that the running compaction has yet to write.
    pub(crate) compaction_pending: u64,
    /// The size of the largest table. Large values can make it exceed the target size.
    pub(crate) table: u64,
    /// The full length of the reserve, even if the shard keeps a smaller one so far.
    pub(crate) reserve: u64,
}

impl SpaceNeeds {
    /// Returns the space that must stay free while puts are accepted.
    pub(crate) fn bytes(&self) -> u64 {
        self.in_memory + self.in_memory / DATA_PER_INDEX + self.compaction_pending + self.kept_bytes()
    }

    /// Returns the part of that which is kept for deletions, and for the compactions that follow them.
    pub(crate) fn kept_bytes(&self) -> u64 {
        2 * self.table + self.reserve
    }

    /// Returns the space that must be free before a full shard accepts puts again. It is one table's size more than
    /// [`SpaceNeeds::bytes`], so that the state does not flap with every write.
    pub(crate) fn bytes_to_resume(&self) -> u64 {
        self.bytes() + self.table
    }

    /// Returns how many bytes of puts may wait in the WAL queue. They count twice, because for a while they are both in
    /// the WAL and in a table. One table's worth may always wait for space that is being freed.
    pub(crate) fn put_bytes_max(&self, free: u64) -> u64 {
        (free.saturating_sub(self.bytes()) / 2).max(self.table)
    }

    /// Returns how much of `free` the reserve may occupy. It leaves space for background jobs, but not for the small
    /// files of the node.
    pub(crate) fn available_for_reserve(&self, free: u64) -> u64 {
        round_down_to_pages(free.saturating_sub(self.in_memory + self.compaction_pending + self.table))
    }
}

impl DiskSpace {
    /// Returns the next state, given the shard's share `free` of the free space.
    pub(crate) fn next_state(self, free: u64, needs: &SpaceNeeds) -> DiskSpace {
        let needed = needs.bytes();
        if free < needed || self == DiskSpace::Full && free < needs.bytes_to_resume() {
            DiskSpace::Full
        } else if free < 2 * needed {
            DiskSpace::Low
        } else {
            DiskSpace::Ample
        }
    }
}

/// Adapts the settings of one of `shards` shards to the size of the disk. A small disk gets small memtables and WAL
/// segments.
pub(crate) fn fit_to_disk(options: Options, disk: Option<Space>, shards: u64) -> Options {
    let share = disk.map_or(u64::MAX, |disk| disk.total_bytes / shards.max(1));
    let memtable_max = (share / MEMTABLES_PER_DISK).max(1);
    let segment = round_down_to_pages(memtable_max).max(SEGMENT_BYTES_MIN);
    Options {
        memtable_bytes: options.memtable_bytes.min(memtable_max),
        wal_segment_bytes: options.wal_segment_bytes.min(segment),
        ..options
    }
}

/// Returns the full size of a shard's reserve: enough for a start, for the WAL of deletions on a full disk, and for one
/// table. It is less on a small disk, and 0 if the size of the disk is unknown.
pub(crate) fn reserve_bytes(options: &Options, disk: Option<Space>, shards: u64) -> u64 {
    let ideal = 2 * first_bytes(options.wal_segment_bytes) + MANIFEST_BYTES + table_bytes(options);
    disk.map_or(0, |disk| round_down_to_pages(ideal.min(disk.total_bytes / shards.max(1) / RESERVES_PER_DISK)))
}

/// Returns the minimum length of a manifest file.
pub(crate) fn manifest_bytes(disk: Option<Space>, shards: u64) -> u64 {
    let share = disk.map_or(u64::MAX, |disk| disk.total_bytes / shards.max(1));
    round_down_to_pages(share / MANIFESTS_PER_DISK).clamp(MANIFEST_BYTES / 8, MANIFEST_BYTES)
}

/// Returns the target size of a table: that of a memtable, but at most 64 MiB, so that each compaction stays short.
pub(crate) fn table_bytes(options: &Options) -> u64 {
    options.memtable_bytes.min(64 << 20)
}

fn round_down_to_pages(bytes: u64) -> u64 {
    bytes - bytes % DISK_PAGE_BYTES as u64
}
