//! The history of one shard, against a model that keeps every row.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::{TestShard, options, shared_config, world};
use crate::base::condition::record::{Lock, Record, RecordState, record_key};
use crate::base::history::key_times::KeyTimes;
use crate::base::history::windows::Windows;
use crate::base::history::{NEVER, PageEnd, PastView, Selection};
use crate::base::limits::TOMBSTONE_AGE_MIN;
use crate::base::limits::tunables::Tunables;
use crate::base::record::{Entry, OwnedEntry, Row, State};
use crate::base::row_meta::Metadata;
use crate::base::scan::{Direction, ScanRange};
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::format::initial_current;
use crate::store::history::coverage::Coverage;
use crate::store::history::read::{PastError, past_page};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

const HOUR: Duration = Duration::from_secs(3600);
/// The keys begin with each other, and have the lowest and nearly the highest bytes.
const KEYS: [&str; 7] = ["a", "a\0", "a\0\0b", "a\u{1}", "ab", "b", "\u{10ffff}"];

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

async fn open(rt: &Rt, options: Options, windows: Windows) -> TestShard {
    // Tiny tables make several runs of few keys, but would waste the space of the tests with larger memtables.
    let mut tunables = Tunables::default();
    if options.memtable_bytes <= 4 << 10 {
        tunables.merge_step_tables = 1;
        tunables.table_bytes_max = 256;
    }
    let config = SharedConfig { blob_threshold: Some(200), tunables, ..SharedConfig::with_cache(64 << 10) };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    shared.keep_history(windows);
    let shard = TestShard::open_on(&shared, rt, options, 0).await;
    shard.pass(Duration::from_millis(1)).await;
    shard
}

impl TestShard {
    /// Lets time pass, and tells history so as a node does.
    async fn pass(&self, time: Duration) {
        let rt = &self.store.rt;
        rt.sleep(time).await;
        self.store.history.advance(&self.store, rt.wall_ms(), rt.wall_ms(), true);
    }

    async fn store_row(&mut self, key: impl AsRef<[u8]>, entry: Entry<'_>) {
        self.store.write(&[Row { key: key.as_ref(), entry }], 0).expect("it is accepted");
        self.in_flight += 1;
        self.wait_for_writes(0).await;
    }

    async fn put_now(&mut self, key: &str, value: &str) -> Version {
        self.pass(Duration::from_millis(2)).await;
        let version = Version::at_ms(self.store.rt.wall_ms());
        self.store_row(key, Entry { version, state: State::text(value) }).await;
        version
    }

    /// Returns the live values of a range at a time, or the time since which it can be read.
    async fn values_at(&self, mut range: ScanRange, at: Version) -> Result<Values, u64> {
        let mut values = Values::new();
        loop {
            let page = match past_page(&self.store, &range, PastView { at, selection: Selection::State }, 3, 600).await
            {
                Err(PastError::NotCovered { since_ms }) => return Err(since_ms),
                page => page.expect("it is readable"),
            };
            for row in page.rows.iter() {
                values.extend(value_at(row.entry, at).map(|value| (row.key.to_vec(), value)));
            }
            range.after = page.resume;
            if range.after.is_none() {
                return Ok(values);
            }
        }
    }

    async fn value_at(&self, key: &str, at: Version) -> Result<Option<String>, u64> {
        let values = self.values_at(between(key, key), at).await?;
        Ok(values.into_values().next().map(|value| String::from_utf8(value).unwrap()))
    }
}

fn between(from: &str, to: &str) -> ScanRange {
    ScanRange { from: Some(from.as_bytes().into()), to: Some(to.as_bytes().into()), ..ScanRange::default() }
}

fn value_at(entry: Entry<'_>, at: Version) -> Option<Vec<u8>> {
    entry.client_view(at.wall_ms()).0.value().map(Vec::from)
}

fn history_tables(world: &World) -> Vec<PathBuf> {
    let paths = world.disk(1).files().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.parent().unwrap().ends_with("history") && path.extension().is_some()).collect()
}

