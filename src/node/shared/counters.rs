//! Pure. The counters and gauges of one core, which all modules of the node update, and their sum over all cores.
//!
//! A core has one [`Counters`]. `/metrics` asks every core for a [`Snapshot`] and adds them up. The names that clients
//! see are defined in [`super::metrics`].

pub(crate) mod cpu_usage;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::cpu_usage::{CoreUsage, CpuSamples};
use super::connection_limit::ConnectionLimit;
use super::metrics::METRICS;
pub(crate) use super::metrics::Metric;
use super::prefix_usage::PrefixUsage;
use super::repair_status::RepairStatus;
use super::request_kind::{LimitReports, RequestKind};
use super::token_counters::{TokenCounters, TokenCounts};
use crate::base::histogram::LatencyHistogram;
use crate::base::limits::OVERLOAD_WARNING_PERIOD;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::latency::LatencyReport;
use crate::store::Stats;
use crate::store::blob::live::BlobStats;
use crate::store::compaction::stats::CompactionStats;
use crate::store::space::disk_space::DiskSpace;

/// One in this many reads of a core is timed, from the first.
pub(crate) const READS_PER_TIMED: u64 = 16;

/// The kind of a write request. Each kind has a success message and its own latency histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    Put,
    Delete,
    Batch,
    Transaction,
}

const WRITE_KINDS: usize = WriteKind::Transaction as usize + 1;

/// The kind of a read request. Each kind has its own latency histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// The read of one key, of which one in [`READS_PER_TIMED`] is timed.
    Get,
    MultiGet,
    /// A scan. It is timed until its response begins, because the rest depends on the client.
    Scan,
}

const READ_KINDS: usize = ReadKind::Scan as usize + 1;

/// The classes of work between which a core divides its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkClass {
    /// Everything in the event loop that is not bulk work.
    Small,
    /// The pages of scans and watches.
    Scan,
    /// Large batches, and long bodies and responses.
    Large,
    /// All other tasks: the write-ahead log, disk reads, flushes, compactions and repair.
    Background,
}

/// The number of classes of work.
pub(crate) const WORK_CLASSES: usize = WorkClass::Background as usize + 1;

/// The counters of one core, shared by everything that runs on it.
pub(crate) struct Counters {
    values: [Cell<u64>; METRICS],
    /// By [`WriteKind`].
    writes: RefCell<[LatencyHistogram; WRITE_KINDS]>,
    /// By [`ReadKind`].
    reads: RefCell<[LatencyHistogram; READ_KINDS]>,
    /// By [`WorkClass`].
    busy: [Cell<Duration>; WORK_CLASSES],
    /// The reads and writes that other members have sent for their clients.
    pub replica_requests: Cell<u64>,
    pub cpu_samples: Cell<CpuSamples>,
    /// The prefixes that have a size limit. Only core 0 has them.
    pub prefixes: RefCell<Vec<PrefixUsage>>,
    pub tokens: TokenCounters,
    /// The limit that a new connection has exceeded last, and when.
    pub exceeded_limit: Cell<Option<(ConnectionLimit, Instant)>>,
    /// When a request was last refused for overload, by [`RequestKind`].
    shed_at: [Cell<Option<Instant>>; RequestKind::ALL.len()],
    pub limits: Cell<LimitReports>,
}

impl Default for Counters {
    fn default() -> Counters {
        Counters {
            values: [const { Cell::new(0) }; METRICS],
            writes: RefCell::default(),
            reads: RefCell::default(),
            busy: Default::default(),
            replica_requests: Cell::new(0),
            cpu_samples: Cell::default(),
            prefixes: RefCell::default(),
            tokens: TokenCounters::default(),
            exceeded_limit: Cell::new(None),
            shed_at: Default::default(),
            limits: Cell::default(),
        }
    }
}

impl Counters {
    pub(crate) fn count(&self, metric: Metric) {
        self.add(metric, 1);
    }

    pub(crate) fn add(&self, metric: Metric, by: u64) {
        self.values[metric as usize].update(|value| value + by);
    }

    pub(crate) fn get(&self, metric: Metric) -> u64 {
        self.values[metric as usize].get()
    }

    /// Returns the number of requests for data that this core has served, as their coordinator or as a replica.
    pub(crate) fn data_requests(&self) -> u64 {
        let kinds =
            [Metric::Reads, Metric::Writes, Metric::Deletes, Metric::Batches, Metric::Scans, Metric::Transactions];
        kinds.into_iter().map(|kind| self.get(kind)).sum::<u64>() + self.replica_requests.get()
    }

