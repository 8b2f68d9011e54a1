//! Tests of a shard whose block cache is filled as a node's is.

use std::rc::Rc;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::hash::KeyHash;
use crate::base::scan::ScanRange;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Op;
use crate::store::compaction::in_flight::InFlight;
use crate::store::format::compress::Compression;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::warming::Warmer;
use crate::store::{CacheGrowth, Lookup};

const KEYS: usize = 600;
const AMPLE: u64 = 8 << 20;

fn key(number: usize) -> String {
    format!("k{number:04}")
}

/// Every tenth value goes to a blob file.
fn value(number: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(number as u64);
    let half: String = (0..if number.is_multiple_of(10) { 1500 } else { 300 }).map(|_| rng.alphanumeric()).collect();
    half.repeat(2)
}

/// Opens the shard with a cache of `bytes`, which shares `more` bytes with the memtables.
async fn open(rt: &Rt, bytes: u64, more: u64) -> TestShard {
    let config = SharedConfig {
        table_bytes_max: bytes,
        compression: Compression::Lz4,
        blob_threshold: Some(2000),
        ..SharedConfig::with_cache(bytes)
    };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    shared.table_memory.let_cache_grow(CacheGrowth { bytes_max: bytes + more, node_bytes: bytes + more }, 1).await;
    TestShard::open_on(&shared, rt, Options { memtable_bytes: 16 << 20, ..options() }, 0).await
}

/// Runs `test` on a shard in which two flushes have been compacted.
fn with_data(test: impl AsyncFnOnce(&Rt, &World, TestShard)) {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, AMPLE, 0).await;
        for first in 0..2 {
            for number in (first..KEYS).step_by(2) {
                shard.write(&[(&key(number), Some(&value(number)))]).await;
            }
            shard.store.flush().await;
        }
        rt.sleep(LONG_WAIT).await;
        assert_eq!(shard.store.stats().compactions, 1);
        test(&rt, &world, shard).await;
    });
}

fn reads(world: &World) -> usize {
    world.disk(1).log().into_iter().filter(|op| *op == Op::Read).count()
}

/// Reads all keys, and returns how often that has read the disk.
async fn reads_for_all_keys(world: &World, shard: &TestShard) -> usize {
    let before = reads(world);
    for number in 0..KEYS {
        assert_eq!(shard.get(&key(number)).await, Some(value(number)));
    }
    reads(world) - before
}

async fn warm(rt: &Rt, shard: &TestShard) {
    let warmer = Warmer::new(&shard.shared);
    assert!(warmer.remaining_bytes() > 0);
    rt.spawn(Rc::clone(&warmer).run(rt.clone()));
    rt.sleep(LONG_WAIT / 10).await;
    assert_eq!(warmer.remaining_bytes(), 0);
}

fn damage(world: &World, extension: &str) {
    let mut files = world.disk(1).files().into_iter();
    let (path, _) = files.find(|(path, _)| path.extension() == Some(extension.as_ref())).expect("such a file");
    assert!(world.disk(1).flip(&path, 5000, 1));
}

#[test]
fn what_flushes_and_compactions_write_is_cached_until_the_shard_closes() {
    with_data(async |rt, world, shard| {
        assert_eq!(reads_for_all_keys(world, &shard).await, 0);
        shard.store.close().await;
        rt.sleep(LONG_WAIT).await;
        assert_eq!(shard.shared.cache_bytes(), 0);
    });
}

#[test]
fn a_cached_row_survives_compactions_and_may_be_used_while_the_cache_shrinks() {
    with_data(async |rt, world, mut shard| {
        assert_eq!(shard.get(&key(1)).await, Some(value(1)));
        for _ in 0..2 {
            shard.write(&[(&key(0), Some("new")), (&key(2), None)]).await;
            shard.store.flush().await;
        }
        rt.sleep(LONG_WAIT).await;
        assert!(shard.store.stats().compactions > 1);
        shard.shared.cache().erase_shard(0);
        let before = reads(world);
        let got = shard.store.get(b"k0001", KeyHash::of(b"k0001"), |entry| {
            shard.limit_table_memory(0);
            entry.and_then(|entry| entry.value()) == Some(value(1).as_bytes())
        });
        assert!(matches!(got, Ok(Lookup::Answer(true))));
        assert_eq!(reads(world), before);
    });
}

