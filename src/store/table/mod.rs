//! An open table (SSTable). The file opens only if it matches the manifest in length, id, key range, counts and
//! versions.
//!
//! While the index and the Bloom filter are pinned in memory, a lookup reads at most one block. `memory` decides what
//! stays pinned, and `lookup` reads the rest on demand.
//!
//! A table does not decide whether a version that it holds is the newest in the tree, and does not retry a corrupt
//! block.

pub(super) mod blobs;
pub(crate) mod cache;
pub(super) mod cursor;
pub(super) mod extents;
pub(super) mod index_range;
pub(super) mod long_scans;
pub(super) mod lookup;
pub(super) mod memory;
pub(super) mod newer_rows;
pub(super) mod pinned;
pub(super) mod scan_buffers;
pub(super) mod scan_filter;
pub(super) mod warm;
pub(super) mod writer;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use self::cache::{BLOCK_BYTES_TYPICAL, BlockId, Cache};
use self::cursor::{CacheUse, TableCursor};
use self::index_range::IndexRange;
use self::pinned::Pinned;
use super::blob::{BlobDir, BlobFile};
use super::boundary::SkipTarget;
use super::compaction::in_flight::InFlight;
use super::error::{FileError, LoadError};
use super::format::blob::decode_file_list;
use super::format::block::{Block, BlockCursor};
use super::format::bloom::Filter;
use super::format::edit::TableMeta;
use super::format::index::SparseIndex;
use super::format::partitions::{FilterPartitions, IndexPartitions};
use super::format::prefixes::PrefixRule;
use super::format::table::{self, BlockHandle, BlockType, FOOTER_BYTES, Footer, UNKNOWN_FORMAT};
use super::format::{Corrupt, shard_dir, table_name};
use crate::base::limits::STORED_KEY_BYTES_MAX;
use crate::base::limits::tunables::Tunables;
use crate::base::scan::Direction;
use crate::base::time::Instant;
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::rt::read_handle::ReadHandle;

/// The key range that an unreadable block may hold.
pub(super) struct CorruptRange {
    pub table: u64,
    /// The smallest key of the range.
    pub from: Vec<u8>,
    /// The greatest key of the range.
    pub upto: Box<[u8]>,
}

/// Returns the path of a table relative to the data directory, for use in messages.
fn relative_path(shard: u16, table: u64) -> PathBuf {
    [&shard_dir(shard), "sst", &table_name(table)].iter().collect()
}

/// An open table file.
pub(crate) struct Table {
    rt: Rt,
    file: ReadHandle,
    shard: u16,
    meta: TableMeta,
    footer: Footer,
    /// The prefixes that the Bloom filter has.
    prefixes: PrefixRule,
    /// The number of data blocks.
    blocks: u64,
    /// An upper bound for the length on disk of a data block or blob.
    longest_item_bytes: u64,
    pinned: Pinned,
    index_partitions: IndexPartitions,
    filter_partitions: FilterPartitions,
    /// The blob files that the table refers to, by ascending id, each with the number of bytes referred to.
    blob_files: Vec<(Rc<BlobFile>, u64)>,
    /// For [`Table::meta_with_blobs`]. `None` if the table has no blobs.
    meta_with_blobs: Option<Box<TableMeta>>,
    /// True if a read of this table has failed, so that it must be scrubbed.
    suspect: Cell<bool>,
    /// True if a scrub has kept this table although the disk refuses to read a part of it.
    unreadable: Cell<bool>,
    /// The fingerprint of the bad blocks at the last scrub, and the time since which it has been the same.
    corruption: Cell<Option<(u32, Instant)>>,
    /// The cache's number of evictions when the whole table was last read into it.
    warmed_at: Cell<Option<u64>>,
}

/// The memory of an open table with its file handle and its entry in the manifest, apart from keys and partitions.
const OPEN_TABLE_BYTES: usize = 1 << 10;
/// The typical length of a row in a block that is limited by its number of rows.
const SHORT_ROW_BYTES: u64 = 32;

/// The length of the first read in `open`. It covers the footer and, for most tables, the index too.
const TAIL_BYTES: u64 = 64 << 10;

