//! Pure. How much room a shard has on its disk, and what may still be done with it.
//!
//! ```text
//!  free ──────────────┬────────────────┬──────────────────────────▶ 0
//!         Ample       │  Low           │  Full
//!         all goes on │  puts go on,   │  only deletions are taken; what was taken is flushed and compacted,
//!                     │  compactions   │  and puts go on once that has made room
//!                     │  take little   │
//! ```
//!
//! Room comes first: a put is taken only while everything that waits in memory fits into tables, and two tables more
//! into a compaction. So a flush always has room; it frees log, and compactions free what was overwritten or deleted.
//! Each shard reckons with its part of the free space, because all shards of a node lie on one disk.

use super::footprint::first_bytes;
use super::manifest::MANIFEST_BYTES;
use super::options::Options;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::usage::Space;

/// A memtable takes at most this part of a shard's part of the disk.
const MEMTABLES_PER_DISK: u64 = 32;
/// So does its reserve.
const RESERVES_PER_DISK: u64 = 16;
/// And its manifest this part, which becomes two when a new one is begun.
const MANIFESTS_PER_DISK: u64 = 64;
/// No disk makes segments of the log shorter than this.
const SEGMENT_BYTES_MIN: u64 = 256 << 10;
/// Index and filter of a table take about this part of its data.
const DATA_PER_INDEX: u64 = 16;

/// What a shard may do with its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    #[default]
    Ample,
    /// Puts will soon be refused.
    Low,
    /// Only deletions are taken.
    Full,
}

/// Bytes that a shard must be able to write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    /// What waits in memory for its table: memtables, and records that wait for the log.
    pub(crate) in_memory: u64,
    /// What the compaction under way has yet to write.
    pub(crate) promised: u64,
    /// The length of the longest table: long values make it more than was aimed at.
    pub(crate) table: u64,
    /// The full length of the reserve, even if the shard keeps a smaller one so far.
    pub(crate) reserve: u64,
}

impl Needs {
    /// What must stay free while puts are taken.
    pub(crate) fn bytes(&self) -> u64 {
        self.in_memory
            + self.in_memory / DATA_PER_INDEX
            + self.promised
            + 2 * self.table
            + self.reserve
    }

    /// Bytes of puts that may wait for the log, which has them beside their table for a while. Those of one table may
    /// wait for room that is being made.
    pub(crate) fn put_bytes_max(&self, free: u64) -> u64 {
        (free.saturating_sub(self.bytes()) / 2).max(self.table)
    }

    /// What the reserve may hold of `free`. It yields to jobs, but not to the small files of the node.
    pub(crate) fn leave_of(&self, free: u64) -> u64 {
        whole_pages(free.saturating_sub(self.in_memory + self.promised + self.table))
    }
}

impl Room {
    /// `free`: this shard's part. Once puts are refused, there must be a table's length more before they are taken
    /// again, so that this does not change with every write.
    pub(crate) fn judge(self, free: u64, needs: &Needs) -> Room {
        let needed = needs.bytes();
        let again = if self == Room::Full { needs.table } else { 0 };
        if free < needed + again {
            Room::Full
        } else if free < 2 * needed {
            Room::Low
        } else {
            Room::Ample
        }
    }
}

/// The settings of one of `parts` shards on this disk: on a small one, memtables and segments of the log are small too.
pub(crate) fn fit(options: Options, disk: Option<Space>, parts: u64) -> Options {
    let part = disk.map_or(u64::MAX, |disk| disk.total_bytes / parts.max(1));
    let most = (part / MEMTABLES_PER_DISK).max(1);
    let segment = whole_pages(most).max(SEGMENT_BYTES_MIN);
    Options {
        memtable_bytes: options.memtable_bytes.min(most),
        wal_segment_bytes: options.wal_segment_bytes.min(segment),
        ..options
    }
}

/// The full length of the reserve of such a shard: what a start takes, the log of deletions on a full disk, and a
/// table; less on a small disk. None where the size of the disk is not known.
pub(crate) fn reserve_bytes(options: &Options, disk: Option<Space>, parts: u64) -> u64 {
    let wanted = 2 * first_bytes(options.wal_segment_bytes) + MANIFEST_BYTES + table_bytes(options);
    disk.map_or(0, |disk| {
        whole_pages(wanted.min(disk.total_bytes / parts.max(1) / RESERVES_PER_DISK))
    })
}

/// The least length of a manifest.
pub(crate) fn manifest_bytes(disk: Option<Space>, parts: u64) -> u64 {
    let part = disk.map_or(u64::MAX, |disk| disk.total_bytes / parts.max(1));
    whole_pages(part / MANIFESTS_PER_DISK).clamp(MANIFEST_BYTES / 8, MANIFEST_BYTES)
}

/// Target size of one table: a memtable's worth, at most 64 MiB, so that one compaction stays short.
pub(crate) fn table_bytes(options: &Options) -> u64 {
    options.memtable_bytes.min(64 << 20)
}

fn whole_pages(bytes: u64) -> u64 {
    bytes - bytes % DISK_PAGE_BYTES as u64
}
