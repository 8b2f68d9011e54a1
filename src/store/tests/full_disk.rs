//! Tests of a shard whose disk is filled by its own writes or by other programs. It must always be possible to free
//! space again.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::scan::ScanRange;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Disk, Fault};
use crate::store::WriteRejected;
use crate::store::format::{RESERVE, initial_current};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

mod copy_on_write;

const DISK: u64 = 12 << 20;
const VALUE: usize = 4000;

fn larger_options() -> Options {
    Options { memtable_bytes: 128 << 10, l0_files_max: 4, gc_grace: Duration::from_secs(10 * 24 * 3600), ..options() }
}

fn used(disk: &Disk) -> u64 {
    disk.files().iter().map(|(_, bytes)| bytes).sum()
}

fn reserve(disk: &Disk) -> Option<(PathBuf, u64)> {
    let mut files = disk.files().into_iter();
    files.find(|(path, _)| path.ends_with(RESERVE))
}

fn key(n: usize) -> String {
    format!("{n:05}")
}

impl TestShard {
    /// Writes values under new keys, numbered from `from`, until the disk is full. Returns the total number of keys.
    async fn fill(&mut self, rt: &Rt, from: usize) -> usize {
        for n in from.. {
            match self.put_pipelined(&key(n), VALUE).await {
                Ok(()) => {}
                Err(WriteRejected::Busy) => self.wait_for_writes(0).await,
                Err(refused) => {
                    assert_eq!(refused, WriteRejected::Full);
                    self.wait_for_writes(0).await;
                    return n;
                }
            }
            if n % 100 == 0 {
                rt.sleep(Duration::from_millis(10)).await;
            }
            assert!(n < 10_000, "it never gets full");
        }
        unreachable!("the loop ends by returning")
    }

    async fn delete(&mut self, keys: std::ops::Range<usize>) {
        for n in keys {
            self.write(&[(&key(n), None)]).await;
        }
    }
}

/// Opens the shard with a clock that starts at the wall time, or at `hlc` if that is later.
async fn open(rt: &Rt, options: &Options, hlc: u64) -> TestShard {
    let now = crate::base::version::Version::at_ms(rt.wall_ms()).hlc;
    TestShard::open(rt, options.clone(), now.max(hlc)).await
}

#[test]
#[ignore = "long run"]
fn deletions_repeatedly_free_a_disk_filled_by_puts() {
    let world = world(30);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(DISK);
    world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), 0).await;
        rt.sleep(LONG_WAIT).await;
        let mut first = 0;
        for round in 0..5 {
            let count = shard.fill(&rt, 0).await;
            let bytes = (count * VALUE) as u64;
            assert!(bytes > DISK / 3, "round {round}: only {count} values fit");
            first = if round == 0 { count } else { first };
            assert!(count > first * 3 / 4, "round {round}: {count} of {first}");
            assert!(shard.store.stats().full);
            shard.delete(0..count).await;
            rt.sleep(LONG_WAIT).await;
            let stats = shard.store.stats();
            assert!(!stats.full && 10 * stats.table_bytes < bytes, "{stats:?}");
            assert!(shard.keys(ScanRange::default(), 100).await.is_empty());
        }
        shard.store.close().await;
    });
}

/// Opens a shard of a disk with two, on a core of its own.
async fn open_one_of_two(rt: &Rt, disk: &Disk, shard: u16) -> TestShard {
    let (path, bytes) = initial_current(shard);
    disk.write(&options().dir.join(path), &bytes);
    let config = SharedConfig { shards_on_disk: 2, blob_threshold: Some(64), ..SharedConfig::with_cache(64 << 10) };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    TestShard::open_on(&shared, rt, Options { shard, ..larger_options() }, 0).await
}

#[test]
fn a_shard_frees_its_garbage_for_a_batch_that_another_has_refused() {
    let world = world(32);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(2 * DISK);
    world.run(&rt, async {
        let mut with_garbage = open_one_of_two(&rt, &disk, 0).await;
        let mut other = open_one_of_two(&rt, &disk, 1).await;
        for n in (0..800).chain((0..800).step_by(4)) {
            with_garbage.put_pipelined(&key(n), VALUE).await.unwrap();
        }
        with_garbage.wait_for_writes(0).await;
        with_garbage.store.flush().await;
        rt.sleep(LONG_WAIT).await;
        let before = with_garbage.store.stats().table_bytes;
        assert!(!with_garbage.store.must_reclaim());

        assert_eq!(other.put_pipelined("large", DISK as usize / 2).await, Err(WriteRejected::Full));
        assert!(other.store.must_reclaim() && !other.store.refuses_puts());
        rt.sleep(LONG_WAIT).await;
        let after = with_garbage.store.stats().table_bytes;
        assert!(after < before / 100 * 85, "{after} of {before} bytes are left");
        assert!(!with_garbage.store.must_reclaim(), "the shortage is over");
    });
}

