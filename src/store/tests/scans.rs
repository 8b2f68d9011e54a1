//! Tests of scans in both directions, and of how they skip tombstones and expired values.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::tunables::Tunables;
use crate::base::record::{OwnedEntry, Row, State};
use crate::base::row_meta::Metadata;
use crate::base::scan::{Direction, Projection, ScanRange};
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::ReadError;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

pub(super) const DIRECTIONS: [Direction; 2] = [Direction::Forward, Direction::Reverse];
/// Values expire from this time on. The simulated clock never reaches it, so compactions keep them.
const EXPIRY_MS: u64 = 1 << 42;

/// The newest entry of each key.
type Model = BTreeMap<Vec<u8>, OwnedEntry>;

/// The rows of a whole scan, and the number of its pages.
type Scanned = (Vec<(Vec<u8>, OwnedEntry)>, usize);

pub(super) fn entry(rt: &Rt, sequence: u64, value: Option<&str>, expiry_ms: Option<u64>) -> OwnedEntry {
    let version = Version { hlc: Version::at_ms(rt.wall_ms() / (1 << 30) * (1 << 30)).hlc + sequence, origin: 0 };
    let meta = Metadata { expiry_ms: expiry_ms.filter(|_| value.is_some()), ..Metadata::default() };
    meta.wrap(version, value.map_or(State::Deleted, State::text))
}

/// Options with which no tombstone is purged, as in a cluster that has a member down.
pub(super) fn without_purging() -> Options {
    Options { gc_grace: Duration::from_secs(1 << 32), ..options() }
}

fn live_rows(direction: Direction) -> ScanRange {
    ScanRange { direction, live_at_ms: Some(EXPIRY_MS), ..ScanRange::default() }
}

impl TestShard {
    pub(super) async fn write_entries(&mut self, rows: &[(Vec<u8>, OwnedEntry)]) {
        let rows = rows.iter().map(|(key, entry)| Row { key, entry: entry.as_entry() });
        let rows: Vec<Row<'_>> = rows.collect();
        while self.store.write(&rows, 0).is_err() {
            self.store.flush().await;
        }
        self.in_flight += 1;
        self.wait_for_writes(0).await;
    }

    /// Writes the same entry to a run of numbered keys.
    async fn write_run(&mut self, numbers: std::ops::Range<u32>, entry: OwnedEntry) {
        let rows = numbers.map(|n| (format!("job:{n:06}").into_bytes(), entry.clone()));
        for rows in rows.collect::<Vec<_>>().chunks(500) {
            self.write_entries(rows).await;
        }
    }

    async fn scan_all(&self, mut range: ScanRange, rows_max: usize) -> Result<Scanned, ReadError> {
        let mut rows = Vec::new();
        let mut pages = 0;
        loop {
            let scanned = self.store.scan_page(&range, rows_max, 1 << 20);
            let page = scanned.await?;
            rows.extend(page.rows.iter().map(|row| (row.key.to_vec(), row.entry.to_owned())));
            pages += 1;
            range.after = page.resume;
            if range.after.is_none() {
                return Ok((rows, pages));
            }
        }
    }
}

/// Returns key number `n`. The keys are short, or differ only beyond the inline prefix, and some are prefixes of
/// others.
fn key(seed: u64, n: usize) -> Vec<u8> {
    let prefix = ["", "a/prefix/of/more/than/16/bytes/"][seed as usize % 2];
    format!("{prefix}{:03}{}", n / 3, ["", "\0", "x"][n % 3]).into_bytes()
}

