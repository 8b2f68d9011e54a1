//! Writes sorted entries to a complete, synced table file.
//!
//! ```text
//! add ─▶ block being built ─cut─▶ extent being filled ─full─▶ waiting extents ─drain─▶ file
//!             │ one row per block         256 KiB, page-aligned                  one sync, in `finish`
//!             ▼
//!        index rows, hashes of all keys and prefixes (the filter is sized when their number is known)
//! ```
//!
//! `add` only copies bytes, so a merge can call it in a loop without suspending. The caller awaits `drain` when
//! `is_full` returns true. A block is cut before the entry that would make it too large, so a value that is larger than
//! a block gets a block of its own.
//!
//! The writer does not rename the file, sync its directory or update the manifest. Nor does it remove the file after an
//! error, or when it is dropped unfinished. All of that is left to the caller, which knows what the table is for.

use std::io;
use std::path::Path;
use std::rc::Rc;

use super::cache::output::OutputCache;
use super::extents::Extents;
use crate::base::bugs::{self, Bug};
use crate::base::hash::KeyHash;
use crate::base::record::Entry;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::store::compaction::expiry::ExpiryStats;
use crate::store::format::blob::{BlobRef, FileList, encode_file_list};
use crate::store::format::block::{BlockBuilder, StoredEntry};
use crate::store::format::bloom::{BloomSize, Filter};
use crate::store::format::compress::{Compression, Compressor};
use crate::store::format::edit::TableMeta;
use crate::store::format::index::IndexBuilder;
use crate::store::format::prefixes::{PrefixCollector, PrefixRule};
use crate::store::format::table;
use crate::store::format::table::{BlockHandle, BlockType, FOOTER_BYTES, Footer};

/// How a table is laid out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TablePolicy {
    /// SPARSE_INDEX_INTERVAL: the maximum number of entries in a block, which is at least one.
    pub keys_per_block_max: usize,
    /// The maximum size of a block with more than one entry.
    pub block_bytes_max: usize,
    pub bloom: BloomSize,
    /// The prefixes that the Bloom filter gets, as far as they fit.
    pub prefixes: PrefixRule,
    pub compression: Compression,
}

/// A table being written.
pub(crate) struct TableWriter {
    rt: Rt,
    policy: TablePolicy,
    block: BlockBuilder,
    index: IndexBuilder,
    /// What the Bloom filter gets for each key.
    hashes: Vec<u64>,
    prefixes: PrefixCollector,
    out: Extents,
    meta: TableMeta,
    expiry_stats: ExpiryStats,
    compressor: Option<Compressor>,
    /// Whether any block is compressed.
    compressed: bool,
    /// The length of the finished data blocks before compression.
    uncompressed_bytes: u64,
    blob_files: FileList,
    /// The total length of the blobs that the table refers to.
    blob_bytes: u64,
    cache: Option<Rc<OutputCache>>,
    /// True if the block being built has a row that requests have used lately.
    is_block_hot: bool,
}

/// The number of keys that are added to the Bloom filter between two yields, which takes about 100 µs.
const FILTER_KEYS_PER_YIELD: usize = 8192;

impl TableWriter {
    /// Creates the file; an existing one is truncated.
    pub(crate) async fn create(rt: &Rt, path: &Path, id: u64, policy: TablePolicy) -> io::Result<TableWriter> {
        let file = rt.open(path, Mode::Create).await?;
        Ok(TableWriter {
            rt: rt.clone(),
            policy,
            block: BlockBuilder::default(),
            index: IndexBuilder::default(),
            hashes: Vec::new(),
            prefixes: PrefixCollector::new(policy.prefixes),
            out: Extents::new(rt, file),
            meta: TableMeta {
                id,
                bytes: 0,
                smallest: Vec::new(),
                largest: Vec::new(),
                entries: 0,
                tombstones: 0,
                min_version: Version::ZERO,
                max_version: Version::ZERO,
                thins_ms: None,
            },
            expiry_stats: ExpiryStats::default(),
            compressor: (policy.compression == Compression::Lz4).then(Compressor::default),
            compressed: false,
            uncompressed_bytes: 0,
            blob_files: FileList::new(),
            blob_bytes: 0,
            cache: None,
            is_block_hot: false,
        })
    }

