//! The limits that the simulator shrinks, so that the code behind them runs often. A real node uses the defaults.

use std::time::Duration;

use super::{
    CONNECTIONS_PER_CORE_MAX, FEED_BYTES_PER_CORE_MAX, HINT_BYTES_PER_MEMBER_MAX, L0_FILES_WAIT_MIN,
    MEMTABLE_BYTES_LARGE, MESH_IN_FLIGHT_MAX, PEER_REQUESTS_MAX, PREFIX_DELETE_ROUND_KEYS, PROMISES_OPEN_MAX,
    ROWS_PER_APPLY_STEP, SCAN_BYTES_PER_CORE_MAX, SCAN_PAGE_BYTES, TIME_QUANTUM, TRANSACTION_KEYS_IN_FLIGHT_MAX,
    WATCH_TOKEN_DELAY,
};

/// Limits on which no guarantee depends. A field without a comment is described at the constant of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tunables {
    /// The maximum number of entries examined for one page of a shard, including tombstones. A page that covers mostly
    /// tombstones ends early, possibly without a row, so that it does not block the core.
    pub page_entries_max: usize,
    /// A scan tries to skip after this many consecutive keys without a live row.
    pub skip_after_min: usize,
    /// The maximum number of fulfilled promises in one generation. When it is reached, the previous generation is
    /// forgotten early.
    pub promises_fulfilled_max: usize,
    /// The length of a manifest with a small snapshot, or `None` for a length that suits the disk.
    pub manifest_bytes: Option<u64>,
    /// The interval at which shards are checked for work that becomes due with time.
    pub maintenance_interval: Duration,
    /// The interval at which shards are checked for old memtables that never fill up.
    pub stale_memtable_interval: Duration,
    /// A shard verifies the blobs of one table at this interval. Anti-entropy reads no blob.
    pub verification_interval: Duration,
    /// The age from which data is unlikely to change soon. Even a small gain then justifies rewriting it.
    pub cold_after: Duration,
    /// After this many conflicts, a transaction also locks the keys that it only reads, and has priority over those
    /// that arrived later. If every retry had priority, each would abort further transactions.
    pub optimistic_attempts: u32,
    /// Transactions with different popular keys merge if a common one is written this many times as often.
    pub popular_key_lead: u32,
    /// How long the requests for a key go to its proposer after a fast round has met another write.
    pub busy_key_time: Duration,
    /// A fast round builds only on a shorter row. It copies that row, and reserves no memory for it.
    pub fast_round_row_bytes_limit: usize,
    /// The memory of the expiry indexes of watches. It counts towards that of scans, and leaves them at least half.
    pub expiry_index_bytes_per_core_max: usize,
    /// The number of data blocks that one partition of an index describes.
    pub index_partition_blocks: usize,
    /// The number of lines, of 64 bytes each, in one partition of a filter.
    pub filter_partition_lines: usize,
    /// How long a background job works before it pauses.
    pub job_quantum: Duration,
    /// The cache makes room for the memtables whenever this many bytes have been written.
    pub memtable_growth_step: usize,
    pub memtable_bytes_large: u64,
    pub transaction_keys_in_flight_max: usize,
    pub scan_page_bytes: usize,
    /// The length of the reads of a long scan. A scan counts as long after half as many bytes of one table.
    pub long_read_bytes: u64,
    pub prefix_delete_round_keys: u64,
    pub rows_per_apply_step: usize,
    /// A memtable with fewer keys stays in the processor's caches, where prefetching costs more than it saves.
    pub prefetch_entries_min: u64,
    /// The size of the cached blocks from which prefetching them pays.
    pub prefetch_cached_bytes_min: u64,
    pub l0_files_wait_min: usize,
    /// A step of a merge aims at this many times its largest table. It also copies about half a table of each run.
    pub merge_step_tables: usize,
    /// Compactions end a table at this size even if a memtable is larger.
    pub table_bytes_max: u64,
    /// A piece of an ingestion ends after rows of this length, even if few of them are new to the shard.
    pub piece_bytes_max: u64,
    /// The memory in which a core of a joining member merges the pages of its senders.
    pub pull_bytes_per_core_max: usize,
    pub feed_bytes_per_core_max: usize,
    pub watch_token_delay: Duration,
    pub hint_bytes_per_member_max: u64,
    pub promises_open_max: usize,
    pub mesh_in_flight_max: usize,
    pub peer_requests_max: usize,
    pub connections_per_core_max: usize,
}

impl Default for Tunables {
    fn default() -> Tunables {
        Tunables {
            page_entries_max: 4096,
            skip_after_min: 16,
            promises_fulfilled_max: 8192,
            manifest_bytes: None,
            maintenance_interval: Duration::from_secs(10),
            stale_memtable_interval: Duration::from_secs(3600),
            verification_interval: Duration::from_secs(300),
            cold_after: Duration::from_secs(24 * 3600),
            optimistic_attempts: 2,
            popular_key_lead: 2,
            busy_key_time: Duration::from_secs(1),
            fast_round_row_bytes_limit: 256 << 10,
            index_partition_blocks: 256,
            filter_partition_lines: 64,
            job_quantum: TIME_QUANTUM,
            memtable_growth_step: 256 << 10,
            memtable_bytes_large: MEMTABLE_BYTES_LARGE,
            expiry_index_bytes_per_core_max: SCAN_BYTES_PER_CORE_MAX / 2,
            transaction_keys_in_flight_max: TRANSACTION_KEYS_IN_FLIGHT_MAX,
            scan_page_bytes: SCAN_PAGE_BYTES,
            long_read_bytes: 256 << 10,
            prefix_delete_round_keys: PREFIX_DELETE_ROUND_KEYS,
            rows_per_apply_step: ROWS_PER_APPLY_STEP,
            prefetch_entries_min: 16 << 10,
            prefetch_cached_bytes_min: 4 << 20,
            l0_files_wait_min: L0_FILES_WAIT_MIN,
            merge_step_tables: 24,
            table_bytes_max: u64::MAX,
            piece_bytes_max: 512 << 20,
            pull_bytes_per_core_max: 64 << 20,
            feed_bytes_per_core_max: FEED_BYTES_PER_CORE_MAX,
            watch_token_delay: WATCH_TOKEN_DELAY,
            hint_bytes_per_member_max: HINT_BYTES_PER_MEMBER_MAX,
            promises_open_max: PROMISES_OPEN_MAX,
            mesh_in_flight_max: MESH_IN_FLIGHT_MAX,
            peer_requests_max: PEER_REQUESTS_MAX,
            connections_per_core_max: CONNECTIONS_PER_CORE_MAX,
        }
    }
}
