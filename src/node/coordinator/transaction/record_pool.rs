//! The record keys that one core reuses, because a key for each transaction would leave a tombstone for each.
//!
//! Writing the next record under a key releases the previous one. A key is therefore reused only if its transaction has
//! left nothing to do. Otherwise it is dropped, and the finisher deletes its record.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::condition::record::record_key;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::REPLICAS_MAX;
use crate::node::core::Core;

/// The number of random record keys among which a core looks for one that it proposes itself.
const LOCAL_CANDIDATES_MAX: usize = 1024;
/// The number among which it looks for one with given replicas. That suffices even if they share only one slice.
const GROUP_CANDIDATES_MAX: usize = 1 << 16;

/// The replicas that the records of a pool have, or `None` if they may have any.
type ReplicaSet = Option<[u32; REPLICAS_MAX]>;

/// The exclusive use of one record key.
pub(super) struct RecordSlot {
    pub number: u64,
    attempts: u32,
    /// The highest version that the user of the key has seen there.
    pub newest: Version,
    replicas: ReplicaSet,
    /// The epoch in which the key was chosen.
    pub epoch: u64,
    /// When the last write of a pending record began, if there was one.
    pub written_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct RecordPool {
    free: BTreeMap<ReplicaSet, Vec<RecordSlot>>,
    /// The epoch in which the free keys were chosen. Another may give them other replicas.
    epoch: u64,
}

impl RecordSlot {
    /// True if the key must be read before it is written again, because a finisher may have written it. Only a promise
    /// would tell its owner otherwise, and a replica that has lost its disk has the row without the promise.
    pub(super) fn is_stale(&self, now: Instant, timeout: Duration) -> bool {
        self.written_at.is_some_and(|at| now.since(at) >= timeout)
    }

    /// Returns an id that no attempt has had.
    pub(super) fn next_id(&mut self, started_ms: u64) -> TransactionId {
        self.attempts += 1;
        TransactionId { started_ms, record: self.number, attempt: self.attempts }
    }
}

impl RecordPool {
    /// Takes the key that was used last, or else a new one. It has the replicas of `group`, if there is one. After a
    /// failure, the caller no longer `prefers_local` keys, because the neighbours of this member may be down.
    pub(super) fn take(&mut self, core: &Core, group: Option<PlacementHash>, prefers_local: bool) -> RecordSlot {
        let epoch = core.replicas().epoch();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.free.clear();
        }
        let replicas = group.map(|group| core.replicas().signature(group));
        self.free.get_mut(&replicas).and_then(Vec::pop).unwrap_or_else(|| {
            let number = choose_number(core, replicas, prefers_local);
            RecordSlot { number, attempts: 0, newest: Version::ZERO, replicas, epoch, written_at: None }
        })
    }

    pub(super) fn put_back(&mut self, slot: Option<RecordSlot>) {
        // No single transaction can use up the other half of the ids.
        if let Some(slot) = slot.filter(|slot| slot.epoch == self.epoch && slot.attempts < u32::MAX / 2) {
            self.free.entry(slot.replicas).or_default().push(slot);
        }
    }
}

/// Returns a random record number with these replicas. If possible, its writes need not be forwarded to another core,
/// nor its commits to another member.
fn choose_number(core: &Core, replicas: ReplicaSet, prefers_local: bool) -> u64 {
    let is_on_this_core = |hash: PlacementHash| core.shards.owns(hash.shard(core.shards.owners.shards()));
    let is_proposed_here = |hash: PlacementHash| {
        let members = core.members();
        members.is_none_or(|members| members.placement.replicas(hash.slice()).first() == Some(&members.config.me))
    };
    let mut rng = fastrand::Rng::with_seed(core.shards.rt.entropy());
    let mut search = |candidates: usize, is_preferred: &dyn Fn(PlacementHash) -> bool| {
        (0..candidates).map(|_| rng.u64(..)).find(|number| {
            let hash = core.shards.partitioner().hash(&record_key(*number));
            is_preferred(hash) && replicas.is_none_or(|replicas| core.replicas().signature(hash) == replicas)
        })
    };
    search(LOCAL_CANDIDATES_MAX, &|hash| is_on_this_core(hash) && (is_proposed_here(hash) || !prefers_local))
        .or_else(|| search(GROUP_CANDIDATES_MAX, &is_on_this_core))
        .or_else(|| search(GROUP_CANDIDATES_MAX, &|_| true))
        .unwrap_or_else(|| rng.u64(..))
}
