//! What a shard reports about the cost of its compactions, and whether they keep up.

use std::time::Duration;

use crate::store::Store;

/// Counters and gauges of one shard's compactions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionStats {
    /// The length of the tables that flushes have written.
    pub flushed_bytes: u64,
    /// The length of the tables that all other jobs have written.
    pub compacted_bytes: u64,
    pub refused_plans: u64,
    /// How far compaction is behind, in tables of level 0.
    pub backlog: u64,
    pub runs: u64,
    pub is_throttled: bool,
    pub throttled_time: Duration,
}

impl CompactionStats {
    pub(crate) fn of(store: &Store) -> CompactionStats {
        let levels = store.levels();
        let throttle = store.admission.throttle.get();
        CompactionStats {
            flushed_bytes: store.counters.flushed_bytes.get(),
            compacted_bytes: store.counters.compacted_bytes.get(),
            refused_plans: store.counters.refused_plans.get(),
            backlog: store.admission.backlog(&levels) as u64,
            runs: levels.depth() as u64 - 1,
            is_throttled: throttle.is_active(),
            throttled_time: throttle.active_time(store.rt.now()),
        }
    }
}
