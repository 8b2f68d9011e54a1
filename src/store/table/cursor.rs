//! A cursor that reads a table in ascending or descending key order, with read-ahead.
//!
//! The first read covers only the expected rows, because many scans are short. Later reads fetch whole blocks: 32 KiB
//! at first, doubling with every read up to 256 KiB. Most pages of a scan end within the first read of that size. From
//! the second one on, a forward cursor has the next read in flight while the previous one is consumed.
//! No read goes beyond the block in which the scan's range ends. For a scan of many pages, `long_scans` takes over.
//!
//! `advance_in_block` never waits, so a merge steps through most entries without suspending:
//!
//! ```text
//! while let Some(head) = cursor.head() { ...; if !cursor.advance_in_block()? { cursor.advance().await?; } }
//! ```
//!
//! The cursor does not filter tombstones or versions. It does not yield either, because a merge paces itself.

use std::ops::Range;
use std::rc::Rc;

use super::Table;
use super::blobs::Blob;
use super::cache::{BLOCK_BYTES_TYPICAL, Cache, Cached};
use super::index_range::IndexRange;
use super::long_scans::{LongScans, Sequence};
use super::lookup::Part;
use super::scan_buffers::ScanBuffers;
use super::scan_filter::TableFilter;
use crate::base::scan::Direction;
use crate::base::version::Version;
use crate::rt::disk::IoClass;
use crate::store::boundary::{ABOVE_ALL_KEYS, SkipTarget};
use crate::store::compaction::in_flight::InFlight;
use crate::store::error::FileError;
use crate::store::format::Corrupt;
use crate::store::format::block::reverse::PrecedingEntries;
use crate::store::format::block::{Block, BlockCursor, StoredEntry};
use crate::store::format::table::BlockHandle;

/// How a cursor uses the block cache.
#[derive(Clone)]
pub(crate) enum CacheUse {
    /// It reads the disk, and so finds any damage there.
    Bypass,
    /// It reads the disk through buffers that outlast it. It must move forward.
    Buffered(Rc<ScanBuffers>),
    /// It takes the blocks that are cached, and leaves the cache as it is.
    Peek(Rc<Cache>),
    /// It serves a request, and caches what it reads.
    Fill(Rc<Cache>),
    /// It reads a page of a scan, like `Fill` or, without a cache, like `Bypass`. If the scan turns out to be long, the
    /// cursor shares buffers with those of the other pages.
    Page { cache: Option<Rc<Cache>>, long_scans: Rc<LongScans> },
}

impl CacheUse {
    fn io_class(&self) -> IoClass {
        if self.to_fill().is_some() { IoClass::Read } else { IoClass::Background }
    }

    fn to_fill(&self) -> Option<&Rc<Cache>> {
        match self {
            CacheUse::Fill(cache) => Some(cache),
            CacheUse::Page { cache, .. } => cache.as_ref(),
            CacheUse::Bypass | CacheUse::Buffered(_) | CacheUse::Peek(_) => None,
        }
    }
}

/// Reads one table in the order of its direction. It has no current entry before the first `seek` or at the end.
pub(crate) struct TableCursor {
    table: Rc<Table>,
    cache: CacheUse,
    /// True if the cursor peeks, and requests have used its current block lately.
    is_hot: bool,
    at: Option<BlockCursor>,
    /// Present if the cursor moves in reverse.
    preceding: Option<PrecedingEntries>,
    /// Says where the scan ends.
    bounds: Option<Rc<TableFilter>>,
    /// The index of the current block and its neighbours. It is `None` until a seek has found it.
    index: Option<Rc<IndexRange>>,
    /// The number of the current block in `index`.
    number: usize,
    /// Size of the first read.
    first_bytes: u64,
    ahead: ReadAhead,
    /// The read that follows `ahead`, if it has been started.
    next: Option<PendingRead>,
    /// The sequence of the last block that was not cached, if the cursor reads a page.
    sequence: Option<Rc<Sequence>>,
    verifies_blocks: bool,
}

struct PendingRead {
    range: Range<u64>,
    bytes: InFlight<Result<Vec<u8>, FileError>>,
}

/// The read-ahead buffer, which holds whole blocks of the file from offset `start` on.
struct ReadAhead {
    start: u64,
    bytes: Vec<u8>,
    /// Size of the next read.
    next_bytes: u64,
    /// True if a read since the last seek has had the maximum size, or if the first is to have it.
    has_read_max: bool,
}