    /// Undoes the [`Counters::count`] of an attempt that will be repeated or was refused.
    pub(crate) fn uncount(&self, metric: Metric) {
        self.values[metric as usize].update(|value| value - 1);
    }

    /// Counts a request that the limit of its kind has refused.
    pub(crate) fn count_shed(&self, kind: RequestKind, now: Instant) {
        self.count(kind.metric());
        self.shed_at[kind as usize].set(Some(now));
    }

    /// Returns the names of the kinds of request that have lately been refused for overload.
    pub(crate) fn overloaded_kinds(&self, now: Instant) -> BTreeSet<&'static str> {
        let is_recent = |at: Instant| now.since(at) < OVERLOAD_WARNING_PERIOD;
        let kinds = RequestKind::ALL.into_iter();
        kinds.filter(|kind| self.shed_at[*kind as usize].get().is_some_and(is_recent)).map(RequestKind::name).collect()
    }

    /// Sets a gauge.
    pub(crate) fn set(&self, metric: Metric, value: u64) {
        self.values[metric as usize].set(value);
    }

    /// Records the latency of a successful write. `took` is measured between the starts of two loop iterations, because
    /// an iteration reads the clock only once. It is accurate to a few microseconds on an idle core, and to
    /// `LOOP_ITERATION_BUDGET` on a busy one.
    pub(crate) fn add_write(&self, written: WriteKind, took: Duration) {
        self.writes.borrow_mut()[written as usize].add(took);
    }

    /// True if the next read is sampled for its latency, which costs two clock reads.
    pub(crate) fn should_time_read(&self) -> bool {
        self.get(Metric::Reads).is_multiple_of(READS_PER_TIMED)
    }

    /// Records the latency of a read that was answered, whether or not it found a value.
    pub(crate) fn add_read(&self, kind: ReadKind, took: Duration) {
        self.reads.borrow_mut()[kind as usize].add(took);
    }

    /// Adds to the time that a class of work has taken.
    pub(crate) fn add_busy(&self, class: WorkClass, took: Duration) {
        self.busy[class as usize].update(|sum| sum + took);
    }

    /// A copy of what was counted so far.
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot {
            values: self.values.each_ref().map(Cell::get),
            writes: *self.writes.borrow(),
            reads: *self.reads.borrow(),
            wal_syncs: LatencyHistogram::default(),
            busy: self.busy.each_ref().map(Cell::get),
            cores: Vec::new(),
            peers: Vec::new(),
            repair: None,
            stored_rows: 0,
            prefixes: self.prefixes.borrow().clone(),
            tokens: self.tokens.by_name(),
            connection_limit: None,
            overloaded: BTreeSet::new(),
            limits: self.limits.get(),
        }
    }
}

/// The values of all metrics and the latency histograms, for one core or summed over several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    values: [u64; METRICS],
    /// The time from request to response, for each [`WriteKind`].
    pub writes: [LatencyHistogram; WRITE_KINDS],
    /// The latencies of each [`ReadKind`].
    pub reads: [LatencyHistogram; READ_KINDS],
    /// The latencies of durable writes to the write-ahead logs.
    pub wal_syncs: LatencyHistogram,
    /// The time that each [`WorkClass`] has taken.
    pub busy: [Duration; WORK_CLASSES],
    /// The use of each core, in the order of the cores.
    pub cores: Vec<CoreUsage>,
    /// The latency of each node, by [`NodeId`]. Of several cores, this is the worst that any has measured.
    pub peers: Vec<LatencyReport>,
    /// `None` without anti-entropy.
    pub repair: Option<RepairStatus>,
    /// The number of values and tombstones in tables and memtables.
    pub stored_rows: u64,
    pub prefixes: Vec<PrefixUsage>,
    /// The requests by the name of their token.
    pub tokens: BTreeMap<String, TokenCounts>,
    /// The limit that a new connection has exceeded lately, if any.
    pub connection_limit: Option<ConnectionLimit>,
    /// See [`Counters::overloaded_kinds`].
    pub overloaded: BTreeSet<&'static str>,
    pub limits: LimitReports,
}

impl Snapshot {
    pub(crate) fn add(&mut self, metric: Metric, by: u64) {
        self.values[metric as usize] += by;
    }

