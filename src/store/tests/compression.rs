//! Tests of a shard whose lower levels are compressed, or were compressed until its last restart.

use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;

use super::{LONG_WAIT, TestShard, options, shared_config, world};
use crate::base::scan::ScanRange;
use crate::rt::sim::World;
use crate::store::format::compress::Compression;
use crate::store::format::table::{FOOTER_BYTES, Footer};
use crate::store::format::table_id;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

/// Returns the number of tables that have compressed blocks.
pub(super) fn compressed_tables(world: &World) -> usize {
    let files = world.disk(1).files().into_iter();
    let footers = files.filter_map(|(path, bytes)| {
        let id = table_id(path.file_name()?.to_str()?)?;
        let file = world.disk(1).read(&path)?;
        let page = file.get(file.len().checked_sub(FOOTER_BYTES)?..)?;
        Footer::decode(page, id, bytes).ok().map(|(footer, _)| footer)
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
                let config = SharedConfig { compression: setting, ..shared_config() };
                let mut shard = TestShard::open_with(&rt, config, options(), hlc).await;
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
            let config = SharedConfig { compression: setting, ..shared_config() };
            let mut shard = TestShard::open_with(&rt, config, options(), 0).await;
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

#[test]
fn a_manual_compaction_converts_tables_and_blob_files_both_ways_but_only_once() {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    let rows = (0..40).map(|n| (format!("k{n:02}"), Some("words ".repeat([100, 1000][n % 2]))));
    let expected: BTreeMap<_, _> = rows.collect();
    let mut previous = None;
    for setting in [Compression::Off, Compression::Lz4, Compression::Lz4, Compression::Off, Compression::Off] {
        world.run(&rt, async {
            let config =
                SharedConfig { compression: setting, blob_threshold: Some(4096), ..SharedConfig::with_cache(0) };
            let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
            let mut shard = TestShard::open_on(&shared, &rt, Options { memtable_bytes: 1 << 20, ..options() }, 0).await;
            for (key, value) in expected.iter().filter(|_| previous.is_none()) {
                shard.write(&[(key, value.as_deref())]).await;
            }
            let store = &shard.store;
            let next_id = store.next_table_id.get();
            store.manual_compaction.start(store);
            rt.sleep(LONG_WAIT).await;
            let status = store.manual_compaction.status(store);
            assert!(!status.running && status.failure.is_none(), "{status:?}");
            assert_eq!(store.next_table_id.get() == next_id, previous == Some(setting));
            assert_eq!(store.levels().level(1)[0].footer().compressed, setting == Compression::Lz4);
            assert_eq!(store.blob_stats().bytes < 10_000, setting == Compression::Lz4);
            assert_contents(&shard, &expected).await;
            store.close().await;
        });
        previous = Some(setting);
    }
}
