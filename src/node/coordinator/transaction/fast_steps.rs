//! The operations of a [fast attempt](super::attempts::fast). Those on a key run on the core that owns it.

use super::fast_commit::{PendingRecord, commit_write};
use super::registers::{Operation, Registers};
use crate::base::bugs::{self, Bug};
use crate::base::condition::record::record_key;
use crate::base::condition::transaction::Item;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::record::{OwnedEntry, OwnedRow};
use crate::base::row_meta::TransactionId;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::cluster::standing::Standing;
use crate::node::coordinator::fast_round::{DECLINED, FastRound, is_short, plan_fast_round};
use crate::node::coordinator::fast_write::Precondition;
use crate::node::coordinator::write::WriteRequest;
use crate::node::coordinator::{Coordinator, Purpose};
use crate::node::core::Core;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, FastStep, PromiseCheck, Reply, ValidatedKey};
use crate::node::shared::counters::Metric;

/// A transaction may ask a quiet peer, because an abort settles any step that stays unanswered.
const STANDING_ASKED: Standing = Standing::Quiet;

/// True if the members and the placement of these items and their record allow a fast attempt.
pub(super) fn allows_fast_attempt(core: &Core, items: &[Item], record_number: u64) -> bool {
    let replicas = core.replicas();
    let partitioner = core.shards.partitioner();
    let record = partitioner.hash(&record_key(record_number));
    let signature = replicas.signature(record);
    // Any member may meet an intent or read the past, and one of 0.18.0 would not allow for early locks there.
    plan_fast_round(core, record, majority(core), STANDING_ASKED).is_some()
        && core.peers().is_some_and(|peers| peers.all_know_fast_rounds())
        && items.iter().all(|item| replicas.signature(partitioner.hash(&item.key)) == signature)
}

fn majority(core: &Core) -> Required {
    Required::majority(core.replicas().replication_factor())
}

impl Registers {
    /// Runs a step on the core that owns the key.
    pub(super) fn fast_step(&self, key: &[u8], step: FastStep) -> Operation<'_> {
        let key: Box<[u8]> = key.into();
        self.start(false, move |coordinator, core, reply_to| {
            let shard = core.shards.partitioner().hash(&key).shard(core.shards.owners.shards());
            if core.shards.owns(shard) {
                return coordinator.run_fast_step(core, reply_to, key, step);
            }
            match core.shards.remote_owner(shard) {
                Ok(owner) => core.shards.send_request(owner, reply_to, CoreRequest::FastStep(Box::new((key, step)))),
                Err(failure) => coordinator.reply(core, reply_to, Reply::Got(Err(failure))),
            }
        })
    }

    /// Succeeds if the local replica has no row above any of these versions.
    pub(super) fn validate_locally(&self, versions: Vec<ValidatedKey>) -> Operation<'_> {
        self.start(false, move |_, core, reply_to| core.shards.check_unchanged(versions, None, reply_to))
    }

    /// Like [`Registers::commit_fast`], but a peer stores the commit only if it has no row above any of `versions`.
    pub(super) fn validate_and_commit(
        &self,
        pending: PendingRecord,
        record: OwnedEntry,
        versions: Vec<ValidatedKey>,
    ) -> Operation<'_> {
        self.start(false, move |coordinator, core, reply_to| {
            let write = commit_write(core, pending, &record, reply_to);
            let peers = plan_fast_round(core, write.hash, write.needed, STANDING_ASKED);
            let Some(peers) = peers.filter(|_| core.replicas().epoch() == pending.epoch) else {
                return coordinator.reply(core, reply_to, Reply::Written(Err(DECLINED)));
            };
            core.shards.counters.count(Metric::FastCommits);
            let version = write.rows[0].entry.version;
            let offer = (peers, Precondition::Unchanged(versions.into()));
            coordinator.replicate(core, write, version, Purpose::Paxos, None, Some(offer));
        })
    }

    /// Assigns the version of a fast attempt, above `seen` and the start of the attempt. Returns `None` if `seen` is
    /// beyond the clock's horizon.
    pub(super) async fn version_of_fast_attempt(&self, id: TransactionId, seen: Version) -> Option<Version> {
        let assign = move |_: &mut Coordinator, core: &mut Core| {
            let shards = &mut core.shards;
            let seen = seen.max(Version::at_ms(id.started_ms));
            let is_usable = shards.skew_ms.is_none() && seen <= shards.horizon();
            is_usable.then(|| shards.next_version_above(seen).of_pending_record())
        };
        self.call(assign).await
    }
}

impl Coordinator {
    /// Runs a step of a fast attempt for one of this core's keys.
    pub(crate) fn run_fast_step(&mut self, core: &mut Core, reply_to: ReplyTo, key: Box<[u8]>, step: FastStep) {
        let hash = core.shards.partitioner().hash(&key);
        let shard = hash.shard(core.shards.owners.shards());
        let needed = majority(core);
        let write = |key, entry, epoch| {
            let rows = vec![OwnedRow { key, entry }];
            WriteRequest { client: reply_to, rows, hash, shard, needed, epoch, until_ms: None }
        };
        match step {
            FastStep::Inspect => self.inspect_for_fast_attempt(core, reply_to, &key, hash),
            FastStep::Lock { row, over, adds_data, epoch } => {
                let write = write(key, row, epoch);
                let round =
                    FastRound { write, over, only_adds_data: adds_data, standing: STANDING_ASKED, client_node: None };
                self.start_fast_round(core, round);
            }
            FastStep::EndLock(ballot) => {
                if let Some(store) = core.shards.local(shard) {
                    store.acceptor.end_own_round(&key, ballot);
                }
                self.reply(core, reply_to, Reply::Got(Ok(None)));
            }
            // A change of members moves rows but no promises, so new replicas would not preempt the apply.
            FastStep::Apply { epoch, .. } if epoch != core.replicas().epoch() => {
                self.reply(core, reply_to, Reply::Written(Err(DECLINED)));
            }
            FastStep::Apply { row, epoch } => {
                let mut version = row.version;
                if bugs::is_active(Bug::ApplyVersionFromClock) {
                    version = core.shards.next_version_above(version);
                }
                self.start_replication(core, write(key, row, epoch), version, Purpose::Paxos, core.replicas().me());
            }
        }
    }

    /// Replies with the local row of a key, unless the key is busy or the row is long or on disk.
    fn inspect_for_fast_attempt(&mut self, core: &mut Core, reply_to: ReplyTo, key: &[u8], hash: PlacementHash) {
        let is_free = plan_fast_round(core, hash, majority(core), STANDING_ASKED).is_some()
            && !self.cas.busy_keys.contains(hash, core.now())
            && core.shards.inspect_in_memory(key, hash, |row| Some(is_short(core, row))) == Some(true);
        let found =
            if is_free { core.shards.fetch(key, hash, PromiseCheck::Ignore, reply_to) } else { Some(Err(DECLINED)) };
        if let Some(found) = found {
            self.reply(core, reply_to, Reply::Got(found));
        }
    }
}