/// Scans a range with random options, and compares the rows with the model.
async fn check_scan(shard: &TestShard, model: &Model, [from, to]: [Option<Vec<u8>>; 2], rng: &mut Rng, seed: u64) {
    let range = ScanRange {
        from: from.map(Box::from),
        to: to.map(Box::from),
        with_tombstones: true,
        direction: DIRECTIONS[rng.usize(..2)],
        live_at_ms: (rng.u8(..4) > 0).then(|| EXPIRY_MS + rng.u64(..4)),
        projection: match rng.u8(..4) {
            0 => Projection::Keys,
            _ => Projection::Values,
        },
        ..ScanRange::default()
    };
    let mut within = model.clone();
    within.retain(|key, _| {
        range.from.as_ref().is_none_or(|from| **key >= **from) && range.to.as_ref().is_none_or(|to| **key <= **to)
    });
    let mut want = Vec::new();
    for (key, entry) in &within {
        let entry = entry.as_entry();
        let (meta, mut state) = entry.metadata();
        if range.projection == Projection::Keys && state != State::Deleted {
            state = State::text("");
        }
        if range.live_at_ms.is_none_or(|now| entry.is_live(now)) {
            want.push((key.clone(), meta.wrap(entry.version, state)));
        }
    }
    if range.direction == Direction::Reverse {
        want.reverse();
    }
    let context = format!("SEED={seed} {range:?}");
    let whole = shard.store.scan_page(&range, 1000, 1 << 20).await;
    let whole = whole.expect("readable");
    if whole.resume.is_none() {
        assert_eq!(whole.omits_dead_rows, want.len() < within.len(), "{context}");
    }
    let scanned = shard.scan_all(range, rng.usize(1..100)).await;
    assert_eq!(scanned.expect("readable").0, want, "{context}");
}

#[test]
fn scans_in_both_directions_match_a_model() {
    for seed in seeds(16) {
        let world = world(seed);
        let mut rng = Rng::with_seed(seed);
        let rt = world.boot(1, 1).remove(0);
        let options = Options {
            memtable_bytes: [2 << 10, 8 << 10, 64 << 10][rng.usize(..3)],
            keys_per_block_max: [1, 4, 40][rng.usize(..3)],
            ..without_purging()
        };
        world.run(&rt, async {
            let mut shard = if seed % 3 == 1 {
                TestShard::open_limited(&rt, options, 0).await
            } else {
                TestShard::open(&rt, options, 0).await
            };
            let mut model = Model::new();
            for round in 0..30 {
                // Some runs arrive after newer ones, so that their rows are late.
                let sequence = 100 * (round + rng.u64(..8)) + round;
                let value = (rng.u8(..5) < 2).then(|| format!("value {round}"));
                let expiry_ms = rng.bool().then(|| EXPIRY_MS + rng.u64(..4));
                let entry = entry(&rt, sequence, value.as_deref(), expiry_ms);
                let run = (rng.usize(..600)..600).step_by([1, 1, 1, 50][rng.usize(..4)]);
                let run = run.take(rng.usize(1..300));
                let rows: Vec<_> = run.map(|n| (key(seed, n), entry.clone())).collect();
                shard.write_entries(&rows).await;
                for (key, entry) in rows {
                    let known = model.entry(key).or_insert_with(|| entry.clone());
                    if entry.version > known.version {
                        *known = entry;
                    }
                }
                for _ in 0..3 {
                    let bounds = [(); 2].map(|()| rng.bool().then(|| key(seed, rng.usize(..620))));
                    check_scan(&shard, &model, bounds, &mut rng, seed).await;
                }
            }
            shard.store.close().await;
        });
    }
}

/// Returns fewer than `len_max` bytes, many of which are separators or parts of one.
fn bytes_with_separators(rng: &mut Rng, len_max: usize) -> Vec<u8> {
    (0..rng.usize(..len_max))
        .map(|_| rng.choice(*b"//:->ab\0\xff").filter(|_| rng.u8(..8) > 0).unwrap_or(rng.u8(..)))
        .collect()
}

