//! Tests of a shard whose indexes and filters do not all fit in memory.

use std::rc::Rc;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::hash::KeyHash;
use crate::base::limits::SMALL_REQUEST_BYTES_MAX;
use crate::base::limits::tunables::Tunables;
use crate::base::scan::ScanRange;
use crate::rt::Rt;
use crate::store::Lookup;
use crate::store::format::table_name;
use crate::store::options::Options;
use crate::store::read::Loaded;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::table::Table;
use crate::store::table::pinned::Pin;

const KEYS: usize = 200;

impl TestShard {
    /// Opens a shard that has small partitions, no block cache, and `limit` bytes of memory for its tables.
    pub(super) async fn open_limited(rt: &Rt, options: Options, limit: u64) -> TestShard {
        let tunables = Tunables { index_partition_blocks: 5, filter_partition_lines: 2, ..Tunables::default() };
        let config = SharedConfig { table_bytes_max: limit, tunables, ..SharedConfig::with_cache(0) };
        let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
        TestShard::open_on(&shared, rt, options, 0).await
    }

    /// Flushes one table with every `step`th key. The value is the key.
    async fn add_table(&mut self, step: usize) {
        let keys: Vec<String> = (0..KEYS).step_by(step).map(key).collect();
        let rows: Vec<_> = keys.iter().map(|key| (key.as_str(), Some(key.as_str()))).collect();
        self.write(&rows).await;
        self.store.flush().await;
    }

    async fn unreadable_keys(&self) -> usize {
        let mut unreadable = 0;
        for key in (0..KEYS).map(key) {
            match self.store.get_from_disk(key.as_bytes(), KeyHash::of(key.as_bytes())).await {
                Ok(found) => assert_eq!(found.expect("it exists").as_entry().value(), Some(key.as_bytes())),
                Err(_) => unreadable += 1,
            }
        }
        unreadable
    }
}

fn key(number: usize) -> String {
    format!("k{number:03}")
}

/// Options with which no filter has a false positive, and level 0 takes two tables without a compaction.
fn large_tables() -> Options {
    Options { memtable_bytes: 64 << 10, l0_files_max: 3, bloom_l0: 64, bloom_l1: 64, ..options() }
}

#[test]
fn a_get_takes_three_reads_without_memory_and_one_when_it_returns() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open_limited(&rt, large_tables(), 0).await;
        shard.add_table(1).await;
        shard.add_table(3).await;
        for (limit, expected_reads) in [(0, 3), (1 << 20, 1), (0, 3)] {
            shard.limit_table_memory(limit);
            rt.sleep(LONG_WAIT).await;
            assert_eq!(shard.shared.unpinned_index_bytes() > 0, limit == 0);
            for key in (0..KEYS - 1).map(key) {
                let before = world.disk(1).ops();
                assert_eq!(shard.get(&key).await, Some(key));
                assert_eq!(world.disk(1).ops() - before, expected_reads);
            }
            assert_eq!(shard.get("k050x").await, None);
        }
    });
}

#[test]
fn upper_levels_are_pinned_first_within_the_limit_also_after_a_restart() {
    const LIMIT: u64 = 6 << 10;
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open_limited(&rt, large_tables(), LIMIT).await;
        for step in [1, 1, 1, 2] {
            shard.add_table(step).await;
            rt.sleep(LONG_WAIT).await;
        }
        for _ in 0..2 {
            let levels = shard.store.levels();
            assert!(levels.memory_bytes() <= LIMIT);
            assert!(levels.level(0)[0].is_pinned(Pin::Filter) && !levels.level(1)[0].is_pinned(Pin::Filter));
            assert_eq!(shard.unreadable_keys().await, 0);
            shard.store.close().await;
            shard = TestShard::open_limited(&rt, large_tables(), LIMIT).await;
            rt.sleep(LONG_WAIT).await;
        }
    });
}

/// The tables of a start, or the outputs of a compaction, are all opened before they enter the tree.
#[test]
fn tables_outside_the_tree_count_until_they_are_dropped() {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open_limited(&rt, large_tables(), u64::MAX).await;
        shard.add_table(1).await;
        shard.limit_table_memory(2 * shard.store.stats().index_bytes);
        let meta = shard.store.levels().level(0)[0].meta().clone();
        let path = shard.store.dir.join("sst").join(table_name(meta.id));
        for _ in 0..2 {
            let mut tables = Vec::new();
            for fits in [true, false] {
                let table = Table::open(&rt, &path, 0, meta.clone()).await.unwrap();
                shard.shared.table_memory.admit(&table);
                assert_eq!(table.is_pinned(Pin::Filter), fits);
                tables.push(table);
            }
        }
    });
}

#[test]
fn a_large_block_behind_a_partition_waits_for_its_memory() {
    let world = world(4);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open_limited(&rt, options(), 0).await;
        shard.write(&[("a", Some(&"x".repeat(SMALL_REQUEST_BYTES_MAX)))]).await;
        shard.store.flush().await;
        let found = shard.store.get_within(b"a", KeyHash::of(b"a"), &mut Loaded::default(), 100).await;
        assert!(matches!(found, Ok(Lookup::Disk(miss)) if miss.bytes() > SMALL_REQUEST_BYTES_MAX));
    });
}

/// Inverts some bytes of the newer of two open tables. Returns the number of keys that are unreadable after the scrub.
fn keys_lost_by(offsets: impl Fn(&Table) -> Vec<u64>) -> usize {
    let world = world(5);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open_limited(&rt, large_tables(), 0).await;
        shard.add_table(KEYS - 1).await;
        shard.add_table(1).await;
        let table = Rc::clone(&shard.store.levels().level(0)[0]);
        let path = shard.store.dir.join("sst").join(table_name(table.meta().id));
        for offset in offsets(&table) {
            assert!(world.disk(1).flip(&path, offset, u8::MAX));
        }
        let background = ScanRange { is_background: true, ..ScanRange::default() };
        assert!(shard.store.scan_page(&background, KEYS, 1 << 20).await.is_ok(), "the first rows are intact");
        assert!(shard.unreadable_keys().await > 0);
        rt.sleep(LONG_WAIT).await;
        shard.store.close().await;
        TestShard::open_limited(&rt, large_tables(), 0).await.unreadable_keys().await
    })
}

#[test]
fn a_corrupt_partition_loses_no_row() {
    assert_eq!(keys_lost_by(|table| vec![table.footer().filter.offset + 10]), 0);
    assert_eq!(keys_lost_by(|table| vec![table.index_partitions().get(2).handle.at.offset + 8]), 0);
}

#[test]
fn a_corrupt_block_loses_its_rows_and_at_worst_those_of_its_partition() {
    let last_block = |table: &Table| table.index_partitions().get(2).data.end - 20;
    let first_block = |table: &Table| table.index_partitions().get(2).data.start;
    let partition = |table: &Table| table.index_partitions().get(2).handle.at.offset;
    assert_eq!(keys_lost_by(|table| vec![last_block(table)]), 4);
    assert_eq!(keys_lost_by(|table| vec![first_block(table), partition(table)]), 4);
    assert_eq!(keys_lost_by(|table| vec![last_block(table), partition(table)]), 20);
}