#[test]
fn a_batch_that_is_retried_does_not_keep_a_disk_reclaiming_in_vain() {
    let world = world(32);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(2 * DISK);
    world.run(&rt, async {
        let mut shard = open_one_of_two(&rt, &disk, 0).await;
        let mut seconds_reclaiming = 0;
        for n in 0..120 {
            assert_eq!(shard.put_pipelined("large", DISK as usize / 2).await, Err(WriteRejected::Full));
            shard.write(&[(&key(n), Some("value"))]).await;
            seconds_reclaiming += u32::from(shard.store.must_reclaim());
            rt.sleep(Duration::from_secs(1)).await;
        }
        assert!((1..=42).contains(&seconds_reclaiming), "{seconds_reclaiming}");
    });
}

#[test]
fn a_shard_that_frees_space_for_another_is_not_surveyed_after_each_write() {
    let world = world(32);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(2 * DISK);
    world.run(&rt, async {
        let mut shard = open_one_of_two(&rt, &disk, 0).await;
        assert_eq!(shard.put_pipelined("large", DISK as usize / 2).await, Err(WriteRejected::Full));
        let mut surveys = 0;
        for n in 0..100 {
            shard.write(&[(&key(n), Some("value"))]).await;
            assert!(shard.store.must_reclaim());
            surveys += u32::from(shard.store.reclaimer.needs_survey(&shard.store));
            rt.sleep(Duration::from_millis(10)).await;
        }
        assert!(surveys <= 1, "{surveys}");
    });
}

#[test]
fn deletions_free_a_disk_filled_by_other_programs() {
    let world = world(31);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(4 * DISK);
    world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), 0).await;
        for n in 0..1000 {
            shard.put_pipelined(&key(n), VALUE).await.unwrap();
        }
        shard.wait_for_writes(0).await;
        rt.sleep(LONG_WAIT).await;
        disk.set_capacity(used(&disk));
        let count = shard.fill(&rt, 1000).await;
        shard.delete(0..count).await;
        rt.sleep(LONG_WAIT).await;
        let stats = shard.store.stats();
        assert!(stats.table_bytes < 400_000, "{stats:?}");
        shard.write(&[("after", Some("1"))]).await;
        assert_eq!(shard.keys(ScanRange::default(), 100).await, ["after"]);
        shard.store.close().await;
    });
}

/// Concurrent writers keep retrying after they are rejected. Their deletions keep triggering flushes.
#[test]
fn concurrent_retrying_writers_do_not_use_the_reserved_space() {
    let world = world(37);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(DISK / 2);
    world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), 0).await;
        for round in 0..40 {
            for n in 0..20 {
                shard.put_pipelined(&key(n * 40 + round), 100_000).await.ok();
            }
            shard.wait_for_writes(0).await;
            shard.write(&[("other", None)]).await;
            shard.store.freeze();
        }
        assert!(shard.store.stats().full);
        shard.delete(0..800).await;
        rt.sleep(LONG_WAIT).await;
        let stats = shard.store.stats();
        assert!(!stats.full && stats.table_bytes < DISK / 20, "{stats:?}");
        shard.store.close().await;
    });
}

/// Restarts the shard ten times. After each start, all keys must be readable and one more must be deletable.
fn assert_restarts_work(world: &World, mut hlc: u64, count: usize) {
    for boot in 0..10 {
        let rt = world.boot(1, 1).remove(0);
        hlc = world.run(&rt, async {
            let mut shard = open(&rt, &larger_options(), hlc).await;
            let keys = shard.keys(ScanRange::default(), 500).await;
            assert_eq!(keys.len(), count - boot, "boot {boot}");
            assert_eq!(shard.get(&key(count - 1)).await.map(|value| value.len()), Some(VALUE));
            shard.delete(boot..boot + 1).await;
            shard.store.close().await;
            shard.hlc
        });
    }
}

#[test]
#[ignore = "long run"]
fn a_shard_on_a_full_disk_restarts_repeatedly() {
    for filled_by_others in [false, true] {
        let world = world(32);
        let rt = world.boot(1, 1).remove(0);
        let disk = world.disk(1);
        disk.set_capacity(DISK);
        let (hlc, count) = world.run(&rt, async {
            let mut shard = open(&rt, &larger_options(), 0).await;
            rt.sleep(LONG_WAIT).await;
            let count = shard.fill(&rt, 0).await;
            shard.store.close().await;
            (shard.hlc, count)
        });
        let reserve_bytes = reserve(&disk).map_or(0, |(_, bytes)| bytes);
        assert!(reserve_bytes > larger_options().wal_segment_bytes, "a reserve of {reserve_bytes}");
        if filled_by_others {
            disk.set_capacity(used(&disk));
        }
        assert_restarts_work(&world, hlc, count);
    }
}

/// The disk has space for either two WAL segments, or one segment and the table whose flush releases the old one.
#[test]
fn a_flush_takes_priority_over_preallocating_a_segment() {
    let world = world(36);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    disk.set_capacity(DISK);
    let hlc = world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), 0).await;
        for n in 0..20 {
            shard.put_pipelined(&key(n), VALUE).await.unwrap();
        }
        shard.wait_for_writes(0).await;
        rt.sleep(LONG_WAIT).await;
        shard.store.close().await;
        shard.hlc
    });
    disk.remove(&reserve(&disk).expect("there was room for it").0);
    let filler_bytes = DISK - used(&disk) - larger_options().wal_segment_bytes;
    disk.write(Path::new("/others"), &vec![0; filler_bytes as usize]);
    assert_restarts_work(&world, hlc, 20);
}