/// The end of a table file: its footer, and the bytes from `start` to the footer, which include all but the data
/// blocks.
struct Tail {
    footer: Footer,
    file_list: Option<BlockHandle>,
    prefixes: PrefixRule,
    start: u64,
    bytes: Vec<u8>,
}

impl Tail {
    async fn read(file: &ReadHandle, meta: &TableMeta, name: &Path) -> Result<Tail, LoadError> {
        let failed = |error| FileError::io(name)(error);
        let damaged = |offset, why| damaged_file(name, offset, why);
        let bytes = file.len();
        if bytes != meta.bytes || bytes < FOOTER_BYTES as u64 {
            let why = Corrupt("the file's length does not match the manifest");
            return Err(damaged(bytes, why).into());
        }
        let footer_at = bytes - FOOTER_BYTES as u64;
        let tail_at = bytes.saturating_sub(TAIL_BYTES);
        let tail = file.read_at(tail_at, (bytes - tail_at) as usize).await;
        let mut tail = tail.map_err(failed)?;
        let page = tail.split_off((footer_at - tail_at) as usize);
        let (footer, file_list) =
            Footer::decode(&page, meta.id, bytes).map_err(|why| damaged(footer_at, why).found_in(&page))?;
        let start = footer.index.offset.min(tail_at);
        if start < tail_at {
            let head = file.read_at(start, (tail_at - start) as usize).await;
            let mut head = head.map_err(failed)?;
            head.append(&mut tail);
            tail = head;
        }
        Ok(Tail { footer, file_list, prefixes: table::decode_prefix_rule(&page), start, bytes: tail })
    }
}

/// Returns the error for a table file that cannot be opened.
pub(super) fn damaged_file(file: &Path, offset: u64, why: Corrupt) -> FileError {
    match why {
        UNKNOWN_FORMAT => FileError::from_newer_version(file, why.0),
        Corrupt(why) => FileError::corrupt(file, offset, why),
    }
}

impl Table {
    /// Opens `path`, which must be the file that `meta` describes. `shard` distinguishes the shards of a core in the
    /// block cache.
    pub(crate) async fn open(rt: &Rt, path: &Path, shard: u16, meta: TableMeta) -> Result<Rc<Table>, FileError> {
        let blob_dir = BlobDir::new(rt, path.parent().unwrap_or(path), shard);
        Ok(Table::open_sharing(rt, path, &blob_dir, meta, &Tunables::default()).await?)
    }