    /// Makes the writer pass its data blocks to `cache`.
    pub(crate) fn caching_in(self, cache: Option<Rc<OutputCache>>) -> TableWriter {
        TableWriter { cache, ..self }
    }

    /// Records that requests have lately used the row that was added last.
    pub(crate) fn mark_hot(&mut self) {
        self.is_block_hot = true;
    }

    /// Adds an entry. Panics unless keys are strictly ascending. For `late`, see `StoredEntry::late`.
    pub(crate) fn add(&mut self, key: &[u8], entry: Entry<'_>, late: bool) {
        self.add_stored(key, entry, late, None);
    }

    /// Like [`TableWriter::add`], for an entry that holds a reference to a blob in place of its value.
    pub(crate) fn add_reference(&mut self, key: &[u8], entry: Entry<'_>, late: bool) {
        let blob = BlobRef::of(&entry);
        *self.blob_files.entry(blob.file).or_default() += u64::from(blob.blob_bytes);
        self.blob_bytes += u64::from(blob.blob_bytes);
        self.add_stored(key, entry, late, Some(blob.blob_bytes));
    }

    #[inline]
    fn add_stored(&mut self, key: &[u8], entry: Entry<'_>, late: bool, blob_bytes: Option<u32>) {
        if self.block.entries() >= self.policy.keys_per_block_max
            || self.block.bytes_with(key, &entry) > self.policy.block_bytes_max
        {
            self.cut_block();
        }
        if self.block.entries() == 0 {
            self.index.open_block(self.block.last_key(), key);
        }
        if !(bugs::is_active(Bug::TombstonePrefixesOmitted) && entry.is_deletion()) {
            self.prefixes.add(key);
        }
        self.block.add_stored(key, StoredEntry { entry, late }, blob_bytes.is_some());
        self.hashes.push(KeyHash::of(key).bloom());
        self.expiry_stats.add(key, &entry, blob_bytes.unwrap_or(0));
        let meta = &mut self.meta;
        if meta.entries == 0 {
            meta.smallest = key.to_vec();
            meta.min_version = entry.version;
        }
        meta.entries += 1;
        // A tombstone with an intent does not count, or compactions would try to purge it again and again.
        meta.tombstones += u64::from(entry.is_purgeable());
        meta.min_version = meta.min_version.min(entry.version);
        meta.max_version = meta.max_version.max(entry.version);
    }

    /// Returns true if full extents are waiting, in which case `drain` should be awaited before adding more.
    pub(crate) fn is_full(&self) -> bool {
        self.out.has_full_extents()
    }

    /// Starts to write each full extent once the previous one is written, and returns their total length. After an
    /// error the file is unusable, so the caller must drop the writer and remove the file.
    pub(crate) async fn drain(&mut self) -> io::Result<u64> {
        self.out.drain().await
    }

    /// Returns the size of all data blocks so far, with their blobs. Blocks count uncompressed, because the memory of a
    /// writer grows with its rows.
    pub(crate) fn bytes(&self) -> u64 {
        self.uncompressed_bytes + self.block.bytes() as u64 + self.blob_bytes
    }