#[test]
fn scans_within_a_prefix_match_a_model_over_tables_with_and_without_prefixes() {
    for seed in seeds(24) {
        let world = world(seed);
        let mut rng = Rng::with_seed(seed);
        let rt = world.boot(1, 1).remove(0);
        let options = Options {
            l0_files_max: rng.usize(2..6),
            keys_per_block_max: [1, 4, 40][rng.usize(..3)],
            ..without_purging()
        };
        let tunables =
            Tunables { long_read_bytes: 1 << rng.u8(7..11), index_partition_blocks: 3, ..Tunables::default() };
        world.run(&rt, async {
            let table_bytes_max = [u64::MAX, u64::MAX, 6 << 10][rng.usize(..3)];
            let config = SharedConfig { table_bytes_max, tunables, ..SharedConfig::with_cache(rng.u64(..2) << 16) };
            let partitioner = ["", "->", "::", "a"][rng.usize(..4)].parse().unwrap_or(Partitioner::UNGROUPED);
            let open = async |filters_prefixes| {
                let shared = Shared::new(&rt, SharedConfig { filters_prefixes, ..config }, Rc::new(|_: &str| {}));
                shared.set_partitioner(partitioner);
                TestShard::open_on(&shared, &rt, options.clone(), 0).await
            };
            let mut filters_prefixes = true;
            let mut shard = open(filters_prefixes).await;
            let len_max = [4, 7, 20][rng.usize(..3)];
            let keys: Vec<_> = (0..150).map(|_| [b"k", &*bytes_with_separators(&mut rng, len_max)].concat()).collect();
            let mut model = Model::new();
            for round in 1..20 {
                if filters_prefixes != (rng.u8(..4) > 0) {
                    filters_prefixes = !filters_prefixes;
                    shard.store.close().await;
                    shard = open(filters_prefixes).await;
                }
                let entry = entry(&rt, round, rng.bool().then_some("value"), rng.bool().then_some(EXPIRY_MS));
                let rows = (0..rng.usize(1..40)).map(|_| (keys[rng.usize(..keys.len())].clone(), entry.clone()));
                let rows: Vec<_> = rows.collect::<Model>().into_iter().collect();
                shard.write_entries(&rows).await;
                shard.store.flush().await;
                model.extend(rows);
                for _ in 0..10 {
                    let key = &keys[rng.usize(..keys.len())];
                    let beginning = &key[..rng.usize(..=key.len())];
                    let mut endings = [(); 2].map(|()| bytes_with_separators(&mut rng, 3));
                    if rng.bool() {
                        endings = [Vec::new(), vec![u8::MAX]];
                    }
                    let bounds = endings.map(|ending| Some([beginning, &ending].concat()));
                    check_scan(&shard, &model, bounds, &mut rng, seed).await;
                }
            }
            shard.store.close().await;
        });
    }
}

#[test]
fn half_a_minute_after_a_mass_deletion_a_scan_skips_it_although_writes_continue() {
    const KEYS: u32 = 20_000;
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let options = Options {
        memtable_bytes: 4 << 20,
        wal_segment_bytes: 4 << 20,
        keys_per_block_max: 128,
        l0_files_max: 4,
        ..without_purging()
    };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        shard.write_run(0..KEYS, entry(&rt, 1, Some("v"), None)).await;
        shard.store.flush().await;
        shard.write_run(1..KEYS - 1, entry(&rt, 2, None, None)).await;
        for second in 0..35 {
            shard.write_run(0..1, entry(&rt, 3 + second, Some("v"), None)).await;
            rt.sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(shard.store.stats().tombstones, u64::from(KEYS) - 2);
        for direction in DIRECTIONS {
            let before = world.disk(1).ops();
            let scanned = shard.scan_all(live_rows(direction), 10);
            let (rows, pages) = scanned.await.expect("readable");
            assert_eq!((rows.len(), pages), (2, 1), "{direction:?}");
            assert!(world.disk(1).ops() - before <= 4, "{direction:?}");
        }
        shard.store.close().await;
    });
}

