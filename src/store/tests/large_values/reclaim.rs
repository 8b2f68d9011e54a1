//! Tests that the space of superseded values returns whatever their sizes are, by itself and on request.

use std::time::Duration;

use fastrand::Rng;

use super::{Model, THRESHOLD, VALUE_BYTES, blob_bytes, key, large_options, open_with, with_shard};
use crate::base::row_meta::Metadata;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::compaction::manual::CompactionStatus;
use crate::store::options::Options;
use crate::store::tests::{TestShard, world};

const SECOND: Duration = Duration::from_secs(1);
/// The time within which space must return.
const DEADLINE: Duration = Duration::from_secs(30);

/// Opens the shard with current versions, so that no table is cold and no tombstone can be purged.
async fn open(rt: &Rt, threshold: Option<usize>) -> TestShard {
    let options = Options { l0_files_max: 4, ..large_options() };
    let mut shard = open_with(rt, options, threshold).await;
    shard.hlc = shard.hlc.max(Version::at_ms(rt.wall_ms()).hlc);
    shard
}

fn run(seed: u64, test: impl AsyncFnOnce(&Rt, &World)) {
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, test(&rt, &world));
}

fn live_bytes(model: &Model) -> u64 {
    let rows = model.iter().map(|(key, entry)| key.len() + entry.as_entry().value().unwrap().len());
    rows.sum::<usize>() as u64
}

impl TestShard {
    /// Writes the same short value, or a deletion, to these keys.
    async fn write_all(&mut self, keys: impl Iterator<Item = Vec<u8>>, value: Option<&str>) {
        let keys: Vec<String> = keys.map(|key| String::from_utf8(key).unwrap()).collect();
        let rows: Vec<_> = keys.iter().map(|key| (key.as_str(), value)).collect();
        self.write(&rows).await;
    }

    /// Writes small rows between the keys of the large values.
    async fn put_small_rows(&mut self) {
        for round in 0..15 {
            let keys = (0..200).map(|n| [key(n), vec![b'a' + round]].concat());
            self.write_all(keys, Some("1")).await;
        }
    }

    /// Writes large values until the disk is full, and returns their number.
    async fn fill_disk(&mut self, first: usize) -> usize {
        for count in 0.. {
            let entry = self.next_entry(4 * VALUE_BYTES, Metadata::default());
            if !self.try_store(&key(first + count), entry.as_entry()).await {
                return count;
            }
        }
        unreachable!("the disk has a capacity")
    }

    /// Writes long values, and then overwrites, deletes or lets expire a random share of them.
    async fn churn(&mut self, rng: &mut Rng) -> Model {
        let mut model = Model::new();
        let kept_percent = rng.u8(..40);
        for round in 0..3 {
            for key in (0..150).map(|n| key(n * 37 % 150)) {
                if round > 0 && rng.u8(..100) < kept_percent {
                    continue;
                }
                let bytes = if rng.u8(..8) < [7, 3, 1][round] {
                    rng.usize(VALUE_BYTES..2 * VALUE_BYTES - 100)
                } else {
                    rng.usize(..200)
                };
                let expiry_ms = (rng.u8(..8) == 0).then(|| self.store.rt.wall_ms() + 1000);
                let entry = self.next_entry(bytes, Metadata { expiry_ms, ..Metadata::default() });
                model.remove(&key);
                if round > 0 && rng.u8(..8) == 0 {
                    self.write_all([key].into_iter(), None).await;
                    continue;
                }
                assert!(self.try_store(&key, entry.as_entry()).await);
                model.extend(expiry_ms.is_none().then_some((key, entry)));
            }
        }
        model
    }

    /// Asserts that clients see exactly the values of `churn`.
    async fn assert_shows(&self, model: &Model) {
        let now_ms = self.store.rt.wall_ms();
        for key in (0..150).map(key) {
            let entry = self.entry(&key).await.unwrap();
            let entry = entry.filter(|entry| entry.as_entry().client_view(now_ms).0.value().is_some());
            assert!(entry.as_ref() == model.get(&key), "{key:?}");
        }
    }

    fn compaction_status(&self) -> CompactionStatus {
        self.store.manual_compaction.status(&self.store)
    }

    pub(in crate::store::tests) async fn compact(&self) -> CompactionStatus {
        self.store.manual_compaction.start(&self.store);
        self.store.rt.sleep(5 * SECOND).await;
        assert!(!self.compaction_status().running);
        self.compaction_status()
    }
}

#[test]
#[ignore = "long run"]
fn deleted_and_shortened_values_are_freed_among_many_small_rows() {
    for (value, threshold, restarts) in
        [(None, Some(THRESHOLD), false), (Some("short"), Some(THRESHOLD), true), (Some("short"), None, false)]
    {
        run(1, async |rt, _| {
            let mut shard = open(rt, threshold).await;
            shard.put_small_rows().await;
            shard.fill_with_values(200).await;
            shard.write_all((0..200).map(key), value).await;
            if restarts {
                shard.store.close().await;
                shard = open(rt, threshold).await;
            }
            rt.sleep(DEADLINE).await;
            let bytes = shard.store.stats().table_bytes;
            assert!(bytes < 350_000, "{value:?}, {threshold:?}: {bytes}");
            assert_eq!(shard.get("key0007").await.as_deref(), value);
            assert_eq!(shard.get("key0007a").await.as_deref(), Some("1"));
        });
    }
}

