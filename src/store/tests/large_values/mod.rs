//! Tests of values in blob files: what is written and read, and how their space is freed. Power loss and disk errors at
//! every operation are tested in `sim::tests`.

mod damage;
mod reclaim;
mod under_load;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::{TestShard, options, shared_config, world};
use crate::base::hash::KeyHash;
use crate::base::record::{Entry, OwnedEntry, Row, State};
use crate::base::row_meta::Metadata;
use crate::base::scan::{Projection, ScanRange};
use crate::base::slices::{Slice, Slices};
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Disk, Op};
use crate::store::format::compress::Compression;
use crate::store::format::golden;
use crate::store::options::Options;
use crate::store::read::Loaded;
use crate::store::shared::SharedConfig;
use crate::store::{Lookup, ReadError};

const THRESHOLD: usize = 1000;
const VALUE_BYTES: usize = 8000;

/// The newest entry of each key.
type Model = BTreeMap<Vec<u8>, OwnedEntry>;

fn large_options() -> Options {
    Options { memtable_bytes: 128 << 10, keys_per_block_max: 16, ..options() }
}

/// Opens the shard without a block cache, so that every read goes to the disk.
async fn open_with(rt: &Rt, options: Options, threshold: Option<usize>) -> TestShard {
    open_configured(rt, options, without_cache(threshold)).await
}

fn without_cache(blob_threshold: Option<usize>) -> SharedConfig {
    SharedConfig { cache_bytes: 0, blob_threshold, ..shared_config() }
}

async fn open_configured(rt: &Rt, options: Options, config: SharedConfig) -> TestShard {
    let mut shard = TestShard::open_with(rt, config, options, 0).await;
    shard.hlc = shard.store.newest_version().hlc;
    shard
}

/// Runs `test` on a new shard that separates large values.
fn with_shard(test: impl AsyncFnOnce(&Rt, &World, TestShard)) {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let shard = open_with(&rt, large_options(), Some(THRESHOLD)).await;
        test(&rt, &world, shard).await;
    });
}

fn key(n: usize) -> Vec<u8> {
    format!("key{n:04}").into_bytes()
}

fn blob_files(disk: &Disk) -> Vec<(PathBuf, u64)> {
    let mut files = disk.files();
    files.retain(|(path, _)| path.starts_with("/data") && path.extension() == Some("blob".as_ref()));
    files
}

fn blob_bytes(disk: &Disk) -> usize {
    blob_files(disk).iter().map(|(_, bytes)| *bytes as usize).sum()
}

impl TestShard {
    /// Returns an entry with the next version, and a value that cannot be compressed.
    fn next_entry(&mut self, bytes: usize, meta: Metadata) -> OwnedEntry {
        self.hlc += 1;
        let value = &mut vec![0; bytes];
        Rng::with_seed(self.hlc).fill(value);
        meta.wrap(Version { hlc: self.hlc, origin: 0 }, State::Live { value, text: false })
    }

    /// Writes a row and waits for it. Returns false if the shard refuses it.
    async fn try_store(&mut self, key: &[u8], entry: Entry<'_>) -> bool {
        let is_accepted = self.store.write(&[Row { key, entry }], 0).is_ok();
        self.in_flight += usize::from(is_accepted);
        self.wait_for_writes(0).await;
        is_accepted
    }

    async fn put_values(&mut self, model: &mut Model, keys: impl Iterator<Item = usize>, meta: Metadata) {
        for n in keys {
            let entry = self.next_entry(VALUE_BYTES, meta);
            assert!(self.try_store(&key(n), entry.as_entry()).await, "key {n}");
            model.insert(key(n), entry);
        }
    }

    /// Writes `count` keys, in an order that spreads each memtable over all of them, and waits for the background work.
    async fn fill_with_values(&mut self, count: usize) -> Model {
        let mut model = Model::new();
        let keys = (0..count).map(|n| n * 37 % count);
        self.put_values(&mut model, keys, Metadata::default()).await;
        self.settle().await;
        model
    }

    async fn delete_values(&mut self, model: &mut Model, keys: impl Iterator<Item = usize>) {
        for n in keys {
            self.write(&[(std::str::from_utf8(&key(n)).unwrap(), None)]).await;
            model.remove(&key(n));
        }
    }

    async fn settle(&self) {
        self.store.flush().await;
        self.store.rt.sleep(Duration::from_secs(5)).await;
    }

    async fn entry(&self, key: &[u8]) -> Result<Option<OwnedEntry>, ReadError> {
        self.store.get_from_disk(key, KeyHash::of(key)).await
    }

