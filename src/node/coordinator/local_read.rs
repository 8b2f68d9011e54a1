//! Reads that the local replica answers alone, but not immediately, because the client is on another core or the row is
//! on disk.

use std::rc::Rc;

use super::{Coordinator, Pending};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo, RequestId};
use crate::node::messages::mesh::{PromiseCheck, Reply};
use crate::node::messages::request_batch::Answers;
use crate::node::shared::failure::Failure;
use crate::store::{Lookup, Store};

/// A pending disk read that the local replica answers alone.
pub(super) struct LocalRead {
    pub client: ReplyTo,
    pub key: Box<[u8]>,
    pub hash: PlacementHash,
    pub after: Version,
}

/// What has become of a read in a batch whose entry is in memory.
enum InMemory {
    /// It is answered in the batch, with an entry of this version.
    Answered(Option<Version>),
    /// It gets a reply of its own, with this entry.
    Copied(Option<OwnedEntry>),
    /// The batch has copied enough, so this value first reserves its memory.
    MustWait { bytes: usize },
}

impl Coordinator {
    /// Answers a read in another core's batch from the local replica. An entry that is in memory and needs no further
    /// step is added to `answers` if it fits. Otherwise the client gets a reply.
    #[inline]
    pub(super) fn read_local(
        &mut self,
        core: &mut Core,
        (from, request_id): (usize, RequestId),
        key: &[u8],
        hash: PlacementHash,
        after: Version,
        answers: &mut Answers,
    ) {
        let client = ReplyTo::CoreClient { core: from, client: request_id };
        let shard = hash.shard(core.shards.owners.shards());
        let Some(store) = core.shards.local(shard).map(Rc::clone) else {
            let failure = core.shards.not_open_failure(shard);
            return self.reply(core, client, Reply::Got(Err(failure)));
        };
        let got = store.get(key, hash.whole_key(), |entry| {
            let version = entry.map(|entry| entry.version);
            let is_final = entry.is_none_or(|entry| entry.intent().is_none()) && !is_stale(version, after);
            if is_final && answers.try_push(request_id, entry) {
                return InMemory::Answered(version);
            }
            let bytes = entry.and_then(|entry| entry.value()).map_or(0, <[u8]>::len);
            if answers.try_count_copy(bytes) {
                InMemory::Copied(entry.map(|entry| entry.to_owned()))
            } else {
                InMemory::MustWait { bytes }
            }
        });
        match got {
            Ok(Lookup::Answer(InMemory::Answered(version))) => core.shards.observe(version.unwrap_or(Version::ZERO)),
            Ok(Lookup::Answer(InMemory::Copied(entry))) => self.finish_local_read(core, client, key, entry, after),
            Ok(Lookup::Answer(InMemory::MustWait { bytes })) => {
                let read = LocalRead { client, key: key.into(), hash, after };
                self.read_local_from_disk(core, read, store, bytes)
            }
            Ok(Lookup::Disk(miss)) => {
                let read = LocalRead { client, key: key.into(), hash, after };
                self.read_local_from_disk(core, read, store, miss.bytes())
            }
            Err(error) => {
                let failure = core.shards.logger.unreadable(&error);
                self.read_from_other_replicas(core, client, key, hash, failure);
            }
        }
    }

    /// Like [`Coordinator::read_local`], for a key that must be read from disk or must wait for memory.
    pub(super) fn read_local_from_disk(&mut self, core: &mut Core, read: LocalRead, store: Rc<Store>, bytes: usize) {
        let key = read.key.clone();
        let hash = read.hash;
        let ticket = self.pending.insert(Pending::LocalRead(read));
        core.shards.read_later(
            store,
            bytes,
            key,
            hash,
            PromiseCheck::Ignore,
            CoordinatorTicket::LocalRead(ticket).into(),
        );
    }

    /// Handles the result of [`Coordinator::read_local_from_disk`].
    pub(super) fn on_local_read(&mut self, core: &mut Core, ticket: u64, got: Result<Option<OwnedEntry>, Failure>) {
        let Some(Pending::LocalRead(read)) = self.pending.remove(ticket) else {
            return;
        };
        let LocalRead { client, key, hash, after } = read;
        match got {
            Err(failure) => self.read_from_other_replicas(core, client, &key, hash, failure),
            Ok(entry) => self.finish_local_read(core, client, &key, entry, after),
        }
    }

    fn finish_local_read(
        &mut self,
        core: &mut Core,
        client: ReplyTo,
        key: &[u8],
        entry: Option<OwnedEntry>,
        after: Version,
    ) {
        let version = entry.as_ref().map(|entry| entry.version);
        core.shards.observe(version.unwrap_or(Version::ZERO));
        let found = if is_stale(version, after) { Err(Failure::Stale) } else { Ok(entry) };
        match found {
            // The only replica is a majority.
            Ok(row) if !core.replicas().has_others() => self.answer_majority_read(core, client, key, row),
            found => self.reply(core, client, Reply::Got(found)),
        }
    }
}

/// True if the found version is older than `after`, which the client has already seen. This can happen on a standalone
/// node that was restored from a backup. An absent key is not stale, because `after` may have been a deletion whose
/// tombstone has been purged.
pub(super) fn is_stale(found: Option<Version>, after: Version) -> bool {
    found.is_some_and(|found| found < after)
}