/// Rows with a total size up to this seldom extend into a second block.
const SINGLE_BLOCK_BYTES: u64 = BLOCK_BYTES_TYPICAL / 8;
const AHEAD_BYTES_MIN: u64 = 32 << 10;
const AHEAD_BYTES_MAX: u64 = 256 << 10;

impl TableCursor {
    pub(super) fn new(table: Rc<Table>, cache: CacheUse) -> TableCursor {
        TableCursor {
            table,
            cache,
            is_hot: false,
            at: None,
            preceding: None,
            bounds: None,
            index: None,
            number: 0,
            first_bytes: 0,
            ahead: ReadAhead { start: 0, bytes: Vec::new(), next_bytes: 0, has_read_max: false },
            next: None,
            sequence: None,
            verifies_blocks: false,
        }
    }

    /// Checks each block completely when it is read. A reader that resumes after an error needs this, because after a
    /// key that is too great it would skip intact rows.
    pub(in crate::store) fn verifying(mut self) -> TableCursor {
        self.verifies_blocks = true;
        self
    }

    /// Sets the direction, which is forward by default.
    pub(in crate::store) fn with_direction(mut self, direction: Direction) -> TableCursor {
        self.preceding = (direction == Direction::Reverse).then(PrecedingEntries::default);
        self
    }

    /// Sets the direction and the end of a scan. The cursor then ends where it would have to read beyond that.
    pub(in crate::store) fn within(mut self, bounds: &Rc<TableFilter>) -> TableCursor {
        self.bounds = Some(Rc::clone(bounds));
        self.with_direction(bounds.direction)
    }

    /// Sizes the first read for about this many rows, wherever in the first block they start. A second read would cost
    /// more than a longer one. With `usize::MAX`, the cursor reads ahead in full from the start.
    pub(in crate::store) fn with_expected_rows(mut self, rows: usize) -> TableCursor {
        let meta = self.table.meta();
        let bytes = (meta.bytes / meta.entries.max(1)).saturating_mul(rows as u64);
        if bytes > SINGLE_BLOCK_BYTES {
            // The first block and the last are read whole.
            let bytes = bytes.saturating_add(2 * BLOCK_BYTES_TYPICAL);
            self.first_bytes = if rows == usize::MAX { AHEAD_BYTES_MAX } else { bytes.min(AHEAD_BYTES_MIN) };
        }
        self
    }

    /// Starts a seek. If the block is cached, the processor prefetches it while other cursors start their seeks.
    pub(in crate::store) fn start_seek(&mut self, key: &[u8]) {
        self.ahead.next_bytes = self.first_bytes;
        self.ahead.has_read_max = self.first_bytes == AHEAD_BYTES_MAX;
        self.next = None;
        self.index = self.table.index_in_memory(self.cache.to_fill().map(Rc::as_ref), key, self.direction());
        self.number = self.index.as_ref().map_or(0, |index| index.find(key, self.direction()));
        self.at = self.cached().map(BlockCursor::new);
    }

    /// Sets `index` and `number` for a seek to `key`, and reads a partition if necessary.
    async fn load_index(&mut self, key: &[u8]) -> Result<(), FileError> {
        let index = match &self.cache {
            CacheUse::Buffered(buffers) => Box::pin(buffers.index_at(&self.table, key)).await?,
            cache => self.table.index_at(cache.to_fill().map(Rc::as_ref), key, self.direction()).await?,
        };
        self.number = index.find(key, self.direction());
        self.index = Some(index);
        Ok(())
    }

    fn direction(&self) -> Direction {
        if self.preceding.is_some() { Direction::Reverse } else { Direction::Forward }
    }

    /// Returns the location of block `number`, or `None` beyond the end of `index`.
    fn handle(&self, number: usize) -> Option<BlockHandle> {
        self.index.as_ref()?.handle(number)
    }

    fn is_in_block(&self, key: &[u8], block: BlockHandle) -> bool {
        self.index.as_ref().is_some_and(|index| index.is_in_block(key, block))
    }

    /// After `start_seek`, completes the seek if that needs no I/O. Returns false if `finish_seek` is needed.
    pub(in crate::store) fn seek_in_memory(&mut self, key: &[u8]) -> Result<bool, FileError> {
        let Some(at) = &mut self.at else {
            return Ok(false);
        };
        let found = match &mut self.preceding {
            None => at.seek(key),
            Some(preceding) => preceding.seek_below(at, key),
        };
        let found = found.map_err(|why| self.damaged(why))?;
        self.check_key().map(|()| found)
    }