    /// Asserts that a scan and lookups find exactly the values of the model.
    async fn assert_holds(&self, model: &Model) {
        let mut range = ScanRange::default();
        let mut found = Model::new();
        loop {
            let page = self.store.scan_page(&range, 100, 64 << 10).await.unwrap();
            assert!(page.rows.byte_len() < (64 << 10) + 2 * VALUE_BYTES);
            let live = page.rows.iter().filter(|row| !row.entry.is_deletion());
            found.extend(live.map(|row| (row.key.to_vec(), row.entry.to_owned())));
            range.after = page.resume;
            if range.after.is_none() {
                break;
            }
        }
        assert!(found == *model, "{} rows for {}", found.len(), model.len());
        for (key, entry) in model {
            assert!(self.entry(key).await.unwrap().as_ref() == Some(entry), "{key:?}");
        }
    }
}

#[test]
fn golden_bytes_of_a_table_with_its_blob_file() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let config = SharedConfig { filters_prefixes: false, ..without_cache(Some(4)) };
        let mut shard = open_configured(&rt, options(), config).await;
        let version = |hlc| Version { hlc, origin: 7 };
        let meta = Metadata { idempotency_hash: Some(5), ..Metadata::default() };
        let rows = [
            ("a", Metadata::default().wrap(version(258), State::text("large"))),
            ("b", Metadata::default().wrap(version(259), State::text("1"))),
            ("c", meta.wrap(version(260), State::text("marked"))),
        ];
        for (key, entry) in rows {
            assert!(shard.try_store(key.as_bytes(), entry.as_entry()).await);
        }
        shard.store.flush().await;
    });
    let read = |name| world.disk(1).read(&Path::new("/data/shards/0000/sst").join(name)).unwrap();
    let blobs = read("0000000000000002.blob");
    let table = read("0000000000000001.sst");
    let golden = golden::bytes(include_str!("../../../../tests/golden/format/blob.txt"));
    let (values, rest) = golden.split_at(20);
    let (body, footer) = rest.split_at(rest.len() - 84);
    let padded = |bytes: &[u8], len: usize| [bytes, &vec![0; len - bytes.len()]].concat();
    assert_eq!(blobs, padded(values, 4096));
    assert_eq!(table[..4096], padded(body, 4096));
    assert_eq!(table[4096..], [&padded(&footer[..80], 4092), &footer[80..]].concat());
}

#[test]
fn compactions_do_not_rewrite_large_values() {
    with_shard(async |_, world, mut shard| {
        let mut model = shard.fill_with_values(100).await;
        let files = blob_files(&world.disk(1));
        let compactions = shard.store.stats().compactions;
        assert!(files.len() > 4);
        for n in 0..100 {
            let key = [key(n), b"+".to_vec()].concat();
            let entry = shard.next_entry(VALUE_BYTES, Metadata::default());
            assert!(shard.try_store(&key, entry.as_entry()).await);
            model.insert(key, entry);
        }
        shard.settle().await;
        assert!(shard.store.stats().compactions > compactions);
        assert!(blob_files(&world.disk(1)).starts_with(&files));
        assert!(blob_bytes(&world.disk(1)) < 200 * VALUE_BYTES * 21 / 20);
        shard.assert_holds(&model).await;
    });
}

#[test]
fn a_cold_read_takes_two_disk_reads_and_reserves_the_value_first() {
    with_shard(async |_, world, mut shard| {
        shard.fill_with_values(10).await;
        let reads = || world.disk(1).log().iter().filter(|op| **op == Op::Read).count();
        let key = key(3);
        let before = reads();
        let mut loaded = Loaded::default();
        let hash = KeyHash::of(&key);
        let first = shard.store.get_within(&key, hash, &mut loaded, THRESHOLD).await;
        assert!(matches!(first, Ok(Lookup::Disk(miss)) if miss.bytes() == VALUE_BYTES));
        assert_eq!(reads(), before + 1);
        let second = shard.store.get_within(&key, hash, &mut loaded, VALUE_BYTES).await;
        assert!(matches!(second, Ok(Lookup::Answer(Some(_)))));
        assert_eq!(reads(), before + 2);
    });
}

/// Hinted handoff and read repair can deliver a write twice.
#[test]
fn a_lookup_does_not_read_the_older_copy_of_the_same_write() {
    with_shard(async |_, world, mut shard| {
        let model = shard.fill_with_values(1).await;
        let key = key(0);
        assert!(shard.try_store(&key, model[&key].as_entry()).await);
        world.disk(1).rot_reads(".blob", 1);
        assert_eq!(shard.entry(&key).await.unwrap().as_ref(), model.get(&key));
    });
}