#[test]
fn a_shard_without_space_opens_read_only_and_later_accepts_writes() {
    let world = world(33);
    let disk = world.disk(1);
    let rt = world.boot(1, 1).remove(0);
    let hlc = world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        shard.write(&[("b", Some("2"))]).await;
        shard.store.close().await;
        shard.hlc
    });
    for _ in 0..2 {
        let rt = world.boot(1, 1).remove(0);
        disk.fail_from(disk.ops(), Fault::ReadOnly);
        world.run(&rt, async {
            let mut shard = open(&rt, &larger_options(), hlc).await;
            assert_eq!(shard.get("a").await.as_deref(), Some("1"));
            assert_eq!(shard.get("b").await.as_deref(), Some("2"));
            assert_eq!(shard.put_pipelined("c", 10).await, Err(WriteRejected::Full));
            assert!(shard.store.stats().full);
            shard.store.close().await;
        });
    }
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), hlc).await;
        assert_eq!(shard.put_pipelined("c", 10).await, Err(WriteRejected::Full));
        disk.heal();
        rt.sleep(LONG_WAIT).await;
        shard.write(&[("c", Some("3"))]).await;
        assert!(!shard.store.stats().full);
        assert_eq!(shard.keys(ScanRange::default(), 9).await, ["a", "b", "c"]);
        shard.store.close().await;
    });
}

#[test]
#[ignore = "long run"]
fn overwriting_the_same_keys_never_fills_the_disk() {
    let world = world(34);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    let size = DISK * 2 / 3;
    disk.set_capacity(size);
    world.run(&rt, async {
        let mut shard = open(&rt, &larger_options(), 0).await;
        let mut rng = fastrand::Rng::with_seed(34);
        let keys = (size * 3 / 10) as usize / VALUE;
        let mut peak_used = 0;
        for n in 0..10 * size as usize / VALUE {
            while let Err(refused) = shard.put_pipelined(&key(rng.usize(..keys)), VALUE).await {
                assert_eq!(refused, WriteRejected::Busy, "after {n} values");
                shard.wait_for_writes(0).await;
            }
            peak_used = peak_used.max(used(&disk));
        }
        shard.wait_for_writes(0).await;
        assert!(peak_used > size / 2, "the disk was never short: {peak_used}");
        shard.store.close().await;
    });
}

/// A compaction installs its output in steps, while its upper input table stays visible to readers. An old value in
/// that table must stay hidden, although the lower table that held its tombstone has been removed.
#[test]
#[ignore = "long run"]
fn a_crash_during_incremental_compaction_resurrects_no_key() {
    const KEYS: usize = 80;
    let is_deleted = |n: usize| n % 7 == 3;
    let mut options = Options { memtable_bytes: 8 << 10, l0_files_max: 4, ..larger_options() };
    let mut crashes = 0;
    for op in 0.. {
        let world = world(35);
        let disk = world.disk(1);
        let rt = world.boot(1, 1).remove(0);
        options.gc_grace = Duration::from_secs(24 * 3600);
        let before = world.run(&rt, async {
            let mut shard = open(&rt, &options, 0).await;
            for n in 0..KEYS {
                let value = "x".repeat(300);
                let value = (!is_deleted(n)).then_some(value.as_str());
                shard.write(&[(&key(n), value)]).await;
                if n % 20 == 19 {
                    shard.store.flush().await;
                }
            }
            rt.sleep(LONG_WAIT).await;
            let levels = shard.store.levels();
            let lengths = [0, 1, 2, 3].map(|level| levels.level(level).len());
            assert!(lengths[1] > 1, "{lengths:?}");
            shard.store.close().await;
            shard.hlc - 2 * KEYS as u64
        });
        // From now on, tombstones may be purged.
        options.gc_grace = Duration::ZERO;
        let rt = world.boot(1, 1).remove(0);
        let result = world.try_run(&rt, async {
            let mut shard = open(&rt, &options, 0).await;
            shard.hlc = before;
            for round in 0..4 {
                for n in (0..KEYS).filter(|n| is_deleted(*n) && n % 4 == round) {
                    shard.write(&[(&key(n), Some("late"))]).await;
                }
                if round == 3 {
                    disk.set_capacity(used(&disk) + (30 << 10));
                    disk.crash_at(disk.ops() + op);
                }
                shard.store.flush().await;
            }
            rt.sleep(LONG_WAIT).await;
            assert!(shard.store.stats().compactions > 0);
            shard.store.close().await;
        });
        world.crash(1);
        disk.heal();
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = open(&rt, &options, 0).await;
            let live = (0..KEYS).filter(|n| !is_deleted(*n)).map(key);
            let found = shard.keys(ScanRange::default(), 100).await;
            assert!(found.into_iter().eq(live), "stopped at operation {op}");
            shard.store.close().await;
        });
        if result.is_ok() {
            break;
        }
        crashes += 1;
    }
    assert!(crashes > 20, "{crashes}");
}
