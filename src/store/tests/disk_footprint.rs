//! Tests of the disk space that a shard uses apart from its tables. It is small while the shard is small, and shrinks
//! again when the shard is idle.

use std::path::Path;
use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::scan::ScanRange;
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Disk, Fault};
use crate::store::WriteRejected;
use crate::store::format::{RESERVE, shard_dir};
use crate::store::options::{Options, WAL_SEGMENT_BYTES};

const MIB: u64 = 1 << 20;
const HALF_A_MINUTE: Duration = Duration::from_secs(30);

/// The sizes that a node uses by default.
fn defaults() -> Options {
    Options {
        memtable_bytes: 64 * MIB,
        wal_segment_bytes: WAL_SEGMENT_BYTES,
        l0_files_max: 4,
        keys_per_block_max: 16,
        gc_grace: Duration::from_secs(10 * 24 * 3600),
        ..options()
    }
}

/// Creates a new shard on a disk of known capacity. A shard keeps a reserve only if the capacity is known.
fn large_disk(seed: u64) -> (World, Disk) {
    let world = world(seed);
    let disk = world.disk(1);
    disk.set_capacity(2 << 30);
    (world, disk)
}

/// Starts the shard and runs `body` on it. Returns `None` if the disk crashed meanwhile.
fn boot<T>(world: &World, body: impl AsyncFnOnce(&Rt, &mut TestShard) -> T) -> Option<T> {
    let rt = world.boot(1, 1).remove(0);
    let run = world.try_run(&rt, async {
        // The pause makes this run's versions newer than those of the previous run.
        rt.sleep(Duration::from_secs(1)).await;
        let now = Version::at_ms(rt.wall_ms()).hlc;
        body(&rt, &mut TestShard::open(&rt, defaults(), now).await).await
    });
    run.ok()
}

fn bytes_of(disk: &Disk, is_counted: impl Fn(&Path) -> bool) -> u64 {
    let files = disk.files().into_iter();
    let counted = files.filter(|(path, _)| is_counted(path));
    counted.map(|(_, bytes)| bytes).sum()
}

fn log_bytes(disk: &Disk) -> u64 {
    bytes_of(disk, |path| path.iter().any(|part| part == "wal"))
}

fn non_table_bytes(disk: &Disk) -> u64 {
    bytes_of(disk, |path| path.iter().all(|part| part != "sst"))
}

/// Leaves no free byte, as another program that fills the disk would.
async fn fill_disk(rt: &Rt) {
    let path = Path::new("/data/others");
    let page = DISK_PAGE_BYTES as u64;
    let pages = rt.space(path).unwrap().free_bytes / page;
    let file = rt.open(path, Mode::Create).await.unwrap();
    let last_page = file.write_at(file.alloc(DISK_PAGE_BYTES), (pages - 1) * page);
    last_page.await.unwrap();
}

fn key(n: usize) -> String {
    format!("{n:05}")
}

impl TestShard {
    async fn put_many(&mut self, count: usize, value_bytes: usize) {
        for n in 0..count {
            self.put_pipelined(&key(n), value_bytes).await.unwrap();
        }
        self.wait_for_writes(0).await;
    }

    /// Deletes one key at a time, so that each deletion takes a page of the log. None may be refused.
    async fn delete_each(&mut self, keys: std::ops::Range<usize>) {
        for n in keys {
            self.write(&[(&key(n), None)]).await;
        }
    }

    async fn count(&self) -> usize {
        self.keys(ScanRange::default(), 500).await.len()
    }
}

#[test]
fn an_empty_shard_has_one_small_segment_until_its_first_write() {
    let (world, disk) = large_disk(39);
    boot(&world, async |rt, shard| {
        rt.sleep(LONG_WAIT).await;
        assert_eq!(log_bytes(&disk), 256 << 10);
        assert!(non_table_bytes(&disk) < 3 * MIB);
        shard.write(&[("a", Some("1"))]).await;
        rt.sleep(Duration::from_secs(1)).await;
        assert_eq!(log_bytes(&disk), MIB + (256 << 10));
    })
    .unwrap();
}

#[test]
fn a_file_system_that_reports_the_largest_size_accepts_puts() {
    let world = world(39);
    world.disk(1).set_capacity(u64::MAX);
    boot(&world, async |_, shard| {
        shard.put_many(6, MIB as usize).await;
        assert_eq!(shard.count().await, 6);
    })
    .unwrap();
}

#[test]
fn a_shard_with_a_few_writes_stays_small_through_restarts() {
    let (world, disk) = large_disk(40);
    for round in 0..12 {
        boot(&world, async |rt, shard| {
            for n in 0..round.min(1) * 100 {
                shard.write(&[(&key(n), Some("value"))]).await;
                rt.sleep(Duration::from_millis(20)).await;
            }
            for _ in 0..2 {
                let bytes = non_table_bytes(&disk);
                assert!(bytes < 9 * MIB, "round {round}: {bytes}");
                rt.sleep(HALF_A_MINUTE).await;
            }
            shard.store.close().await;
        })
        .unwrap();
    }
}