    /// Writes the rest and syncs the file. At least one entry must have been added (panics otherwise).
    pub(crate) async fn finish(mut self) -> io::Result<TableMeta> {
        self.cut_block();
        let last = self.block.last_key();
        self.meta.largest = last.expect("a table has an entry").to_vec();
        self.meta.thins_ms = self.expiry_stats.rewrite_due_ms();
        let mut payload = Vec::new();
        self.index.encode(&mut payload);
        let index = self.append(payload, BlockType::Index);
        let (payload, prefixes) = self.filter().await;
        let filter = self.append(payload, BlockType::Filter);
        let mut payload = Vec::new();
        self.meta.encode(&mut payload);
        let props = self.append(payload, BlockType::Props);
        let file_list =
            (!self.blob_files.is_empty()).then(|| self.append(encode_file_list(&self.blob_files), BlockType::Index));
        self.out.pad_to_page();
        self.meta.bytes = self.out.bytes() + FOOTER_BYTES as u64;
        let footer = Footer {
            table: self.meta.id,
            file_bytes: self.meta.bytes,
            index,
            filter,
            props,
            compressed: self.compressed,
            has_fields: self.meta.thins_ms.is_some(),
        };
        self.out.append(&footer.encode(file_list, prefixes));
        self.out.finish().await?;
        Ok(self.meta)
    }

    /// Returns the payload of the Bloom filter, and the prefixes that it has.
    async fn filter(&mut self) -> (Vec<u8>, PrefixRule) {
        let (prefixes, by_depth) = self.prefixes.finish();
        let lists = || by_depth.iter().chain([&self.hashes]);
        let mut filter = Filter::new(self.policy.bloom, lists().map(Vec::len).sum());
        for chunk in lists().flat_map(|hashes| hashes.chunks(FILTER_KEYS_PER_YIELD)) {
            for &hash in chunk {
                filter.insert_hash(hash);
            }
            self.rt.yield_now().await;
        }
        let mut payload = Vec::new();
        filter.encode(&mut payload);
        (payload, prefixes)
    }

    fn cut_block(&mut self) {
        if self.block.entries() == 0 {
            return;
        }
        let mut block = self.block.finish();
        let offset = self.out.bytes();
        let payload = &mut block.payload;
        self.uncompressed_bytes += (payload.len() + table::BLOCK_TRAILER_BYTES) as u64;
        let table = self.meta.id;
        match &mut self.compressor {
            None => table::seal(payload, BlockType::Data, table, offset),
            Some(compressor) => self.compressed |= table::seal_compressed(payload, compressor, table, offset),
        }
        self.index.close_block(&block, block.payload.len() as u64);
        self.out.append(&block.payload);
        if let Some(cache) = &self.cache {
            cache.add(table, offset, &block.payload, std::mem::take(&mut self.is_block_hot));
        }
        self.block.recycle(block.payload);
    }

    fn append(&mut self, mut payload: Vec<u8>, kind: BlockType) -> BlockHandle {
        let offset = self.out.bytes();
        table::seal(&mut payload, kind, self.meta.id, offset);
        self.out.append(&payload);
        BlockHandle { offset, bytes: u32::try_from(payload.len()).expect("seal has checked the length") }
    }
}

/// Tables for the tests of the modules that read them.
#[cfg(test)]
pub(in crate::store) mod fixture {
    use std::collections::BTreeMap;

    use fastrand::Rng;

    use super::*;
    use crate::base::record::{OwnedEntry, OwnedState};
    use crate::base::version::Version;

    /// The expected content of a table: the entry and the `late` flag of each key.
    pub(crate) type Rows = BTreeMap<Vec<u8>, (OwnedEntry, bool)>;

    pub(crate) const SMALL_BLOCKS: TablePolicy = TablePolicy {
        keys_per_block_max: 20,
        block_bytes_max: 512,
        bloom: BloomSize::new(10),
        prefixes: PrefixRule::NONE,
        compression: Compression::Off,
    };

    /// Writes `rows` the way a flush does.
    pub(crate) async fn write(
        rt: &Rt,
        path: &Path,
        id: u64,
        policy: TablePolicy,
        rows: &Rows,
    ) -> io::Result<TableMeta> {
        let mut writer = TableWriter::create(rt, path, id, policy).await?;
        for (key, (entry, late)) in rows {
            writer.add(key, entry.as_entry(), *late);
            if writer.is_full() {
                writer.drain().await?;
            }
        }
        writer.finish().await
    }

