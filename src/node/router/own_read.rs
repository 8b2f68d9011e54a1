//! Reads that the local replica answers alone, but not immediately, because the client is on another core or the row is
//! on disk.

use std::rc::Rc;

use super::{Router, Waiting};
use crate::base::hash::KeyHash;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Failure, Heed, Reply};
use crate::store::{Got, Store};

/// A pending disk read that the local replica answers alone.
pub(super) struct OwnRead {
    client: Asker,
    key: Box<[u8]>,
    hash: KeyHash,
    after: Version,
}

impl Router {
    /// Answers a read from the local replica.
    pub(super) fn read_alone(
        &mut self,
        client: Asker,
        key: Box<[u8]>,
        hash: KeyHash,
        after: Version,
    ) {
        let shard = hash.shard(self.shards.owners.shards());
        let Some(store) = self.shards.local(shard).map(Rc::clone) else {
            let failure = self.shards.absence(shard);
            return self.reply(client, Reply::Got(Err(failure)));
        };
        let got = store.get(&key, hash, |entry| entry.map(|entry| entry.to_owned()));
        match got {
            Ok(Got::Answer(entry)) => self.settle_own_read(client, entry, after),
            Ok(Got::Disk(miss)) => self.read_own(client, (store, miss.bytes()), key, (hash, after)),
            Err(error) => {
                let failure = self.shards.logger.unreadable(&error);
                self.read_elsewhere(client, &key, hash, failure);
            }
        }
    }

    /// Like [`Router::read_alone`], for a key that must be read from disk or must wait for memory.
    pub(super) fn read_own(
        &mut self,
        client: Asker,
        (store, bytes): (Rc<Store>, usize),
        key: Box<[u8]>,
        (hash, after): (KeyHash, Version),
    ) {
        let own = OwnRead {
            client,
            key: key.clone(),
            hash,
            after,
        };
        let ticket = self.waiting.insert(Waiting::OwnRead(Box::new(own)));
        self.shards.read_later(
            (store, bytes),
            (key, hash),
            Heed::Nothing,
            Asker::Request(ticket),
        );
    }

    /// Handles the result of [`Router::read_own`].
    pub(super) fn on_own_read(&mut self, ticket: u64, got: Result<Option<OwnedEntry>, Failure>) {
        let Some(Waiting::OwnRead(own)) = self.waiting.remove(ticket) else {
            return;
        };
        let OwnRead {
            client,
            key,
            hash,
            after,
        } = *own;
        match got {
            Err(failure) => self.read_elsewhere(client, &key, hash, failure),
            Ok(entry) => self.settle_own_read(client, entry, after),
        }
    }

    fn settle_own_read(&mut self, client: Asker, entry: Option<OwnedEntry>, after: Version) {
        let version = entry.as_ref().map(|entry| entry.version);
        self.shards.observe(version.unwrap_or(Version::ZERO));
        let found = match is_stale(version, after) {
            true => Err(Failure::Stale),
            false => Ok(entry),
        };
        self.reply(client, Reply::Got(found));
    }
}

/// True if the found version is older than `after`, which the client has already seen. This can happen on a standalone
/// node that was restored from a backup. An absent key is not stale, because `after` may have been a deletion whose
/// tombstone has been purged.
pub(super) fn is_stale(found: Option<Version>, after: Version) -> bool {
    found.is_some_and(|found| found < after)
}
