//! Tests of one shard on a simulated disk, and their shared fixture. Systematic crash and fault tests are in
//! `sim::tests`.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::format::initial_current;
use super::options::Options;
use super::prefetch::{is_worth_prefetching, prefetch_rows};
use super::shared::{Shared, SharedConfig};
use super::{FROZEN_MAX, Store, WriteRejected};
use crate::base::hash::KeyHash;
use crate::base::limits::L0_FILES_WAIT_MIN;
use crate::base::prefetch::CAN_PREFETCH;
use crate::base::record::{Entry, OwnedState, Row, State};
use crate::base::scan::ScanRange;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;

mod background_work;
mod cache;
mod chunked_replay;
mod cleanup;
mod compression;
mod corrupt_blocks;
mod deletions;
mod disk_faults;
mod disk_footprint;
mod full_disk;
mod history;
mod ingestion;
mod large_values;
mod long_groups;
mod malformed_files;
mod marked_promises;
mod merges;
mod offline_salvage;
mod reopening;
mod row_meta;
mod scan_reads;
mod scans;
mod slow_disk;
mod table_memory;
mod transactions;
mod write_throttling;

fn options() -> Options {
    Options {
        dir: PathBuf::from("/data"),
        shard: 0,
        node_uuid: 7,
        memtable_bytes: 4 << 10,
        l0_files_max: 2,
        keys_per_block_max: 4,
        bloom_l0: 10,
        bloom_l1: 10,
        wal_segment_bytes: 256 << 10,
        wal_records_per_group_max: 512,
        gc_grace: Duration::from_secs(3600),
    }
}

/// Creates a simulated world whose disk holds a new shard that has never been opened.
fn world(seed: u64) -> World {
    let world = World::new(seed);
    let (path, bytes) = initial_current(options().shard);
    world.disk(1).write(&options().dir.join(path), &bytes);
    world
}

fn shared_config() -> SharedConfig {
    SharedConfig { shards_on_disk: 1, ..SharedConfig::with_cache(64 << 10) }
}

/// A store under test, with its completion queue and a counter that serves as its clock.
struct TestShard {
    store: Rc<Store>,
    shared: Rc<Shared>,
    hlc: u64,
    in_flight: usize,
}

impl TestShard {
    async fn open(rt: &Rt, options: Options, hlc: u64) -> TestShard {
        TestShard::open_with(rt, shared_config(), options, hlc).await
    }

    async fn open_with(rt: &Rt, config: SharedConfig, options: Options, hlc: u64) -> TestShard {
        TestShard::open_on(&Shared::new(rt, config, Rc::new(|_: &str| {})), rt, options, hlc).await
    }

    /// Changes the memory for tables, as if other shards took or released some.
    fn limit_table_memory(&self, bytes: u64) {
        self.shared.table_memory.limit.set(bytes);
        self.shared.fit_table_memory();
    }

    /// Opens one of several shards on a core.
    async fn open_on(shared: &Rc<Shared>, rt: &Rt, options: Options, hlc: u64) -> TestShard {
        let (store, _) = Store::open(rt, options, shared).await.expect("the shard opens");
        TestShard { store, shared: Rc::clone(shared), hlc, in_flight: 0 }
    }

    /// Writes a value of `bytes` bytes. It waits for completions only while more than 20 writes are in flight.
    async fn put_pipelined(&mut self, key: &str, bytes: usize) -> Result<(), WriteRejected> {
        self.hlc += 1;
        let version = Version { hlc: self.hlc, origin: 0 };
        let value = &vec![b'x'; bytes][..];
        let state = State::Live { value, text: true };
        let entry = Entry { version, state };
        let key = key.as_bytes();
        self.store.write(&[Row { key, entry }], self.hlc)?;
        self.in_flight += 1;
        self.wait_for_writes(20).await;
        Ok(())
    }

    /// Waits until at most `in_flight_max` writes are in flight, and asserts that none has failed.
    async fn wait_for_writes(&mut self, in_flight_max: usize) {
        let mut done = Vec::new();
        while self.in_flight > in_flight_max {
            std::future::poll_fn(|cx| self.shared.completions().poll_any(cx)).await;
            assert_eq!(self.shared.completions().failure(), None);
            self.shared.completions().take(&mut done);
            self.in_flight -= done.len();
            assert!(done.drain(..).all(|done| done.result.is_ok()));
        }
    }