    /// Keys ascend within a block, so checking the current one on entering and on leaving it keeps a merge in order.
    fn check_key(&mut self) -> Result<(), FileError> {
        let current = self.at.as_ref().zip(self.handle(self.number));
        let checked =
            current.map_or(Ok(()), |(at, block)| self.table.check_key(at, block, |key| self.is_in_block(key, block)));
        checked.inspect_err(|_| self.at = None)
    }

    /// Finishes a seek that `seek_in_memory` could not. After an error, or if the future is dropped half-way, the
    /// cursor has no current entry.
    pub(in crate::store) async fn finish_seek(&mut self, key: &[u8]) -> Result<(), FileError> {
        if self.at.is_none() {
            if self.index.is_none() {
                self.load_index(key).await?;
                self.at = self.cached().map(BlockCursor::new);
            }
            if self.at.is_none() {
                self.at = self.load().await?.map(BlockCursor::new);
            }
            if self.seek_in_memory(key)? {
                return Ok(());
            }
        }
        // All keys of this block lie before the boundary, and all keys of the next block beyond it.
        self.enter_next_block().await
    }

    /// Goes to the first key >= `key` or, in reverse, to the last key < `key`.
    pub(crate) async fn seek(&mut self, key: &[u8]) -> Result<(), FileError> {
        self.start_seek(key);
        if self.seek_in_memory(key)? { Ok(()) } else { self.finish_seek(key).await }
    }

    /// Goes to the next entry, reading where necessary. After an error the cursor must not be used further.
    pub(crate) async fn advance(&mut self) -> Result<(), FileError> {
        if self.at.is_none() || self.advance_in_block()? {
            return Ok(());
        }
        self.enter_next_block().await
    }

    async fn enter_next_block(&mut self) -> Result<(), FileError> {
        self.check_key()?;
        let Some(mut at) = self.at.take() else {
            return Ok(());
        };
        if let Some(number) = self.block_after(self.number).filter(|number| self.handle(*number).is_some()) {
            self.number = number;
        } else if let Some(index) = self.index.take()
            && let Some(boundary) = index.exit(self.direction())
            && !self.bounds.as_ref().is_some_and(|bounds| bounds.ends_before_boundary(boundary))
        {
            self.load_index(boundary).await?;
        } else {
            return Ok(());
        }
        let block = match self.cached() {
            None => self.load().await?,
            cached => cached,
        };
        if let Some(block) = block {
            at.enter(block);
            let entered = match &mut self.preceding {
                None => at.step(),
                Some(preceding) => preceding.seek_below(&mut at, &ABOVE_ALL_KEYS),
            };
            if !entered.map_err(|why| self.damaged(why))? {
                return Err(self.damaged(Corrupt("an empty block")));
            }
            self.at = Some(at);
        }
        self.check_key()
    }

    /// Goes to the next entry if it is in the current block. Returns false if the cursor has not moved, and `advance`
    /// is needed.
    #[inline]
    pub(crate) fn advance_in_block(&mut self) -> Result<bool, FileError> {
        let Some(at) = &mut self.at else {
            return Ok(false);
        };
        let moved = match &mut self.preceding {
            None => at.step(),
            Some(preceding) => preceding.step_back(at),
        };
        moved.map_err(|why| self.damaged(why))
    }

    /// Pulls `target` back so that the table has no live row between the current entry and the target.
    pub(in crate::store) fn limit_skip(&self, target: &mut SkipTarget) {
        let (Some(at), Some(index), Some((key, _))) = (&self.at, &self.index, self.key()) else {
            return;
        };
        index.learn_expiry(self.number, at.block());
        if index.may_be_live(self.number, target.now_ms) {
            target.stop_before(key)
        } else {
            index.limit_skip(self.table.meta(), Some(self.number), target)
        }
    }

    /// Returns the number of the block that the cursor reads after block `number`. It may lie beyond the last block.
    fn block_after(&self, number: usize) -> Option<usize> {
        match self.preceding {
            None => Some(number + 1),
            Some(_) => number.checked_sub(1),
        }
    }

    /// Returns block `number` and the following ones, as far as they are in `index` and may have keys of the scan.
    fn blocks_from(&self, number: usize) -> impl Iterator<Item = BlockHandle> + use<> {
        let index = self.index.clone();
        let direction = self.direction();
        let last_key = self.bounds.as_ref().and_then(|bounds| bounds.last());
        let last = index.as_ref().zip(last_key).map(|(index, key)| index.find(key, Direction::Forward));
        (0..).map_while(move |ahead| {
            let number = match direction {
                Direction::Forward => Some(number + ahead).filter(|number| last.is_none_or(|last| *number <= last)),
                Direction::Reverse => number.checked_sub(ahead).filter(|number| *number >= last.unwrap_or(0)),
            };
            index.as_ref()?.handle(number?)
        })
    }