    /// Like [`Table::open`], but the table shares its blob files with the other tables of `blob_dir`.
    pub(crate) async fn open_sharing(
        rt: &Rt,
        path: &Path,
        blob_dir: &Rc<BlobDir>,
        meta: TableMeta,
        tunables: &Tunables,
    ) -> Result<Rc<Table>, LoadError> {
        let shard = blob_dir.shard;
        let name = relative_path(shard, meta.id);
        let file = rt.open_reader(path).await.map_err(FileError::io(&name))?;
        let Tail { footer, file_list, prefixes, start, bytes: tail } = Tail::read(&file, &meta, &name).await?;
        let damaged = |offset, why| damaged_file(&name, offset, why).found_in(&tail);
        let payload = |handle: BlockHandle, kind| {
            let from = (handle.offset - start) as usize;
            let block = tail.get(from..from + handle.bytes as usize);
            table::unseal(block.unwrap_or_default(), kind, meta.id, handle.offset)
                .map_err(|why| damaged(handle.offset, why))
        };
        let rows = payload(footer.index, BlockType::Index)?;
        let index = SparseIndex::parse(rows, footer.index.offset).map_err(|why| damaged(footer.index.offset, why))?;
        let index_partitions = IndexPartitions::new(rows, footer.index.offset, tunables.index_partition_blocks)
            .map_err(|why| damaged(footer.index.offset, why))?;
        let lines = payload(footer.filter, BlockType::Filter)?;
        let filter = Filter::parse(lines).map_err(|why| damaged(footer.filter.offset, why))?;
        let filter_partitions = FilterPartitions::new(lines, footer.filter.offset, tunables.filter_partition_lines);
        let props = table::decode_props(payload(footer.props, BlockType::Props)?, &footer)
            .map_err(|why| damaged(footer.props.offset, why))?;
        if props != meta || index.counts() != (meta.entries, meta.tombstones) {
            let why = Corrupt("not the table that the manifest describes");
            return Err(damaged(footer.props.offset, why));
        }
        let mut blob_files = Vec::new();
        if let Some(list) = file_list {
            let files = decode_file_list(payload(list, BlockType::Index)?).map_err(|why| damaged(list.offset, why))?;
            blob_files.extend(files.into_iter().map(|(id, bytes)| (blob_dir.file(id), bytes)));
        }
        let bytes = meta.bytes + blob_files.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let own_bytes = OPEN_TABLE_BYTES + 2 * (meta.smallest.len() + meta.largest.len()) + size_of_val(&*blob_files);
        let base_bytes = own_bytes as u64 + index_partitions.memory_bytes() + filter_partitions.memory_bytes();
        let block_lengths = (0..).map_while(|number| index.handle(number)).map(|block| u64::from(block.bytes));
        let longest_item_bytes = block_lengths.chain(blob_files.iter().map(|(_, bytes)| *bytes)).max().unwrap_or(0);
        Ok(Rc::new(Table {
            longest_item_bytes,
            meta_with_blobs: file_list.map(|_| Box::new(TableMeta { bytes, ..meta.clone() })),
            blob_files,
            rt: rt.clone(),
            file,
            shard,
            footer,
            prefixes,
            blocks: index.blocks() as u64,
            pinned: Pinned::new(IndexRange::new(&meta, index, [None, None]), filter, base_bytes),
            meta,
            index_partitions,
            filter_partitions,
            suspect: Cell::new(false),
            unreadable: Cell::new(false),
            corruption: Cell::new(None),
            warmed_at: Cell::new(None),
        }))
    }

