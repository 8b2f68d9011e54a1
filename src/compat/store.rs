//! The released methods of `Store` that now belong to its acceptor and its cleanup, and the released `salvage`.

use crate::base::hash::partitioner::Partitioner;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::row_format::RowFormat;
use crate::store::offline::{Damage, Layout, ShardFiles, salvage_shard};
use crate::store::{Store, WriteRejected};

/// Copies the readable rows of the shard `tree` to `to`, and returns their number.
pub async fn salvage(
    rt: &Rt,
    tree: &ShardFiles,
    to: &ShardFiles,
    layout: Layout,
    on_damage: &mut dyn FnMut(Damage),
) -> Result<u64, FileError> {
    salvage_shard(rt, tree, to, layout, Partitioner::UNGROUPED, RowFormat::of, on_damage).await
}

impl Store {
    /// Makes a durable Paxos promise. `ticket` is completed as for a write.
    pub fn promise(&self, key: &[u8], ballot: Version, ticket: u64) -> Result<(), WriteRejected> {
        self.acceptor.promise(self, key, ballot, ticket)
    }

    /// Returns the highest ballot that may have been promised above any of these rows.
    #[must_use]
    pub fn promised_against(&self, rows: &[Row<'_>]) -> Option<Version> {
        self.acceptor.promised_against(rows)
    }

    /// Returns the ballot that is promised above `newest`, the version of the key's newest row.
    #[must_use]
    pub fn promised_above(&self, key: &[u8], newest: Version) -> Option<Version> {
        self.acceptor.promised_above(key, newest)
    }

    /// Returns true if this shard may ever have made a promise.
    #[must_use]
    pub fn has_promised(&self) -> bool {
        self.acceptor.has_promised()
    }

    /// Returns the keys whose promises have stayed open since the previous call.
    #[must_use]
    pub fn sweep_promises(&self) -> Vec<Box<[u8]>> {
        self.acceptor.sweep_promises()
    }

    /// Returns the keys whose promised ballot may be above their stored row, each with that ballot.
    #[must_use]
    pub fn promises_open(&self) -> Vec<(Box<[u8]>, Version)> {
        self.acceptor.open_promises()
    }

    /// Returns the size of the tables that still await cleanup.
    #[must_use]
    pub fn cleanup_pending_bytes(&self) -> u64 {
        self.cleanup.pending_bytes(self)
    }
}
