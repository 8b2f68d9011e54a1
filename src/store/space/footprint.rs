//! Pure. How much disk space a shard preallocates for its log and its reserve, given how much data it holds.
//!
//! Both exist so that data can be written, deleted and compacted, so a shard with little data needs little of them.
//! A shard with more than 8 MiB has the full sizes. See docs/decisions/0020-small-shards.md.

/// The length of a manifest with a small snapshot, unless the disk is small too. It holds about 120 edits before the
/// next rollover.
pub(crate) const MANIFEST_BYTES: u64 = 1 << 20;
/// The base size of a log segment in a shard with much data. Segments double below this size and grow fourfold from it.
pub(crate) const FIRST_SEGMENT_BYTES: u64 = 4 << 20;
/// The base size of a log segment in an empty shard.
const BASE_SEGMENT_BYTES_MIN: u64 = 256 << 10;
/// The minimum size of a segment that is preallocated. A start on a full disk removes that segment and uses its space.
const SUCCESSOR_BYTES_MIN: u64 = 1 << 20;
/// The reserve has this many times the size of the data for new tables: enough to flush and to compact all of it,
/// together with what is written before the reserve grows again.
const TABLE_BYTES_PER_DATA_BYTE: u64 = 4;
/// The reserve of an empty shard has this much for new tables.
const TABLE_BYTES_MIN: u64 = 1 << 20;
/// The base size of a segment is this fraction of the reserve's space for tables, as 4 MiB is of 64 MiB.
const SEGMENTS_PER_TABLE: u64 = 16;
/// An idle log may exceed its smallest size by this much, so that a few writes do not cause a flush.
const IDLE_LOG_SLACK_BYTES: u64 = 2 << 20;

/// The sizes that suit a shard's amount of data. They change only when that amount doubles or halves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Footprint {
    /// Size of the first log segment after a start or a shrink, and of every segment on a full disk.
    pub(crate) base_segment_bytes: u64,
    /// An upper bound for the tables that one flush or compaction writes.
    pub(crate) table_bytes: u64,
    /// The configured size of a log segment.
    segment_bytes: u64,
}

impl Footprint {
    /// `data_bytes`: memtables and tables together. `segment_bytes`: the configured size of a log segment.
    pub(crate) fn of(data_bytes: u64, segment_bytes: u64) -> Footprint {
        let table_bytes = (TABLE_BYTES_PER_DATA_BYTE * data_bytes).max(TABLE_BYTES_MIN);
        let table_bytes = table_bytes.next_power_of_two();
        let base = (table_bytes / SEGMENTS_PER_TABLE).max(BASE_SEGMENT_BYTES_MIN);
        Footprint { base_segment_bytes: base.min(first_bytes(segment_bytes)), table_bytes, segment_bytes }
    }

    /// The size of the reserve, where a shard with much data has `full_bytes`.
    pub(crate) fn reserve_bytes(&self, full_bytes: u64) -> u64 {
        full_bytes.min(2 * self.base_segment_bytes + MANIFEST_BYTES + self.table_bytes)
    }

    /// An idle log that is larger than this shrinks to one segment of the base size and its successor.
    pub(crate) fn idle_log_bytes_max(&self) -> u64 {
        let successor = next_segment_bytes(self.base_segment_bytes).min(self.segment_bytes);
        self.base_segment_bytes + successor + IDLE_LOG_SLACK_BYTES
    }
}

/// The largest base size of a segment, where the configured size is `segment_bytes`.
pub(crate) fn first_bytes(segment_bytes: u64) -> u64 {
    FIRST_SEGMENT_BYTES.min(segment_bytes)
}

/// The size of the segment that follows one of `bytes`, unless the configured size is less.
pub(crate) fn next_segment_bytes(bytes: u64) -> u64 {
    if bytes < FIRST_SEGMENT_BYTES { (2 * bytes).max(SUCCESSOR_BYTES_MIN) } else { 4 * bytes }
}
