//! Tests of cleanup: the rows of slices that the node no longer replicates are removed permanently from the memtables
//! and every level, and all other rows stay.

use std::path::Path;
use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, shared_config, world};
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::{Slice, Slices};
use crate::base::test_size::seeds;
use crate::store::format::table_name;
use crate::store::options::Options;
use crate::store::shared::SharedConfig;

#[test]
fn cleanup_removes_exactly_the_rows_of_dropped_slices() {
    let dropped_slices: Slices = Slice::all().filter(|slice| slice.index() % 2 == 0).collect();
    let is_kept = |key: &str| !dropped_slices.contains(Partitioner::UNGROUPED.hash(key.as_bytes()).slice());
    let keys = || (0..600).map(|n| format!("{:04}", n * 7 % 600));
    for seed in seeds(6) {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options(), 0).await;
            for key in keys() {
                shard.put_pipelined(&key, 100).await.unwrap();
            }
            // Compactions are still running, and the last rows are only in memory.
            shard.wait_for_writes(0).await;
            shard.shared.start_cleanup(&dropped_slices);
            let until = rt.now() + Duration::from_secs(10);
            while shard.store.cleanup.pending_bytes(&shard.store) > 0 {
                assert!(rt.now() < until, "seed {seed}");
                rt.sleep(Duration::from_millis(1)).await;
            }
        });
        world.crash(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = TestShard::open(&rt, options(), 1000).await;
            for key in keys() {
                assert_eq!(shard.get(&key).await.is_some(), is_kept(&key), "seed {seed}, key {key}");
            }
        });
    }
}

#[test]
fn cleanup_removes_the_rows_of_a_table_that_is_scrubbed_meanwhile() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        for n in 0..20 {
            shard.write(&[(&format!("{n:02}"), Some("v"))]).await;
        }
        shard.store.flush().await;
        let table = Path::new("/data/shards/0000/sst").join(table_name(1));
        assert!(world.disk(1).flip(&table, 20, 1));
        shard.shared.start_cleanup(&Slices::ALL);
        rt.sleep(LONG_WAIT).await;
        let stats = shard.store.stats();
        assert_eq!(shard.store.cleanup.pending_bytes(&shard.store), 0);
        assert_eq!((stats.gaps, stats.tables), (1, 0));
    });
}

#[test]
fn cleanup_frees_the_space_of_large_values() {
    let dropped_slices: Slices = Slice::all().filter(|slice| slice.index() % 4 == 0).collect();
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let config = SharedConfig { blob_threshold: Some(64), ..shared_config() };
        let mut shard = TestShard::open_with(&rt, config, Options { memtable_bytes: 1 << 20, ..options() }, 0).await;
        for n in 0..200 {
            shard.put_pipelined(&format!("{n:03}"), 20_000).await.unwrap();
        }
        shard.wait_for_writes(0).await;
        shard.store.flush().await;
        let before = shard.store.stats().table_bytes;
        shard.shared.start_cleanup(&dropped_slices);
        rt.sleep(LONG_WAIT).await;
        let after = shard.store.stats().table_bytes;
        assert!(after < before / 100 * 85, "{after} of {before} bytes are left");
        assert_eq!(shard.store.cleanup.pending_bytes(&shard.store), 0);
    });
}
