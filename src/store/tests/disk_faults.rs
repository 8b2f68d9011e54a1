//! Tests of a shard on a full or corrupt disk: what it rejects, what keeps working, and what it logs.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::scan::ScanRange;
use crate::rt::sim::World;
use crate::store::format::{initial_current, shard_dir};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::{Store, WriteRejected};

/// Flips one bit in every table that the shard has on disk.
fn damage_tables(world: &World, shard: u16) {
    let sst = options().dir.join(shard_dir(shard)).join("sst");
    for (path, _) in world.disk(1).files() {
        if path.starts_with(&sst) {
            assert!(world.disk(1).flip(&path, 40, 1));
        }
    }
}

#[test]
fn a_corrupt_table_blocks_neither_compactions_nor_writes() {
    let world = world(6);
    let (path, bytes) = initial_current(1);
    world.disk(1).write(&options().dir.join(path), &bytes);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        let mut bad = TestShard::open_on(&shared, &rt, options(), 0).await;
        bad.write(&[("a", Some(&"1".repeat(100)))]).await;
        bad.store.flush().await;
        damage_tables(&world, 0);
        for n in 0..2000 {
            let result = bad.put_pipelined(&format!("{:02}", n % 20), 200).await;
            assert_ne!(result, Err(WriteRejected::Full), "write {n}");
        }
        bad.wait_for_writes(0).await;
        let other = Options { shard: 1, ..options() };
        let mut good = TestShard::open_on(&shared, &rt, other, 0).await;
        for n in 0..100 {
            good.put_pipelined(&format!("{n:02}"), 200).await.unwrap();
        }
        good.wait_for_writes(0).await;
        rt.sleep(LONG_WAIT).await;
        assert!(good.store.stats().compactions > 0, "the other shard waits");
        let stats = bad.store.stats();
        assert!(stats.compactions > 0 && stats.gaps == 1, "{stats:?}");
        assert!(shared.job_failures() < 5);
    });
}

#[test]
fn writes_succeed_without_space_for_another_manifest() {
    let world = world(8);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        rt.sleep(LONG_WAIT).await;
        let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
        // The free space is less than a manifest of the usual size, but more than all tables need.
        disk.set_capacity(used + (700 << 10));
        for n in 0..300 {
            let accepted = shard.put_pipelined(&format!("{:01}", n % 7), 4 << 10).await;
            assert_eq!(accepted, Ok(()), "write {n}: {:?}", disk.files());
            shard.wait_for_writes(0).await;
            rt.sleep(Duration::from_millis(20)).await;
        }
        shard.store.close().await;
    });
}

#[test]
fn small_writes_succeed_with_space_for_tables_but_not_for_more_log() {
    let world = world(14);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    let options = Options { memtable_bytes: 64 << 10, wal_segment_bytes: 128 << 10, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        // Each write takes a page of the log: 4 KiB for a few bytes.
        for n in 0..100 {
            shard.write(&[(&format!("{n:04}"), Some("v"))]).await;
        }
        rt.sleep(LONG_WAIT).await;
        assert_eq!(shard.store.stats().flushes, 0);
        let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
        disk.set_capacity(used + (100 << 10));
        for n in 100..500 {
            shard.write(&[(&format!("{n:04}"), Some("v"))]).await;
            rt.sleep(Duration::from_millis(50)).await;
        }
        assert!(shard.store.stats().flushes > 0);
        assert_eq!(shard.keys(ScanRange::default(), 100).await.len(), 500);
        shard.store.close().await;
    });
}

#[test]
fn the_warning_of_a_full_disk_names_tombstones_if_they_are_most_rows() {
    for (deleted, is_named) in [(2, false), (8, true)] {
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        let disk = world.disk(1);
        let logged = Rc::new(RefCell::new(String::new()));
        let log = Rc::clone(&logged);
        world.run(&rt, async {
            let config = SharedConfig { shards_on_disk: 1, ..SharedConfig::with_cache(0) };
            let shared = Shared::new(&rt, config, Rc::new(move |text: &str| log.borrow_mut().push_str(text)));
            let mut shard = TestShard::open_on(&shared, &rt, options(), rt.wall_ms() << 16).await;
            for n in 0..10 {
                shard.write(&[(&n.to_string(), (n >= deleted).then_some("v"))]).await;
            }
            shard.store.flush().await;
            disk.set_capacity(0);
            rt.sleep(LONG_WAIT).await;
        });
        let logged = logged.take();
        assert!(logged.contains("full"), "{logged}");
        assert_eq!(logged.contains("are tombstones") && logged.contains("GC_GRACE"), is_named, "{logged}");
    }
}

