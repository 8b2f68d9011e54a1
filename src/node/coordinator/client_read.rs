//! Starts a client's read of one key, on this core or on the one that owns the key. It is answered at once if the local
//! replica suffices and has the key in memory.

use std::rc::Rc;

use super::Coordinator;
use super::local_read::{LocalRead, is_stale};
use super::read::{CHECK_ONE_IN, ReadOptions};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::SMALL_REQUEST_BYTES_MAX;
use crate::base::record::Entry;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo, RequestId};
use crate::node::messages::mesh::Reply;
use crate::node::messages::request_batch::{Answers, Batched};
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::store::Lookup;

impl Coordinator {
    /// Reads a key for a client of this core. Returns `Some` if the result is known at once: either `read` has run on
    /// the entry, or the read has failed. After `None`, the outcome is delivered to the request later.
    #[inline(always)] // Each instance has one caller, and the call would add 1 % to a GET.
    pub(crate) fn get<R>(
        &mut self,
        core: &mut Core,
        key: &[u8],
        options: ReadOptions,
        request_id: RequestId,
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Option<Result<R, Failure>> {
        core.shards.counters.count(Metric::Reads);
        let hash = core.shards.partitioner().hash(key);
        let shard = hash.shard(core.shards.owners.shards());
        let Some(store) = core.shards.local(shard).map(Rc::clone) else {
            let started = self.get_without_local_store(core, request_id, key, hash, options);
            return started.err().map(Err);
        };
        let is_local_only = core.cluster.is_none() || self.can_read_locally(core, hash, options);
        let shards = &mut core.shards;
        // The closure answers the read, or else returns the length of a value that has to wait.
        let got = if is_local_only {
            Some(store.get(key, hash.whole_key(), |entry| {
                let version = entry.map(|entry| entry.version);
                shards.observe(version.unwrap_or(Version::ZERO));
                let value = entry.and_then(|entry| entry.value()).unwrap_or_default();
                if entry.is_some_and(|entry| entry.intent().is_some()) {
                    Err(value.len())
                } else if is_stale(version, options.after) {
                    Ok(Err(Failure::Stale))
                } else if value.len() > SMALL_REQUEST_BYTES_MAX && shards.memory.is_full() {
                    Err(value.len())
                } else {
                    Ok(Ok(read(entry)))
                }
            }))
        } else {
            None
        };
        let got = match got {
            Some(Ok(Lookup::Answer(Ok(answer)))) => return Some(answer),
            // The value is in memory, but the response must wait for the memory budget, or perhaps for an intent.
            Some(Ok(Lookup::Answer(Err(bytes)))) => Some(Ok(bytes)),
            Some(Ok(Lookup::Disk(miss))) => Some(Ok(miss.bytes())),
            Some(Err(error)) => Some(Err(error)),
            None => None,
        };
        if let Err(failure) = check_memory_only(core, key, hash, options).and_then(|()| self.waiting_reads.admit()) {
            return Some(Err(failure));
        }
        let client = CoordinatorTicket::ReadingClient(request_id).into();
        match got {
            Some(Ok(bytes)) => {
                let read = LocalRead { client, key: key.into(), hash, after: options.after };
                self.read_local_from_disk(core, read, store, bytes);
            }
            Some(Err(error)) => {
                let failure = core.shards.logger.unreadable(&error);
                self.read_from_other_replicas(core, client, key, hash, failure);
            }
            None => self.read_replicas(core, client, key, hash, options),
        }
        None
    }

    /// Starts a read whose shard is closed or belongs to another core.
    #[inline]
    fn get_without_local_store(
        &mut self,
        core: &mut Core,
        client: RequestId,
        key: &[u8],
        hash: PlacementHash,
        options: ReadOptions,
    ) -> Result<(), Failure> {
        let shard = hash.shard(core.shards.owners.shards());
        if core.cluster.is_some() && core.shards.owns(shard) {
            check_memory_only(core, key, hash, options)?;
            self.waiting_reads.admit()?;
            self.read_replicas(core, CoordinatorTicket::ReadingClient(client).into(), key, hash, options);
            return Ok(());
        }
        let owner = core.shards.remote_owner(shard)?;
        self.waiting_reads.admit()?;
        let ReadOptions { needed, after, is_memory_only, is_one_of_many } = options;
        let kind = Batched::Read { client, hash, needed, after, is_memory_only, is_one_of_many };
        core.shards.send_read(owner, kind, key);
        Ok(())
    }

    /// Coordinates a read of one of this core's keys for a client of another core. The result is added to `answers`
    /// if it is known at once, and is otherwise sent as a reply.
    pub(super) fn coordinate_read(
        &mut self,
        core: &mut Core,
        (from, client): (usize, RequestId),
        key: &[u8],
        hash: PlacementHash,
        options: ReadOptions,
        answers: &mut Answers,
    ) {
        if let Err(failure) = check_memory_only(core, key, hash, options) {
            self.reply(core, ReplyTo::CoreClient { core: from, client }, Reply::Got(Err(failure)));
        } else if core.cluster.is_none() || self.can_read_locally(core, hash, options) {
            self.read_local(core, (from, client), key, hash, options.after, answers);
        } else {
            self.read_replicas(core, ReplyTo::CoreClient { core: from, client }, key, hash, options);
        }
    }

    /// True if the local replica answers this read alone. The answer may still be too old ([`is_stale`]).
    fn can_read_locally(&mut self, core: &mut Core, hash: PlacementHash, options: ReadOptions) -> bool {
        let ReadOptions { needed, after, .. } = options;
        let Some(cluster) = &core.cluster else {
            return true;
        };
        let members = &cluster.members;
        let shard = hash.shard(core.shards.owners.shards());
        matches!(needed, Required::Global(acks) if acks.scaled(members.replication_factor()) == 1)
            && after == Version::ZERO
            && core.replicas().is_complete_replica(&core.shards, hash)
            // With N = 1, the only replica is a majority, so the read must respect promises.
            && (members.replication_factor() > 1 || !core.shards.local(shard).is_some_and(|store| store.acceptor.has_promised()))
            && !core.shards.local(shard).is_some_and(|store| store.holds_reads_of(hash.whole_key()))
            && self.rng.u32(..CHECK_ONE_IN) > 0
    }
}

/// Fails if a read of one of this core's keys may not wait for a disk, and probably would. If the local replica has
/// a key in memory, so have the others that are usually asked for it.
#[inline]
fn check_memory_only(core: &Core, key: &[u8], hash: PlacementHash, options: ReadOptions) -> Result<(), Failure> {
    if options.is_memory_only && !is_in_memory(core, key, hash) { Err(Failure::Busy) } else { Ok(()) }
}

#[cold]
fn is_in_memory(core: &Core, key: &[u8], hash: PlacementHash) -> bool {
    let store = core.shards.local(hash.shard(core.shards.owners.shards()));
    core.replicas().is_complete_replica(&core.shards, hash)
        && store.is_some_and(|store| matches!(store.get(key, hash.whole_key(), |_| ()), Ok(Lookup::Answer(()))))
}
