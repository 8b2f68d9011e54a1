//! Pure. The block cache of one core, shared by its shards.
//!
//! The policy is S3-FIFO, which is scan resistant: a block must be requested twice before it can evict others that
//! were. The hasher has constant seeds, so that a simulated run evicts the same blocks every time.
//!
//! The cache does not read blocks (see `Table::load`), and does not notice that a table is gone, so the code that
//! deletes a table must erase its blocks. A block in use stays alive through its `Rc`, whether or not it is still in
//! the cache.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quick_cache::Weighter;
use quick_cache::unsync::{self, DefaultLifecycle};

use super::index_range::IndexRange;
use crate::base::hash::FixedState;
use crate::store::format::block::Block;

/// Identifies a block: tables are numbered per shard, blocks by their offset in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct BlockId {
    pub shard: u16,
    pub table: u64,
    pub offset: u64,
}

/// An entry of the cache.
#[derive(Clone)]
pub(crate) enum Cached {
    Block(Rc<Block>),
    /// A partition of an index.
    Index(Rc<IndexRange>),
    /// The lines of a partition of a filter.
    Filter(Rc<Vec<u8>>),
    /// A value from a blob file. It is not erased with its file, but ages out.
    Blob(Rc<Vec<u8>>),
}

/// A cache of parsed blocks, partitions and values from blob files, with a capacity in bytes.
pub(crate) struct Cache {
    blocks: RefCell<unsync::Cache<BlockId, Cached, ByteWeighter, FixedState>>,
    hits: Cell<u64>,
    misses: Cell<u64>,
}

/// Blocks are cut at this size, so most are a little smaller.
pub(super) const BLOCK_BYTES_TYPICAL: u64 = 4 << 10;

#[derive(Clone)]
struct ByteWeighter;

impl Weighter<BlockId, Cached> for ByteWeighter {
    fn weight(&self, id: &BlockId, cached: &Cached) -> u64 {
        let bytes = match cached {
            Cached::Block(block) => block.memory_bytes(),
            Cached::Index(index) => index.memory_bytes(),
            Cached::Blob(bytes) | Cached::Filter(bytes) => {
                (bytes.capacity() + size_of::<(Vec<u8>, [usize; 2])>()) as u64
            }
        };
        bytes + size_of_val(id) as u64
    }
}

impl Cache {
    /// Creates a cache for `capacity` bytes of blocks. A block larger than that is not cached at all.
    pub(crate) fn new(capacity: u64) -> Cache {
        let items = capacity.div_ceil(BLOCK_BYTES_TYPICAL);
        Cache {
            blocks: RefCell::new(unsync::Cache::with(
                usize::try_from(items).unwrap_or(usize::MAX),
                capacity,
                ByteWeighter,
                FixedState,
                DefaultLifecycle::default(),
            )),
            hits: Cell::new(0),
            misses: Cell::new(0),
        }
    }

    /// Returns the block if it is cached, and counts a hit or a miss.
    pub(crate) fn get(&self, id: BlockId) -> Option<Rc<Block>> {
        match self.get_any(id)? {
            Cached::Block(block) => Some(block),
            _ => None,
        }
    }

    /// Like [`Cache::get`], but neither the statistics nor the eviction policy count it.
    #[inline]
    pub(crate) fn peek(&self, id: BlockId) -> Option<Rc<Block>> {
        match self.blocks.borrow().peek(&id)? {
            Cached::Block(block) => Some(Rc::clone(block)),
            _ => None,
        }
    }

    /// Like [`Cache::get`], for a value from a blob file.
    pub(crate) fn get_blob(&self, id: BlockId) -> Option<Rc<Vec<u8>>> {
        match self.get_any(id)? {
            Cached::Blob(value) => Some(value),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn get_any(&self, id: BlockId) -> Option<Cached> {
        let block = self.blocks.borrow().get(&id).cloned();
        let counter = match block {
            Some(_) => &self.hits,
            None => &self.misses,
        };
        counter.update(|count| count + 1);
        block
    }

    pub(crate) fn insert(&self, id: BlockId, block: Rc<Block>) {
        self.insert_any(id, Cached::Block(block));
    }

    pub(crate) fn insert_blob(&self, id: BlockId, value: Rc<Vec<u8>>) {
        self.insert_any(id, Cached::Blob(value));
    }

    pub(super) fn insert_any(&self, id: BlockId, entry: Cached) {
        self.blocks.borrow_mut().insert(id, entry);
    }

    pub(crate) fn erase(&self, id: BlockId) {
        self.blocks.borrow_mut().remove(&id);
    }

    /// Sets the capacity, and evicts what is beyond it.
    pub(crate) fn resize(&self, capacity: u64) {
        let mut blocks = self.blocks.borrow_mut();
        if blocks.capacity() != capacity {
            blocks.set_capacity(capacity);
        }
    }

    /// Returns the total size of the cached blocks.
    pub(crate) fn bytes(&self) -> u64 {
        self.blocks.borrow().weight()
    }

    /// Returns the numbers of hits and misses so far.
    pub(crate) fn stats(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, State};
    use crate::base::version::Version;
    use crate::store::format::block::BlockBuilder;

    fn block(value_len: usize) -> Rc<Block> {
        let mut builder = BlockBuilder::default();
        let value = vec![0; value_len];
        let entry = Entry { version: Version::ZERO, state: State::Live { value: &value, text: false } };
        builder.add(b"key", entry, false);
        Rc::new(Block::parse(&builder.finish().payload).unwrap())
    }

    fn id(shard: u16, table: u64, offset: u64) -> BlockId {
        BlockId { shard, table, offset }
    }

    #[test]
    fn bytes_are_bounded_and_the_same_run_evicts_the_same_blocks() {
        let run = || {
            let cache = Cache::new(1 << 20);
            let mut rng = fastrand::Rng::with_seed(2);
            let mut hits = Vec::new();
            for _ in 0..5000 {
                let id = id(0, 1, rng.u64(..500));
                hits.push(cache.get(id).is_some());
                cache.insert(id, block(10_000));
            }
            assert!(cache.blocks.borrow().weight() <= 1 << 20);
            assert!(hits.iter().any(|&hit| hit) && hits.iter().any(|&hit| !hit));
            (hits, cache.stats())
        };
        assert_eq!(run(), run());
    }

    #[test]
    fn blocks_are_identified_by_shard_table_and_offset() {
        let cache = Cache::new(1 << 20);
        cache.insert(id(1, 2, 3), block(10));
        for other in [id(0, 2, 3), id(1, 1, 3), id(1, 2, 4)] {
            assert!(cache.get(other).is_none());
        }
        assert!(cache.get(id(1, 2, 3)).is_some());
        assert!(cache.peek(id(1, 2, 3)).is_some() && cache.peek(id(0, 2, 3)).is_none(), "neither is counted below");
        cache.erase(id(1, 2, 3));
        assert!(cache.get(id(1, 2, 3)).is_none());
        assert_eq!(cache.stats(), (1, 4));
    }

    #[test]
    fn a_block_larger_than_the_cache_is_not_kept() {
        let cache = Cache::new(10_000);
        cache.insert(id(0, 1, 0), block(20_000));
        assert!(cache.get(id(0, 1, 0)).is_none());
    }
}
