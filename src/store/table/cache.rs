//! The cache of one core, shared by its shards (docs/decisions/0055-cache.md).
//!
//! ```text
//! lookup ─▶ rows ─▶ decoded tier: the hottest blocks ─▶ raw tier: blocks as they are on disk ─▶ disk
//! ```
//!
//! The decoded tier uses S3-FIFO, and the others CLOCK behind an admission filter, so all resist scans. Hashers have
//! constant seeds, so that a simulated run evicts the same entries every time.
//!
//! Files never change, so no block becomes stale. But the cache does not notice that a file is gone, so the code that
//! deletes one must erase it. A block in use stays alive through its `Rc`, whether or not it is still in the cache.
//! Rows do become stale, which `store::cached_rows` deals with.

mod admission;
pub(crate) mod output;
mod raw;
mod recent_misses;
mod row_share;
mod rows;
mod shared_reads;
pub(crate) mod sizing;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quick_cache::Weighter;
use quick_cache::unsync::{self, DefaultLifecycle};

use self::admission::AdmissionFilter;
use self::raw::{Evict, RawCache};
pub(crate) use self::row_share::DiskRead;
use self::row_share::RowShare;
pub(crate) use self::rows::Owner;
use self::rows::{Record, RowCache};
use self::shared_reads::SharedReads;
use self::sizing::Sizing;
use super::index_range::IndexRange;
use crate::base::hash::{FixedState, KeyHash};
use crate::base::record::{Entry, Row};
use crate::store::format::block::Block;

/// Returning the memory of rows takes longer than that of blocks, so a step returns this many times less of it.
const ROW_SHRINK_DIVISOR: u64 = 4;

/// Identifies a block: tables are numbered per shard, blocks by their offset in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct BlockId {
    pub shard: u16,
    pub table: u64,
    pub offset: u64,
}

impl BlockId {
    #[inline]
    fn file(self) -> (u16, u64) {
        (self.shard, self.table)
    }

    fn advanced_by(self, bytes: usize) -> BlockId {
        BlockId { offset: self.offset + bytes as u64, ..self }
    }
}

/// An entry of the decoded tier.
#[derive(Clone)]
pub(crate) enum Cached {
    Block(Rc<Block>),
    /// A partition of an index.
    Index(Rc<IndexRange>),
    /// The lines of a partition of a filter.
    Filter(Rc<Vec<u8>>),
    /// A value from a blob file.
    Blob(Rc<Vec<u8>>),
}

impl Cached {
    #[inline]
    pub(super) fn into_block(self) -> Option<Rc<Block>> {
        match self {
            Cached::Block(block) => Some(block),
            _ => None,
        }
    }

    pub(super) fn into_index(self) -> Option<Rc<IndexRange>> {
        match self {
            Cached::Index(index) => Some(index),
            _ => None,
        }
    }

    pub(super) fn into_blob(self) -> Option<Rc<Vec<u8>>> {
        match self {
            Cached::Blob(value) => Some(value),
            _ => None,
        }
    }
}

/// A copy of a cached row. The cache is not borrowed while a request uses it, because the request may make it shrink.
pub(crate) struct CopiedRow<'a> {
    record: Vec<u8>,
    /// The buffer returns here, so that the next hit allocates nothing.
    buffer: &'a Cell<Vec<u8>>,
}

impl CopiedRow<'_> {
    #[inline]
    pub(crate) fn entry(&self) -> Entry<'_> {
        Record(&self.record).row().entry
    }
}

impl Drop for CopiedRow<'_> {
    #[inline]
    fn drop(&mut self) {
        self.buffer.set(std::mem::take(&mut self.record));
    }
}