#[test]
fn a_shard_shrinks_within_30_idle_seconds_and_further_after_deletions() {
    let (world, disk) = large_disk(41);
    boot(&world, async |rt, shard| {
        for round in 0..2 {
            shard.put_many(100, 256 << 10).await;
            rt.sleep(Duration::from_secs(9)).await;
            let busy = non_table_bytes(&disk);
            assert!(busy > 150 * MIB, "round {round}: {busy}");
            rt.sleep(HALF_A_MINUTE - Duration::from_secs(9)).await;
            let idle = non_table_bytes(&disk);
            assert!((90 * MIB..100 * MIB).contains(&idle), "{idle}");
            let ops = disk.ops();
            rt.sleep(LONG_WAIT).await;
            assert_eq!(disk.ops(), ops, "an idle shard leaves the disk alone");
            assert_eq!(shard.count().await, 100);
        }
        shard.delete_each(0..100).await;
        rt.sleep(LONG_WAIT).await;
        let remaining = bytes_of(&disk, |_| true);
        assert!(remaining < 6 * MIB, "{:?}", disk.files());
    })
    .unwrap();
}

#[test]
fn a_shard_that_is_written_to_every_few_seconds_does_not_shrink() {
    let (world, disk) = large_disk(42);
    boot(&world, async |rt, shard| {
        shard.put_many(40, 100 << 10).await;
        rt.sleep(Duration::from_secs(1)).await;
        let before = log_bytes(&disk);
        for _ in 0..20 {
            shard.write(&[("a", Some("1"))]).await;
            rt.sleep(Duration::from_secs(9)).await;
        }
        assert_eq!((log_bytes(&disk), shard.store.stats().flushes), (before, 0));
        rt.sleep(HALF_A_MINUTE).await;
        assert!(log_bytes(&disk) < before / 4);
    })
    .unwrap();
}

#[test]
fn a_large_log_and_reserve_of_an_earlier_start_shrink() {
    let (world, disk) = large_disk(43);
    boot(&world, async |_, shard| {
        for _ in 0..60 {
            shard.put_many(1, 100 << 10).await;
        }
        shard.store.flush().await;
        shard.put_many(1, 100).await;
        shard.store.close().await;
    })
    .unwrap();
    let reserve = options().dir.join(shard_dir(0)).join(RESERVE);
    disk.write(&reserve, &vec![0; 73 << 20]);
    boot(&world, async |rt, shard| {
        assert!(log_bytes(&disk) > 4 * MIB);
        rt.sleep(HALF_A_MINUTE).await;
        assert!(non_table_bytes(&disk) < 6 * MIB, "{:?}", disk.files());
        assert_eq!(shard.count().await, 1);
    })
    .unwrap();
}

/// The disk fills up right after the last put, before any periodic check, or when the shard has shrunk.
#[test]
#[ignore = "long run"]
fn deletions_work_when_others_fill_the_disk_of_a_small_or_shrunk_shard() {
    let shapes = [(0, 0), (1, 10), (1500, 100), (600, 3000), (300, 100 << 10)];
    for (seed, (count, value_bytes)) in (44..).zip(shapes) {
        for (pause, restarts) in [(Duration::ZERO, false), (LONG_WAIT, false), (LONG_WAIT, true)] {
            let context = format!("{count} of {value_bytes} bytes, {pause:?}, restart: {restarts}");
            let (world, _) = large_disk(seed);
            let empty = async |rt: &Rt, shard: &mut TestShard| {
                shard.delete_each(0..count).await;
                rt.sleep(LONG_WAIT).await;
                let stats = shard.store.stats();
                let bytes_max = (count * value_bytes / 10).max(256 << 10) as u64;
                assert!(stats.table_bytes < bytes_max, "{context}: {stats:?}");
                assert_eq!(shard.count().await, 0, "{context}");
                assert_eq!(shard.put_pipelined("a", 1).await, Err(WriteRejected::Full), "{context}");
                shard.delete_each(0..1).await;
            };
            boot(&world, async |rt, shard| {
                shard.put_many(count, value_bytes).await;
                rt.sleep(pause + Duration::from_millis(100)).await;
                fill_disk(rt).await;
                if !restarts {
                    empty(rt, shard).await;
                }
            })
            .unwrap();
            if restarts {
                world.kill(1);
                boot(&world, empty).unwrap();
            }
        }
    }
}

#[test]
fn an_idle_shard_keeps_its_log_on_a_full_disk() {
    let (world, disk) = large_disk(48);
    boot(&world, async |rt, shard| {
        for _ in 0..40 {
            shard.put_many(1, 100 << 10).await;
        }
        shard.store.flush().await;
        rt.sleep(Duration::from_secs(1)).await;
        fill_disk(rt).await;
        let before = log_bytes(&disk);
        rt.sleep(LONG_WAIT).await;
        assert!(before > 16 * MIB && log_bytes(&disk) == before);
    })
    .unwrap();
}