    /// Writes one record and waits until it is acknowledged. A value of `None` deletes the key.
    async fn write(&mut self, ops: &[(&str, Option<&str>)]) {
        let ops: Vec<Row<'_>> = ops
            .iter()
            .map(|(key, value)| {
                self.hlc += 1;
                let version = Version { hlc: self.hlc, origin: 0 };
                let state = match value {
                    Some(value) => State::Live { value: value.as_bytes(), text: true },
                    None => State::Deleted,
                };
                Row { key: key.as_bytes(), entry: Entry { version, state } }
            })
            .collect();
        while self.store.write(&ops, self.hlc).is_err() {
            self.store.flush().await;
        }
        let mut done = Vec::new();
        while done.is_empty() {
            std::future::poll_fn(|cx| self.shared.completions().poll_any(cx)).await;
            self.shared.completions().take(&mut done);
        }
        assert!(done.iter().all(|done| done.ticket == self.hlc && done.result.is_ok()), "{done:?}");
    }

    async fn get(&self, key: &str) -> Option<String> {
        let entry = self.store.get_from_disk(key.as_bytes(), KeyHash::of(key.as_bytes())).await;
        match entry.expect("readable")?.state {
            OwnedState::Deleted => None,
            OwnedState::Live { value, .. } => Some(String::from_utf8(value.into()).expect("text")),
        }
    }

    async fn keys(&self, range: ScanRange, rows_max: usize) -> Vec<String> {
        let mut keys = Vec::new();
        let mut range = range;
        loop {
            let page = self.store.scan_page(&range, rows_max, 1 << 20).await.expect("readable");
            keys.extend(page.rows.iter().map(|row| String::from_utf8(row.key.to_vec()).expect("text")));
            match page.resume {
                Some(after) => range.after = Some(after),
                None => return keys,
            }
        }
    }
}

#[test]
fn prefetching_from_cached_blocks_changes_no_result_and_no_statistic() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let config = SharedConfig { shards_on_disk: 1, ..SharedConfig::with_cache(32 << 20) };
        let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
        let options = Options { memtable_bytes: 16 << 20, ..options() };
        let mut shard = TestShard::open_on(&shared, &rt, options, 0).await;
        let keys: Vec<String> = (0..1500).map(|n| format!("k{n:04}")).collect();
        for key in &keys {
            shard.put_pipelined(key, 3000).await.unwrap();
        }
        shard.wait_for_writes(0).await;
        shard.store.flush().await;
        assert!(!is_worth_prefetching(&shard.store));
        for key in &keys[1..] {
            shard.get(key).await.unwrap();
        }
        assert_eq!(is_worth_prefetching(&shard.store), CAN_PREFETCH);
        shard.write(&[("k0002", Some("new"))]).await;
        let before = shared.cache().stats();
        let guessed = ["k0000", "k0001", "k0002", "k0002x", ""].map(str::as_bytes);
        prefetch_rows(&shard.store, guessed.into_iter().map(|key| (key, KeyHash::of(key))));
        assert_eq!(shared.cache().stats(), before);
        assert_eq!(shard.get("k0001").await, Some("x".repeat(3000)));
        assert_eq!(shard.get("k0002").await.as_deref(), Some("new"));
    });
}