/// Every row that has been acknowledged.
#[derive(Default)]
struct Model(Vec<(&'static str, OwnedEntry)>);

impl Model {
    /// Writes a value or a tombstone, which may be late or expire, or stores a recent row again.
    async fn write(&mut self, shard: &mut TestShard, rng: &mut Rng) {
        shard.pass(Duration::from_millis(50)).await;
        let now_ms = shard.store.rt.wall_ms();
        let version = Version { origin: self.0.len() as u32, ..Version::at_ms(now_ms - rng.u64(..2) * rng.u64(..400)) };
        let value = format!("{:1$}", self.0.len(), rng.usize(..250));
        let key = KEYS[rng.usize(..KEYS.len()) * rng.usize(..2)];
        let recent = self.0.iter().rev().nth(rng.usize(..4)).filter(|_| rng.u8(..5) == 0);
        let (key, row) = if let Some((key, row)) = recent {
            let (meta, state) = row.as_entry().metadata();
            let lineage = Metadata::rewritten(row.as_entry().visible_version()).lineage;
            (*key, Metadata { lineage, ..meta }.wrap(Version { hlc: Version::at_ms(now_ms).hlc, ..version }, state))
        } else if rng.u8(..5) == 0 {
            (key, Entry { version, state: State::Deleted }.to_owned())
        } else {
            let expiry_ms = (rng.u8(..4) == 0).then(|| now_ms + rng.u64(1..500));
            (key, Metadata { expiry_ms, ..Metadata::default() }.wrap(version, State::text(&value)))
        };
        shard.store_row(key, row.as_entry()).await;
        self.0.push((key, row));
    }

    async fn check(&self, shard: &TestShard, rng: &mut Rng) {
        let at = Version::end_of_ms(self.0[rng.usize(..self.0.len())].1.version.wall_ms() + rng.u64(..60));
        let first = rng.usize(..KEYS.len());
        let keys = &KEYS[first..=rng.usize(first..KEYS.len())];
        let state = |key: &&str| {
            let rows = self.0.iter().filter(|(other, _)| other == key).map(|(_, row)| row.as_entry());
            let row = rows.filter(|row| row.visible_version() <= at).max_by_key(|row| row.version)?;
            Some((key.as_bytes().to_vec(), value_at(row, at)?))
        };
        let expected: Values = keys.iter().filter_map(state).collect();
        for direction in [Direction::Forward, Direction::Reverse] {
            let range = ScanRange { direction, ..between(keys[0], keys[keys.len() - 1]) };
            assert_eq!(shard.values_at(range, at).await.as_ref(), Ok(&expected), "{keys:?} at {at}, {direction:?}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn the_past_matches_a_model_through_compactions_purges_power_cuts_and_a_transfer() {
    for seed in 0..8 {
        let world = world(seed);
        let mut rng = Rng::with_seed(seed);
        let mut model = Model::default();
        let memtable_bytes = if seed % 2 == 0 { 1 << 10 } else { 16 << 10 };
        let options = Options { gc_grace: Duration::from_secs(1), memtable_bytes, ..options() };
        for _ in 0..3 {
            let rt = world.boot(1, 1).remove(0);
            world.run(&rt, async {
                let mut shard = open(&rt, options.clone(), Windows::uniform(HOUR)).await;
                shard.pass(Duration::from_millis(if model.0.is_empty() { 1000 } else { 1 })).await;
                for _ in 0..150 {
                    model.write(&mut shard, &mut rng).await;
                    model.check(&shard, &mut rng).await;
                }
                model.write(&mut shard, &mut rng).await;
            });
            world.run_for(Duration::from_micros(rng.u64(1..5000)));
            world.crash(1);
        }
        let (path, bytes) = initial_current(1);
        world.disk(1).write(&options.dir.join(path), &bytes);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let sender = open(&rt, options.clone(), Windows::uniform(HOUR)).await;
            let mut receiver = open(&rt, Options { shard: 1, ..options.clone() }, Windows::uniform(HOUR)).await;
            transfer(&sender, &mut receiver).await;
            for _ in 0..100 {
                model.check(&receiver, &mut rng).await;
            }
        });
    }
}

/// Seed 6001865: a clock that was ahead for a moment purged a tombstone, and a lock then hid the deleted value.
#[test]
fn a_tombstone_is_purged_only_after_a_much_later_write_or_after_its_window() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let window = Duration::from_secs(300);
        let config = SharedConfig { tombstone_age_min: TOMBSTONE_AGE_MIN, ..shared_config() };
        let mut shard = TestShard::open_with(&rt, config, Options { gc_grace: Duration::ZERO, ..options() }, 0).await;
        shard.shared.keep_history(Windows::uniform(window));
        shard.pass(Duration::from_millis(1)).await;
        for key in ["first", "second"] {
            shard.store_row(key, Entry { version: Version::at_ms(rt.wall_ms()), state: State::Deleted }).await;
            shard.compact().await;
            shard.pass(2 * TOMBSTONE_AGE_MIN).await;
            shard.compact().await;
            assert!(shard.stored_entry(key.as_bytes()).await.is_some(), "{key}");
        }
        assert_eq!(shard.stored_entry(b"first").await, None);
        for _ in 0..2 * window.as_secs() {
            shard.pass(Duration::from_secs(1)).await;
        }
        assert_eq!(shard.stored_entry(b"second").await, None);
    });
}