#[test]
fn flushes_that_read_back_corrupt_reject_writes_and_are_logged_once() {
    let world = world(15);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    let log_lines = Rc::new(RefCell::new(Vec::new()));
    let log = Rc::clone(&log_lines);
    world.run(&rt, async {
        let log = Rc::new(move |text: &str| log.borrow_mut().push(text.to_owned()));
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), log);
        let mut shard = TestShard::open_on(&shared, &rt, options(), 0).await;
        disk.rot_reads(".sst", 1);
        let mut n = 0;
        while shard.put_pipelined(&format!("{n:02}"), 5 << 10).await != Err(WriteRejected::Full) {
            rt.sleep(Duration::from_secs(1)).await;
            n += 1;
            assert!(n < 60, "writers wait for flushes that cannot succeed");
        }
        rt.sleep(LONG_WAIT).await;
        // Sometimes the flipped bit is harmless, and a flush succeeds. Each attempt names a different file, which alone
        // must not cause a new log line.
        let log_lines = log_lines.take();
        let flushes: Vec<_> = log_lines.iter().filter(|line| line.contains("flushing")).collect();
        let is_recovery = |line: &String| line.contains("works again");
        assert!(flushes.windows(2).all(|pair| is_recovery(pair[0]) != is_recovery(pair[1])), "{log_lines:?}");
        let failure_lines = log_lines.iter().filter(|line| !is_recovery(line)).count();
        assert!(shared.job_failures() > failure_lines as u64, "{log_lines:?}");
        disk.end_rot();
        rt.sleep(LONG_WAIT).await;
        shard.wait_for_writes(0).await;
        shard.write(&[("after", Some("1"))]).await;
        shard.store.close().await;
    });
}

#[test]
fn a_node_on_a_full_disk_starts_again() {
    let world = world(11);
    let disk = world.disk(1);
    let options = Options { wal_segment_bytes: 4 << 20, ..options() };
    for boot in 0..2 {
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options.clone(), boot).await;
            assert_eq!(shard.get("a").await.is_some(), boot > 0);
            shard.write(&[("a", Some("1"))]).await;
            rt.sleep(LONG_WAIT).await;
            shard.store.close().await;
        });
        // The only free space is what removing an unused segment will release.
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
    }
}

#[test]
fn a_job_that_fails_leaves_no_files() {
    let world = world(12);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    let in_sst = || {
        let files = disk.files();
        let inside = files.iter().filter(|(path, _)| path.starts_with("/data/shards/0000/sst"));
        inside.count()
    };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        rt.sleep(LONG_WAIT).await;
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
        shard.put_pipelined("a", 5 << 10).await.unwrap();
        shard.wait_for_writes(0).await;
        rt.sleep(LONG_WAIT).await;
        assert!(shard.shared.job_failures() > 10, "tried again and again");
        assert_eq!((in_sst(), shard.store.stats().flushes), (0, 0));
        disk.heal();
        rt.sleep(LONG_WAIT).await;
        assert_eq!((in_sst(), shard.store.stats().flushes), (1, 1));
        shard.store.close().await;
    });
}

#[test]
fn a_failed_open_changes_no_file_and_names_the_corrupt_one() {
    for damaged in ["sst", "wal"] {
        let world = world(10);
        let rt = world.boot(1, 1).remove(0);
        let disk = world.disk(1);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options(), 0).await;
            shard.write(&[("a", Some("1"))]).await;
            shard.store.flush().await;
            shard.write(&[("b", Some("1"))]).await;
            shard.store.close().await;
        });
        let has_extension = |path: &PathBuf| path.extension() == Some(damaged.as_ref());
        for (path, bytes) in disk.files().iter().filter(|(path, _)| has_extension(path)) {
            let at = if damaged == "sst" { bytes - 100 } else { 2 * 4096 + 60 };
            assert!(disk.flip(path, at, 1));
        }
        let content = || disk.files().into_iter().map(|(path, _)| (disk.read(&path), path));
        let before: Vec<_> = content().collect();
        let rt = world.boot(1, 1).remove(0);
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        let refused = world.run(&rt, Store::open(&rt, options(), &shared));
        let why = refused.map(|_| ()).unwrap_err().to_string();
        assert!(why.starts_with(&format!("shards/0000/{damaged}/00000000000000")), "{why}");
        assert!(content().eq(before), "{why}");
    }
}