    /// Returns true if a read of this table has failed, and no scrub has found it healthy since.
    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.get()
    }

    pub(super) fn is_unreadable(&self) -> bool {
        self.unreadable.get()
    }

    /// Records that the table is kept although the disk refuses to read a part of it.
    pub(super) fn mark_unreadable(&self) {
        self.unreadable.set(true);
    }

    /// Records that the whole table can be read.
    pub(super) fn mark_healthy(&self) {
        self.suspect.set(false);
        self.unreadable.set(false);
        self.corruption.set(None);
    }

    /// Records the fingerprint of the bad blocks, and returns the time since which it has been the same.
    pub(super) fn suspect_since(&self, fingerprint: u32, now: Instant) -> Instant {
        let known = self.corruption.get().filter(|(known, _)| *known == fingerprint);
        let (_, since) = known.unwrap_or((fingerprint, now));
        self.corruption.set(Some((fingerprint, since)));
        since
    }

    pub(crate) fn meta(&self) -> &TableMeta {
        &self.meta
    }

    /// Returns the metadata with a size that includes the blobs which the table refers to. Levels are sized by it, so
    /// the tree has the same shape, and hides as few overwritten values, as it would without blob files.
    pub(crate) fn meta_with_blobs(&self) -> &TableMeta {
        self.meta_with_blobs.as_deref().unwrap_or(&self.meta)
    }

    pub(super) fn footer(&self) -> &Footer {
        &self.footer
    }

    /// Estimates the bytes that compression has saved in this table. The file does not record them, but its blocks were
    /// nearly full.
    pub(super) fn saved_bytes(&self, keys_per_block_max: usize) -> u64 {
        if !self.footer.compressed {
            return 0;
        }
        let block_bytes = BLOCK_BYTES_TYPICAL.min(SHORT_ROW_BYTES.saturating_mul(keys_per_block_max as u64));
        (self.blocks * block_bytes).saturating_sub(self.footer.index.offset)
    }

    /// Reads a block, bypassing the cache.
    pub(super) async fn read_block(&self, block: BlockHandle) -> Result<Rc<Block>, FileError> {
        self.parse(&self.read(IoClass::Background, block.offset, block.bytes as usize).await?, block)
    }

    /// Removes a replaced table from the cache. Unless the index is pinned, its decoded blocks age out instead.
    ///
    /// A merge replaces many tables at once, and freeing all their blocks can take tenths of a second. So this calls
    /// `yield_if_due` after every few blocks.
    pub(crate) async fn erase_from(&self, cache: &Cache, yield_if_due: impl AsyncFn()) {
        const BLOCKS_PER_CHECK: usize = 32;
        cache.erase_file(self.shard, self.meta.id);
        let Some(index) = self.pinned_index().filter(|_| cache.decoded_bytes() > 0) else {
            return;
        };
        for (count, block) in (1..).zip(index.handles()) {
            cache.erase_decoded(self.block_id(block.offset));
            if count % BLOCKS_PER_CHECK == 0 {
                yield_if_due().await;
            }
        }
    }

    /// Returns a cursor in key order.
    pub(crate) fn cursor(self: &Rc<Self>, cache: CacheUse) -> TableCursor {
        TableCursor::new(self.clone(), cache)
    }

    /// Pulls `target` back so that a scan which has yet to enter this table skips none of its live rows.
    pub(super) fn limit_skip(&self, target: &mut SkipTarget) {
        match self.pinned_index() {
            Some(index) => index.limit_skip(&self.meta, None, target),
            None if self.meta.tombstones == self.meta.entries => {}
            None => target.stop_before_table(&self.meta),
        }
    }

    pub(super) fn index_partitions(&self) -> &IndexPartitions {
        &self.index_partitions
    }

    pub(super) fn block_id(&self, offset: u64) -> BlockId {
        BlockId { shard: self.shard, table: self.meta.id, offset }
    }

    /// Starts to read part of the file in a separate task.
    pub(super) fn begin_read(
        self: &Rc<Self>,
        class: IoClass,
        offset: u64,
        len: usize,
    ) -> InFlight<Result<Vec<u8>, FileError>> {
        let table = Rc::clone(self);
        InFlight::start(&self.rt, async move { table.read(class, offset, len).await })
    }

    /// Reads part of the file. The range comes from the index, which `open` checked against the length of the file.
    pub(super) async fn read(&self, class: IoClass, offset: u64, len: usize) -> Result<Vec<u8>, FileError> {
        let read = self.file.read_as(class, offset, len).await;
        read.map_err(|error| {
            self.suspect.set(true);
            FileError { offset, ..FileError::io(&relative_path(self.shard, self.meta.id))(error) }
        })
    }

    /// Returns the key range of the unreadable block that `error` names, or `None` if the error is about another table.
    /// Unless the index is pinned, the range is that of the block's whole partition.
    pub(super) fn corrupt_range(&self, error: &FileError) -> Option<CorruptRange> {
        if error.file != relative_path(self.shard, self.meta.id) {
            return None;
        }
        let bounds = match self.pinned_index().filter(|_| error.offset < self.footer.index.offset) {
            Some(index) => index.bounds(error.offset),
            None => self.index_partitions.bounds(self.index_partitions.find_offset(error.offset)?),
        };
        Some(self.range_between(bounds))
    }

    /// Estimates the length of the data blocks that have keys after `key`.
    pub(super) fn bytes_after(&self, key: &[u8]) -> u64 {
        let all = self.footer.index.offset;
        if *key < *self.meta.smallest {
            all
        } else if *key >= *self.meta.largest {
            0
        } else if let Some(index) = self.pinned_index() {
            all.saturating_sub(index.block_of(key).offset)
        } else {
            let passed = self.index_partitions.find(key, Direction::Forward) as u64;
            all - all * passed / self.index_partitions.count() as u64
        }
    }

    /// Returns the keys from `first` to just before `next`. `None` stands for an end of the table.
    pub(super) fn range_between(&self, [first, next]: [Option<Vec<u8>>; 2]) -> CorruptRange {
        CorruptRange {
            table: self.meta.id,
            from: first.unwrap_or_else(|| self.meta.smallest.clone()),
            upto: match next {
                Some(next) => predecessor_key(&next),
                None => self.meta.largest.as_slice().into(),
            },
        }
    }

    /// Parses the data block that was read from `handle`.
    pub(super) fn parse(&self, bytes: &[u8], handle: BlockHandle) -> Result<Rc<Block>, FileError> {
        table::unseal_data(bytes, self.meta.id, handle.offset)
            .and_then(|payload| Block::new(payload.into()))
            .map(Rc::new)
            .map_err(|why| self.damaged(handle, why))
    }

    /// Parses a data block and checks all its entries, so that none is used if one is malformed.
    pub(super) fn parse_and_verify(
        &self,
        bytes: &[u8],
        handle: BlockHandle,
        is_in_block: impl Fn(&[u8]) -> bool,
    ) -> Result<Rc<Block>, FileError> {
        let block = self.parse(bytes, handle)?;
        let mut entries = BlockCursor::new(Rc::clone(&block));
        let damaged = |why| self.damaged(handle, why);
        entries.step().map_err(damaged)?;
        self.check_key(&entries, handle, &is_in_block)?;
        while entries.step().map_err(damaged)? {}
        self.check_key(&entries, handle, &is_in_block).map(|()| block)
    }

    /// Fails if the current key of `entries` is outside the range of its block or of the table.
    fn check_key(
        &self,
        entries: &BlockCursor,
        block: BlockHandle,
        is_in_block: impl Fn(&[u8]) -> bool,
    ) -> Result<(), FileError> {
        let belongs = |key: &[u8]| (&*self.meta.smallest..=&*self.meta.largest).contains(&key) && is_in_block(key);
        if entries.key().is_none_or(|(key, _)| belongs(key)) {
            Ok(())
        } else {
            Err(self.damaged(block, Corrupt("a key is outside the range of its block")))
        }
    }

    /// Marks the table as suspect, and returns the error for its corrupt `block`.
    pub(super) fn damaged(&self, block: BlockHandle, Corrupt(why): Corrupt) -> FileError {
        self.suspect.set(true);
        FileError::corrupt(&relative_path(self.shard, self.meta.id), block.offset, why)
    }

    /// Adds the file and the offset to an error that `Block::get` found in the block of `key`.
    /// Unless the index is pinned, the offset is that of the first block of the key's partition.
    pub(crate) fn damaged_at(&self, key: &[u8], why: Corrupt) -> FileError {
        let offset = match self.pinned_index() {
            Some(index) => index.block_of(key).offset,
            None => self.index_partitions.get(self.index_partitions.find(key, Direction::Forward)).data.start,
        };
        self.damaged(BlockHandle { offset, bytes: 0 }, why)
    }
}