async fn transfer(sender: &TestShard, receiver: &mut TestShard) {
    let all = ScanRange { with_tombstones: true, ..ScanRange::default() };
    for row in sender.store.scan_page(&all, 100, 1 << 20).await.unwrap().rows.iter() {
        receiver.store_row(row.key, row.entry).await;
    }
    receiver.store.history.update_coverage(Coverage::on_past_streamed);
    let mut end = PageEnd::Resume(Vec::new());
    while let PageEnd::Resume(after) = end {
        let page = sender.store.displaced_page(&Slices::ALL, &after, 1 << 20).await.unwrap();
        receiver.store.keep_displaced(&page, NEVER).await.unwrap();
        end = page.end;
    }
}

#[test]
fn rows_leave_the_disk_with_their_own_window_and_when_history_is_turned_off() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let is_stored = |text: &str| {
        let has_text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(text);
        history_tables(&world).iter().any(|path| world.disk(1).read(path).is_some_and(has_text))
    };
    let with_rule = |prefix: &str, seconds| Windows::new(HOUR, &[(prefix.into(), Duration::from_secs(seconds))].into());
    world.run(&rt, async {
        let mut shard = open(&rt, options(), with_rule("brief", 10)).await;
        let keys = ["brief", "long", "secret"];
        let mut at = Version::ZERO;
        for key in keys {
            at = shard.put_now(key, key).await;
        }
        for key in keys {
            shard.put_now(key, "new").await;
        }
        let locks = vec![Lock { key: b"secret", new_row: Some(Entry { version: at, state: State::text("secret") }) }];
        let record = Record::new(Metadata::locked(at).intent.unwrap(), RecordState::Committed, locks).to_row();
        shard.store_row(record_key(2), Entry { version: at.with_meta(true), ..record.as_entry() }).await;
        shard.store_row(record_key(2), Entry { version: Version::at_ms(rt.wall_ms()), state: State::Deleted }).await;
        shard.store.flush().await;
        assert_eq!(keys.map(is_stored), [true; 3]);
        shard.pass(Duration::from_secs(13)).await;
        shard.pass(Duration::from_secs(1)).await;
        assert_eq!(keys.map(is_stored), [false, true, true]);
        shard.shared.keep_history(with_rule("secret", 0));
        shard.pass(Duration::from_secs(1)).await;
        assert_eq!(keys.map(is_stored), [false, true, false]);
        assert_eq!(shard.value_at("long", at).await, Ok(Some("long".into())));
        assert_eq!(shard.value_at("secret", at).await, Err(NEVER));
        assert!(shard.value_at("brief", at).await.is_err(), "a longer window brings nothing back");
        shard.shared.keep_history(Windows::default().with_default_off(true));
        shard.pass(Duration::from_secs(1)).await;
        assert!(world.disk(1).files().iter().all(|(path, _)| !path.to_string_lossy().contains("history")));
    });
}