    pub(crate) fn get(&self, metric: Metric) -> u64 {
        self.values[metric as usize]
    }

    /// Updates a gauge that is the maximum of its parts.
    pub(crate) fn raise(&mut self, metric: Metric, to: u64) {
        self.values[metric as usize] = self.get(metric).max(to);
    }

    /// All values, in the order of [`Metric`].
    pub(crate) fn values(&self) -> &[u64; METRICS] {
        &self.values
    }

    pub(crate) fn merge(&mut self, other: &Snapshot) {
        let mut summed = other.values;
        for metric in [Metric::HistorySince, Metric::HistoryShortfall, Metric::HistoryGrace] {
            self.raise(metric, std::mem::take(&mut summed[metric as usize]));
        }
        for (mine, theirs) in self.values.iter_mut().zip(summed) {
            *mine += theirs;
        }
        for (mine, theirs) in self.writes.iter_mut().zip(&other.writes) {
            mine.merge(theirs);
        }
        for (mine, theirs) in self.reads.iter_mut().zip(&other.reads) {
            mine.merge(theirs);
        }
        for (mine, theirs) in self.busy.iter_mut().zip(other.busy) {
            *mine += theirs;
        }
        self.cores.extend_from_slice(&other.cores);
        self.cores.sort_by_key(|usage| usage.core);
        self.prefixes.extend_from_slice(&other.prefixes);
        for (name, counts) in &other.tokens {
            self.tokens.entry(name.clone()).or_default().merge(*counts);
        }
        self.connection_limit = self.connection_limit.or(other.connection_limit);
        self.overloaded.extend(&other.overloaded);
        for (mine, theirs) in self.limits.iter_mut().zip(other.limits) {
            mine.merge(theirs);
        }
        self.wal_syncs.merge(&other.wal_syncs);
        self.stored_rows += other.stored_rows;
        self.repair = self.repair.take().into_iter().chain(other.repair.clone()).reduce(RepairStatus::merge);
        for (mine, theirs) in self.peers.iter_mut().zip(&other.peers) {
            mine.merge_worst(*theirs);
        }
    }

    pub(crate) fn latency_of(&self, node: NodeId) -> LatencyReport {
        self.peers.get(node.index()).copied().unwrap_or_default()
    }

    /// Adds what one shard reports about itself.
    pub(crate) fn add_shard(&mut self, stats: &Stats, blobs: BlobStats, compaction: CompactionStats) {
        self.add(Metric::FlushedBytes, compaction.flushed_bytes);
        self.add(Metric::CompactedBytes, compaction.compacted_bytes);
        self.add(Metric::RefusedPlans, compaction.refused_plans);
        self.add(Metric::CompactionBacklog, compaction.backlog);
        self.add(Metric::SortedRuns, compaction.runs);
        self.add(Metric::ShardsThrottled, u64::from(compaction.is_throttled));
        self.add(Metric::ThrottledTime, compaction.throttled_time.as_micros() as u64);
        self.add(Metric::Compactions, stats.compactions);
        self.add(Metric::Flushes, stats.flushes);
        self.add(Metric::WalSyncs, stats.wal.syncs);
        self.add(Metric::WalBytes, stats.wal.bytes);
        self.wal_syncs.merge(&stats.wal.sync_times);
        self.add(Metric::L0Files, stats.l0_files);
        self.add(Metric::Sstables, stats.tables);
        self.add(Metric::SstableBytes, stats.table_bytes);
        self.add(Metric::BlobFiles, blobs.files);
        self.add(Metric::BlobBytes, blobs.bytes);
        self.add(Metric::BlobGarbageBytes, blobs.garbage_bytes);
        self.add(Metric::BlobCollections, blobs.collections);
        self.add(Metric::Tombstones, stats.tombstones);
        self.add(Metric::IndexBytes, stats.index_bytes);
        self.add(Metric::MemtableBytes, stats.memtable_bytes);
        self.add(Metric::FrozenMemtables, stats.frozen_memtables);
        self.add(Metric::MemoryPinned, stats.index_bytes);
        let writing = stats.memtable_bytes + stats.log_queue_bytes;
        self.add(Metric::MemoryWriting, writing);
        self.add(Metric::ShardsFull, u64::from(stats.full));
        self.add(Metric::Gaps, stats.gaps);
        let is_low = stats.full || stats.room > DiskSpace::Ample;
        self.add(Metric::ShardsLow, u64::from(is_low));
    }
}
