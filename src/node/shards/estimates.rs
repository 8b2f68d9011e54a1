//! What the local replica alone says about a key of this core. It may be stale, so it only guides how a proposer or a
//! transaction does its work.

use std::rc::Rc;

use super::Shards;
use crate::base::condition::proposal::{Output, Verdict};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::SMALL_REQUEST_BYTES_MAX;
use crate::base::record::{Entry, OwnedEntry};
use crate::base::version::Version;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::Reply;
use crate::store::read::Loaded;
use crate::store::{Lookup, ReadError, Store};

impl Shards {
    /// Passes the row of a key to `inspect` if no disk read is needed for that, as after a recent lock.
    pub(crate) fn inspect_in_memory<T>(
        &self,
        key: &[u8],
        hash: PlacementHash,
        inspect: impl FnOnce(Option<Entry<'_>>) -> Option<T>,
    ) -> Option<T> {
        let store = self.local(hash.shard(self.owners.shards()))?;
        match store.get(key, hash.whole_key(), inspect) {
            Ok(Lookup::Answer(result)) => result,
            _ => None,
        }
    }

    /// Replies with about the length of a key's value, or with 0 if the shard cannot be read.
    pub(crate) fn measure(&self, key: Box<[u8]>, reply_to: ReplyTo) {
        let reply = |bytes: usize| Reply::Verdict(Verdict::new(Version::ZERO, Ok(Output::Integer(bytes as i64))));
        let hash = self.partitioner().hash(&key);
        let Some(store) = self.local(hash.shard(self.owners.shards())).map(Rc::clone) else {
            return self.reply_soon(reply_to, reply(0));
        };
        let mailbox = Rc::clone(&self.mailbox);
        let generation = Rc::clone(&self.generation);
        self.rt.start(async move {
            let _held = generation;
            let bytes = value_bytes(&store, &key, hash.whole_key()).await;
            mailbox.push((reply_to, reply(bytes.unwrap_or(0))));
        });
    }
}

/// Returns the length of a value, or that of the large block that holds it. It reads neither such a block nor a blob.
async fn value_bytes(store: &Store, key: &[u8], hash: KeyHash) -> Result<usize, ReadError> {
    let length = |entry: Option<Entry<'_>>| entry.and_then(|entry| entry.value()).map_or(0, <[u8]>::len);
    Ok(match store.get(key, hash, length)? {
        Lookup::Answer(bytes) => bytes,
        Lookup::Disk(miss) if miss.bytes() > SMALL_REQUEST_BYTES_MAX => miss.bytes(),
        Lookup::Disk(_) => match store.get_within(key, hash, &mut Loaded::default(), 0).await? {
            Lookup::Answer(entry) => length(entry.as_ref().map(OwnedEntry::as_entry)),
            Lookup::Disk(miss) => miss.bytes(),
        },
    })
}
