//! Pure. Makes rare paths common: each seed shrinks a random subset of the limits, and turns a random subset of its
//! plan's faults off, so that the others occur more often. It may also add rarer ones.

use std::time::Duration;

use super::nemesis::action::{self, AddedFault, FaultAction};
use super::past_client::retention::Retention;
use super::plan::{NODES_MAX, Plan};
use super::scenarios::selection::with_faulty_purging;
use crate::node::NodeConfig;
use crate::rt::sim::net::SOCKET_BYTES;
use crate::rt::sim::throttle::Limits;
use crate::store::CacheGrowth;

/// How a run departs from its plan. The default changes nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Variation {
    shrunk: Vec<Limit>,
    /// Limits that are so low that requests fail. They count as faults, and end with a restart when all is healed.
    shrunk_until_healed: Vec<Limit>,
    pub(super) faults_off: Vec<FaultAction>,
    pub(super) faults_added: Vec<AddedFault>,
    /// True if a file of each shard is damaged where the plan would flip one bit on a stopped node.
    pub(super) damages_files: bool,
    pub(super) history: Option<Retention>,
    /// The limits of each disk, which end together with the other limits that make requests fail.
    disk_limits: Option<Limits>,
    /// A node that has a cache and no blob files, whatever the others have, so that it caches rows.
    row_caching_node: Option<u16>,
    /// If false, transactions merge even if they differ in their popular keys, as they do only under a heavy load.
    merges_as_usual: bool,
}

/// A limit, size or time that can be shrunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    PageEntries,
    ScanPageBytes,
    SkipDistance,
    DeletionRound,
    FulfilledPromises,
    OptimisticAttempts,
    TransactionWave,
    Manifest,
    WalSegment,
    /// Only every second start has the small memtable, so that it finds a log that does not fit.
    Memtable,
    ApplyStep,
    /// Simulated work takes no time, so only this makes background jobs pause.
    JobQuantum,
    Level0Stall,
    /// Tables are small and merges take them in short steps, so that little data makes several runs.
    MergeSteps,
    /// There is no cache or, at every second start, a tiny one that shrinks when the machine is short of memory.
    BlockCache,
    /// Indexes and filters are read in tiny partitions. At every second start, those of a few tables are pinned.
    TableMemory,
    MaintenanceIntervals,
    /// Memtables are flushed after about a second, so that reads reach the tables and their rows are cached.
    MemtableAge,
    ChangeFeed,
    /// A token follows each row of a watch at the next tick.
    WatchTokens,
    /// Only large data fills even the small index.
    ExpiryIndex,
    HintSpace,
    /// A joining member installs a piece after every few rows.
    Pieces,
    /// Its pages are tiny, and at every second start it soon declines to pull, so that the senders push the rest.
    PullMemory,
    SocketBuffers,
    SlowRequest,
    OpenPromises,
    MeshRequests,
    PeerRequests,
    NetworkTimeout,
}

/// The limits that no client may notice, apart from the failures that [`super::excuses`] counts.
const HARMLESS: [Limit; 17] = [
    Limit::PageEntries,
    Limit::ScanPageBytes,
    Limit::SkipDistance,
    Limit::DeletionRound,
    Limit::FulfilledPromises,
    Limit::OptimisticAttempts,
    Limit::Manifest,
    Limit::WalSegment,
    Limit::ApplyStep,
    Limit::JobQuantum,
    Limit::Level0Stall,
    Limit::BlockCache,
    Limit::MaintenanceIntervals,
    Limit::ChangeFeed,
    Limit::HintSpace,
    Limit::SlowRequest,
    Limit::TableMemory,
];
/// The limits that make requests fail.
const OVERLOADING: [Limit; 7] = [
    Limit::SocketBuffers,
    Limit::OpenPromises,
    Limit::MeshRequests,
    Limit::PeerRequests,
    Limit::NetworkTimeout,
    Limit::TransactionWave,
    Limit::Memtable,
];

