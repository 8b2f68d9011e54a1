//! Tests that the space of deleted keys is reclaimed, with or without further writes, and that compaction eventually
//! stops.

use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::scan::ScanRange;
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::Store;
use crate::store::options::Options;

/// Sleeps for `time` in short steps, so that endless compactions fail the test instead of hanging it.
async fn sleep_with_compaction_limit(rt: &Rt, store: &Store, time: Duration, compactions_max: u64) {
    let until = rt.now() + time;
    while rt.now() < until {
        rt.sleep(LONG_WAIT).await;
        let compactions = store.stats().compactions;
        assert!(compactions < compactions_max, "{compactions} compactions");
    }
}

/// Deletes `deleted` of every ten keys, and asserts that their space is reclaimed. Versions arrive up to `disorder` out
/// of order.
fn assert_deleted_space_is_reclaimed(seed: u64, deleted: u64, disorder: u64) {
    const KEYS: u64 = 2000;
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let context = format!("seed {seed}, {deleted} of 10 deleted");
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { gc_grace: 10 * DAY, l0_files_max: 4, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut keys: Vec<u64> = (0..KEYS).collect();
        let now = Version::at_ms(rt.wall_ms()).hlc;
        for round in 1..=2 {
            rng.shuffle(&mut keys);
            for (n, key) in (0..).zip(&keys) {
                shard.hlc = now + round * 2 * KEYS + n + rng.u64(..=disorder);
                if round == 1 {
                    shard.put_pipelined(&format!("{key:04}"), 300).await.unwrap();
                } else if key % 10 < deleted {
                    shard.write(&[(&format!("{key:04}"), None)]).await;
                }
            }
            shard.wait_for_writes(0).await;
            rt.sleep(LONG_WAIT).await;
        }
        // Counts the entries and tombstones in tables.
        let count = || {
            let levels = shard.store.levels();
            let metas = levels.tables().map(|table| table.meta());
            metas.fold((0, 0), |(entries, tombstones), meta| (entries + meta.entries, tombstones + meta.tombstones))
        };
        if deleted == 10 {
            let (entries, tombstones) = count();
            assert!(entries - tombstones < KEYS / 2, "{context}: most space is reclaimed soon");
        }
        sleep_with_compaction_limit(&rt, &shard.store, 12 * DAY, 1000).await;
        let live = KEYS * (10 - deleted) / 10;
        let (entries, _) = count();
        assert!(entries <= live + live / 20, "{context}: {entries} entries for {live} keys");
        let after = shard.store.stats();
        assert_eq!(after.memtable_bytes, 0, "{context}");
        sleep_with_compaction_limit(&rt, &shard.store, 12 * DAY, 1000).await;
        let idle = shard.store.stats();
        assert_eq!(idle.compactions, after.compactions, "{context}: rewritten for nothing");
        assert_eq!(shard.keys(ScanRange::default(), 500).await.len() as u64, live, "{context}");
        shard.store.close().await;
    });
}

#[test]
#[ignore = "long run"]
fn deleted_space_is_reclaimed_and_compaction_stops() {
    for seed in seeds(4) {
        for deleted in [1, 5, 10] {
            assert_deleted_space_is_reclaimed(seed, deleted, seed * 200);
        }
    }
}

#[test]
#[ignore = "long run"]
fn deleted_space_is_reclaimed_while_the_shard_is_idle() {
    // The memtable sizes vary whether the tombstones fit in one memtable or fill several tables, in level 0 or deeper.
    for (seed, memtable_bytes) in (16..).zip([1 << 20, 64 << 10, 16 << 10]) {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        let options =
            Options { memtable_bytes, l0_files_max: 4, gc_grace: Duration::from_secs(10 * 24 * 3600), ..options() };
        world.run(&rt, async {
            let now = Version::at_ms(rt.wall_ms()).hlc;
            let mut shard = TestShard::open(&rt, options, now).await;
            for n in 0..400 {
                shard.put_pipelined(&format!("{n:03}"), 1000).await.unwrap();
            }
            shard.wait_for_writes(0).await;
            shard.store.flush().await;
            let full = shard.store.stats().table_bytes;
            for n in 0..400 {
                shard.write(&[(&format!("{n:03}"), None)]).await;
            }
            rt.sleep(2 * LONG_WAIT).await;
            let stats = shard.store.stats();
            assert!(full > 400_000 && 10 * stats.table_bytes < full, "{stats:?}");
            sleep_with_compaction_limit(&rt, &shard.store, 60 * LONG_WAIT, 100).await;
            assert_eq!(stats.compactions, shard.store.stats().compactions);
            shard.store.close().await;
        });
    }
}

#[test]
fn few_deletions_among_much_data_flush_no_memtable() {
    let world = world(19);
    let rt = world.boot(1, 1).remove(0);
    let options = Options {
        gc_grace: Duration::from_secs(10 * 24 * 3600),
        memtable_bytes: 64 << 10,
        wal_segment_bytes: 4 << 20,
        ..options()
    };
    world.run(&rt, async {
        let now = Version::at_ms(rt.wall_ms()).hlc;
        let mut shard = TestShard::open(&rt, options, now).await;
        for n in 0..400 {
            shard.put_pipelined(&format!("{n:03}"), 300).await.unwrap();
        }
        shard.wait_for_writes(0).await;
        shard.store.flush().await;
        rt.sleep(LONG_WAIT).await;
        let before = shard.store.stats();
        for n in 0..10 {
            shard.write(&[(&format!("{:03}", 40 * n), None)]).await;
            rt.sleep(LONG_WAIT).await;
        }
        let after = shard.store.stats();
        assert_eq!((after.flushes, after.compactions), (before.flushes, before.compactions));
        shard.store.close().await;
    });
}