#[test]
fn a_flush_into_a_full_cache_keeps_the_blocks_whose_rows_were_cached_and_in_use() {
    with_data(async |_, world, mut shard| {
        let (unread, hot) = (0..40, 300..340);
        for number in hot.clone().chain(hot.clone()) {
            assert_eq!(shard.get(&key(number)).await, Some(value(number)));
        }
        for number in unread.clone().chain(hot.clone()) {
            shard.write(&[(&key(number), Some("new"))]).await;
        }
        let other_shard = shard.shared.table_memory.output_cache(1).expect("the cache may grow");
        for offset in (0..AMPLE).step_by(2000) {
            other_shard.add(1, offset, &[0; 2000], false);
        }
        shard.store.flush().await;
        for (numbers, is_cached) in [(hot, true), (unread, false)] {
            let before = reads(world);
            for number in numbers {
                assert_eq!(shard.get(&key(number)).await.as_deref(), Some("new"));
            }
            assert_eq!(reads(world) == before, is_cached);
        }
    });
}

#[test]
fn a_cold_cache_is_filled_by_a_few_large_reads() {
    with_data(async |rt, world, shard| {
        shard.store.close().await;
        let shard = open(rt, AMPLE, 0).await;
        let before = reads(world);
        assert!(Warmer::new(&shard.shared).does_most_data_fit());
        warm(rt, &shard).await;
        assert_eq!(reads(world) - before, 2, "one for the table, and one for its blobs");
        assert_eq!(reads_for_all_keys(world, &shard).await, 0);
    });
}

#[test]
fn filling_ends_when_the_cache_is_full() {
    with_data(async |rt, world, shard| {
        shard.store.close().await;
        let shard = open(rt, 128 << 10, 0).await;
        let before = reads(world);
        assert!(!Warmer::new(&shard.shared).does_most_data_fit());
        warm(rt, &shard).await;
        assert_eq!(reads(world) - before, 1);
        assert!(reads_for_all_keys(world, &shard).await > 0);
        assert!(shard.shared.cache_bytes() <= 128 << 10);
    });
}

#[test]
fn damage_that_is_found_while_filling_is_scrubbed() {
    for extension in ["sst", "blob"] {
        with_data(async |rt, world, shard| {
            shard.store.close().await;
            damage(world, extension);
            let shard = open(rt, AMPLE, 0).await;
            warm(rt, &shard).await;
            assert_eq!(shard.store.stats().gaps, 1, "{extension}");
        });
    }
}

#[test]
fn repairs_find_the_damage_behind_a_cached_block() {
    for extension in ["sst", "blob"] {
        with_data(async |rt, world, shard| {
            damage(world, extension);
            assert_eq!(reads_for_all_keys(world, &shard).await, 0);
            let range = ScanRange { is_background: true, ..ScanRange::default() };
            shard.store.scan_page(&range, KEYS, 1 << 20).await.ok();
            rt.sleep(LONG_WAIT).await;
            assert_eq!(shard.store.stats().gaps, 1, "{extension}");
        });
    }
}

#[test]
fn concurrent_misses_share_a_read_even_without_a_cache() {
    with_data(async |rt, world, shard| {
        shard.store.close().await;
        let shard = open(rt, 0, 0).await;
        let before = reads(world);
        let gets = [(); 20].map(|()| {
            let store = Rc::clone(&shard.store);
            InFlight::start(rt, async move { store.get_from_disk(b"k0010", KeyHash::of(b"k0010")).await })
        });
        for get in gets {
            assert_eq!(get.join().await.unwrap().unwrap().as_entry().value(), Some(value(10).as_bytes()));
        }
        assert_eq!(reads(world) - before, 3, "a partition of the index, a block and a blob");
    });
}

#[test]
fn the_cache_makes_room_for_a_growing_memtable() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, 2 << 20, 8 << 20).await;
        for number in 0..2000 {
            shard.put_pipelined(&key(number), 1900).await.unwrap();
        }
        shard.store.flush().await;
        assert!(shard.shared.cache_bytes() > 3 << 20);
        for number in 0..4000 {
            shard.put_pipelined(&key(number), 1900).await.unwrap();
            assert!(shard.shared.cache_bytes() + shard.store.stats().memtable_bytes <= 10 << 20);
        }
        assert!(shard.shared.cache_bytes() <= 2 << 20);
    });
}

/// Tables with blobs are also parsed for their references, so only this one depends on the check of each block.
#[test]
fn filling_verifies_the_blocks_of_a_table_without_blobs() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, AMPLE, 0).await;
        for number in (1..KEYS).step_by(2) {
            shard.write(&[(&key(number), Some(&value(number)))]).await;
        }
        shard.store.flush().await;
        shard.store.close().await;
        damage(&world, "sst");
        let shard = open(&rt, AMPLE, 0).await;
        warm(&rt, &shard).await;
        assert_eq!(shard.store.stats().gaps, 1);
    });
}