    /// The current key and entry. `None` at the end.
    #[inline]
    pub(crate) fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        self.at.as_ref()?.head()
    }

    /// Returns the blob of the current entry if that entry is a reference.
    #[inline]
    pub(crate) fn blob(&self) -> Option<Blob> {
        let (_, stored) = self.at.as_ref().filter(|at| at.is_reference())?.head()?;
        Some(self.table.blob(&stored.entry))
    }

    /// The current key and version.
    #[inline]
    pub(in crate::store) fn key(&self) -> Option<(&[u8], Version)> {
        self.at.as_ref()?.key()
    }

    /// Returns true if requests have used the current block lately. Only a cursor that peeks knows this.
    #[inline]
    pub(in crate::store) fn is_hot(&self) -> bool {
        self.is_hot
    }

    /// Returns the current block, if it is in the cache.
    fn cached(&mut self) -> Option<Rc<Block>> {
        let handle = self.handle(self.number)?;
        match &self.cache {
            CacheUse::Bypass | CacheUse::Buffered(_) | CacheUse::Page { cache: None, .. } => None,
            CacheUse::Fill(cache) | CacheUse::Page { cache: Some(cache), .. } => {
                self.table.cached(cache, Part::Block(handle))?.into_block()
            }
            CacheUse::Peek(cache) => {
                let id = self.table.block_id(handle.offset);
                self.is_hot = cache.is_hot(id);
                cache.decode_raw(id, handle.bytes, 0, |bytes| self.table.parse(&bytes, handle).ok())
            }
        }
    }

    /// Loads the current block from the read-ahead buffer or from the file. Returns `None` after the last block.
    async fn load(&mut self) -> Result<Option<Rc<Block>>, FileError> {
        let Some(handle) = self.blocks_from(self.number).next() else {
            return Ok(None);
        };
        if let CacheUse::Buffered(buffers) = &self.cache {
            // The next page may have a later end, so these buffers are filled beyond the present one.
            let following = (self.number + 1..).map_while(|number| self.handle(number));
            return buffers.block(&self.table, handle, following).await.map(Some);
        }
        if let Some(block) = self.load_for_long_scan(handle).await? {
            return Ok(Some(block));
        }
        let Some(cache) = self.cache.to_fill().cloned() else {
            return self.load_block(handle).await.map(Some);
        };
        let id = self.table.block_id(handle.offset);
        let loaded = cache.on_miss(id, async || self.load_block(handle).await.map(Cached::Block)).await?;
        loaded.into_block().map(Some).ok_or_else(|| self.damaged(Corrupt("a block of another kind")))
    }

    /// Returns the current block, unless the cursor is not part of a long scan or there is no buffer for the block.
    async fn load_for_long_scan(&mut self, handle: BlockHandle) -> Result<Option<Rc<Block>>, FileError> {
        let CacheUse::Page { cache, long_scans } = &self.cache else {
            return Ok(None);
        };
        let sequence = match self.sequence.take() {
            Some(sequence) if long_scans.belongs_to(&sequence, handle) => sequence,
            _ => long_scans.join(&self.table, self.direction(), self.cache.io_class(), handle),
        };
        let blocks = self.blocks_from(self.number);
        long_scans.block(&self.table, self.sequence.insert(sequence), handle, blocks, cache.as_deref()).await
    }

    async fn load_block(&mut self, handle: BlockHandle) -> Result<Rc<Block>, FileError> {
        if self.ahead.get(handle).is_none() {
            self.read_ahead(handle).await?;
        }
        let bytes = self.ahead.get(handle).unwrap_or_default();
        let block = if self.verifies_blocks {
            self.table.parse_and_verify(bytes, handle, |key| self.is_in_block(key, handle))?
        } else {
            self.table.parse(bytes, handle)?
        };
        if let Some(cache) = self.cache.to_fill() {
            cache.insert(self.table.block_id(handle.offset), bytes, Cached::Block(Rc::clone(&block)));
        }
        if u64::from(handle.bytes) > AHEAD_BYTES_MAX {
            // A large value was read alone. Free the buffer, because the block is a copy of it, and a merge holds one
            // block of each table.
            self.ahead.bytes = Vec::new();
        }
        Ok(block)
    }

    /// Reads `first`, which is block `self.number`, and as many whole blocks after it as fit the window.
    async fn read_ahead(&mut self, first: BlockHandle) -> Result<(), FileError> {
        let in_flight = self.next.take().filter(|next| next.range.contains(&first.offset));
        let (start, bytes) = match in_flight {
            Some(next) => (next.range.start, next.bytes.join().await?),
            None => {
                let (start, len) = self.window(self.number, first);
                (start, self.table.read(self.cache.io_class(), start, len).await?)
            }
        };
        let end = start + bytes.len() as u64;
        let is_long = self.ahead.has_read_max && self.preceding.is_none();
        let has_read_max = self.ahead.next_bytes >= AHEAD_BYTES_MAX;
        let next_bytes = (self.ahead.next_bytes * 2).clamp(AHEAD_BYTES_MIN, AHEAD_BYTES_MAX);
        self.ahead = ReadAhead { start, bytes, next_bytes, has_read_max };
        if is_long {
            self.begin_next(end);
        }
        Ok(())
    }

    /// Starts to read the next window. A large value is not read in advance, because a merge already holds one of each
    /// table.
    fn begin_next(&mut self, start: u64) {
        let mut number = self.number;
        while self.handle(number).is_some_and(|block| block.offset < start) {
            number += 1;
        }
        let next = self.blocks_from(number).next();
        if let Some(block) = next.filter(|block| u64::from(block.bytes) <= AHEAD_BYTES_MAX) {
            let (_, len) = self.window(number, block);
            let bytes = self.table.begin_read(self.cache.io_class(), start, len);
            self.next = Some(PendingRead { range: start..start + len as u64, bytes });
        }
    }

    /// Returns the offset and the length of block `number` together with as many of the following blocks as fit the
    /// window.
    fn window(&self, number: usize, first: BlockHandle) -> (u64, usize) {
        let (mut start, mut len) = (first.offset, u64::from(first.bytes));
        for block in self.blocks_from(number).skip(1) {
            if len + u64::from(block.bytes) > self.ahead.next_bytes {
                break;
            }
            start = start.min(block.offset);
            len += u64::from(block.bytes);
        }
        (start, len as usize)
    }

    fn damaged(&self, why: Corrupt) -> FileError {
        let block = self.handle(self.number);
        self.table.damaged(block.expect("`at` is in a block of the table"), why)
    }
}

