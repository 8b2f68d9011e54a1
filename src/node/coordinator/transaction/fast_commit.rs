//! Writes a pending record so that its commit needs no prepare phase (docs/decisions/0087-fast-paths.md).
//!
//! The commit takes the version that directly follows that of the pending record. No ballot can lie between the two, so
//! the commit has the lowest ballot of its Paxos instance, which needs no promises. Every abort has a higher one, and
//! its prepare phase either finds the commit or preempts it.

use super::registers::{Operation, Registers};
use crate::base::bugs::{self, Bug};
use crate::base::condition::record::{Record, has_values, record_key};
use crate::base::record::{OwnedEntry, OwnedRow, Row};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::coordinator::write::WriteRequest;
use crate::node::coordinator::{Coordinator, Purpose};
use crate::node::core::Core;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::Reply;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

/// A pending record with a version from [`Version::of_pending_record`].
#[derive(Clone, Copy)]
pub(super) struct PendingRecord {
    pub id: TransactionId,
    pub version: Version,
    /// An epoch that was in force before the record was written.
    pub epoch: u64,
}

impl Registers {
    /// Writes a pending record to a majority, with a version above `newest`. A full disk accepts it only if the
    /// transaction `only_deletes`.
    pub(super) fn begin(&self, record: &Record<'_>, newest: Version, only_deletes: bool) -> Operation<'_> {
        let id = record.id;
        let row = if only_deletes { record.to_row_for_full_disk() } else { record.to_row() };
        self.start(false, move |coordinator, core, reply_to| {
            let is_reachable = coordinator.cas.records.check(core, id, false);
            let started = is_reachable.and_then(|()| coordinator.write_pending(core, id, &row, newest, reply_to));
            if let Err(failure) = started {
                coordinator.reply(core, reply_to, Reply::Written(Err(failure)));
            }
        })
    }

    /// Like [`Registers::begin`], under a given version. A preempted write fails, and is not repeated.
    pub(super) fn begin_at(&self, pending: PendingRecord, record: &Record<'_>, only_deletes: bool) -> Operation<'_> {
        let row = if only_deletes { record.to_row_for_full_disk() } else { record.to_row() };
        let row = pending_row(&row, pending.version);
        self.start(false, move |coordinator, core, reply_to| {
            if core.replicas().epoch() != pending.epoch {
                return coordinator.reply(core, reply_to, Reply::Written(Err(Failure::Contended)));
            }
            let request = record_write(core, pending.id, row, reply_to);
            coordinator.start_replication(core, request, pending.version, Purpose::Paxos, None);
        })
    }

    /// Replaces the pending record by this committed one in one round trip. After a failure, only a Paxos round can
    /// tell the outcome.
    pub(super) fn commit_fast(&self, pending: PendingRecord, record: OwnedEntry) -> Operation<'_> {
        self.start(false, move |coordinator, core, reply_to| {
            core.shards.counters.count(Metric::FastCommits);
            // A change of members moves rows but no promises, so new replicas would not preempt the commit.
            if core.replicas().epoch() != pending.epoch && !bugs::is_active(Bug::FastCommitInLaterEpoch) {
                return coordinator.reply(core, reply_to, Reply::Written(Err(Failure::Contended)));
            }
            let request = commit_write(core, pending, &record, reply_to);
            let version = request.rows[0].entry.version;
            coordinator.start_replication(core, request, version, Purpose::Paxos, None);
        })
    }
}

impl Coordinator {
    /// Writes a pending record. Its owner is the only plain writer of the key, and knows the `newest` version there,
    /// which saves the version query. A Paxos round that it has missed preempts the write, which the key's proposer
    /// then repeats.
    fn write_pending(
        &mut self,
        core: &mut Core,
        id: TransactionId,
        record: &OwnedEntry,
        newest: Version,
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        let key = record_key(id.record);
        let shard = core.shards.partitioner().hash(&key).shard(core.shards.owners.shards());
        if core.cluster.is_none() || !core.shards.owns(shard) {
            let needed = Required::majority(core.replicas().replication_factor());
            return self.route_write(core, shard, needed, &mut [Row { key: &key, entry: record.as_entry() }], reply_to);
        }
        // The metadata flag is part of a version, so this row needs metadata for the commit's version to be adjacent.
        let version = core.shards.next_version_above(newest).of_pending_record();
        let request = record_write(core, id, pending_row(record, version), reply_to);
        self.start_replication(core, request, version, Purpose::Plain, core.replicas().me());
        Ok(())
    }
}

fn pending_row(record: &OwnedEntry, version: Version) -> OwnedEntry {
    // By `base`, a preempted write learns that an abort has built on it, and is not repeated over that.
    let first = record.as_entry().metadata().0.lineage.map_or(version, |lineage| lineage.first);
    with_lineage(record, version, Lineage { first, base: version })
}

/// Returns the request that writes a committed record under the version that directly follows its pending one.
pub(super) fn commit_write(
    core: &Core,
    pending: PendingRecord,
    record: &OwnedEntry,
    reply_to: ReplyTo,
) -> WriteRequest {
    let mut version = pending.version.reserved_for_commit().expect("the caller has checked that");
    if bugs::is_active(Bug::BallotFitsBelowFastCommit) {
        version = Version { hlc: version.hlc + Version::at_ms(100).hlc, ..version };
    }
    if bugs::is_active(Bug::FastCommitVersionFromClock) {
        version = Version::end_of_ms(core.shards.rt.wall_ms()).with_meta(true).max(version);
    }
    // A record without values passes for a row that is written again, so that a full disk accepts it.
    let first = if has_values(record) { version } else { pending.version };
    record_write(core, pending.id, with_lineage(record, version, Lineage { first, base: pending.version }), reply_to)
}

fn with_lineage(record: &OwnedEntry, version: Version, lineage: Lineage) -> OwnedEntry {
    Metadata { lineage: Some(lineage), ..Metadata::default() }.wrap(version, record.as_entry().metadata().1)
}

/// Returns the request that writes a record of this core to a majority.
fn record_write(core: &Core, id: TransactionId, entry: OwnedEntry, reply_to: ReplyTo) -> WriteRequest {
    let key = record_key(id.record);
    let hash = core.shards.partitioner().hash(&key);
    WriteRequest {
        client: reply_to,
        rows: vec![OwnedRow { key: key.into(), entry }],
        hash,
        shard: hash.shard(core.shards.owners.shards()),
        needed: Required::majority(core.replicas().replication_factor()),
        epoch: core.replicas().epoch(),
        until_ms: None,
    }
}
