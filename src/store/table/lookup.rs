//! Finds the one block of a table that may hold a key. What is neither pinned nor cached is read on demand.
//!
//! ```text
//! filter, or its partition ─▶ index, or its partition ─▶ data block
//! ```

use std::rc::Rc;

use super::Table;
use super::cache::{BlockId, Cache, Cached};
use super::index_range::IndexRange;
use crate::base::hash::KeyHash;
use crate::base::scan::Direction;
use crate::rt::disk::IoClass;
use crate::store::error::FileError;
use crate::store::format::block::Block;
use crate::store::format::partitions::PartitionHandle;
use crate::store::format::table::{BlockHandle, unseal_data};

/// A part of a table that a lookup must read with [`Table::load`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Filter(PartitionHandle),
    /// The partition of the index with this number.
    Index(usize),
    Block(BlockHandle),
}

/// The parts that one lookup has read. It keeps them because the cache may be too small for them.
pub(crate) type LoadedParts = Vec<(BlockId, Cached)>;

impl Table {
    /// Probes the Bloom filter if it is pinned. Returns false if the key is certainly not in this table.
    #[inline]
    pub(crate) fn may_hold(&self, hash: KeyHash) -> bool {
        self.pinned.filter.borrow().as_ref().is_none_or(|filter| filter.may_hold(hash))
    }

    /// Probes the Bloom filter if it is pinned. Returns false if certainly no key starts with `beginning`.
    pub(super) fn may_hold_beginning(&self, beginning: &[u8]) -> bool {
        let Some(filter) = &*self.pinned.filter.borrow() else {
            return true;
        };
        self.prefixes.hash_of(beginning).is_none_or(|hash| filter.may_hold_hash(hash))
    }

    /// Like [`Table::may_hold`], for a filter that is not pinned. It returns the partition if that must be read first.
    pub(crate) fn probe_filter(&self, cache: &Cache, loaded: &LoadedParts, hash: KeyHash) -> Result<bool, Part> {
        let Some(partition) = self.filter_partitions.find(hash) else {
            return Ok(true);
        };
        match self.in_memory(cache, loaded, Part::Filter(partition)) {
            Some(Cached::Filter(lines)) => Ok(self.filter_partitions.may_hold(&lines, hash)),
            _ => Err(Part::Filter(partition)),
        }
    }

    /// Returns the block that would hold `key`, or the part that must be read first. It does no I/O.
    pub(crate) fn probe(&self, cache: &Cache, loaded: &LoadedParts, key: &[u8]) -> Result<Rc<Block>, Part> {
        let handle = match &*self.pinned.index.borrow() {
            Some(index) => index.block_of(key),
            None => {
                let part = Part::Index(self.index_partitions.find(key, Direction::Forward));
                match self.in_memory(cache, loaded, part) {
                    Some(Cached::Index(index)) => index.block_of(key),
                    _ => return Err(part),
                }
            }
        };
        match self.in_memory(cache, loaded, Part::Block(handle)) {
            Some(Cached::Block(block)) => Ok(block),
            _ => Err(Part::Block(handle)),
        }
    }

    /// Identifies the block that would hold `key`, if the index is pinned.
    pub(crate) fn pinned_block_id(&self, key: &[u8]) -> Option<BlockId> {
        let handle = self.pinned.index.borrow().as_ref()?.block_of(key);
        Some(self.block_id(handle.offset))
    }

    #[inline]
    fn in_memory(&self, cache: &Cache, loaded: &LoadedParts, part: Part) -> Option<Cached> {
        let id = self.block_id(self.location(part).offset);
        // The cache is asked last, or it would take a part that this lookup has just read for one that is used often.
        loaded.iter().find(|(other, _)| *other == id).map(|(_, part)| part.clone()).or_else(|| self.cached(cache, part))
    }

    #[inline]
    pub(super) fn cached(&self, cache: &Cache, part: Part) -> Option<Cached> {
        let at = self.location(part);
        cache.get(self.block_id(at.offset), at.bytes, |bytes| self.decode(part, &bytes).ok())
    }