/// The share of seeds that shrink [`Limit::MemtableAge`].
const MEMTABLE_AGE_PERCENT: u8 = 80;
/// The share of suitable seeds that shrink [`Limit::MergeSteps`].
const MERGE_STEPS_PERCENT: u8 = 30;
/// The cache of [`Variation::row_caching_node`].
const ROW_CACHING_BYTES: u64 = 256 << 10;

/// Draws the plan of a seed and, with a separate generator, its variation.
pub(super) fn draw(seed: u64) -> (Plan, Variation) {
    let mut plan = with_faulty_purging(Plan::draw(seed, NODES_MAX));
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7261_7265);
    if plan.changes.is_some() && rng.u8(..3) == 0 {
        // A batch is split only if the epoch changes while it is under way.
        plan.op_mix.batch = 60;
        plan.op_mix.get = 15;
        plan.keys = 8;
        plan.cores_max = 2;
    }
    if plan.faults.are_none() && plan.think_ms_max <= 20 {
        // Every request must succeed, but such busy clients would overload a log without group commit.
        plan.options.wal_records_per_group_max = 512;
    }
    let mut faults = action::allowed(&plan);
    faults.dedup();
    faults.retain(|action| action.is_optional());
    if !faults.is_empty() {
        // This fault stays on.
        faults.remove(rng.usize(..faults.len()));
    }
    let limits = |all: &'static [Limit]| all.iter().copied().filter(|limit| limit.suits(&plan));
    let mut variation = Variation {
        shrunk: subset(&mut rng, [10, 25, 50], limits(&HARMLESS)),
        shrunk_until_healed: subset(&mut rng, [0, 0, 30], limits(&OVERLOADING)),
        faults_off: subset(&mut rng, [0, 30, 70], faults),
        faults_added: subset(&mut rng, [0, 30, 60], AddedFault::tolerated_by(&plan)),
        damages_files: rng.u8(..3) > 0,
        history: Retention::draw(&plan),
        disk_limits: rng
            .bool()
            .then(|| Limits { operations_per_second: rng.u64(250..1000), bytes_per_second: 20 << 20 }),
        row_caching_node: None,
        merges_as_usual: seed.is_multiple_of(5),
    };
    if rng.u8(..100) < MEMTABLE_AGE_PERCENT {
        variation.shrunk.push(Limit::MemtableAge);
        variation.row_caching_node = (plan.nodes > 1).then_some(1);
    }
    if rng.u8(..100) < MERGE_STEPS_PERCENT && Limit::MergeSteps.suits(&plan) {
        variation.shrunk.push(Limit::MergeSteps);
    }
    variation.shrunk.extend(subset(&mut rng, [30, 50, 70], [Limit::Pieces, Limit::PullMemory]));
    (plan, variation)
}

/// Draws one of the `percents`, and keeps each item with that probability.
fn subset<T>(rng: &mut fastrand::Rng, percents: [u8; 3], items: impl IntoIterator<Item = T>) -> Vec<T> {
    let percent = percents[rng.usize(..percents.len())];
    items.into_iter().filter(|_| rng.u8(..100) < percent).collect()
}

impl Variation {
    pub(super) fn for_large_data(history: Option<Retention>) -> Variation {
        Variation {
            shrunk: vec![Limit::ExpiryIndex, Limit::MaintenanceIntervals, Limit::MergeSteps],
            faults_added: vec![AddedFault::Compact],
            history,
            ..Variation::default()
        }
    }

    pub(super) fn for_mirrors() -> Variation {
        Variation {
            shrunk: vec![Limit::WatchTokens, Limit::MaintenanceIntervals, Limit::MergeSteps],
            faults_added: vec![AddedFault::Compact],
            ..Variation::default()
        }
    }

