//! Reads the blocks and blobs of one table into the free room of the cache, by large reads.
//!
//! Everything is verified before it is cached. Damage makes the table suspect, as it does for any other reader.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::Table;
use super::blobs::Blob;
use super::cache::{BlockId, Cache};
use super::cursor::CacheUse;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::disk::IoClass;
use crate::store::compaction::in_flight::InFlight;
use crate::store::compaction::pace::Pace;
use crate::store::error::FileError;
use crate::store::format::table::{BlockHandle, BlockType, verify};

/// Cloud volumes count a longer read as several operations.
const READ_BYTES_MAX: u64 = 256 << 10;
const READS_IN_FLIGHT_MAX: usize = 4;

/// Why a table has not been cached completely.
pub(crate) enum Stopped {
    CacheFull,
    Unreadable,
    /// The table has been replaced, or its shard is closing.
    Unwanted,
}

impl From<FileError> for Stopped {
    fn from(_: FileError) -> Stopped {
        Stopped::Unreadable
    }
}

/// One pass over a table.
pub(crate) struct TableWarmer<'a> {
    pub table: &'a Rc<Table>,
    pub cache: &'a Rc<Cache>,
    pub pace: &'a Pace,
    pub is_wanted: &'a dyn Fn() -> bool,
}

/// A block or a blob of the table.
struct Item {
    id: BlockId,
    len: u32,
    blob: Option<Blob>,
}

impl Table {
    /// Estimates the bytes that a [`TableWarmer`] would add to a cache with enough room.
    pub(crate) fn cold_bytes(&self, cache: &Cache) -> u64 {
        if self.is_suspect() || self.warmed_at.get() == Some(cache.evictions()) {
            return 0;
        }
        let mut bytes = self.footer.index.offset.saturating_sub(cache.bytes_of(self.shard, self.meta.id));
        for (file, referred_bytes) in &self.blob_files {
            // The file is padded to whole pages.
            let cached = cache.bytes_of(self.shard, file.id()).next_multiple_of(DISK_PAGE_BYTES as u64);
            let uncached = file.bytes().saturating_sub(cached);
            bytes += referred_bytes.saturating_mul(uncached) / file.bytes().max(1);
        }
        bytes
    }
}

impl TableWarmer<'_> {
    pub(crate) async fn run(&self) -> Result<(), Stopped> {
        let table = self.table;
        let index = table.whole_index().await?;
        let blocks = index.handles().map(|at| Item { id: table.block_id(at.offset), len: at.bytes, blob: None });
        self.fill(blocks).await?;
        if !table.blob_files.is_empty() {
            self.fill(self.blobs().await?.into_iter()).await?;
        }
        table.warmed_at.set(Some(self.cache.evictions()));
        Ok(())
    }

    /// Lists the table's blobs in the order of their files.
    async fn blobs(&self) -> Result<Vec<Item>, FileError> {
        let mut items = Vec::new();
        let mut cursor = self.table.cursor(CacheUse::Peek(Rc::clone(self.cache)));
        cursor.seek(b"").await?;
        while cursor.key().is_some() {
            if let Some(blob) = cursor.blob() {
                items.push(Item { id: blob.cache_id(), len: blob.reference.blob_bytes, blob: Some(blob) });
            }
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
                self.pace.yield_if_due(|| false).await;
            }
        }
        items.sort_by_key(|item| (item.id.table, item.id.offset));
        Ok(items)
    }

    /// Caches the items, which are ordered by file and offset.
    async fn fill(&self, items: impl Iterator<Item = Item>) -> Result<(), Stopped> {
        let mut items = items.filter(|item| !self.cache.contains(item.id, item.len)).peekable();
        let mut reads = VecDeque::new();
        while let Some(first) = items.next() {
            let start = first.id;
            let is_near = |item: &Item| item.id.table == start.table && item.end() <= start.offset + READ_BYTES_MAX;
            // A large value is not read in advance, because no budget covers its memory.
            let in_flight_max = if is_near(&first) { READS_IN_FLIGHT_MAX } else { 1 };
            let mut batch = vec![first];
            batch.extend(std::iter::from_fn(|| items.next_if(is_near)));
            reads.push_back((self.begin_read(&batch), batch));
            while (reads.len() >= in_flight_max || items.peek().is_none())
                && let Some((read, batch)) = reads.pop_front()
            {
                self.insert(&batch, &read.join().await?)?;
                self.pace.yield_if_due(|| false).await;
            }
        }
        Ok(())
    }

    fn begin_read(&self, batch: &[Item]) -> InFlight<Result<Vec<u8>, FileError>> {
        let start = batch[0].id.offset;
        let len = (batch.iter().map(Item::end).fold(start, u64::max) - start) as usize;
        match batch[0].blob.clone() {
            Some(blob) => InFlight::start(&self.table.rt, async move { blob.read_file(IoClass::Warming, len).await }),
            None => self.table.begin_read(IoClass::Warming, start, len),
        }
    }

    /// Verifies and caches the items of one read.
    fn insert(&self, batch: &[Item], read: &[u8]) -> Result<(), Stopped> {
        if !(self.is_wanted)() {
            return Err(Stopped::Unwanted);
        }
        for item in batch {
            let bytes = &read[item.range_from(batch[0].id.offset)];
            if let Some(blob) = &item.blob {
                blob.unpack(bytes.to_vec())?;
            } else if let Err(why) = verify(bytes, BlockType::Data, item.id.table, item.id.offset) {
                return Err(self.table.damaged(BlockHandle { offset: item.id.offset, bytes: item.len }, why).into());
            }
            if !self.cache.offer(item.id, bytes) {
                return Err(Stopped::CacheFull);
            }
        }
        Ok(())
    }
}

impl Item {
    fn end(&self) -> u64 {
        self.id.offset.saturating_add(self.len.into())
    }

    /// Returns the item's place in the bytes that were read from offset `start`.
    fn range_from(&self, start: u64) -> Range<usize> {
        (self.id.offset - start) as usize..(self.end() - start) as usize
    }
}