    /// Returns random rows with long common prefixes, keys that are prefixes of each other, tombstones, and values of
    /// all sizes.
    pub(crate) fn random_rows(rng: &mut Rng, count: usize) -> Rows {
        let prefix = [&b""[..], b"user:", b"a/rather/long/prefix/of/every/key/"][rng.usize(..3)];
        (0..count)
            .map(|_| {
                let mut key = prefix.to_vec();
                for _ in 0..rng.usize(0..6) {
                    key.push(*rng.choice(b"\x00ab\xff").expect("not empty"));
                }
                (key, (random_entry(rng), rng.bool()))
            })
            .collect()
    }

    fn random_entry(rng: &mut Rng) -> OwnedEntry {
        // Some values can be compressed.
        let last = *rng.choice(&[0, 3, u8::MAX]).expect("not empty");
        let state = match rng.u8(..8) {
            0 => OwnedState::Deleted,
            size => {
                let len = match size {
                    1 => 0,
                    2 => rng.usize(..2000),
                    _ => rng.usize(..40),
                };
                OwnedState::Live { value: (0..len).map(|_| rng.u8(..=last)).collect(), text: rng.bool() }
            }
        };
        let hlc = match rng.u8(..4) {
            0 => rng.u64(..),
            _ => (1 << 58) + rng.u64(..1 << 24),
        };
        let origin = if rng.u8(..3) == 0 { rng.u32(..) >> 1 } else { 7 };
        OwnedEntry { version: Version { hlc, origin }, state }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::fixture::{Rows, SMALL_BLOCKS, write};
    use super::*;
    use crate::base::record::State;
    use crate::rt::sim::World;
    use crate::rt::sim::disk::Fault;
    use crate::store::format::golden;
    use crate::store::table::Table;
    use crate::store::table::extents::EXTENT_BYTES;

    fn put(writer: &mut TableWriter, key: &[u8], value: &[u8]) {
        let version = Version { hlc: 9, origin: 1 };
        let state = State::Live { value, text: false };
        let entry = Entry { version, state };
        writer.add(key, entry, false);
    }

    /// Reconstructs a table from a golden file, which omits the zero padding.
    fn golden_table(file: &str) -> Vec<u8> {
        let golden = golden::bytes(file);
        let (golden, crc) = golden.split_last_chunk::<4>().unwrap();
        let (body, footer) = golden.split_at(golden.len() - 68);
        let mut table = body.to_vec();
        table.resize(4096, 0);
        table.extend_from_slice(footer);
        table.resize(8188, 0);
        table.extend_from_slice(crc);
        table
    }

    /// The rows of the golden tables.
    fn golden_rows(red: &[u8]) -> Rows {
        let row = |key: &[u8], hlc, origin, value: Option<&[u8]>, text, late| {
            let state = value.map_or(State::Deleted, |value| State::Live { value, text });
            let version = Version { hlc, origin };
            (key.to_vec(), (Entry { version, state }.to_owned(), late))
        };
        Rows::from_iter([
            row(b"apple", 258, 7, Some(red), true, false),
            row(b"apricot", 300, 7, None, false, true),
            row(b"banana", 200, 9, Some(b"\xff\x00"), false, false),
        ])
    }

    #[test]
    fn golden_bytes() {
        let world = World::new(3);
        let rt = world.boot(0, 1).remove(0);
        let path = Path::new("/t.sst");
        let rows = golden_rows(b"red");
        let mut policy = SMALL_BLOCKS;
        policy.keys_per_block_max = 2;
        let meta = world.run(&rt, write(&rt, path, 77, policy, &rows)).unwrap();
        let bytes = world.disk(0).read(path).unwrap();
        assert_eq!((bytes.len(), meta.bytes), (8192, 8192));
        let want = golden_table(include_str!("../../../tests/golden/format/table.txt"));
        assert!(bytes == want, "the format of tables changed");
    }

    /// LZ4 does not define a unique encoding, so the golden table is read instead of being compared byte by byte.
    #[test]
    fn golden_bytes_of_a_compressed_table() {
        let world = World::new(3);
        let rt = world.boot(0, 1).remove(0);
        let path = Path::new("/t.sst");
        let rows = golden_rows(&b"red ".repeat(10));
        let mut policy = SMALL_BLOCKS;
        policy.keys_per_block_max = 2;
        policy.compression = Compression::Lz4;
        let meta = world.run(&rt, write(&rt, path, 77, policy, &rows)).unwrap();
        let golden = golden_table(include_str!("../../../tests/golden/format/compressed.txt"));
        let written = world.disk(0).read(path).unwrap();
        assert_eq!(written[4096..4112], golden[4096..4112], "magic and format");
        for bytes in [written, golden] {
            world.disk(0).write(path, &bytes);
            let found = world.run(&rt, async {
                let table = Table::open(&rt, path, 0, meta.clone()).await.unwrap();
                let mut cursor = table.cursor(crate::store::table::cursor::CacheUse::Bypass);
                cursor.seek(b"").await.unwrap();
                let mut found = Rows::new();
                while let Some((key, stored)) = cursor.head() {
                    found.insert(key.to_vec(), (stored.entry.to_owned(), stored.late));
                    cursor.advance().await.unwrap();
                }
                found
            });
            assert_eq!(found, rows);
        }
    }

    #[test]
    fn full_extents_are_buffered_and_a_finished_file_is_durable() {
        let world = World::new(3);
        let rt = world.boot(0, 1).remove(0);
        let path = PathBuf::from("/t.sst");
        let meta = world.run(&rt, async {
            let mut writer = TableWriter::create(&rt, &path, 5, SMALL_BLOCKS).await.unwrap();
            put(&mut writer, b"a", &[1; EXTENT_BYTES - 100]);
            assert!(!writer.is_full(), "the block is not cut yet");
            put(&mut writer, b"b", &[2; 3 * EXTENT_BYTES]);
            put(&mut writer, b"c", b"small");
            assert!(writer.is_full());
            assert!(writer.bytes() > 4 * EXTENT_BYTES as u64 - 100);
            writer.drain().await.unwrap();
            assert!(!writer.is_full());
            let meta = writer.finish().await.unwrap();
            rt.sync_dir(Path::new("/")).await.unwrap();
            meta
        });
        let durable = world.disk(0).read_durable(&path).unwrap();
        assert_eq!(durable.len() as u64, meta.bytes);
        assert_eq!((meta.id, meta.entries, meta.smallest, meta.largest), (5, 3, b"a".to_vec(), b"c".to_vec()));
    }

    #[test]
    #[should_panic(expected = "keys of a table must ascend")]
    fn keys_out_of_order_panic() {
        let world = World::new(3);
        let rt = world.boot(0, 1).remove(0);
        world.run(&rt, async {
            let path = Path::new("/t.sst");
            let writer = TableWriter::create(&rt, path, 5, SMALL_BLOCKS).await;
            let mut writer = writer.unwrap();
            put(&mut writer, b"b", b"");
            put(&mut writer, b"a", b"");
        });
    }

    #[test]
    fn every_failing_operation_is_reported() {
        let rows: Rows = fixture::random_rows(&mut fastrand::Rng::with_seed(4), 3000);
        let mut failed = 0;
        for op in 0.. {
            let world = World::new(9);
            let rt = world.boot(0, 1).remove(0);
            world.disk(0).fail_at(op, Fault::Io);
            let path = Path::new("/t.sst");
            let result = world.run(&rt, write(&rt, path, 1, SMALL_BLOCKS, &rows));
            if world.disk(0).ops() <= op {
                assert!(result.is_ok());
                break;
            }
            assert!(result.is_err(), "operation {op} failed in silence");
            failed += 1;
        }
        assert!(failed >= 3, "open, write and sync were never hit: {failed}");
    }
}