    /// Sets the limits of a node that has been started `starts` times before.
    pub(super) fn apply(&self, config: &mut NodeConfig, node: u16, starts: u32, is_healed: bool) {
        let overloading = self.shrunk_until_healed.iter().filter(|_| !is_healed);
        for limit in self.shrunk.iter().chain(overloading) {
            limit.shrink(config, starts);
        }
        if !self.merges_as_usual {
            config.tunables.popular_key_lead = 0;
        }
        if self.row_caching_node == Some(node) {
            config.cache_bytes = ROW_CACHING_BYTES;
            config.cache_growth = CacheGrowth { bytes_max: ROW_CACHING_BYTES, node_bytes: u64::MAX };
            config.blob_threshold = None;
        }
    }

    /// True if requests can fail until the nodes are restarted.
    pub(super) fn overloads(&self) -> bool {
        !self.shrunk_until_healed.is_empty()
    }

    pub(super) fn forgets_promises(&self) -> bool {
        self.shrunk.contains(&Limit::FulfilledPromises)
    }

    /// With tables of a few rows, compactions sync so often that each write may wait tenths of a second. An early
    /// throttle delays it by up to one tenth.
    pub(super) fn has_slow_replicas(&self, plan: &Plan) -> bool {
        self.shrunk.contains(&Limit::MergeSteps)
            || self.shrunk.contains(&Limit::Level0Stall) && plan.has_short_timeout()
    }

    pub(super) fn disk_limits(&self, is_healed: bool) -> Option<Limits> {
        self.disk_limits.filter(|_| self.overloads() && !is_healed)
    }

    pub(super) fn socket_bytes(&self, is_healed: bool) -> usize {
        if !is_healed && self.shrunk_until_healed.contains(&Limit::SocketBuffers) { 2 << 10 } else { SOCKET_BYTES }
    }
}

impl Limit {
    /// False if the checks of the plan need the full size.
    fn suits(self, plan: &Plan) -> bool {
        match self {
            // Purging needs anti-entropy passes that complete between two faults. And each page of history costs a
            // joining member a table and its syncs, so the history of all keys would take minutes.
            Limit::PageEntries => {
                let moves_all_history =
                    plan.changes.is_some() && Retention::draw(plan).is_some_and(Retention::keeps_all);
                plan.short_grace().is_none() && !moves_all_history
            }
            // Compactions of tiny tables delay writes beyond a short timeout, but without faults all must succeed. And
            // corrupt reads hold compactions up, whose backlog of tiny tables would then take minutes.
            Limit::MergeSteps => {
                let must_be_quick = plan.faults.are_none() && plan.has_short_timeout();
                !must_be_quick && !plan.faults.rot
            }
            // A node that drops a hint can make up for it only if it is a replica itself.
            Limit::HintSpace => {
                plan.nodes == plan.replication_factor || !plan.keeps_all_hints() || plan.repair_every.is_some()
            }
            // The plan must allow for failed requests, and for the hints that the final restart loses.
            _ if OVERLOADING.contains(&self) => plan.faults.end_nodes() && plan.victim.is_none(),
            _ => true,
        }
    }