/// A cache of rows, blocks, partitions and values from blob files, with a capacity in bytes.
pub(crate) struct Cache {
    capacity: Cell<u64>,
    rows: RefCell<RowCache>,
    row_share: RefCell<RowShare>,
    row_buffer: Cell<Vec<u8>>,
    raw: RefCell<RawCache>,
    admission: RefCell<AdmissionFilter>,
    reads: SharedReads,
    decoded: RefCell<unsync::Cache<BlockId, Cached, ByteWeighter, FixedState>>,
    /// The capacity that the decoded tier has once it has finished shrinking.
    decoded_target: Cell<u64>,
    row_hits: Cell<u64>,
    block_hits: Cell<u64>,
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

/// Returns the memory that decoded blocks of this size take, with the gaps that the allocator leaves between them.
fn with_heap_overhead(bytes: u64) -> u64 {
    bytes + bytes / 3
}

impl Cache {
    /// Creates a cache that takes at most `capacity` bytes of memory.
    pub(crate) fn new(capacity: u64) -> Cache {
        let bytes = Sizing { base: capacity, own: capacity, ..Sizing::default() }.decoded_capacity();
        let decoded = unsync::Cache::with(bytes, ByteWeighter, FixedState, DefaultLifecycle::default());
        let cache = Cache {
            capacity: Cell::new(capacity),
            rows: RefCell::new(RowCache::new(capacity)),
            row_share: RefCell::default(),
            row_buffer: Cell::default(),
            raw: RefCell::new(RawCache::new(capacity)),
            admission: RefCell::default(),
            reads: SharedReads::default(),
            decoded: RefCell::new(decoded),
            decoded_target: Cell::new(bytes),
            row_hits: Cell::new(0),
            block_hits: Cell::new(0),
            misses: Cell::new(0),
        };
        cache.resize(capacity, bytes);
        cache
    }

    /// Returns the row of a key if it is cached and `is_valid` accepts it, and counts a hit.
    #[inline]
    pub(in crate::store) fn get_row(
        &self,
        owner: Owner,
        key: &[u8],
        hash: KeyHash,
        is_valid: impl FnOnce(Entry<'_>) -> bool,
    ) -> Option<CopiedRow<'_>> {
        let mut rows = self.rows.borrow_mut();
        let cached = rows.get(owner, key, hash).filter(|record| is_valid(Record(record).row().entry))?;
        let mut record = self.row_buffer.take();
        cached.clone_into(&mut record);
        self.row_hits.update(|hits| hits + 1);
        self.row_share.borrow_mut().on_row_hit();
        Some(CopiedRow { record, buffer: &self.row_buffer })
    }

    /// Prefetches the row of a key. Returns false if it is certainly not cached.
    pub(in crate::store) fn prefetch_row(&self, hash: KeyHash) -> bool {
        self.rows.borrow_mut().prefetch(hash)
    }

    /// Learns from a lookup that the tables have answered: with `row` if that may be cached, and after `read` if it
    /// needed the disk.
    pub(in crate::store) fn on_lookup(
        &self,
        owner: Owner,
        hash: KeyHash,
        row: Option<Row<'_>>,
        read: Option<DiskRead>,
    ) {
        let row_bytes = row.and_then(|row| self.rows.borrow().cost_of(row));
        if let Some(read) = read {
            self.row_share.borrow_mut().on_lookup(read, hash, row_bytes);
        }
        let is_added = row_bytes.and(row).is_some_and(|row| self.rows.borrow_mut().offer(owner, row, hash));
        if is_added || read.is_some() {
            // One segment at most is returned, to make up for the one that either tier may have taken.
            self.shrink(1);
        }
    }

    /// Returns true if the row was in use.
    pub(in crate::store) fn invalidate_row(&self, key: &[u8]) -> bool {
        self.rows.borrow_mut().invalidate(key)
    }

    pub(in crate::store) fn add_row_owner(&self) -> Owner {
        self.rows.borrow_mut().add_owner()
    }

    pub(in crate::store) fn remove_row_owner(&self, owner: Owner) {
        self.rows.borrow_mut().remove_owner(owner);
    }

