//! Tests of a shard whose lower levels are compressed, or were compressed until its last restart.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::{TestShard, options, world};
use crate::base::scan::ScanRange;
use crate::rt::sim::World;
use crate::store::format::compress::Compression;
use crate::store::format::table::{FOOTER_BYTES, Footer};
use crate::store::format::table_id;

/// Returns the number of tables that have compressed blocks.
fn compressed_tables(world: &World) -> usize {
    let files = world.disk(1).files().into_iter();
    let footers = files.filter_map(|(path, bytes)| {
        let id = table_id(path.file_name()?.to_str()?)?;
        let file = world.disk(1).read(&path)?;
        let page = file.get(file.len().checked_sub(FOOTER_BYTES)?..)?;
        Footer::decode(page, id, bytes).ok()
    });
    footers.filter(|footer| footer.compressed).count()
}

#[test]
#[ignore = "long run"]
fn rows_stay_the_same_while_restarts_change_the_setting() {
    let (mut with, mut without) = (0, 0);
    for seed in 0..10 {
        let mut rng = Rng::with_seed(seed);
        let world = world(seed);
        let mut expected = BTreeMap::new();
        let mut hlc = 0;
        for setting in [Compression::Lz4, Compression::Off].repeat(2) {
            let rt = world.boot(1, 1).remove(0);
            world.run(&rt, async {
                let mut shard = TestShard::open(&rt, options(), hlc).await;
                shard.shared.compress_tables(setting);
                assert_contents(&shard, &expected).await;
                for _ in 0..300 {
                    let key = format!("k{:03}", rng.u8(..150));
                    let value = "words ".repeat(rng.usize(..40));
                    let value = (rng.u8(..4) > 0).then_some(value);
                    shard.write(&[(&key, value.as_deref())]).await;
                    expected.insert(key, value);
                }
                shard.store.flush().await;
                rt.sleep(std::time::Duration::from_secs(1)).await;
                assert_contents(&shard, &expected).await;
                hlc = shard.hlc;
                shard.store.close().await;
            });
            match setting {
                Compression::Lz4 => with += compressed_tables(&world),
                Compression::Off => without += compressed_tables(&world),
            }
        }
    }
    assert!(with > 10 && without < with / 2, "{with}, {without}");
}

async fn assert_contents(shard: &TestShard, expected: &BTreeMap<String, Option<String>>) {
    for (key, value) in expected {
        assert_eq!(shard.get(key).await, *value, "{key}");
    }
    let live = expected.iter().filter(|(_, value)| value.is_some());
    let live: Vec<&String> = live.map(|(key, _)| key).collect();
    let found = shard.keys(ScanRange::default(), 100).await;
    assert!(found.iter().eq(live));
}

/// Ascending keys produce tables that overlap nothing, which a compaction could move down without rewriting them.
#[test]
fn sequentially_written_rows_are_compressed_too() {
    for (setting, is_compressed) in [(Compression::Lz4, true), (Compression::Off, false)] {
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options(), 0).await;
            shard.shared.compress_tables(setting);
            for n in 0..500 {
                let key = format!("k{n:04}");
                shard.write(&[(&key, Some(&"words ".repeat(20)))]).await;
            }
            shard.store.flush().await;
            rt.sleep(std::time::Duration::from_secs(1)).await;
            shard.store.close().await;
        });
        assert_eq!(compressed_tables(&world) > 0, is_compressed);
    }
}