#[test]
fn a_lookup_does_not_read_the_blob_of_a_late_write_that_is_superseded() {
    with_shard(async |_, world, mut shard| {
        let key = key(0);
        let late = shard.next_entry(VALUE_BYTES, Metadata::default());
        let newest = shard.next_entry(THRESHOLD / 2, Metadata::default());
        for entry in [&newest, &late] {
            assert!(shard.try_store(&key, entry.as_entry()).await);
            shard.store.flush().await;
        }
        assert_eq!(blob_files(&world.disk(1)).len(), 1);
        world.disk(1).rot_reads(".blob", 1);
        assert_eq!(shard.entry(&key).await.unwrap(), Some(newest));
    });
}

#[test]
fn keys_versions_and_metadata_are_read_without_blobs() {
    with_shard(async |_, world, mut shard| {
        let mut model = Model::new();
        let meta = Metadata { expiry_ms: Some(u64::MAX / 2), ..Metadata::default() };
        shard.put_values(&mut model, 0..40, meta).await;
        shard.settle().await;
        world.disk(1).rot_reads(".blob", 1);
        let store = &shard.store;
        let range = ScanRange::default();
        let keys_only = ScanRange { projection: Projection::Keys, ..ScanRange::default() };
        let keys = store.scan_page(&keys_only, 100, 4096).await.unwrap();
        for page in [keys, store.scan_without_blobs(&range, &Rc::default(), 100, 4096).await.unwrap()] {
            assert_eq!(page.rows.len(), 40);
            for row in page.rows.iter() {
                assert_eq!(row.entry.metadata(), (meta, State::Live { value: b"", text: false }));
                let version = store.version_from_disk(row.key, KeyHash::of(row.key)).await;
                assert_eq!(version.unwrap(), Some(model[row.key].version));
            }
        }
        assert_eq!(world.disk(1).rotten_reads(), 0);
    });
}

#[test]
fn of_two_large_values_with_one_version_the_greater_wins() {
    with_shard(async |_, _, mut shard| {
        let mut model = Model::new();
        let version = Version { hlc: 9, origin: 0 };
        for round in 0..4 {
            for n in 0..12 {
                let last = [2, 0, 3, 1][(n + round) % 4];
                let value = &[&[7; 2000][..], &[last]].concat();
                let entry = Entry { version, state: State::Live { value, text: false } };
                assert!(shard.try_store(&key(n), entry).await);
                let best = model.entry(key(n)).or_insert(entry.to_owned());
                if entry.order(&best.as_entry()).is_gt() {
                    *best = entry.to_owned();
                }
            }
            shard.assert_holds(&model).await;
            shard.settle().await;
            shard.assert_holds(&model).await;
        }
    });
}

#[test]
#[ignore = "long run"]
fn overwriting_large_values_on_a_small_disk_goes_on() {
    let world = world(1);
    let keys = 300;
    world.disk(1).set_capacity(8 << 20);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open_with(&rt, large_options(), Some(THRESHOLD)).await;
        let mut model = shard.fill_with_values(keys).await;
        let mut rng = Rng::with_seed(1);
        let overwritten = (0..6 * keys).map(|_| rng.usize(..keys));
        shard.put_values(&mut model, overwritten, Metadata::default()).await;
        shard.settle().await;
        let stats = shard.store.blob_stats();
        assert!(stats.collections > 3 && 3 * stats.garbage_bytes <= stats.bytes, "{stats:?}");
        assert_eq!(blob_bytes(&world.disk(1)) as u64, stats.bytes);
        assert!(blob_bytes(&world.disk(1)) < 2 * keys * VALUE_BYTES, "{stats:?}");
        shard.assert_holds(&model).await;
    });
}

#[test]
fn deleting_some_values_of_every_blob_file_frees_a_full_disk() {
    let world = world(1);
    world.disk(1).set_capacity(6 << 20);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open_with(&rt, large_options(), Some(THRESHOLD)).await;
        let mut model = Model::new();
        while !shard.store.refuses_puts() {
            let key = key(model.len());
            let entry = shard.next_entry(VALUE_BYTES, Metadata::default());
            assert!(shard.try_store(&key, entry.as_entry()).await);
            model.insert(key, entry);
            rt.sleep(Duration::from_millis(20)).await;
        }
        let count = model.len();
        shard.delete_values(&mut model, (0..count).step_by(4)).await;
        rt.sleep(Duration::from_secs(60)).await;
        shard.put_values(&mut model, count..count + 10, Metadata::default()).await;
        assert!(shard.store.blob_stats().collections > 0);
        shard.assert_holds(&model).await;
    });
}

