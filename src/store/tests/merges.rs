//! Tests of trees with many runs: what their merges cost, and that an interrupted merge changes no result.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::row_meta::manifest_format;
use super::{LONG_WAIT, TestShard, options, world};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::tunables::Tunables;
use crate::base::scan::ScanRange;
use crate::base::slices::{Slice, Slices};
use crate::base::test_size::{seeds, sized};
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::compaction::job::Lane;
use crate::store::compaction::stats::CompactionStats;
use crate::store::format::row_format::RowFormat;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

const KEYS: u32 = 240;
const TICK: Duration = Duration::from_micros(100);

fn short_steps() -> Tunables {
    // The versions date from 1970, and cold tables would be merged for a single tombstone.
    let cold_after = Duration::from_secs(u32::MAX.into());
    Tunables { merge_step_tables: 2, table_bytes_max: 600, cold_after, ..Tunables::default() }
}

async fn open(rt: &Rt, options: Options, tunables: Tunables) -> TestShard {
    let config = SharedConfig { blob_threshold: Some(300), tunables, ..SharedConfig::with_cache(0) };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    TestShard::open_on(&shared, rt, Options { l0_files_max: 1, ..options }, 0).await
}

fn key(number: u32) -> String {
    format!("{number:06}")
}

impl TestShard {
    fn runs(&self) -> u64 {
        CompactionStats::of(&self.store).runs
    }

    fn has_work(&self) -> bool {
        let scheduler = &self.store.scheduler;
        scheduler.has_running_jobs() || scheduler.next_work(&self.store, Lane::Compact).is_some()
    }

    /// Waits for the end of the next compaction. Returns false if none is due.
    async fn next_compaction(&self) -> bool {
        let before = self.store.stats().compactions;
        while self.store.stats().compactions == before && self.has_work() {
            self.store.rt.sleep(TICK).await;
        }
        self.store.stats().compactions > before
    }

    async fn finish_compactions(&self) {
        while self.next_compaction().await {}
    }
}

/// The live values that a shard must have.
struct Model {
    rng: Rng,
    values: BTreeMap<String, String>,
    hlc: u64,
}

impl Model {
    fn new(seed: u64) -> Model {
        Model { rng: Rng::with_seed(seed), values: BTreeMap::new(), hlc: 1000 }
    }

    fn next_hlc(&mut self) -> u64 {
        self.hlc += 1;
        self.hlc
    }

    /// Writes one table of values, blobs and late rows, and of tombstones that may be purged at once.
    async fn write_table(&mut self, shard: &mut TestShard, rows: u32) {
        for _ in 0..rows {
            let key = key(self.rng.u32(..KEYS));
            let kind = self.rng.u8(..20);
            shard.hlc = self.next_hlc();
            if kind == 0 && self.values.contains_key(&key) {
                shard.hlc = self.rng.u64(..1000);
                shard.write(&[(&key, Some("late"))]).await;
            } else if kind < 3 {
                shard.write(&[(&key, None)]).await;
                self.values.remove(&key);
            } else {
                let value = format!("{:width$}", self.hlc, width = if kind == 3 { 300 } else { 80 });
                shard.write(&[(&key, Some(&value))]).await;
                self.values.insert(key, value);
            }
        }
        shard.store.flush().await;
    }

    /// Writes until the shard has this many runs, or 100 tables have not sufficed.
    async fn grow_runs(&mut self, shard: &mut TestShard, runs: u64) {
        self.write_table(shard, 2 * KEYS).await;
        shard.finish_compactions().await;
        // A value and its tombstone lie beyond the oldest run, in tables of which the first step takes only a part.
        // The run below them keeps those tables from being split for their overlap with the oldest.
        for (last_key, value) in [("zz", Some("kept")), ("z", Some("deleted")), ("z", None)] {
            for key in (0..6).map(key) {
                shard.hlc = self.next_hlc();
                shard.write(&[(&key, Some("short"))]).await;
                self.values.insert(key, "short".to_owned());
            }
            shard.hlc = self.next_hlc();
            shard.write(&[(last_key, value)]).await;
            shard.store.flush().await;
            shard.finish_compactions().await;
        }
        self.values.insert("zz".to_owned(), "kept".to_owned());
        for _ in 0..100 {
            if shard.runs() < runs {
                self.write_table(shard, 8).await;
                shard.finish_compactions().await;
            }
        }
    }