/// Returns the greatest possible key that is less than `key`.
pub(super) fn predecessor_key(key: &[u8]) -> Box<[u8]> {
    let mut below = key.to_vec();
    if let Some(last @ 1..) = below.pop() {
        below.push(last - 1);
        below.resize(STORED_KEY_BYTES_MAX, u8::MAX);
    }
    below.into()
}

/// Returns the smallest possible key that is greater than `key`. A scan resumes there instead of at `key` itself, which
/// may lie in a block that cannot be read.
pub(super) fn successor_key(key: &[u8]) -> Vec<u8> {
    let mut above = key.to_vec();
    if above.len() >= STORED_KEY_BYTES_MAX
        && let Some(at) = above.iter().rposition(|byte| *byte < u8::MAX)
    {
        above.truncate(at + 1);
        above[at] += 1;
    } else {
        above.push(0);
    }
    above
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::lookup::Part;
    use super::pinned::Pin;
    use super::writer::TablePolicy;
    use super::writer::fixture::{Rows, SMALL_BLOCKS, random_rows, write};
    use super::*;
    use crate::base::hash::KeyHash;
    use crate::base::record::OwnedEntry;
    use crate::base::test_size::{seeds, sized};
    use crate::rt::sim::World;
    use crate::store::format::compress::Compression;

    #[test]
    fn predecessor_and_successor_keys_are_adjacent() {
        for key in [&b"a"[..], b"a\0", b"\0", b"key\x01", b"k\xff"] {
            let below = predecessor_key(key);
            assert!(*below < *key);
            assert_eq!(successor_key(&below), key);
        }
        assert_eq!(successor_key(b"a"), b"a\0");
    }

    /// Looks up a key in the table in the same way as a store does.
    async fn get(table: &Table, cache: &Cache, key: &[u8]) -> Result<Option<(OwnedEntry, bool)>, FileError> {
        if !table.may_hold(KeyHash::of(key)) {
            return Ok(None);
        }
        let mut loaded = Vec::new();
        while !table.is_pinned(Pin::Filter) {
            match table.probe_filter(cache, &loaded, KeyHash::of(key)) {
                Ok(true) => break,
                Ok(false) => return Ok(None),
                Err(part) => table.load(cache, &mut loaded, part).await?,
            }
        }
        let block = loop {
            match table.probe(cache, &loaded, key) {
                Ok(block) => break block,
                Err(part) => table.load(cache, &mut loaded, part).await?,
            }
        };
        let found = block.get(key).map_err(|why| table.damaged_at(key, why))?;
        Ok(found.map(|found| (found.entry.to_owned(), found.late)))
    }

    /// Every row of the table, from the first key >= `from`.
    async fn rows_from(
        table: &Rc<Table>,
        cache: Option<Rc<Cache>>,
        from: &[u8],
    ) -> Result<Vec<(Vec<u8>, (OwnedEntry, bool))>, FileError> {
        let mut cursor = table.cursor(cache.map_or(CacheUse::Bypass, CacheUse::Fill));
        cursor.seek(from).await?;
        let mut rows = Vec::new();
        while let Some((key, stored)) = cursor.head() {
            rows.push((key.to_vec(), (stored.entry.to_owned(), stored.late)));
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
            }
        }
        Ok(rows)
    }

    fn neighbours(key: &[u8]) -> Vec<Vec<u8>> {
        let mut longer = key.to_vec();
        longer.push(0);
        let mut all = vec![longer];
        if let Some((last, head)) = key.split_last() {
            all.push(head.to_vec());
            for byte in [last.wrapping_sub(1), last.wrapping_add(1)] {
                all.push([head, &[byte]].concat());
            }
        }
        all
    }

    fn some_policy(rng: &mut Rng) -> TablePolicy {
        let mut policy = SMALL_BLOCKS;
        policy.keys_per_block_max = *rng.choice([1, 2, 16, 17, 128].iter()).unwrap();
        policy.block_bytes_max = *rng.choice([1, 200, 4096].iter()).unwrap();
        policy.bloom = super::super::format::bloom::BloomSize::new(rng.u64(..100));
        policy.compression = *rng.choice(&[Compression::Off, Compression::Lz4]).unwrap();
        policy
    }

    #[test]
    fn a_table_answers_like_the_map_it_was_made_from() {
        for seed in seeds(60) {
            let mut rng = Rng::with_seed(seed);
            let world = World::new(seed);
            let rt = world.boot(0, 1).remove(0);
            let count = *rng.choice([1, 2, 30, 1000].iter()).unwrap();
            let rows = random_rows(&mut rng, count);
            let policy = some_policy(&mut rng);
            let cache = Rc::new(Cache::new(rng.u64(..64 << 10)));
            world.run(&rt, async {
                let path = PathBuf::from("/t.sst");
                let meta = write(&rt, &path, seed, policy, &rows).await.unwrap();
                check_meta(&meta, &rows, seed);
                let tunables = Tunables {
                    index_partition_blocks: rng.usize(1..5),
                    filter_partition_lines: rng.usize(1..5),
                    ..Tunables::default()
                };
                let blob_dir = BlobDir::new(&rt, Path::new("/"), 1);
                let table = Table::open_sharing(&rt, &path, &blob_dir, meta, &tunables).await.unwrap();
                Pin::ALL.into_iter().filter(|_| rng.bool()).for_each(|pin| table.unpin(pin));
                let mut keys: Vec<Vec<u8>> = rows.keys().cloned().collect();
                keys.extend(rows.keys().flat_map(|key| neighbours(key)));
                rng.shuffle(&mut keys);
                for key in &keys {
                    let got = get(&table, &cache, key).await.unwrap();
                    assert_eq!(got.as_ref(), rows.get(key), "SEED={seed} {key:?}");
                }
                for key in keys.iter().take(100) {
                    let want = rows.range(key.clone()..).map(|(key, value)| (key.clone(), value.clone()));
                    let cache = rng.bool().then(|| cache.clone());
                    let got = rows_from(&table, cache, key).await.unwrap();
                    assert!(got.into_iter().eq(want), "SEED={seed} from {key:?}");
                }
            });
        }
    }

    fn check_meta(meta: &TableMeta, rows: &Rows, seed: u64) {
        let versions = || rows.values().map(|(entry, _)| entry.version);
        let tombstones = rows.values().filter(|(entry, _)| entry.as_entry().value().is_none());
        let want = TableMeta {
            thins_ms: None,
            id: seed,
            bytes: meta.bytes,
            smallest: rows.keys().next().unwrap().clone(),
            largest: rows.keys().last().unwrap().clone(),
            entries: rows.len() as u64,
            tombstones: tombstones.count() as u64,
            min_version: versions().min().unwrap(),
            max_version: versions().max().unwrap(),
        };
        assert_eq!(*meta, want, "SEED={seed}");
    }

    /// Opens `bytes` as the table, and checks that every row that it returns is correct. Returns true if no read
    /// failed.
    fn reads_back_intact(bytes: &[u8], meta: &TableMeta, rows: &Rows) -> bool {
        let world = World::new(1);
        let rt = world.boot(0, 1).remove(0);
        let path = Path::new("/t.sst");
        world.disk(0).write(path, bytes);
        let cache = Rc::new(Cache::new(1 << 20));
        world.run(&rt, async {
            let Ok(table) = Table::open(&rt, path, 0, meta.clone()).await else {
                return false;
            };
            let mut is_intact = true;
            for (key, value) in rows {
                match get(&table, &cache, key).await {
                    Ok(got) => assert_eq!(got.as_ref(), Some(value), "{key:?}"),
                    Err(error) if error.io.is_none() => is_intact = false,
                    Err(error) => panic!("{error}"),
                }
            }
            match rows_from(&table, None, b"").await {
                Ok(got) => assert!(got.into_iter().eq(rows.clone())),
                Err(error) if error.io.is_none() => is_intact = false,
                Err(error) => panic!("{error}"),
            }
            is_intact
        })
    }

    fn small_table(compression: Compression) -> (Vec<u8>, TableMeta, Rows) {
        let rows = random_rows(&mut Rng::with_seed(8), 12);
        let world = World::new(1);
        let rt = world.boot(0, 1).remove(0);
        let path = Path::new("/t.sst");
        let mut policy = SMALL_BLOCKS;
        policy.keys_per_block_max = 7;
        policy.compression = compression;
        let meta = world.run(&rt, write(&rt, path, 77, policy, &rows)).unwrap();
        (world.disk(0).read(path).unwrap(), meta, rows)
    }

    #[test]
    fn every_flipped_bit_is_refused_or_harmless() {
        flip_every_bit(Compression::Off);
    }

    #[test]
    fn every_flipped_bit_of_a_compressed_table_is_refused_or_harmless() {
        flip_every_bit(Compression::Lz4);
    }

    fn flip_every_bit(compression: Compression) {
        let (bytes, meta, rows) = small_table(compression);
        assert!(reads_back_intact(&bytes, &meta, &rows));
        let footer_at = bytes.len() - FOOTER_BYTES;
        let (footer, _) = Footer::decode(&bytes[footer_at..], 77, meta.bytes).unwrap();
        assert_eq!(footer.compressed, compression == Compression::Lz4);
        let body = footer.props.end().unwrap() as usize;
        for pos in (0..body).chain(footer_at..bytes.len()).step_by(sized(31, 1)) {
            // One checksum covers the whole footer, so it is enough to sample its zero padding.
            if pos > footer_at + 100 && !pos.is_multiple_of(97) {
                continue;
            }
            for bit in 0..8 {
                let mut bad = bytes.clone();
                bad[pos] ^= 1 << bit;
                assert!(!reads_back_intact(&bad, &meta, &rows), "byte {pos}");
            }
        }
        let mut padding = bytes.clone();
        padding[body] ^= 1;
        assert!(reads_back_intact(&padding, &meta, &rows), "padding is never read");
    }

    #[test]
    #[ignore = "long run"]
    fn every_truncation_and_foreign_file_is_refused() {
        let (bytes, meta, rows) = small_table(Compression::Off);
        for len in 0..bytes.len() {
            assert!(!reads_back_intact(&bytes[..len], &meta, &rows), "{len}");
            let shorter = TableMeta { bytes: len as u64, ..meta.clone() };
            assert!(!reads_back_intact(&bytes[..len], &shorter, &rows), "{len}");
        }
        let other_id = TableMeta { id: 78, ..meta.clone() };
        let other_count = TableMeta { entries: meta.entries + 1, ..meta.clone() };
        let other_key = TableMeta { largest: b"zz".to_vec(), ..meta.clone() };
        for other in [other_id, other_count, other_key] {
            assert!(!reads_back_intact(&bytes, &other, &rows), "{other:?}");
        }
    }

    #[test]
    fn a_block_in_the_wrong_place_is_refused() {
        let (bytes, meta, _) = small_table(Compression::Off);
        let (footer, _) = Footer::decode(&bytes[bytes.len() - FOOTER_BYTES..], 77, meta.bytes).unwrap();
        let (_, index) = bytes.split_at(footer.index.offset as usize);
        let index = &index[..footer.index.bytes as usize];
        let payload = table::unseal(index, BlockType::Index, 77, footer.index.offset).unwrap();
        let index = SparseIndex::parse(payload, footer.index.offset).unwrap();
        let first = index.handle(0).unwrap();
        let end = first.bytes as usize;
        assert!(table::unseal(&bytes[..end], BlockType::Data, 77, 0).is_ok());
        for (kind, id, offset) in [(BlockType::Data, 78, 0), (BlockType::Data, 77, 4096), (BlockType::Index, 77, 0)] {
            assert!(table::unseal(&bytes[..end], kind, id, offset).is_err());
        }
    }

    #[test]
    fn erasing_many_blocks_yields_in_between() {
        let rows = random_rows(&mut Rng::with_seed(8), 200);
        let mut policy = SMALL_BLOCKS;
        policy.keys_per_block_max = 1;
        let world = World::new(1);
        let rt = world.boot(0, 1).remove(0);
        let path = Path::new("/t.sst");
        let cache = Cache::new(16 << 20);
        world.run(&rt, async {
            let meta = write(&rt, path, 77, policy, &rows).await.unwrap();
            let table = Table::open(&rt, path, 0, meta).await.unwrap();
            for key in rows.keys() {
                get(&table, &cache, key).await.unwrap();
            }
            let cached_bytes = Cell::new(cache.decoded_bytes());
            let yields = Cell::new(0);
            let on_yield = async || {
                let before = cached_bytes.replace(cache.decoded_bytes());
                assert!(cache.decoded_bytes() < before);
                yields.update(|count| count + 1);
            };
            table.erase_from(&cache, on_yield).await;
            assert!(yields.get() >= 2, "{yields:?}");
        });
    }

    #[test]
    fn blocks_are_cached_until_they_are_erased() {
        let (bytes, meta, rows) = small_table(Compression::Off);
        let world = World::new(1);
        let rt = world.boot(0, 1).remove(0);
        let path = Path::new("/t.sst");
        world.disk(0).write(path, &bytes);
        let cache = Cache::new(1 << 20);
        world.run(&rt, async {
            let table = Table::open(&rt, path, 0, meta).await.unwrap();
            let key = rows.keys().next().unwrap();
            get(&table, &cache, key).await.unwrap();
            let reads = world.disk(0).ops();
            get(&table, &cache, key).await.unwrap();
            assert_eq!(world.disk(0).ops(), reads);
            assert_eq!(cache.stats(), (1, 1));
            table.erase_from(&cache, async || {}).await;
            let probe = table.probe(&cache, &Vec::new(), key);
            assert!(matches!(probe, Err(Part::Block(_))));
        });
    }
}