    #[inline]
    pub(crate) fn location(&self, part: Part) -> BlockHandle {
        match part {
            Part::Filter(partition) => partition.at,
            Part::Index(number) => self.index_partitions.get(number).handle.at,
            Part::Block(at) => at,
        }
    }

    /// Reads a part, and adds it to the cache and to `loaded`.
    pub(crate) async fn load(&self, cache: &Cache, loaded: &mut LoadedParts, part: Part) -> Result<(), FileError> {
        let decoded = self.read_into(cache, part).await?;
        loaded.push((self.block_id(self.location(part).offset), decoded));
        Ok(())
    }

    async fn read_into(&self, cache: &Cache, part: Part) -> Result<Cached, FileError> {
        let at = self.location(part);
        let id = self.block_id(at.offset);
        let read = async || {
            let bytes = self.read(IoClass::Read, at.offset, at.bytes as usize).await?;
            let decoded = self.decode(part, &bytes)?;
            cache.insert(id, &bytes, decoded.clone());
            Ok(decoded)
        };
        cache.on_miss(id, read).await
    }

    /// Verifies and parses the bytes of a part.
    fn decode(&self, part: Part, bytes: &[u8]) -> Result<Cached, FileError> {
        match part {
            Part::Filter(partition) => {
                partition.verify(bytes).map_err(|why| self.damaged(partition.at, why))?;
                Ok(Cached::Filter(Rc::new(bytes.to_vec())))
            }
            Part::Index(number) => self.parse_index_partition(number, bytes).map(Cached::Index),
            Part::Block(at) => self.parse(bytes, at).map(Cached::Block),
        }
    }

    /// Returns the block that would hold `key` as a simulated disk has it, without any effect. It is `None` on a real
    /// disk, and if the block is corrupt.
    pub(crate) fn inspect_block(&self, key: &[u8]) -> Option<Block> {
        let inspect = |at: BlockHandle| self.file.inspect(at.offset, at.bytes as usize);
        let at = match self.pinned_index() {
            Some(index) => index.block_of(key),
            None => {
                let number = self.index_partitions.find(key, Direction::Forward);
                let index = self.index_partitions.parse(number, &inspect(self.location(Part::Index(number)))?).ok()?;
                IndexRange::new(&self.meta, index, self.index_partitions.bounds(number)).block_of(key)
            }
        };
        Block::new(unseal_data(&inspect(at)?, self.meta.id, at.offset).ok()?.into()).ok()
    }

    /// Returns the index that a seek to `key` needs, if it is pinned or cached.
    pub(super) fn index_in_memory(
        &self,
        cache: Option<&Cache>,
        key: &[u8],
        direction: Direction,
    ) -> Option<Rc<IndexRange>> {
        self.pinned_index()
            .or_else(|| self.cached(cache?, Part::Index(self.index_partitions.find(key, direction)))?.into_index())
    }

    /// Returns the index that a seek to `key` needs. A partition that must be read is added to `cache`.
    pub(super) async fn index_at(
        &self,
        cache: Option<&Cache>,
        key: &[u8],
        direction: Direction,
    ) -> Result<Rc<IndexRange>, FileError> {
        if let Some(index) = self.index_in_memory(cache, key, direction) {
            return Ok(index);
        }
        let number = self.index_partitions.find(key, direction);
        if let Some(cache) = cache
            && let Cached::Index(index) = self.read_into(cache, Part::Index(number)).await?
        {
            return Ok(index);
        }
        let at = self.location(Part::Index(number));
        self.parse_index_partition(number, &self.read(IoClass::Background, at.offset, at.bytes as usize).await?)
    }

    pub(crate) fn parse_index_partition(&self, number: usize, bytes: &[u8]) -> Result<Rc<IndexRange>, FileError> {
        let at = self.location(Part::Index(number));
        let index = self.index_partitions.parse(number, bytes).map_err(|why| self.damaged(at, why))?;
        Ok(Rc::new(IndexRange::new(&self.meta, index, self.index_partitions.bounds(number))))
    }
}