#[test]
fn expired_values_are_read_once_and_then_skipped() {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    let options =
        Options { memtable_bytes: 4 << 20, wal_segment_bytes: 4 << 20, keys_per_block_max: 16, ..without_purging() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        let expiring = entry(&rt, 1, Some("v"), Some(EXPIRY_MS));
        shard.write_run(0..6000, expiring).await;
        shard.store.flush().await;
        let scan = async |range| {
            let scanned = shard.scan_all(range, 4000).await;
            let (rows, pages) = scanned.expect("readable");
            (rows.len(), pages)
        };
        assert!(matches!(scan(live_rows(Direction::Forward)).await, (0, 2..)));
        assert_eq!(scan(live_rows(Direction::Forward)).await, (0, 1));
        assert_eq!(scan(live_rows(Direction::Reverse)).await, (0, 1));
        let before_expiry = ScanRange { live_at_ms: Some(EXPIRY_MS - 1), ..ScanRange::default() };
        assert_eq!(scan(before_expiry).await.0, 6000);
        shard.store.close().await;
    });
}

/// The first scan learns when each block expires, and the later scans rely on that.
#[test]
fn a_live_value_among_expired_ones_is_never_skipped() {
    let world = world(4);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { memtable_bytes: 1 << 20, keys_per_block_max: 40, ..without_purging() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        let expiring = entry(&rt, 1, Some("v"), Some(EXPIRY_MS));
        shard.write_run(0..1000, expiring).await;
        for n in 0..10 {
            let expiry_ms = (n % 2 == 0).then_some(EXPIRY_MS + 1);
            let live = entry(&rt, 2, Some("v"), expiry_ms);
            shard.write_run(101 * n..101 * n + 1, live).await;
        }
        shard.store.flush().await;
        for direction in DIRECTIONS.repeat(2) {
            let scanned = shard.scan_all(live_rows(direction), 100);
            assert_eq!(scanned.await.expect("readable").0.len(), 10, "{direction:?}");
        }
        shard.store.close().await;
    });
}

#[test]
fn a_scan_in_either_direction_fails_at_a_corrupt_block_and_at_its_gap() {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { memtable_bytes: 1 << 20, ..without_purging() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        shard.write_run(0..100, entry(&rt, 1, Some("v"), None)).await;
        shard.store.flush().await;
        let files = world.disk(1).files();
        let is_table = |path: &std::path::Path| path.extension().is_some_and(|extension| extension == "sst");
        let (table, _) = files.iter().find(|(path, _)| is_table(path)).unwrap();
        assert!(world.disk(1).flip(table, 800, 1));
        for direction in DIRECTIONS {
            let scanned = shard.scan_all(live_rows(direction), 1000);
            assert!(scanned.await.is_err(), "{direction:?}");
        }
        rt.sleep(LONG_WAIT).await;
        assert_eq!(shard.store.stats().gaps, 1);
        let mut readable = 0;
        for direction in DIRECTIONS {
            let mut range = live_rows(direction);
            while let Ok(page) = shard.store.scan_page(&range, 7, 1 << 20).await {
                readable += page.rows.len();
                range.after = Some(page.resume.expect("the range is incomplete"));
            }
        }
        assert_eq!(readable, 96, "only the four rows of the block are lost");
        shard.store.close().await;
    });
}

#[test]
fn a_scan_since_a_time_omits_a_value_whose_tombstone_is_in_a_skipped_table() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, without_purging(), 0).await;
        shard.write_entries(&[(b"gone".to_vec(), entry(&rt, 2, None, None))]).await;
        shard.store.flush().await;
        let new = (b"new".to_vec(), entry(&rt, 3, Some("v"), None));
        shard.write_entries(&[(b"gone".to_vec(), entry(&rt, 1, Some("v"), None)), new.clone()]).await;
        let range = ScanRange { since: new.1.version.hlc, with_tombstones: true, ..ScanRange::default() };
        assert_eq!(shard.scan_all(range, 10).await.expect("readable").0, [new]);
    });
}