#[test]
fn expiry_and_cleanup_free_blob_files() {
    with_shard(async |rt, world, mut shard| {
        let mut model = Model::new();
        let disk = world.disk(1);
        let meta = Metadata { expiry_ms: Some(rt.wall_ms() + 30_000), ..Metadata::default() };
        for n in 0..100 {
            shard.put_values(&mut model, [2 * n].into_iter(), Metadata::default()).await;
            shard.put_values(&mut Model::new(), [2 * n + 1].into_iter(), meta).await;
        }
        shard.settle().await;
        assert!(blob_bytes(&disk) >= 200 * VALUE_BYTES);
        rt.sleep(Duration::from_secs(200)).await;
        assert!(blob_bytes(&disk) <= 160 * VALUE_BYTES);
        shard.assert_holds(&model).await;
        shard.shared.start_cleanup(&Slice::all().collect::<Slices>());
        rt.sleep(Duration::from_secs(20)).await;
        assert_eq!(blob_files(&disk), []);
    });
}

#[test]
fn a_blob_file_is_unlinked_only_after_its_last_reader() {
    with_shard(async |rt, world, mut shard| {
        let mut model = shard.fill_with_values(10).await;
        let reader = shard.store.levels();
        shard.delete_values(&mut model, 0..10).await;
        shard.settle().await;
        assert_eq!(shard.store.blob_stats().files, 0);
        assert_eq!(blob_files(&world.disk(1)).len(), 1);
        drop(reader);
        rt.sleep(Duration::from_secs(2)).await;
        assert_eq!(blob_files(&world.disk(1)), []);
    });
}

#[test]
fn small_blob_files_are_merged() {
    with_shard(async |_, world, mut shard| {
        let mut model = Model::new();
        for n in 0..70 {
            shard.put_values(&mut model, n..n + 1, Metadata::default()).await;
            shard.settle().await;
        }
        assert!(blob_files(&world.disk(1)).len() < 20);
        shard.assert_holds(&model).await;
    });
}

#[test]
fn turning_separation_off_moves_all_values_back_and_removes_orphans() {
    with_shard(async |rt, world, mut shard| {
        let model = shard.fill_with_values(100).await;
        shard.store.close().await;
        let disk = world.disk(1);
        disk.write(Path::new("/data/shards/0000/sst/00000000000fffff.blob"), b"orphan");
        let shard = open_with(rt, large_options(), None).await;
        shard.settle().await;
        assert_eq!(blob_files(&disk), []);
        for (path, bytes) in disk.files().iter().filter(|(path, _)| path.extension() == Some("sst".as_ref())) {
            assert_eq!(disk.read(path).unwrap()[*bytes as usize - 4096 + 8], 1, "the format of {path:?}");
        }
        shard.assert_holds(&model).await;
    });
}

#[test]
fn compactions_separate_old_values_only_once_a_new_large_value_is_stored() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open_with(&rt, large_options(), None).await;
        let mut model = shard.fill_with_values(20).await;
        shard.store.close().await;
        let mut shard = open_with(&rt, large_options(), Some(THRESHOLD)).await;
        for (bytes, separated) in [(10, 0..1), (VALUE_BYTES, 20 * VALUE_BYTES..usize::MAX)] {
            let compactions = shard.store.stats().compactions;
            for n in [0, 19, 0, 19] {
                let key = [key(n), b"+".to_vec()].concat();
                let entry = shard.next_entry(bytes, Metadata::default());
                assert!(shard.try_store(&key, entry.as_entry()).await);
                model.insert(key, entry);
                shard.settle().await;
            }
            shard.store.manual_compaction.start(&shard.store);
            shard.settle().await;
            assert!(shard.store.stats().compactions > compactions);
            assert!(separated.contains(&blob_bytes(&world.disk(1))), "{bytes}");
            shard.assert_holds(&model).await;
        }
    });
}

#[test]
fn blobs_are_compressed_if_tables_are() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let config = SharedConfig { compression: Compression::Lz4, ..without_cache(Some(THRESHOLD)) };
        let mut shard = open_configured(&rt, large_options(), config).await;
        let value = "large ".repeat(5000);
        shard.write(&[("a", Some(&value))]).await;
        shard.settle().await;
        assert_eq!(blob_bytes(&world.disk(1)), 4096);
        assert_eq!(shard.get("a").await, Some(value));
    });
}

#[test]
fn a_checkpoint_keeps_values_that_the_shard_deletes() {
    with_shard(async |rt, world, mut shard| {
        let model = shard.fill_with_values(50).await;
        shard.store.checkpoint(Path::new("/copy"), 7).await.unwrap();
        shard.delete_values(&mut model.clone(), 0..50).await;
        shard.settle().await;
        assert_eq!(blob_files(&world.disk(1)), []);
        let options = Options { dir: "/copy".into(), ..large_options() };
        open_with(rt, options, Some(THRESHOLD)).await.assert_holds(&model).await;
    });
}