    async fn check(&self, shard: &TestShard) -> Result<(), &'static str> {
        if !shard.keys(ScanRange::default(), 1000).await.iter().eq(self.values.keys()) {
            return Err("a scan lists other keys");
        }
        for key in (0..KEYS).map(key) {
            if shard.get(&key).await.as_ref() != self.values.get(&key) {
                return Err("a lookup is stale");
            }
        }
        Ok(())
    }

    /// Checks a backup, in which no compaction changes the tree during the check.
    async fn check_backup(&self, shard: &TestShard, dir: &Path) -> Result<(), &'static str> {
        let rt = &shard.store.rt;
        shard.store.checkpoint(dir, options().node_uuid).await.unwrap();
        let copy = open(rt, Options { dir: dir.into(), ..options() }, short_steps()).await;
        copy.store.close().await;
        self.check(&copy).await
    }
}

/// Returns a world whose shard has several runs, and enough in level 0 for a merge of them all.
fn before_full_merge(seed: u64) -> (World, Model) {
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    let mut model = Model::new(seed);
    world.run(&rt, async {
        let mut shard = open(&rt, Options { memtable_bytes: 1 << 20, ..options() }, short_steps()).await;
        shard.shared.limit_purging(0);
        model.grow_runs(&mut shard, 4).await;
        model.write_table(&mut shard, KEYS / 2).await;
        shard.store.close().await;
    });
    (world, model)
}

/// Cuts the power during the second compaction after each start, and checks the tree that each start finds. Returns the
/// number of starts until nothing was left to merge.
fn merge_amid_crashes(seed: u64) -> Result<u32, &'static str> {
    let (world, mut model) = before_full_merge(seed);
    for starts in 1..200 {
        let rt = world.boot(1, 1).remove(0);
        let is_done = world.run(&rt, async {
            let found = open(&rt, options(), short_steps()).await;
            found.store.close().await;
            model.check(&found).await?;
            let shard = open(&rt, options(), short_steps()).await;
            let is_done = !shard.next_compaction().await;
            assert!(!is_done || shard.runs() <= 2, "seed {seed}: {} runs are left", shard.runs());
            rt.sleep(TICK * model.rng.u32(1..100)).await;
            Ok::<_, &str>(is_done)
        })?;
        if is_done {
            return Ok(starts);
        }
        world.crash(1);
    }
    Err("the merge never ends")
}

#[test]
fn a_merge_ends_and_changes_no_result_although_the_power_fails_after_each_step() {
    for seed in seeds(30) {
        let starts = merge_amid_crashes(seed);
        assert!(starts.is_ok_and(|starts| starts > 5), "seed {seed}: {starts:?}");
    }
}

#[test]
#[ignore = "long run"]
fn a_planted_stale_read_and_a_planted_early_purge_are_caught() {
    for (bug, symptom) in
        [(Bug::StepPassesOlderRows, "a lookup is stale"), (Bug::RemainderPurgesEarly, "a scan lists other keys")]
    {
        bugs::inject(Some(bug));
        assert!((0..10).any(|seed| merge_amid_crashes(seed) == Err(symptom)), "{bug:?}");
    }
    bugs::inject(None);
}

#[test]
fn a_shard_goes_on_merging_although_every_plan_is_refused() {
    bugs::inject(Some(Bug::EveryPlanRefused));
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        let key = |n: u32| format!("{:03}", n * 37 % 200);
        for n in 0..1_000 {
            shard.write(&[(&key(n), Some(&format!("{n:0100}")))]).await;
            if n % 20 == 0 {
                shard.store.flush().await;
            }
        }
        rt.sleep(LONG_WAIT).await;
        let stats = CompactionStats::of(&shard.store);
        assert!(stats.refused_plans > 0 && stats.runs <= 4 && !shard.store.is_compaction_behind(), "{stats:?}");
        assert!(shard.store.levels().level(0).len() < options().l0_files_max);
        for n in 800..1_000 {
            assert_eq!(shard.get(&key(n)).await, Some(format!("{n:0100}")));
        }
    });
    bugs::inject(None);
}

