//! Caches the blocks and blobs that a flush or compaction writes, so that they need not be read back.

use std::cell::Cell;
use std::rc::Rc;

use super::raw::Evict;
use super::{BlockId, Cache};

/// The access of one background job to the cache.
pub(crate) struct OutputCache {
    cache: Rc<Cache>,
    shard: u16,
    /// The room that the job's inputs will leave, as far as the output has not taken it in advance.
    inherited_bytes: Cell<u64>,
}

impl OutputCache {
    pub(crate) fn new(cache: &Rc<Cache>, shard: u16) -> OutputCache {
        OutputCache { cache: Rc::clone(cache), shard, inherited_bytes: Cell::new(0) }
    }

    /// Records that the output replaces this table.
    pub(crate) fn inherit_from(&self, table: u64) {
        self.inherit(self.cache.bytes_of(self.shard, table));
    }

    /// Records that the output replaces this much memory, such as that of a memtable.
    pub(crate) fn inherit(&self, bytes: u64) {
        self.inherited_bytes.update(|inherited| inherited + bytes);
    }

    /// Caches a block if there is free room. The inputs serve reads until the job ends, so a block with hot rows takes
    /// the room that they will leave from blocks that nobody uses.
    pub(crate) fn add(&self, file: u64, offset: u64, bytes: &[u8], is_hot: bool) {
        let id = BlockId { shard: self.shard, table: file, offset };
        let Some(rest) = self.inherited_bytes.get().checked_sub(bytes.len() as u64).filter(|_| is_hot) else {
            self.cache.offer(id, bytes);
            return;
        };
        let is_cached = self.cache.raw.borrow_mut().insert(id, bytes, 1, Evict::Unused);
        // A vain search for unused blocks is expensive, so the job soon gives up.
        self.inherited_bytes.set(if is_cached { rest } else { rest - rest / 8 });
    }
}