#[test]
fn space_returns_although_writes_never_pause() {
    run(1, async |rt, world| {
        let mut shard = open(rt, Some(THRESHOLD)).await;
        for n in 0..40 {
            shard.put_pipelined(&format!("key{n:04}"), 100_000).await.unwrap();
            shard.wait_for_writes(0).await;
        }
        shard.settle().await;
        shard.write_all((0..40).map(key), Some("short")).await;
        for _ in 0..DEADLINE.as_secs() {
            shard.write(&[("heartbeat", Some("1"))]).await;
            rt.sleep(SECOND).await;
        }
        assert_eq!(blob_bytes(&world.disk(1)), 0);
    });
}

#[test]
fn a_full_disk_takes_as_many_values_again_after_their_deletion() {
    run(1, async |rt, world| {
        world.disk(1).set_capacity(6 << 20);
        let mut shard = open(rt, Some(THRESHOLD)).await;
        shard.put_small_rows().await;
        let before = shard.fill_disk(0).await;
        shard.write_all((0..before).map(key), None).await;
        rt.sleep(SECOND / 10).await;
        let after = shard.fill_disk(before).await;
        assert!(before > 80 && 10 * after > 8 * before, "{after} of {before}");
    });
}

/// A third of the tables and a third of the blob files may be garbage. Each table also has two pages of overhead.
fn assert_space_is_bounded_by_live_data(seed: u64) {
    run(seed, async |rt, world| {
        let mut shard = open(rt, seed.is_multiple_of(2).then_some(THRESHOLD)).await;
        let model = shard.churn(&mut Rng::with_seed(seed)).await;
        let live = live_bytes(&model);
        let stored = || {
            let stats = shard.store.stats();
            stats.table_bytes - stats.tables * 8192
        };
        rt.sleep(DEADLINE).await;
        assert!(stored() <= 2 * live + large_options().memtable_bytes, "seed {seed}: {} for {live}", stored());
        shard.assert_shows(&model).await;
        rt.sleep(DEADLINE).await;
        let operations = world.disk(1).ops();
        rt.sleep(6 * DEADLINE).await;
        assert_eq!(world.disk(1).ops(), operations, "seed {seed}: not at rest");
        assert_eq!(shard.compact().await.failure, None);
        let padding = shard.store.blob_stats().files * 4096;
        assert!(stored() <= live + padding + 10_000, "seed {seed}: {} for {live}", stored());
        shard.assert_shows(&model).await;
    });
}

#[test]
fn the_space_of_a_quiet_shard_is_bounded_by_its_live_data() {
    (0..4).for_each(assert_space_is_bounded_by_live_data);
}

#[test]
#[ignore = "long run"]
fn the_space_of_many_quiet_shards_is_bounded_by_their_live_data() {
    (4..200).for_each(assert_space_is_bounded_by_live_data);
}

#[test]
fn a_manual_compaction_frees_a_single_value_and_purges_its_tombstone() {
    with_shard(async |_, _, mut shard| {
        let mut model = shard.fill_with_values(100).await;
        assert_eq!(shard.compaction_status().began_ms, None);
        shard.compact().await;
        shard.delete_values(&mut model, 7..8).await;
        let freed = shard.compact().await.freed_bytes as usize;
        assert!((VALUE_BYTES..4 * VALUE_BYTES).contains(&freed), "{freed}");
        assert_eq!(shard.store.blob_stats().garbage_bytes, 0);
        assert_eq!(shard.store.stats().tombstones, 0);
        assert_eq!(shard.compact().await.freed_bytes, 0);
        shard.assert_holds(&model).await;
    });
}

#[test]
fn a_manual_compaction_ends_while_writes_continue() {
    with_shard(async |rt, _, mut shard| {
        let mut model = shard.fill_with_values(100).await;
        shard.store.manual_compaction.start(&shard.store);
        let mut keys = 50..500;
        while shard.compaction_status().running {
            let n = keys.next().expect("the compaction ends");
            shard.put_values(&mut model, n..=n, Metadata::default()).await;
            rt.sleep(SECOND / 200).await;
        }
        shard.assert_holds(&model).await;
    });
}

#[test]
fn a_manual_compaction_reports_a_failing_disk_and_can_be_repeated() {
    with_shard(async |_, world, mut shard| {
        let mut model = shard.fill_with_values(20).await;
        let disk = world.disk(1);
        shard.delete_values(&mut model, 0..1).await;
        disk.fail_at(disk.ops(), Fault::Io);
        assert!(shard.compact().await.failure.unwrap().starts_with("shard 0: "));
        assert_eq!(shard.compact().await.failure, None);
        shard.assert_holds(&model).await;
    });
}
