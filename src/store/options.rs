//! Pure. The settings with which a shard is opened.

use std::path::PathBuf;
use std::time::Duration;

use super::wal::WalPolicy;

/// The `Options::wal_segment_bytes` that a node uses.
pub(crate) const WAL_SEGMENT_BYTES: u64 = 64 << 20;

/// Settings of one shard. Sizes in bytes.
#[derive(Clone, Debug)]
pub struct Options {
    /// The data directory of the node. The shard is stored in `shards/NNNN` below it.
    pub dir: PathBuf,
    /// The number of this shard in the data directory.
    pub shard: u16,
    /// The identity of the data directory. Files of another node are refused.
    pub node_uuid: u128,
    /// MEMTABLE_SIZE: a memtable this large is frozen and flushed.
    pub memtable_bytes: u64,
    /// MAX_L0_FILES: this many level-0 tables start a compaction.
    pub l0_files_max: usize,
    /// SPARSE_INDEX_INTERVAL: keys per index entry.
    pub keys_per_block_max: usize,
    /// BLOOM_SIZE_L0 and BLOOM_SIZE_L1: a value up to 64 is the number of bits per key, and a larger value is the
    /// minimum number of bits per table.
    pub bloom_l0: u64,
    pub bloom_l1: u64,
    /// The size to which WAL segments grow, unless one group needs more. Users cannot set it; tests use small segments.
    pub wal_segment_bytes: u64,
    /// WAL_MAX_BATCH_SIZE: the maximum number of records in one WAL group.
    pub wal_records_per_group_max: usize,
    /// GC_GRACE: a tombstone older than this may be dropped once nothing below it holds its key.
    pub gc_grace: Duration,
}

impl Options {
    pub(crate) fn wal_policy(&self) -> WalPolicy {
        WalPolicy { records_per_group_max: self.wal_records_per_group_max, segment_bytes: self.wal_segment_bytes }
    }

    /// Returns the amount of WAL at which a memtable is flushed however little it holds. Padding makes the WAL of small
    /// writes many times larger than the memtable, and an idle shard must not pin segments for ever.
    pub(crate) fn wal_flush_threshold(&self) -> u64 {
        4 * self.memtable_bytes.max(self.wal_segment_bytes)
    }
}