/// Runs a shrink of the WAL once for each of its disk operations, and injects a fault at that operation with
/// `inject_fault`. It then cuts the power and restarts. The last WAL group holds only a Paxos promise, which no
/// memtable flush covers.
fn inject_fault_at_each_step_of_a_shrink(inject_fault: impl Fn(&Disk, u64)) {
    const KEYS: usize = 5;
    for op in 0.. {
        let (world, disk) = large_disk(1000 + op);
        let mut ballot = Version::ZERO;
        let mut first_op = 0;
        boot(&world, async |rt, shard| {
            shard.put_many(KEYS, 100 << 10).await;
            shard.write(&[(&key(0), None)]).await;
            shard.put_pipelined(&key(KEYS), 900 << 10).await.unwrap();
            ballot.hlc = shard.hlc + 1;
            shard.wait_for_writes(0).await;
            shard.store.acceptor.promise(&shard.store, b"promised", ballot, 0).unwrap();
            shard.in_flight += 1;
            shard.wait_for_writes(0).await;
            ballot = shard.store.acceptor.open_promises()[0].1;
            rt.sleep(Duration::from_secs(15)).await;
            assert!(log_bytes(&disk) > 3 * MIB);
            first_op = disk.ops();
            inject_fault(&disk, first_op + op);
            rt.sleep(LONG_WAIT).await;
            // A failed write to the WAL or the manifest stops the node. After any other failure the shrink is retried.
            let has_failed = shard.shared.completions().failure().is_some();
            let bytes_max = shard.store.admission.footprint(&shard.store.state.borrow()).idle_log_bytes_max();
            let has_shrunk = shard.store.wal.disk_bytes() <= bytes_max;
            assert!(has_failed || has_shrunk, "operation {op}");
        });
        let is_past_the_end = disk.ops() <= first_op + op;
        world.crash(1);
        disk.heal();
        boot(&world, async |rt, shard| {
            let keys = shard.keys(ScanRange::default(), 500).await;
            assert!(keys.into_iter().eq((1..=KEYS).map(key)), "operation {op}");
            let promised = (b"promised"[..].into(), ballot);
            assert_eq!(shard.store.acceptor.open_promises(), [promised], "operation {op}");
            shard.write(&[("after", Some("1"))]).await;
            rt.sleep(HALF_A_MINUTE).await;
            assert!(log_bytes(&disk) < 4 * MIB, "operation {op}");
        })
        .unwrap();
        if is_past_the_end {
            return assert!(op > 25, "a shrink of {op} operations");
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_crash_at_any_step_of_a_shrink_loses_no_row_and_no_promise() {
    inject_fault_at_each_step_of_a_shrink(Disk::crash_at);
}

#[test]
#[ignore = "long run"]
fn an_error_at_any_step_of_a_shrink_loses_no_row_and_no_promise() {
    inject_fault_at_each_step_of_a_shrink(|disk, op| disk.fail_at(op, Fault::Io));
}

#[test]
fn writes_that_arrive_during_a_shrink_survive_a_crash() {
    for seed in seeds(30) {
        let (world, disk) = large_disk(seed);
        boot(&world, async |rt, shard| {
            shard.put_many(8, 200 << 10).await;
            rt.sleep(Duration::from_secs(15)).await;
            let first_op = disk.ops();
            rt.sleep(Duration::from_millis(4800)).await;
            while disk.ops() <= first_op + seed {
                rt.sleep(Duration::from_micros(100)).await;
            }
            shard.write(&[("during", Some("1")), (&key(0), None)]).await;
            rt.sleep(Duration::from_millis(1 + seed % 2 * 1000)).await;
        })
        .unwrap();
        world.crash(1);
        boot(&world, async |_, shard| {
            let keys = shard.keys(ScanRange::default(), 500).await;
            let expected = (1..8).map(key).chain(["during".to_owned()]);
            assert!(keys.into_iter().eq(expected), "seed {seed}");
        })
        .unwrap();
    }
}

/// No memtable is flushed here, so only the edit that releases the log can keep the promises.
#[test]
fn a_log_that_holds_only_promises_shrinks_without_losing_them() {
    let (world, disk) = large_disk(7);
    let promised = boot(&world, async |rt, shard| {
        for n in 0..1000 {
            let ballot = Version { hlc: shard.hlc + 1, ..Version::ZERO };
            shard.store.acceptor.promise(&shard.store, key(n).as_bytes(), ballot, 0).unwrap();
            shard.in_flight += 1;
            shard.wait_for_writes(0).await;
        }
        let before = log_bytes(&disk);
        let promised = shard.store.acceptor.open_promises();
        rt.sleep(HALF_A_MINUTE).await;
        let after = log_bytes(&disk);
        assert!(after < before / 2, "{before} to {after}");
        assert_eq!(promised.len(), 1000);
        promised
    });
    world.crash(1);
    let found = boot(&world, async |_, shard| shard.store.acceptor.open_promises());
    assert!(found.is_some() && found == promised);
}