    fn shrink(self, config: &mut NodeConfig, starts: u32) {
        let tunables = &mut config.tunables;
        match self {
            Limit::PageEntries => tunables.page_entries_max = 1,
            Limit::ScanPageBytes => {
                tunables.scan_page_bytes = 1;
                tunables.long_read_bytes = 512;
            }
            Limit::SkipDistance => tunables.skip_after_min = 1,
            Limit::DeletionRound => tunables.prefix_delete_round_keys = 1,
            Limit::FulfilledPromises => tunables.promises_fulfilled_max = 1,
            Limit::OptimisticAttempts => tunables.optimistic_attempts = 1,
            Limit::TransactionWave => tunables.transaction_keys_in_flight_max = 1,
            Limit::Manifest => tunables.manifest_bytes = Some(36 << 10),
            Limit::WalSegment => config.store.wal_segment_bytes = 32 << 10,
            Limit::Memtable if starts % 2 == 1 => config.store.memtable_bytes = 512,
            Limit::ApplyStep => tunables.rows_per_apply_step = 1,
            Limit::JobQuantum => {
                tunables.job_quantum = Duration::ZERO;
                tunables.memtable_bytes_large = 0;
                tunables.prefetch_entries_min = 0;
                tunables.prefetch_cached_bytes_min = 0;
            }
            Limit::Level0Stall => tunables.l0_files_wait_min = 0,
            Limit::MergeSteps => {
                tunables.merge_step_tables = 1 + starts as usize % 2;
                tunables.table_bytes_max = config.store.memtable_bytes / 8;
            }
            Limit::BlockCache => {
                config.cache_bytes = config.cache_bytes.min(u64::from(starts % 2) * (4 << 10));
                let bytes_max = config.cache_bytes * u64::from(2 + starts % 5);
                let per_shard = bytes_max + config.store.memtable_bytes * u64::from(1 + starts % 4);
                config.cache_growth = CacheGrowth { bytes_max, node_bytes: per_shard * u64::from(config.shards) };
                tunables.memtable_growth_step = 1;
            }
            Limit::TableMemory => {
                config.table_bytes = u64::from(starts % 2) * (6 << 10);
                tunables.index_partition_blocks = 2;
                tunables.filter_partition_lines = 1;
            }
            Limit::MaintenanceIntervals => {
                tunables.verification_interval = Duration::from_secs(2);
                Limit::MemtableAge.shrink(config, starts);
            }
            Limit::MemtableAge => {
                tunables.maintenance_interval = Duration::from_secs(1);
                tunables.cold_after = Duration::from_secs(1);
                tunables.stale_memtable_interval = Duration::ZERO;
            }
            Limit::WatchTokens => tunables.watch_token_delay = Duration::ZERO,
            Limit::ChangeFeed => tunables.feed_bytes_per_core_max = 256,
            Limit::ExpiryIndex => tunables.expiry_index_bytes_per_core_max = 8 << 10,
            Limit::Pieces => tunables.piece_bytes_max = config.store.memtable_bytes.min(1 << 10) / 8,
            Limit::PullMemory => tunables.pull_bytes_per_core_max = [4 << 10, 128][starts as usize % 2],
            Limit::HintSpace => tunables.hint_bytes_per_member_max = 256,
            Limit::SlowRequest => config.monitor.slow_request = Some(Duration::from_millis(100)),
            Limit::OpenPromises => tunables.promises_open_max = 1,
            Limit::MeshRequests => tunables.mesh_in_flight_max = 1,
            Limit::PeerRequests => tunables.peer_requests_max = 2,
            Limit::NetworkTimeout => {
                if let Some(cluster) = &mut config.cluster {
                    cluster.timeout = Duration::from_millis(20);
                }
            }
            Limit::Memtable | Limit::SocketBuffers => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_is_shrunk_in_some_seeds_and_a_fault_remains_in_all() {
        let drawn: Vec<_> = (0..500).map(draw).collect();
        for limit in HARMLESS.iter().chain(&OVERLOADING) {
            let shrinks = |variation: &Variation| {
                variation.shrunk.contains(limit) || variation.shrunk_until_healed.contains(limit)
            };
            let seeds = drawn.iter().filter(|(_, variation)| shrinks(variation)).count();
            assert!((10..250).contains(&seeds), "{limit:?}: {seeds}");
        }
        assert!(drawn.iter().any(|(_, variation)| variation.faults_off.len() > 2));
        for (plan, variation) in drawn {
            let is_on = |action: &FaultAction| action.is_optional() && !variation.faults_off.contains(action);
            assert!(variation.faults_off.is_empty() || action::allowed(&plan).iter().any(is_on));
            assert!(!plan.faults.are_none() || !variation.overloads());
        }
    }
}