impl ReadAhead {
    fn get(&self, block: BlockHandle) -> Option<&[u8]> {
        let from = usize::try_from(block.offset.checked_sub(self.start)?).ok()?;
        self.bytes.get(from..from.checked_add(block.bytes as usize)?)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::base::record::{Entry, State};
    use crate::base::version::Version;
    use crate::rt::sim::World;
    use crate::store::format::bloom::BloomSize;
    use crate::store::format::compress::Compression;
    use crate::store::format::prefixes::PrefixRule;
    use crate::store::table::writer::TablePolicy;
    use crate::store::table::writer::fixture::{Rows, write};

    const POLICY: TablePolicy = TablePolicy {
        keys_per_block_max: 64,
        block_bytes_max: 16 << 10,
        bloom: BloomSize::new(10),
        prefixes: PrefixRule::NONE,
        compression: Compression::Off,
    };

    /// Reads a table from start to end. Returns the numbers of rows and of file operations.
    fn read_all(world: &World, cache: Option<&Rc<Cache>>) -> (usize, u64) {
        let rt = world.boot(0, 1).remove(0);
        let entry =
            Entry { version: Version { hlc: 9, origin: 1 }, state: State::Live { value: &[7; 100], text: false } };
        let rows: Rows =
            (0..20_000).map(|i| (format!("user:{i:08}").into_bytes(), (entry.to_owned(), false))).collect();
        let path = Path::new("/t.sst");
        world.run(&rt, async {
            let meta = write(&rt, path, 1, POLICY, &rows).await.unwrap();
            let table = Table::open(&rt, path, 0, meta).await.unwrap();
            let before = world.disk(0).ops();
            let mut cursor = table.cursor(cache.cloned().map_or(CacheUse::Bypass, CacheUse::Fill));
            assert!(cursor.head().is_none(), "not before the first seek");
            cursor.advance().await.unwrap();
            assert!(cursor.head().is_none());
            cursor.seek(b"").await.unwrap();
            let mut count = 0;
            let mut keys = rows.keys();
            while let Some((key, _)) = cursor.head() {
                assert_eq!(Some(key), keys.next().map(Vec::as_slice));
                count += 1;
                cursor.advance().await.unwrap();
            }
            assert_eq!(count, rows.len());
            cursor.advance().await.unwrap();
            assert!(!cursor.advance_in_block().unwrap() && cursor.head().is_none());
            (count, world.disk(0).ops() - before)
        })
    }

    /// A merge has cursors on many tables, so reading a large value ahead in each would use too much memory.
    #[test]
    fn long_values_are_read_one_at_a_time() {
        let world = World::new(6);
        let rt = world.boot(0, 1).remove(0);
        let version = Version { hlc: 9, origin: 1 };
        let value = &[7; 400 << 10][..];
        let state = State::Live { value, text: false };
        let entry = Entry { version, state };
        let rows: Rows = (0..8).map(|key| (vec![key], (entry.to_owned(), false))).collect();
        let path = Path::new("/t.sst");
        world.run(&rt, async {
            let meta = write(&rt, path, 1, POLICY, &rows).await.unwrap();
            let table = Table::open(&rt, path, 0, meta).await.unwrap();
            let before = world.disk(0).ops();
            let mut cursor = table.cursor(CacheUse::Bypass).with_expected_rows(usize::MAX);
            cursor.seek(b"").await.unwrap();
            for read in 1..=rows.len() as u64 {
                assert!(cursor.head().is_some());
                rt.sleep(std::time::Duration::from_secs(1)).await;
                assert_eq!(world.disk(0).ops() - before, read);
                cursor.advance().await.unwrap();
            }
        });
    }

    #[test]
    fn expected_rows_take_one_read_wherever_they_begin() {
        let world = World::new(7);
        let rt = world.boot(0, 1).remove(0);
        let version = Version { hlc: 9, origin: 1 };
        let value = &[7; 100][..];
        let state = State::Live { value, text: false };
        let entry = Entry { version, state };
        let rows: Rows = (0..1000u32).map(|key| (key.to_be_bytes().into(), (entry.to_owned(), false))).collect();
        let policy = TablePolicy { block_bytes_max: BLOCK_BYTES_TYPICAL as _, ..POLICY };
        let path = Path::new("/t.sst");
        world.run(&rt, async {
            let meta = write(&rt, path, 1, policy, &rows).await.unwrap();
            let table = Table::open(&rt, path, 0, meta).await.unwrap();
            for (from, count) in (0..80u32).flat_map(|from| [(from, 10), (from, 100)]) {
                let before = world.disk(0).ops();
                let mut cursor = table.cursor(CacheUse::Bypass).with_expected_rows(count);
                cursor.seek(&from.to_be_bytes()).await.unwrap();
                for _ in 0..count {
                    cursor.advance().await.unwrap();
                }
                assert_eq!(world.disk(0).ops() - before, 1, "{count} rows from {from}");
            }
        });
    }

    #[test]
    fn a_page_of_a_scan_starts_no_read_that_it_does_not_use() {
        let world = World::new(8);
        let rt = world.boot(0, 1).remove(0);
        let version = Version { hlc: 9, origin: 1 };
        let value = &[7; 100][..];
        let state = State::Live { value, text: false };
        let entry = Entry { version, state };
        let rows: Rows = (0..10_000u32).map(|key| (key.to_be_bytes().into(), (entry.to_owned(), false))).collect();
        let path = Path::new("/t.sst");
        world.run(&rt, async {
            let meta = write(&rt, path, 1, POLICY, &rows).await.unwrap();
            let table = Table::open(&rt, path, 0, meta).await.unwrap();
            let mut cursor = table.cursor(CacheUse::Bypass);
            cursor.seek(b"").await.unwrap();
            for is_reading_ahead in [false, true] {
                for _ in 0..3500 {
                    cursor.advance().await.unwrap();
                }
                assert_eq!(cursor.next.is_some(), is_reading_ahead);
            }
        });
    }

    #[test]
    fn reads_grow_and_the_cache_replaces_them() {
        let world = World::new(5);
        let (rows, reads) = read_all(&world, None);
        let bytes = world.disk(0).files()[0].1;
        let fewest = bytes.div_ceil(AHEAD_BYTES_MAX);
        assert!(rows == 20_000 && fewest >= 8);
        assert!((fewest..fewest + 6).contains(&reads), "{reads} reads of {bytes}");
        let cache = Rc::new(Cache::new(64 << 20));
        assert_eq!(read_all(&world, Some(&cache)), (rows, reads));
        assert_eq!(read_all(&world, Some(&cache)), (rows, 0));
    }
}