#[test]
fn writes_survive_flush_compaction_and_reopening() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        for n in 0..400 {
            let key = format!("k{:03}", n % 100);
            shard.write(&[(&key, Some(&format!("value {n} {}", "x".repeat(40))))]).await;
        }
        shard.write(&[("k000", None), ("new", Some(""))]).await;
        shard.store.flush().await;
        rt.sleep(Duration::from_secs(1)).await;
        let stats = shard.store.stats();
        assert!(stats.flushes > 2 && stats.compactions > 0, "{stats:?}");
        for round in 0..2 {
            assert_eq!(shard.get("k000").await, None);
            assert_eq!(shard.get("new").await.as_deref(), Some(""));
            assert_eq!(shard.get("k999").await, None);
            for n in 1..100 {
                let got = shard.get(&format!("k{n:03}")).await;
                assert_eq!(got, Some(format!("value {} {}", 300 + n, "x".repeat(40))), "round {round}");
            }
            let all = shard.keys(ScanRange::default(), 7).await;
            assert_eq!(all.len(), 100);
            assert!(all.is_sorted());
            let range = ScanRange {
                from: Some(b"k010".as_slice().into()),
                after: None,
                to: Some(b"k019".as_slice().into()),
                ..ScanRange::default()
            };
            assert_eq!(shard.keys(range, 3).await.len(), 10, "both bounds are inclusive");
            shard.store.close().await;
            let hlc = shard.hlc;
            drop(shard);
            shard = TestShard::open(&rt, options(), hlc).await;
        }
    });
}

#[test]
fn an_older_version_arriving_late_never_hides_a_newer_one() {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 1_000).await;
        shard.write(&[("a", Some("new"))]).await;
        shard.store.flush().await;
        shard.hlc = 10;
        shard.write(&[("a", Some("old")), ("b", Some("only"))]).await;
        assert_eq!(shard.get("a").await.as_deref(), Some("new"), "late in the memtable");
        shard.store.flush().await;
        assert_eq!(shard.get("a").await.as_deref(), Some("new"), "late in a newer table");
        assert_eq!(shard.get("b").await.as_deref(), Some("only"));
        let page = shard.store.scan_page(&ScanRange::default(), 10, 1 << 20).await.expect("readable");
        assert_eq!(page.rows.get(0).and_then(|row| row.entry.value()), Some(b"new".as_slice()));
        shard.store.close().await;
    });
}

/// Gets and scans must return the newest version of a key, whether it is in the memtable, in level 0 or in a deeper
/// level. This holds although a block of an older table is cached, and the newest value is neither the greatest nor the
/// longest.
#[test]
fn overwritten_values_are_never_returned_from_any_level() {
    async fn assert_reads(shard: &TestShard, value: Option<&str>) {
        let page = shard.store.scan_page(&ScanRange::default(), 10, 1 << 20).await;
        let page = page.expect("readable");
        let live = page.rows.iter().filter_map(|row| row.entry.value());
        let live: Vec<&[u8]> = live.collect();
        let expected: Vec<&[u8]> = value.iter().map(|value| value.as_bytes()).chain([&b"n"[..]]).collect();
        assert_eq!(live, expected);
        for _ in 0..2 {
            assert_eq!(shard.get("a").await.as_deref(), value);
            assert_eq!(shard.get("neighbour").await.as_deref(), Some("n"));
        }
    }
    let world = world(13);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { l0_files_max: 3, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options.clone(), 0).await;
        shard.write(&[("neighbour", Some("n"))]).await;
        let long = "z".repeat(200);
        let mut compactions = 0;
        for round in 0..12 {
            let value = [Some("m"), Some(&*long), Some(""), None, Some("a")][round % 5];
            shard.write(&[("a", value)]).await;
            assert_reads(&shard, value).await;
            shard.store.flush().await;
            assert_reads(&shard, value).await;
            if round % 4 == 3 {
                rt.sleep(LONG_WAIT).await;
                assert_reads(&shard, value).await;
                compactions += shard.store.stats().compactions;
                shard.store.close().await;
                let hlc = shard.hlc;
                drop(shard);
                shard = TestShard::open(&rt, options.clone(), hlc).await;
                assert_reads(&shard, value).await;
            }
        }
        assert!(compactions > 1, "{compactions}");
        shard.store.close().await;
    });
}

