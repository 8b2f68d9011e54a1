//! Reads that must wait for the disk or for memory, and the memory that they take from the budget of requests.

use std::rc::Rc;

use super::Shards;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{BODY_COPIES, MEMORY_WAIT_TIMEOUT, SMALL_REQUEST_BYTES_MAX};
use crate::cluster::digest::Digest;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{PromiseCheck, Reply};
use crate::node::shared::failure::Failure;
use crate::node::shared::memory::MemoryUsage;
use crate::store::read::Loaded;
use crate::store::{Lookup, RowSummary, Store};

/// The memory for a read of up to `bytes`. A large read must reserve it. A small one is only counted, until this value
/// is dropped.
struct ReadMemory {
    usage: Rc<MemoryUsage>,
    bytes: usize,
    is_large: bool,
}

impl ReadMemory {
    fn new(usage: &Rc<MemoryUsage>, bytes: usize) -> ReadMemory {
        let is_large = bytes > SMALL_REQUEST_BYTES_MAX || usage.is_over_budget();
        if !is_large {
            usage.disk_reads.update(|sum| sum + bytes);
        }
        ReadMemory { usage: Rc::clone(usage), bytes, is_large }
    }
}

impl Drop for ReadMemory {
    fn drop(&mut self) {
        if !self.is_large {
            self.usage.disk_reads.update(|sum| sum - self.bytes);
        }
    }
}

impl Shards {
    /// Continues, in a task, a read that needs the disk, a sync, or memory for a large value. `bytes` is the length of
    /// what is missing. If that is a block which refers to a longer blob, the memory for the blob is reserved before it
    /// is read.
    pub(crate) fn read_later(
        &self,
        store: Rc<Store>,
        bytes: usize,
        key: Box<[u8]>,
        hash: PlacementHash,
        promise_check: PromiseCheck,
        reply_to: ReplyTo,
    ) {
        let rt = self.rt.clone();
        let mailbox = Rc::clone(&self.mailbox);
        let mut memory = ReadMemory::new(&self.memory, bytes);
        let logger = self.logger.clone();
        let generation = Rc::clone(&self.generation);
        self.rt.spawn(async move {
            let _held = generation;
            store.catch_up(hash.whole_key()).await;
            let mut loaded = Loaded::default();
            // The reference to a blob has its checksum, so a digest needs only blocks.
            let mut skips_blob = matches!(reply_to, ReplyTo::PeerDigest(_));
            let (reply, _grant) = loop {
                let reserved_bytes = (memory.bytes * BODY_COPIES) as u64;
                let grant = if memory.is_large {
                    rt.memory_pool().wait(&rt, reserved_bytes, MEMORY_WAIT_TIMEOUT).await
                } else {
                    None
                };
                if memory.is_large && grant.is_none() {
                    break (Reply::Got(Err(Failure::Busy)), None);
                }
                let bytes_max = if skips_blob { 0 } else { memory.bytes };
                match store.get_within(&key, hash.whole_key(), &mut loaded, bytes_max).await {
                    Ok(Lookup::Disk(miss)) => {
                        if skips_blob && let Some(summary) = miss.summary() {
                            break (digest_reply(&store, &key, summary, promise_check), grant);
                        }
                        skips_blob = false;
                        memory = ReadMemory::new(&memory.usage, miss.bytes());
                    }
                    Ok(Lookup::Answer(entry)) => {
                        let version = entry.as_ref().map(|entry| entry.version);
                        break (Reply::Got(promise_check.check(&store, &key, version).map(|()| entry)), grant);
                    }
                    Err(error) => break (Reply::Got(Err(logger.unreadable(&error))), grant),
                }
            };
            // The event loop takes all replies, and accounts for the memory that it keeps, before it starts another
            // read.
            mailbox.push((reply_to, reply));
            drop(memory);
        });
    }
}

/// Returns the reply to a request for the digest of the row that has just been looked up.
pub(crate) fn digest_reply(store: &Store, key: &[u8], row: RowSummary, promise_check: PromiseCheck) -> Reply {
    match promise_check.check(store, key, Some(row.version)) {
        Ok(()) => Reply::Digest(Digest::of_value(row.version, row.value_bytes, row.value_crc)),
        Err(failure) => Reply::Got(Err(failure)),
    }
}