    /// Returns a block that is `len` bytes long on disk if it is cached, and counts a hit. `decode` is called if only
    /// the raw tier has it.
    #[inline]
    pub(super) fn get(
        &self,
        id: BlockId,
        len: u32,
        decode: impl FnOnce(Cow<'_, [u8]>) -> Option<Cached>,
    ) -> Option<Cached> {
        let decoded = self.decoded.borrow().get(&id).cloned();
        let cached = decoded.or_else(|| self.promote(id, len, decode))?;
        self.block_hits.update(|hits| hits + 1);
        Some(cached)
    }

    /// Decodes a block of the raw tier, and adds it to the decoded one.
    #[inline(never)]
    fn promote(&self, id: BlockId, len: u32, decode: impl FnOnce(Cow<'_, [u8]>) -> Option<Cached>) -> Option<Cached> {
        let cached = self.decode_raw(id, len, 1, decode)?;
        self.decoded.borrow_mut().insert(id, cached.clone());
        Some(cached)
    }

    /// Decodes a block of the raw tier, and adds `uses` to its uses. If it cannot be decoded, its file is erased, so
    /// that the disk decides whether it is damaged.
    pub(super) fn decode_raw<T>(
        &self,
        id: BlockId,
        len: u32,
        uses: u8,
        decode: impl FnOnce(Cow<'_, [u8]>) -> Option<T>,
    ) -> Option<T> {
        let decoded = decode(self.raw.borrow_mut().get(id, len as usize, uses)?);
        if decoded.is_none() {
            self.erase_file(id.shard, id.table);
        }
        decoded
    }

    /// Returns a block of the decoded tier. Neither the statistics nor the eviction policy count this.
    #[inline]
    pub(crate) fn peek(&self, id: BlockId) -> Option<Rc<Block>> {
        match self.decoded.borrow().peek(&id)? {
            Cached::Block(block) => Some(Rc::clone(block)),
            _ => None,
        }
    }

    /// Returns true if the raw tier has the block.
    pub(super) fn contains(&self, id: BlockId, len: u32) -> bool {
        self.raw.borrow().contains(id, len as usize)
    }

    /// Returns true if requests have used the block lately.
    pub(super) fn is_hot(&self, id: BlockId) -> bool {
        self.raw.borrow().is_used(id) || self.decoded.borrow().contains_key(&id)
    }

    /// Counts a miss, and runs `read` unless another task is reading the block. `read` should call [`Cache::insert`].
    pub(super) fn on_miss<E>(
        &self,
        id: BlockId,
        read: impl AsyncFnOnce() -> Result<Cached, E>,
    ) -> impl Future<Output = Result<Cached, E>> {
        self.misses.update(|misses| misses + 1);
        self.reads.run(id, read)
    }

    /// Describes the disk read that a miss of this block is about to cause. It causes none if another task is reading
    /// the block, and then says nothing about what more memory would have saved.
    pub(in crate::store) fn disk_read(&self, id: BlockId, bytes: u32) -> Option<DiskRead> {
        (!self.reads.contains(id)).then_some(DiskRead { id, bytes })
    }

    /// Caches a block that a request has read and verified.
    pub(super) fn insert(&self, id: BlockId, bytes: &[u8], decoded: Cached) {
        self.decoded.borrow_mut().insert(id, decoded);
        self.admit_raw(id, bytes);
    }

    /// Counts a miss of a block that a long scan has read and verified. The decoded tier does not get it, because the
    /// scan's next page may use it again, which would make it look popular.
    pub(super) fn on_long_scan(&self, id: BlockId, bytes: &[u8]) {
        self.misses.update(|misses| misses + 1);
        self.admit_raw(id, bytes);
    }

    fn admit_raw(&self, id: BlockId, bytes: &[u8]) {
        self.row_share.borrow_mut().on_miss(bytes.len() as u64);
        let mut raw = self.raw.borrow_mut();
        if raw.has_room() || self.admission.borrow_mut().admits(id, bytes.len() as u64, raw.entries()) {
            raw.insert(id, bytes, 0, Evict::LeastUsed);
        }
    }

    /// Caches a verified block that no request has asked for. Returns false if there is no free room.
    pub(super) fn offer(&self, id: BlockId, bytes: &[u8]) -> bool {
        let mut raw = self.raw.borrow_mut();
        let is_cached = raw.has_room() && raw.insert(id, bytes, 0, Evict::Nothing);
        if is_cached {
            self.admission.borrow_mut().on_unrequested(bytes.len() as u64, raw.capacity());
        }
        is_cached
    }

    pub(super) fn erase_decoded(&self, id: BlockId) {
        self.decoded.borrow_mut().remove(&id);
    }

    /// Erases a table or a blob file from the raw tier. Its decoded entries age out.
    pub(crate) fn erase_file(&self, shard: u16, file: u64) {
        self.raw.borrow_mut().erase(|other| other == (shard, file));
    }

    /// Erases all blocks of a shard, because a shard that replaces it uses the same file ids.
    pub(crate) fn erase_shard(&self, shard: u16) {
        self.raw.borrow_mut().erase(|(other, _)| other == shard);
        self.decoded.borrow_mut().retain(|id, _| id.shard != shard);
    }

    /// Sets the capacity, and the part of it for decoded blocks. [`Cache::shrink`] returns the memory beyond it.
    pub(super) fn resize(&self, capacity: u64, decoded_capacity: u64) {
        self.capacity.set(capacity);
        self.decoded_target.set(decoded_capacity);
        self.shrink_decoded(0);
        self.divide();
    }

    /// Sets the length of all tables and their blobs.
    pub(super) fn set_data_bytes(&self, bytes: u64) {
        self.row_share.borrow_mut().data_bytes = bytes;
    }

    /// Sets the capacities of the rows and of the raw tier, which gets all that the other tiers do not hold.
    fn divide(&self) {
        let room_beside = |decoded: u64| self.capacity.get().saturating_sub(with_heap_overhead(decoded));
        let mut share = self.row_share.borrow_mut();
        share.room = room_beside(self.decoded_target.get());
        self.rows.borrow_mut().set_capacity(share.capacity());
        let raw_capacity = room_beside(self.decoded.borrow().capacity()).saturating_sub(self.row_bytes());
        self.raw.borrow_mut().set_capacity(raw_capacity);
    }

    /// Returns about `bytes_max` of the memory that exceeds the capacity. Returns true if none is left.
    pub(super) fn shrink(&self, bytes_max: u64) -> bool {
        let target = self.bytes().saturating_sub(bytes_max);
        let rest = || self.bytes().saturating_sub(target);
        let decoded_fits = self.shrink_decoded(bytes_max);
        self.divide();
        let bytes = rest().div_ceil(ROW_SHRINK_DIVISOR);
        let rows_fit = self.rows.borrow_mut().shrink(bytes);
        self.divide();
        let bytes = rest();
        let raw_fits = self.raw.borrow_mut().shrink(bytes);
        decoded_fits && rows_fit && raw_fits
    }

    /// Moves the capacity of the decoded tier towards its target, as far as that evicts at most about `bytes_max`.
    /// Returns true if it has reached it.
    fn shrink_decoded(&self, bytes_max: u64) -> bool {
        let mut decoded = self.decoded.borrow_mut();
        let target = self.decoded_target.get();
        let capacity = decoded.weight().saturating_sub(bytes_max).max(target);
        if decoded.capacity() != capacity {
            decoded.set_capacity(capacity);
        }
        capacity == target
    }

    /// Returns some memory that erased files and dropped rows have left. The rest is likely to be used again soon.
    pub(super) fn release_some_unused(&self) {
        const SEGMENTS: usize = 8;
        self.raw.borrow_mut().release_empty(SEGMENTS);
        self.rows.borrow_mut().release_outdated(SEGMENTS);
        self.divide();
    }

    /// Returns the memory in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.raw.borrow().bytes() + self.decoded_bytes() + self.row_bytes()
    }

    pub(crate) fn row_bytes(&self) -> u64 {
        self.rows.borrow().bytes()
    }

    pub(crate) fn decoded_bytes(&self) -> u64 {
        self.decoded.borrow().weight()
    }

    pub(crate) fn raw_capacity(&self) -> u64 {
        self.raw.borrow().capacity()
    }

    /// Returns how much of a table or blob file the raw tier has.
    pub(in crate::store) fn bytes_of(&self, shard: u16, file: u64) -> u64 {
        self.raw.borrow().bytes_of((shard, file))
    }

    /// Estimates the bytes that [`Cache::offer`] would accept.
    pub(crate) fn room(&self) -> u64 {
        self.raw.borrow().room()
    }

    /// Returns the number of entries that the raw tier has evicted so far.
    pub(super) fn evictions(&self) -> u64 {
        self.raw.borrow().evictions()
    }

    /// Returns the numbers of hits and misses so far.
    pub(crate) fn stats(&self) -> (u64, u64) {
        (self.row_hits() + self.block_hits.get(), self.misses.get())
    }

    /// Returns how many of the hits have found a row.
    pub(crate) fn row_hits(&self) -> u64 {
        self.row_hits.get()
    }
}

#[cfg(test)]
mod tests {
    use super::output::OutputCache;
    use super::*;
    use crate::base::record::State;
    use crate::base::version::Version;

    const LEN: u32 = 1000;
    const BYTES: [u8; LEN as usize] = [7; _];

    fn id(table: u64, number: u64) -> BlockId {
        BlockId { shard: 0, table, offset: number * u64::from(LEN) }
    }

    /// Reads a block as a request does. Returns true for a hit.
    fn read(cache: &Cache, id: BlockId) -> bool {
        let is_hit = cache.get(id, LEN, |bytes| Some(Cached::Blob(Rc::new(bytes.into())))).is_some();
        if !is_hit {
            cache.insert(id, &BYTES, Cached::Blob(Rc::new(BYTES.into())));
        }
        is_hit
    }

    /// Returns a full cache, in which the first 300 blocks of table 1 are hot.
    fn full_cache() -> Rc<Cache> {
        let cache = Rc::new(Cache::new(1 << 20));
        cache.resize(1 << 20, 16 << 10);
        assert!(!(0..2000).all(|number| cache.offer(id(1, number), &BYTES)));
        assert!((0..900).all(|number| read(&cache, id(1, number % 300))));
        cache
    }

    #[test]
    fn a_long_scan_evicts_no_hot_block_but_a_new_working_set_gets_in() {
        let cache = full_cache();
        assert!(!(0..10_000).any(|number| read(&cache, id(2, number))));
        assert!((0..300).all(|number| read(&cache, id(1, number))));

        let mut rng = fastrand::Rng::with_seed(1);
        let hits = (0..10_000).filter(|_| read(&cache, id(3, rng.u64(..500)))).count();
        assert!(hits > 8000, "{hits}");
        assert!(cache.bytes() <= 1 << 20);
    }

    #[test]
    fn in_a_full_cache_only_hot_output_is_kept_and_evicts_no_hot_block() {
        let cache = full_cache();
        let output = OutputCache::new(&cache, 0);
        output.inherit_from(1);
        for number in 0..3000 {
            output.add(2, id(2, number).offset, &BYTES, number % 10 == 0);
        }
        let cached: Vec<u64> = (0..3000).filter(|number| cache.contains(id(2, *number), LEN)).collect();
        assert!(cached.len() > 280 && cached.iter().all(|number| number % 10 == 0), "{cached:?}");
        assert!((0..300).all(|number| read(&cache, id(1, number))));
    }

    #[test]
    fn no_step_of_shrinking_grows_with_the_cache() {
        const STEP: u64 = 64 << 10;
        let cache = Cache::new(16 << 20);
        let owner = cache.add_row_owner();
        let entry = Entry { version: Version::ZERO, state: State::Live { value: &BYTES, text: true } };
        for number in 0..3000 {
            let key = &u64::to_le_bytes(number);
            read(&cache, id(1, number));
            cache.on_lookup(owner, KeyHash::of(key), Some(Row { key, entry }), None);
        }
        assert!(cache.decoded_bytes() > 2 << 20 && cache.row_bytes() > 2 << 20);
        let mut before = cache.bytes();
        cache.resize(0, 0);
        assert_eq!(cache.bytes(), before);
        while !cache.shrink(STEP) {
            // A step ends with a whole segment of 256 KiB.
            assert!((1..STEP + (300 << 10)).contains(&(before - cache.bytes())));
            before = cache.bytes();
        }
        assert!(before < STEP + (300 << 10) && cache.bytes() == 0);
    }

    #[test]
    fn a_shard_is_erased_from_both_tiers() {
        let cache = Cache::new(1 << 20);
        let ids = [id(1, 0), BlockId { shard: 1, ..id(1, 0) }];
        assert_eq!(ids.map(|id| read(&cache, id)), [false, false]);
        cache.erase_shard(0);
        assert_eq!(ids.map(|id| read(&cache, id)), [false, true]);
    }

    #[test]
    fn a_block_larger_than_the_cache_is_not_kept() {
        let cache = Cache::new(900);
        assert!(!read(&cache, id(1, 0)) && !read(&cache, id(1, 0)));
    }
}