#[test]
fn a_merge_survives_writes_disk_errors_backups_and_a_cleanup_between_its_steps() {
    let dropped: Slices = Slice::all().filter(|slice| slice.index() % 8 == 0).collect();
    for seed in seeds(30) {
        let (world, mut model) = before_full_merge(seed);
        let rt = world.boot(1, 1).remove(0);
        let disk = world.disk(1);
        world.run(&rt, async {
            let mut shard = open(&rt, options(), short_steps()).await;
            for step in 0..12 {
                shard.next_compaction().await;
                match (seed + step) % 4 {
                    0 => model.write_table(&mut shard, 8).await,
                    1 => assert_eq!(model.check_backup(&shard, Path::new(&format!("/{step}"))).await, Ok(())),
                    kind => {
                        let fault = if kind == 2 { Fault::Full } else { Fault::FlipRead };
                        disk.fail_at(disk.ops() + model.rng.u64(..20), fault);
                        shard.next_compaction().await;
                        disk.heal();
                        shard.store.close().await;
                        assert_eq!(model.check(&shard).await, Ok(()), "seed {seed}, step {step}");
                        shard = open(&rt, options(), short_steps()).await;
                    }
                }
            }
            shard.store.cleanup.start(&shard.store, &dropped);
            while shard.store.cleanup.pending_bytes(&shard.store) > 0 {
                rt.sleep(std::time::Duration::from_millis(10)).await;
            }
            model.values.retain(|key, _| !dropped.contains(Partitioner::UNGROUPED.hash(key.as_bytes()).slice()));
            assert_eq!(model.check(&shard).await, Ok(()), "seed {seed}");
        });
    }
}

#[test]
fn a_fifth_run_raises_the_format_of_the_manifest_and_keeps_that_of_the_rows() {
    for (rows, old_format, new_format) in [(RowFormat::Plain, 1, 5), (RowFormat::Transactions, 4, 6)] {
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        let mut model = Model::new(1);
        world.run(&rt, async {
            let options = Options { memtable_bytes: 1 << 20, ..options() };
            let mut shard = open(&rt, options.clone(), short_steps()).await;
            shard.store.manifest.append_with_format(&shard.store.empty_edit(), rows).await.unwrap();
            model.grow_runs(&mut shard, 4).await;
            assert_eq!(manifest_format(&world), old_format);
            model.grow_runs(&mut shard, 5).await;
            shard.store.close().await;
            assert_eq!((shard.runs(), manifest_format(&world)), (5, new_format));

            let shard = open(&rt, options, short_steps()).await;
            assert_eq!(shard.store.row_format.get(), rows);
            shard.store.manual_compaction.start(&shard.store);
            rt.sleep(LONG_WAIT).await;
            assert_eq!(shard.runs(), 1);
            assert_eq!(model.check(&shard).await, Ok(()));
        });
    }
}

#[test]
fn a_manual_compaction_ends_although_writes_and_late_rows_keep_arriving() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let mut model = Model::new(1);
    world.run(&rt, async {
        let mut shard = open(&rt, Options { memtable_bytes: 1 << 20, ..options() }, short_steps()).await;
        model.grow_runs(&mut shard, 4).await;
        shard.store.manual_compaction.start(&shard.store);
        let mut tables = 0;
        while shard.store.manual_compaction.status(&shard.store).running {
            shard.hlc = 0;
            shard.write(&[(model.values.keys().next().unwrap(), Some("late"))]).await;
            model.write_table(&mut shard, 3).await;
            for _ in 0..4 {
                shard.next_compaction().await;
            }
            tables += 1;
            assert!(tables < 100, "it does not end");
        }
        assert_eq!(model.check(&shard).await, Ok(()));
    });
}

/// Loads these keys, and returns the bytes that compactions have written for each byte that was flushed.
fn rewrites_of_load(keys: &[u32]) -> f64 {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard =
            TestShard::open(&rt, Options { memtable_bytes: 64 << 10, l0_files_max: 4, ..options() }, 0).await;
        let value = "x".repeat(4000);
        for number in keys {
            shard.write(&[(&key(*number), Some(&value))]).await;
        }
        shard.finish_compactions().await;
        let stats = CompactionStats::of(&shard.store);
        assert!(stats.runs < 12 && !stats.is_throttled, "{stats:?}");
        stats.compacted_bytes as f64 / stats.flushed_bytes as f64
    })
}

#[test]
fn ordered_keys_are_rewritten_once_and_random_ones_a_few_times() {
    let mut keys: Vec<u32> = (0..16 * sized(60, 600)).collect();
    let ordered = rewrites_of_load(&keys);
    Rng::with_seed(1).shuffle(&mut keys);
    let random = rewrites_of_load(&keys);
    assert!(ordered < 1.1 && random < 6.5, "{ordered} and {random}");
}