#[test]
fn a_new_shard_that_loses_power_after_its_first_write_can_still_be_given_the_past() {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    let at = world.run(&rt, async {
        let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        shard.put_now("k", "1").await
    });
    world.crash(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        assert!(shard.value_at("k", at).await.is_err(), "it may have replaced a disk, and lack rows");
        // A node does this when other replicas send it the earlier rows.
        shard.store.history.update_coverage(Coverage::on_past_streamed);
        assert_eq!(shard.value_at("k", at).await, Ok(Some("1".to_owned())));
    });
}

#[test]
fn history_begins_again_after_a_program_without_it_has_dropped_rows() {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        let at = shard.put_now("k", "1").await;
        shard.store.close().await;
        let mut older = TestShard::open(&rt, options(), 0).await;
        let overwritten = older.put_now("k", "2").await;
        older.store.flush().await;
        older.store.close().await;
        let shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        assert!(shard.value_at("k", at).await.unwrap_err() > overwritten.wall_ms());
    });
}

#[test]
fn a_damaged_run_is_an_error_and_then_shortens_history() {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        let at = shard.put_now("k", "1").await;
        let overwritten = shard.put_now("k", "2").await;
        shard.store.flush().await;
        assert!(world.disk(1).flip(&history_tables(&world)[0], 5, 1));
        let read =
            past_page(&shard.store, &between("k", "k"), PastView { at, selection: Selection::State }, 1, 1).await;
        assert!(matches!(read, Err(PastError::Unreadable(error)) if error.file.contains("history/")));
        shard.pass(Duration::from_secs(30)).await;
        assert_eq!(shard.value_at("k", at).await, Err(overwritten.wall_ms() + 1));
        assert!(
            shard.store.history.stats(&shard.store, rt.wall_ms()).shortfall_ms > 0 && history_tables(&world).is_empty()
        );
    });
}

#[test]
fn the_only_replica_keeps_a_run_that_the_disk_refuses_to_read() {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        let at = shard.put_now("k", "1").await;
        shard.put_now("k", "2").await;
        shard.store.flush().await;
        world.disk(1).refuse_reads(&history_tables(&world)[0]);
        let read =
            past_page(&shard.store, &between("k", "k"), PastView { at, selection: Selection::State }, 1, 1).await;
        assert!(matches!(read, Err(PastError::Unreadable(_))));
        shard.pass(Duration::from_secs(120)).await;
        world.disk(1).heal();
        assert_eq!(shard.value_at("k", at).await, Ok(Some("1".to_owned())));
    });
}

#[test]
#[ignore = "long run"]
fn history_gives_way_oldest_first_and_no_put_is_refused() {
    const CAPACITY: u64 = 16 << 20;
    let world = world(4);
    world.disk(1).set_capacity(CAPACITY);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, Options { memtable_bytes: 128 << 10, ..options() }, Windows::uniform(HOUR)).await;
        let value = |number: usize| format!("{number:16000}");
        let mut versions = Vec::new();
        for number in 0..3000 {
            versions.push(shard.put_now("k", &value(number)).await);
        }
        shard.pass(Duration::from_secs(2)).await;
        assert!(shard.store.disk_space().unwrap().free_bytes >= CAPACITY / 5);
        let since_ms = shard.value_at("k", versions[0]).await.unwrap_err();
        let first = versions.partition_point(|version| version.wall_ms() < since_ms);
        assert!(first < 2600, "only the values from {first} on are kept");
        for number in (first..3000).step_by(37) {
            assert!(shard.value_at("k", versions[number]).await == Ok(Some(value(number))), "value {number}");
        }
        assert!(shard.store.history.stats(&shard.store, rt.wall_ms()).shortfall_ms > 0);
    });
}

#[test]
fn one_disk_error_during_a_flush_loses_no_history() {
    for failing in 0..30 {
        let world = world(5);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
            let at = shard.put_now("k", "1").await;
            shard.put_now("k", "2").await;
            shard.pass(Duration::from_secs(1)).await;
            world.disk(1).fail_at(world.disk(1).ops() + failing, Fault::Io);
            shard.store.flush().await;
            world.disk(1).heal();
            assert_eq!(shard.value_at("k", at).await, Ok(Some("1".into())), "operation {failing}");
        });
    }
}