#[test]
fn tombstones_outlive_the_grace_period_only_while_they_hide_a_value() {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1")), ("b", Some("1"))]).await;
        shard.store.flush().await;
        shard.write(&[("a", None)]).await;
        assert_eq!(shard.store.stats().tombstones, 1, "in the memtable");
        shard.store.flush().await;
        assert_eq!(shard.store.stats().tombstones, 1, "in a table");
        rt.sleep(Duration::from_secs(1)).await;
        assert!(shard.store.stats().compactions > 0);
        assert_eq!(shard.store.stats().tombstones, 0);
        assert_eq!(shard.get("a").await, None);
        let totals = shard.store.levels().totals();
        // This test's versions date from 1970, so the grace period is over and the tombstone is purged with its value.
        assert_eq!((totals.entries, totals.tombstones), (1, 0));
        shard.store.close().await;
    });
}

/// A wait that is long enough for background jobs to finish.
const LONG_WAIT: Duration = Duration::from_secs(60);

fn tables_on_disk(world: &World) -> u64 {
    let files = world.disk(1).files();
    let tables = files.iter().filter(|(path, _)| path.extension() == Some("sst".as_ref()));
    tables.count() as u64
}

#[test]
fn a_flush_does_not_wait_for_a_compaction() {
    let world = world(4);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { memtable_bytes: 64 << 10, l0_files_max: 8, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        for round in 1..=8 {
            for key in 0..50 {
                shard.put_pipelined(&format!("{key:02}"), 1000).await.unwrap();
            }
            shard.wait_for_writes(0).await;
            shard.store.flush().await;
            assert_eq!(shard.store.stats().flushes, round);
        }
        shard.write(&[("a", Some("1"))]).await;
        assert_eq!(shard.store.stats().compactions, 0, "the compaction is running");
        shard.store.flush().await;
        assert_eq!(shard.store.stats().compactions, 0, "the compaction is still running");
        assert_eq!(shard.store.stats().flushes, 9);
        rt.sleep(LONG_WAIT).await;
        assert!(shard.store.stats().compactions > 0);
        assert_eq!(tables_on_disk(&world), shard.store.stats().tables);
        shard.store.close().await;
    });
}

#[test]
#[ignore = "long run"]
fn writers_wait_for_compaction_before_level_0_grows_without_bound() {
    let world = world(5);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { memtable_bytes: 1 << 10, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        let mut peak = 0;
        for n in 0..4000 {
            while shard.put_pipelined(&format!("{:03}", n % 500), 300).await.is_err() {
                shard.wait_for_writes(0).await;
            }
            peak = peak.max(shard.store.stats().l0_files);
        }
        shard.wait_for_writes(0).await;
        let bound = (L0_FILES_WAIT_MIN + FROZEN_MAX) as u64;
        assert!(peak > 10 && peak <= bound, "{peak} files of level 0");
        rt.sleep(LONG_WAIT).await;
        assert!(shard.store.stats().l0_files <= 2);
        shard.store.close().await;
    });
}

#[test]
fn restarts_do_not_accumulate_log_segments() {
    for writes in [false, true] {
        let world = world(7);
        let mut hlc = 0;
        let mut peak = 0;
        for boot in 0..50 {
            let rt = world.boot(1, 1).remove(0);
            world.run(&rt, async {
                let mut shard = TestShard::open(&rt, options(), hlc).await;
                if writes || boot == 0 {
                    shard.write(&[(&format!("k{boot}"), Some("v"))]).await;
                }
                shard.store.close().await;
                hlc = shard.hlc;
                for key in (0..=boot).filter(|key| writes || *key == 0) {
                    assert!(shard.get(&format!("k{key}")).await.is_some(), "{key}");
                }
            });
            let files = world.disk(1).files();
            let segments = files.iter().filter(|(path, _)| path.extension() == Some("wal".as_ref()));
            peak = peak.max(segments.count());
        }
        assert!(peak < 15, "{peak} segments");
    }
}

#[test]
fn replaced_tables_are_removed_after_their_last_reader() {
    let world = world(9);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        let reader = shard.store.levels();
        shard.write(&[("a", Some("2"))]).await;
        shard.store.flush().await;
        rt.sleep(LONG_WAIT).await;
        assert!(shard.store.stats().compactions > 0);
        assert_eq!(tables_on_disk(&world), 2, "one is being read");
        drop(reader);
        rt.sleep(LONG_WAIT).await;
        assert_eq!(tables_on_disk(&world), 1);
        shard.store.close().await;
    });
}
