//! Pure. What the cores of a node find on disk when they open their shards.

use std::time::Duration;

use crate::base::slices::Slices;
use crate::base::version::Version;

/// What startup found on disk, summed over all cores. The times are those of the slowest core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Started {
    pub tables: u64,
    pub tables_time: Duration,
    pub wal_entries: u64,
    pub wal_time: Duration,
    /// No clock of the node starts above this version.
    pub newest: Version,
}

/// What a core has found in its shards at startup. Core 0 adds up the reports of all cores.
#[derive(Clone)]
pub(crate) struct OpenedShards {
    pub tables: u64,
    pub tables_time: Duration,
    pub wal_entries: u64,
    pub wal_time: Duration,
    /// No clock starts above this version.
    pub newest: Version,
    /// The number of shards that are open. A damaged one stays closed.
    pub open: usize,
    /// The slices that are dirty in any shard, for any node.
    pub dirty: Slices,
}

impl OpenedShards {
    pub(crate) const NONE: OpenedShards = OpenedShards {
        tables: 0,
        tables_time: Duration::ZERO,
        wal_entries: 0,
        wal_time: Duration::ZERO,
        newest: Version::ZERO,
        open: 0,
        dirty: Slices::NONE,
    };

    /// Adds another core's report. Counts are summed, and times take the maximum, because cores start in parallel.
    pub(crate) fn merge(&mut self, other: &OpenedShards) {
        self.tables += other.tables;
        self.tables_time = self.tables_time.max(other.tables_time);
        self.wal_entries += other.wal_entries;
        self.wal_time = self.wal_time.max(other.wal_time);
        self.newest = self.newest.max(other.newest);
        self.open += other.open;
        self.dirty.union(&other.dirty);
    }

    /// Returns true unless all `shards` of the node are open and empty.
    pub(crate) fn may_have_rows(&self, shards: u16) -> bool {
        self.tables + self.wal_entries > 0 || self.open < usize::from(shards)
    }

    /// Returns the figures with which the node is announced.
    pub(crate) fn started(&self) -> Started {
        let OpenedShards { tables, tables_time, wal_entries, wal_time, newest, .. } = *self;
        Started { tables, tables_time, wal_entries, wal_time, newest }
    }
}
