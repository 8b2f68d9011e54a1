//! Tests of a WAL that is larger than the memtables. It is replayed in chunks, but only after all of it has been
//! validated.

use std::rc::Rc;
use std::time::Duration;

use super::{TestShard, options, world};
use crate::base::hash::KeyHash;
use crate::base::test_size::seeds;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Fault, Op};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::{CacheGrowth, Store};

const KEYS: usize = 100;

/// Creates a killed shard whose data is only in its WAL. The value of key `n` has `1000 + n` bytes.
fn with_long_log(seed: u64) -> World {
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    let large_memtable = Options { memtable_bytes: 1 << 20, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, large_memtable, 0).await;
        for bytes in [10, 1000] {
            for n in 0..KEYS {
                let result = shard.put_pipelined(&format!("{n:03}"), bytes + n).await;
                result.expect("there is room");
            }
        }
        shard.wait_for_writes(0).await;
        assert_eq!(shard.store.stats().tables, 0);
    });
    world.kill(1);
    world
}

#[test]
fn a_long_log_is_replayed_in_chunks_even_if_replay_is_interrupted() {
    for seed in seeds(12) {
        let world = with_long_log(seed);
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..seed % 4 {
            let rt = world.boot(1, 1).remove(0);
            rt.spawn({
                let rt = rt.clone();
                async move {
                    TestShard::open(&rt, options(), 0).await;
                    std::future::pending::<()>().await;
                }
            });
            world.run_for(Duration::from_micros(rng.u64(..50_000)));
            world.kill(1);
        }
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = TestShard::open(&rt, options(), 0).await;
            let memtable_bytes = shard.store.stats().memtable_bytes;
            // Replay does not split groups, and `put_pipelined` has up to 21 records in flight.
            let group = 21 * 1200;
            let bytes_max = 5 * options().memtable_bytes + 2 * group;
            assert!(memtable_bytes <= bytes_max, "SEED={seed}: {memtable_bytes} bytes of {bytes_max}");
            for n in 0..KEYS {
                let key = format!("{n:03}").into_bytes();
                let found = shard.store.get_from_disk(&key, KeyHash::of(&key)).await;
                let found = found.expect("it can be read").expect("it is there");
                let bytes = found.as_entry().value().map(<[u8]>::len);
                assert_eq!(bytes, Some(1000 + n), "SEED={seed}");
            }
        });
    }
}

#[test]
fn corruption_near_the_end_of_a_long_log_leaves_all_files_unchanged() {
    let world = with_long_log(1);
    let disk = world.disk(1);
    let is_log = |path: &std::path::Path| path.extension().is_some_and(|extension| extension == "wal");
    let logs = disk.files().into_iter().filter(|(path, _)| is_log(path));
    // Only the first segment has data. Its later groups record that the earlier ones were durable.
    let (path, _) = logs.min().expect("there is a log");
    let mut bytes = disk.read(&path).expect("it can be read");
    let value = |upto: usize| bytes[..upto].windows(3).rposition(|window| window == b"xxx");
    let last = value(bytes.len()).expect("values");
    // The corrupted byte is several groups before the end.
    let damaged = value(last - 40_000).expect("more values");
    bytes[damaged] ^= 1;
    disk.write(&path, &bytes);
    let before = disk.files();
    let rt = world.boot(1, 1).remove(0);
    let refused = world.run(&rt, async {
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        Store::open(&rt, options(), &shared).await.is_err()
    });
    assert!(refused);
    assert_eq!(disk.files(), before);
}

/// Returns the numbers of the disk operations of one kind with which a long log is replayed.
fn operations_of_replay(kind: Op) -> Vec<u64> {
    let world = with_long_log(1);
    let rt = world.boot(1, 1).remove(0);
    let first = world.disk(1).ops();
    world.run(&rt, TestShard::open(&rt, options(), 0));
    let operations = (0..).zip(world.disk(1).log());
    operations.filter_map(|(number, op)| (number >= first && op == kind).then_some(number)).collect()
}

#[test]
fn a_replay_ends_if_the_manifest_fails_meanwhile() {
    let mut errors = String::new();
    for op in operations_of_replay(Op::Write).into_iter().take(16) {
        let world = with_long_log(1);
        let rt = world.boot(1, 1).remove(0);
        world.disk(1).fail_from(op, Fault::Io);
        let config = SharedConfig { shards_on_disk: 1, ..SharedConfig::with_cache(64 << 10) };
        let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
        let opened = world.run(&rt, Store::open(&rt, options(), &shared));
        errors.extend(opened.err().map(|error| error.0));
    }
    assert!(errors.contains("manifest"), "{errors}");
}

#[test]
fn a_failed_replay_leaves_no_job_running() {
    for op in operations_of_replay(Op::ReadWhole) {
        let world = with_long_log(1);
        let rt = world.boot(1, 1).remove(0);
        let disk = world.disk(1);
        disk.fail_at(op, Fault::Io);
        let config = SharedConfig { shards_on_disk: 1, ..SharedConfig::with_cache(64 << 10) };
        let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
        assert!(world.run(&rt, Store::open(&rt, options(), &shared)).is_err());
        let tables = || {
            let mut files = disk.files();
            files.retain(|(path, _)| path.starts_with("/data/shards/0000/sst"));
            files
        };
        let before = tables();
        world.run_for(Duration::from_secs(1));
        assert_eq!(tables(), before, "operation {op}");
    }
}

/// The next attempt to open the shard may reuse the table ids, and would then read stale blocks from the cache.
#[test]
fn a_failed_replay_leaves_no_cached_block() {
    let mut failures = 0;
    for op in operations_of_replay(Op::Write).into_iter().take(16) {
        let world = with_long_log(1);
        let rt = world.boot(1, 1).remove(0);
        world.disk(1).fail_from(op, Fault::Io);
        let config = SharedConfig { shards_on_disk: 1, table_bytes_max: 8 << 20, ..SharedConfig::with_cache(8 << 20) };
        let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
        let growth = CacheGrowth { bytes_max: 8 << 20, node_bytes: u64::MAX };
        world.run(&rt, shared.table_memory.let_cache_grow(growth, 1));
        if world.run(&rt, Store::open(&rt, options(), &shared)).is_err() {
            failures += 1;
            let cached: u64 = (0..100).map(|file| shared.cache().bytes_of(0, file)).sum();
            assert_eq!(cached, 0, "operation {op}");
        }
    }
    assert!(failures > 0);
}