impl TestShard {
    /// Leaves a value of this length in a run, and returns its version.
    async fn displace(&mut self, key: &str, bytes: usize) -> Version {
        let at = self.put_now(key, &"v".repeat(bytes)).await;
        self.put_now(key, "new").await;
        self.compact().await;
        at
    }

    /// Lets the maintenance task run, and returns the whole hours of grace that the shard then reports.
    async fn hours_of_grace(&self) -> Option<u64> {
        self.pass(Duration::from_secs(2)).await;
        Some(self.store.history.stats(&self.store, self.store.rt.wall_ms()).grace_left_ms? / 3_600_000)
    }
}

#[test]
fn a_grace_goes_on_after_a_restart_and_then_erases() {
    let world = world(6);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        shard.displace("k", 1).await;
        for hours in [23, 11] {
            shard.store.close().await;
            shard = open(&rt, options(), Windows::default()).await;
            assert_eq!((shard.hours_of_grace().await, history_tables(&world).len()), (Some(hours), 1));
            shard.store.history.pass_grace(&shard.store, 12 * HOUR, "time has passed");
            shard.pass(Duration::from_secs(61)).await;
        }
        assert_eq!(shard.hours_of_grace().await, None);
        assert!(!shard.shared.has_history() && history_tables(&world).is_empty());
    });
}

#[test]
fn without_stored_windows_everything_is_kept_until_their_fingerprint_returns() {
    for (seconds, hours) in [(0, Some(23)), (10, Some(23)), (3600, None)] {
        let world = world(7);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
            let at = shard.displace("k", 1).await;
            shard.store.close().await;
            assert!(world.disk(1).remove(&history_tables(&world)[0].with_file_name("WINDOWS")));
            let shard = open(&rt, options(), Windows::uniform(Duration::from_secs(seconds))).await;
            shard.pass(Duration::from_secs(20)).await;
            assert_eq!(shard.hours_of_grace().await, hours);
            shard.shared.keep_history(Windows::uniform(HOUR));
            assert_eq!((shard.hours_of_grace().await, shard.value_at("k", at).await), (None, Ok(Some("v".into()))));
        });
    }
}

#[test]
fn a_filling_disk_takes_what_a_grace_keeps_first_and_leaves_a_small_history() {
    let world = world(8);
    world.disk(1).set_capacity(16 << 20);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open(&rt, options(), Windows::uniform(HOUR)).await;
        let older = shard.displace("a", 1).await;
        let newer = shard.displace("b", 200_000).await;
        shard.shared.keep_history(Windows::new(Duration::ZERO, &[("a".to_owned(), HOUR)].into()));
        assert_eq!(shard.hours_of_grace().await, Some(23));
        let filling = shard.store.disk_space().unwrap().free_bytes - (2 << 20);
        world.disk(1).write("/other".as_ref(), &vec![0; filling as usize]);
        assert_eq!(shard.hours_of_grace().await, None);
        let latest = shard.displace("a", 2).await;
        shard.shared.keep_history(Windows::uniform(HOUR));
        shard.pass(Duration::from_secs(12)).await;
        assert_eq!(shard.value_at("a", older).await, Ok(Some("v".into())));
        assert_eq!(shard.value_at("a", latest).await, Ok(Some("vv".into())));
        assert!(shard.value_at("b", newer).await.is_err());
    });
}

#[test]
fn a_member_that_delays_expiry_after_its_start_has_no_longer_history() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let window = Duration::from_secs(10);
        let shard = open(&rt, options(), Windows::uniform(window)).await;
        shard.pass(2 * window).await;
        for (minutes, is_shorter) in [(10, false), (30, true)] {
            let theirs = KeyTimes::uniform(rt.wall_ms() - minutes * 60_000);
            assert_eq!(shard.store.history.is_shorter_than(&theirs), is_shorter, "{minutes} minutes");
        }
    });
}
