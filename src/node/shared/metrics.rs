//! Pure. The table of the counters and gauges that each core keeps, with their names in both formats of `/metrics`.

/// A Prometheus metric family. It is a counter if its name ends in `_total`, and otherwise a gauge.
pub(crate) struct Family {
    pub name: &'static str,
    pub help: &'static str,
    /// Each metric with its label, which may be empty.
    pub samples: &'static [(&'static str, Metric)],
}

impl Family {
    /// Converts the value of a metric to the family's unit. Counters of time are kept in microseconds.
    pub(crate) fn scale(&self, value: u64) -> f64 {
        if self.name.ends_with("_seconds_total") { value as f64 / 1e6 } else { value as f64 }
    }
}

/// Declares the families, each with its name, its help text and its metrics.
///
/// A metric has a position and a name in the JSON object, and a label if its family has several. A new one takes the
/// next position. A gap or a duplicate among the positions does not compile.
macro_rules! metrics {
    ($($family:literal: $help:literal {
        $($(#[$doc:meta])* $metric:ident = $position:literal, $json:literal $(, $label:ident = $value:literal)?;)+
    })+) => {
        /// One counter or gauge.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Metric {
            $($(#[doc = $help] $(#[$doc])* $metric = $position,)+)+
        }

        /// The number of metrics.
        pub(crate) const METRICS: usize = [$($($json,)+)+].len();

        /// The JSON field names, indexed by [`Metric`].
        pub(crate) const JSON_NAMES: [&str; METRICS] = {
            let mut names = [""; METRICS];
            $($(names[$position] = $json;)+)+
            names
        };

        /// The families, in the order of the Prometheus format.
        pub(crate) const FAMILIES: &[Family] = &[$(Family {
            name: $family,
            help: $help,
            samples: &[$((concat!($(stringify!($label), "=\"", $value, "\"")?), Metric::$metric),)+],
        },)+];
    };
}

metrics! {
    "kvstore_requests_total": "Data requests accepted." {
        Reads = 1, "reads", op = "get";
        Writes = 0, "writes", op = "put";
        Deletes = 4, "deletes", op = "delete";
        Batches = 2, "batches", op = "batch";
        Scans = 3, "scans", op = "scan";
        Transactions = 70, "transactions", op = "txn";
    }
    "kvstore_mgets_total": "Requests to /mget. Each of their keys counts as a get in kvstore_requests_total." {
        Mgets = 96, "mgets";
    }
    "kvstore_request_keys_total": "Keys of the requests that can have many." {
        MgetKeys = 97, "mget_keys", op = "mget";
        BatchKeys = 98, "batch_keys", op = "batch";
        /// The rows that scans have returned, or that the deletion of a prefix has listed.
        ScanKeys = 99, "scan_keys", op = "scan";
        TransactionKeys = 100, "transaction_keys", op = "txn";
    }
    "kvstore_error_answers_total": "Responses with an error status, except Not Found for a missing key." {
        BadRequests = 31, "bad_requests", class = "4xx";
        Errors = 5, "errors", class = "5xx";
    }
    "kvstore_get_results_total": "Reads of one key, by whether they found a value." {
        GetHits = 63, "get_hits", result = "hit";
        GetMisses = 64, "get_misses", result = "miss";
    }
    "kvstore_failures_total": "Valid requests that the node failed to serve. Each kind of failure is in its log." {
        Failures = 60, "failures";
    }
    "kvstore_overload_answers_total": "Responses with status 503 because a queue was full." {
        RejectedOverload = 32, "rejected_overload";
    }
    "kvstore_shed_requests_total": "Requests refused because they would have waited until their clients gave up." {
        ShedGets = 109, "shed_get", kind = "get";
        ShedMultiGets = 110, "shed_mget", kind = "mget";
        ShedScans = 111, "shed_scan", kind = "scan";
        ShedPastReads = 112, "shed_past", kind = "past";
        ShedWrites = 113, "shed_write", kind = "write";
        ShedBatches = 114, "shed_batch", kind = "batch";
        ShedConditionals = 115, "shed_conditional", kind = "conditional";
        ShedContendedConditionals = 116, "shed_contended_conditional", kind = "contended_conditional";
        ShedTransactions = 117, "shed_txn", kind = "txn";
        ShedContendedTransactions = 118, "shed_contended_txn", kind = "contended_txn";
    }
    "kvstore_given_up_requests_total": "Requests whose clients closed the connection after a wait for the response." {
        GivenUp = 119, "given_up";
    }
    "kvstore_failed_reads_total": "Accepted reads and scans that failed or were cut off." {
        ReadsFailed = 33, "reads_failed";
    }
    "kvstore_failed_writes_total":
    "Accepted puts, deletions, batches and transactions that failed; a false condition (412) is not a failure." {
        WritesFailed = 34, "writes_failed";
    }
    "kvstore_transaction_retries_total": "Attempts of transactions that were repeated, mostly after a conflict." {
        TransactionRetries = 67, "transaction_retries";
    }
    "kvstore_increments_total": "Increments outside transactions. They also count as puts." {
        Increments = 135, "increments";
    }
    "kvstore_merged_transactions_total": "Transactions that have committed together with others on a popular key." {
        MergedTransactions = 122, "merged_transactions";
    }
    "kvstore_resolved_intents_total": "Intents resolved for a coordinator that was slow or dead, or in a deadlock." {
        IntentsResolved = 68, "resolved_intents";
    }
    "kvstore_transaction_records": "Records of running and recent transactions that this node stores." {
        TransactionRecords = 69, "transaction_records";
    }
    "kvstore_fast_paths_total": "Writes to a majority, Paxos rounds, commits and transactions tried in fewer round trips." {
        FastWrites = 124, "fast_writes", kind = "write";
        FastCommits = 125, "fast_commits", kind = "commit";
        FastRounds = 129, "fast_rounds", kind = "round";
        FastTransactions = 130, "fast_transactions", kind = "transaction";
    }
    "kvstore_fast_path_fallbacks_total": "Those that had to begin again, by their next step." {
        FastWritesRenumbered = 126, "fast_writes_with_new_version", step = "new_version";
        FastWritesQueried = 127, "fast_writes_with_query", step = "version_query";
        FastCommitsPrepared = 128, "fast_commits_with_prepare", step = "prepare";
        FastRoundsDeclined = 131, "fast_rounds_declined", step = "proposer";
        FastRoundsInDoubt = 132, "fast_rounds_in_doubt", step = "settle";
        FastTransactionsValidated = 133, "fast_transactions_with_validation", step = "validate";
        FastAppliesPrepared = 134, "fast_transactions_with_apply_round", step = "apply";
    }
    "kvstore_hedged_requests_total":
    "Reads and writes that also asked a further replica, because a reply was late." {
        Hedges = 42, "hedged_requests";
    }
    "kvstore_cross_zone_sent_bytes_total":
    "Bytes of requests and replies sent to members in other zones, without the overhead of TCP and TLS." {
        CrossZoneBytes = 43, "cross_zone_bytes";
    }
    "kvstore_forwarded_total": "Requests forwarded from one core of this node to another." {
        Forwarded = 44, "forwarded";
    }
    "kvstore_connections": "Open connections of clients." {
        Connections = 26, "connections";
    }
    "kvstore_connections_accepted_total": "Connections of clients since the start." {
        ConnectionsAccepted = 27, "connections_accepted";
    }
    "kvstore_connections_refused_total": "Connections refused because a core had too many." {
        ConnectionsRefused = 28, "connections_refused";
    }
    "kvstore_certificate_end_timestamp_seconds": "When the certificate in use expires; 0 without TLS." {
        CertificateExpiry = 40, "certificate_end";
    }
    "kvstore_prefix_rules_hash": "A hash of the prefix rules in force, or 0 without rules." {
        PrefixRulesHash = 65, "prefix_rules_hash";
    }
    "kvstore_reload_failed": "1 while a file of tokens, secrets, certificates or prefix rules cannot be used." {
        ReloadFailed = 41, "reload_failed";
    }
    "kvstore_watches": "Open /watch streams and long polls." {
        Watches = 29, "watches";
    }
    "kvstore_held_bytes": "Memory of incomplete request bodies, unsent responses, and TLS sessions." {
        HeldBytes = 30, "held_bytes";
    }
    "kvstore_memory_bytes": "Memory in use, by what holds it." {
        /// Table indexes and filters.
        MemoryPinned = 35, "memory_pinned_bytes", part = "pinned";
        /// Memtables and log queues.
        MemoryWriting = 36, "memory_writing_bytes", part = "writing";
        MemoryRequests = 37, "memory_request_bytes", part = "requests";
        MemoryCache = 38, "memory_cache_bytes", part = "cache";
    }
    "kvstore_memory_waits_total": "Large requests that had to wait for memory." {
        MemoryWaits = 39, "memory_waits";
    }
    "kvstore_memtable_bytes": "Writes in memory that are not in tables yet." {
        MemtableBytes = 18, "memtable_bytes";
    }
    "kvstore_frozen_memtables": "Full memtables that wait for their flush." {
        FrozenMemtables = 19, "frozen_memtables";
    }
    "kvstore_shards_full": "Shards that refuse writes for lack of disk space." {
        ShardsFull = 20, "shards_full";
    }
    "kvstore_shards_reclaiming": "Shards that free all the space they can, because writes to their disk are refused." {
        ShardsReclaiming = 120, "shards_reclaiming";
    }
    "kvstore_shards_closed": "Shards that are not served because one of their files is damaged." {
        ShardsClosed = 59, "shards_closed";
    }
    "kvstore_shards_low": "Shards that have little disk space left, or none." {
        ShardsLow = 21, "shards_low";
    }
    "kvstore_flushes_total": "Memtables written out as tables." {
        Flushes = 7, "flushes";
    }
    "kvstore_compactions_total": "Merges of tables." {
        Compactions = 6, "compactions";
    }
    "kvstore_table_written_bytes_total": "Length of the tables that have been written, without their blob files." {
        FlushedBytes = 103, "flushed_bytes", work = "flush";
        CompactedBytes = 104, "compacted_bytes", work = "compaction";
    }
    "kvstore_refused_compaction_plans_total": "Compaction plans that have failed their check, which is a bug." {
        RefusedPlans = 121, "refused_compaction_plans";
    }
    "kvstore_compaction_backlog": "Tables of level 0 of all shards, and the equivalent of the merges that lag." {
        CompactionBacklog = 105, "compaction_backlog";
    }
    "kvstore_sorted_runs": "Sorted runs below level 0, of all shards." {
        SortedRuns = 106, "sorted_runs";
    }
    "kvstore_shards_throttled": "Shards whose backlog of compaction limits the rate of writes." {
        ShardsThrottled = 107, "shards_throttled";
    }
    "kvstore_throttled_seconds_total": "Time for which compaction has limited the rate of writes, summed over shards." {
        ThrottledTime = 108, "throttled_us";
    }
    "kvstore_l0_files": "Tables of level 0, of all shards." {
        L0Files = 9, "l0_files";
    }
    "kvstore_sstables": "Tables of all levels." {
        Sstables = 10, "sstables";
    }
    "kvstore_sstable_bytes": "Length of all tables and their blob files." {
        SstableBytes = 11, "sstable_bytes";
    }
    "kvstore_blob_files": "Files that hold large values." {
        BlobFiles = 12, "blob_files";
    }
    "kvstore_blob_bytes": "Length of all blob files." {
        BlobBytes = 13, "blob_bytes";
    }
    "kvstore_blob_garbage_bytes": "Bytes in blob files that no table refers to any more." {
        BlobGarbageBytes = 14, "blob_garbage_bytes";
    }
    "kvstore_blob_collections_total": "Garbage collections of blob files." {
        BlobCollections = 15, "blob_collections";
    }
    "kvstore_tombstones": "Tombstones in tables and memtables, and rows that a compaction has found expired." {
        Tombstones = 16, "tombstones";
    }
    "kvstore_backup_bytes": "Length of all backups; a table takes space of its own once the node has replaced it." {
        BackupBytes = 23, "backup_bytes";
    }
    "kvstore_backup_timestamp_seconds":
    "When the newest kept backup that was made by name began, and when a download last succeeded; 0 if none." {
        BackupKeptAt = 61, "backup_kept_at", state = "kept";
        BackupDownloadedAt = 62, "backup_downloaded_at", state = "downloaded";
    }
    "kvstore_backup_unverified_since_seconds": "When the first download since the last verified one began; 0 if none." {
        BackupUnverifiedSince = 71, "backup_unverified_since";
    }
    "kvstore_request_log_dropped_total": "Lines that requests.log lacks, because its disk was too slow or too full." {
        RequestLogDropped = 66, "request_log_dropped";
    }
    "kvstore_index_bytes": "Indexes and filters of tables, in memory." {
        IndexBytes = 17, "index_bytes";
    }
    "kvstore_unpinned_index_bytes": "Indexes and filters that do not fit in memory, and are read on demand." {
        UnpinnedIndexBytes = 72, "unpinned_index_bytes";
    }
    "kvstore_history_bytes": "Displaced rows in history tables and in memory." {
        HistoryBytes = 73, "history_bytes";
    }
    "kvstore_history_since_timestamp_seconds": "The earliest time that all shards can read, or 0 without history." {
        HistorySince = 74, "history_since";
    }
    "kvstore_history_shortfall_seconds": "How much of the longest window is lost to a full disk or to damage." {
        HistoryShortfall = 75, "history_shortfall_seconds";
    }
    "kvstore_history_grace_seconds": "The time until history beyond a removed or shortened window is erased, or 0." {
        HistoryGrace = 76, "history_grace_seconds";
    }
    "kvstore_wal_syncs_total": "Durable writes to the write-ahead log, including marks and headers." {
        WalSyncs = 8, "wal_syncs";
    }
    "kvstore_wal_written_bytes_total": "Bytes written to the write-ahead log." {
        WalBytes = 22, "wal_bytes";
    }
    "kvstore_cache_lookups_total": "Lookups of rows and blocks in the cache." {
        CacheHits = 24, "cache_hits", result = "hit";
        CacheMisses = 25, "cache_misses", result = "miss";
    }
    "kvstore_cache_row_hits_total": "Hits in the cache that have found a row, and needed no block." {
        CacheRowHits = 101, "cache_row_hits";
    }
    "kvstore_cache_row_bytes": "The part of the cache's memory that holds single rows." {
        CacheRowBytes = 102, "cache_row_bytes";
    }
    "kvstore_cache_warming_bytes": "Estimated bytes that are still to be read into the cache; 0 once it is warm." {
        CacheWarmingBytes = 77, "cache_warming_bytes";
    }
    "kvstore_cache_withheld_bytes": "Memory within MEMORY_LIMIT that the cache lacks, by what is short of it." {
        CacheWithheldByMachine = 93, "cache_withheld_machine_bytes", cause = "machine";
        CacheWithheldByContainer = 94, "cache_withheld_container_bytes", cause = "container";
        CacheWithheldUnknown = 95, "cache_withheld_unknown_bytes", cause = "unknown";
    }
    "kvstore_disk_operations_total": "Reads and writes of logs, tables and blob files." {
        DiskLogOperations = 78, "disk_log_operations", class = "log";
        DiskReadOperations = 79, "disk_read_operations", class = "read";
        DiskWarmingOperations = 80, "disk_warming_operations", class = "warming";
        DiskBackgroundOperations = 81, "disk_background_operations", class = "background";
    }
    "kvstore_disk_transferred_bytes_total": "Bytes read from and written to logs, tables and blob files." {
        DiskLogBytes = 82, "disk_log_bytes", class = "log";
        DiskReadBytes = 83, "disk_read_bytes", class = "read";
        DiskWarmingBytes = 84, "disk_warming_bytes", class = "warming";
        DiskBackgroundBytes = 85, "disk_background_bytes", class = "background";
    }
    "kvstore_disk_wait_seconds_total": "Time for which transfers were held back, because the disk was at its limit." {
        DiskLogWait = 86, "disk_log_wait_us", class = "log";
        DiskReadWait = 87, "disk_read_wait_us", class = "read";
        DiskWarmingWait = 88, "disk_warming_wait_us", class = "warming";
        DiskBackgroundWait = 89, "disk_background_wait_us", class = "background";
    }
    "kvstore_disk_limit": "The small transfers that the disk is allowed per second, or 0 without a limit." {
        DiskLimit = 90, "disk_limit";
    }
    "kvstore_disk_saturated": "1 while requests wait for the disk most of the time, whether or not its limit is known." {
        DiskSaturated = 91, "disk_saturated";
    }
    "kvstore_disk_saturated_by_reads": "1 while the disk is saturated with cache misses, so more memory would help." {
        DiskSaturatedByReads = 92, "disk_saturated_by_reads";
    }
    "kvstore_hints_kept_total": "Hints stored for members that have missed a write." {
        HintsKept = 45, "hints_kept";
    }
    "kvstore_hints_replayed_total": "Hints delivered to their member." {
        HintsReplayed = 46, "hints_replayed";
    }
    "kvstore_hints_dropped_total": "Missed writes that got no hint and only marked their slice as dirty." {
        HintsDropped = 47, "hints_dropped";
    }
    "kvstore_hint_bytes": "Bytes of hints that await delivery." {
        HintBytes = 48, "hint_bytes";
    }
    "kvstore_dirty_slices": "Slices (token ranges) that must be sent to a member in full." {
        DirtySlices = 49, "dirty_slices";
    }
    "kvstore_epoch": "The latest membership epoch." {
        Epoch = 50, "epoch";
    }
    "kvstore_moved_bytes": "Bytes of rows streamed to their new replicas in this epoch." {
        MovedBytes = 51, "moved_bytes";
    }
    "kvstore_moving_bytes": "Estimated bytes of rows still to be streamed to their new replicas." {
        MovingBytes = 52, "moving_bytes";
    }
    "kvstore_pulled_bytes_total": "Bytes of rows that this node has received in bulk since it joined empty." {
        PulledBytes = 123, "pulled_bytes";
    }
    "kvstore_cleaning_bytes": "Bytes of tables with rows that this node no longer replicates." {
        CleaningBytes = 53, "cleaning_bytes";
    }
    "kvstore_rows_repaired_total": "Rows sent to replicas that lacked them." {
        RowsRepaired = 54, "rows_repaired";
    }
    "kvstore_repair_passes_total": "Anti-entropy passes of a core with all other replicas." {
        RepairPasses = 55, "repair_passes";
    }
    "kvstore_repair_passes_cut_total": "Anti-entropy passes in which some replica could not be compared." {
        RepairPassesIncomplete = 56, "repair_passes_cut";
    }
    "kvstore_gaps": "Ranges of keys that cannot be read here because a block is damaged." {
        Gaps = 57, "gaps";
    }
    "kvstore_rows_refilled_total": "Rows that other replicas have sent to restore damaged key ranges." {
        RowsRefilled = 58, "rows_refilled";
    }
}
