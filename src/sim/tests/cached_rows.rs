//! Seeded runs of one shard that read the same keys before and after each event that changes what its tables answer.
//! The store itself compares each cached row with the tables, and panics if it is stale.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use super::plan::Plan;
use super::{first_failing_seed, seeds};
use crate::base::bugs::{self, Bug};
use crate::base::hash::KeyHash;
use crate::base::record::{Row, State};
use crate::base::row_meta::Metadata;
use crate::base::slices::{Slice, Slices};
use crate::base::test_size::sized;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::sim::Violation;
use crate::store::Store;
use crate::store::format::initial_current;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

const NODE: u16 = 1;
const KEYS: u8 = 12;
const STEPS: usize = 150;
const BLOB_THRESHOLD: usize = 200;

const BUGS: [Bug; 9] = [
    Bug::FlushKeepsCachedRow,
    Bug::LateFlushKeepsCachedRow,
    Bug::CachedRowHidesLateRow,
    Bug::CachedRowOutlivesExpiry,
    Bug::CleanupKeepsCachedRows,
    Bug::RowCachedDuringCleanup,
    Bug::GapKeepsCachedRows,
    Bug::ReplacedShardKeepsRows,
    Bug::ReferenceCachedAsRow,
];

struct Run<'a> {
    world: &'a World,
    rt: &'a Rt,
    rng: fastrand::Rng,
    options: Options,
    shared: Rc<Shared>,
    store: Rc<Store>,
    writes: u32,
}

/// Opens an empty shard in place of any that the disk holds.
async fn open_empty(world: &World, rt: &Rt, options: &Options, shared: &Rc<Shared>) -> Rc<Store> {
    let (path, bytes) = initial_current(options.shard);
    world.disk(NODE).empty();
    world.disk(NODE).write(&options.dir.join(path), &bytes);
    Store::open(rt, options.clone(), shared).await.expect("an empty shard opens").0
}

impl Run<'_> {
    async fn step(&mut self) {
        match self.rng.u8(..100) {
            0..35 => self.write().await,
            35..60 => self.read_all().await,
            60..75 => self.store.flush().await,
            75..82 => self.rt.sleep(Duration::from_millis(self.rng.u64(1..50))).await,
            82..86 => self.set_clock_ahead_for_a_while().await,
            86..90 => {
                let key = [self.rng.u8(..KEYS)];
                self.store.version_from_disk(&key, KeyHash::of(&key)).await.ok();
            }
            90..93 => {
                let slices: Slices = Slice::all().filter(|_| self.rng.bool()).collect();
                self.shared.start_cleanup(&slices);
            }
            93..95 => self.damage_a_table(),
            95..99 => {
                for gap in self.store.gaps() {
                    self.store.close_gap(gap.id).await.expect("the disk works");
                }
            }
            _ => {
                self.store.close().await;
                self.store = open_empty(self.world, self.rt, &self.options, &self.shared).await;
            }
        }
    }

    /// Writes a value or a tombstone. It may expire, be large, or have a version from the past.
    async fn write(&mut self) {
        self.writes += 1;
        let now_ms = self.rt.wall_ms();
        let age_ms = if self.rng.u8(..4) == 0 { self.rng.u64(..100) } else { 0 };
        let version = Version { origin: self.writes, ..Version::at_ms(now_ms - age_ms) };
        let value = vec![self.rng.u8(..); self.rng.usize(..BLOB_THRESHOLD * 5 / 4)];
        let state = if self.rng.u8(..8) == 0 { State::Deleted } else { State::Live { value: &value, text: false } };
        let ttl = (self.rng.u8(..3) == 0).then_some(Duration::from_secs(1800));
        let entry = Metadata::with_ttl(ttl, state, now_ms).wrap(version, state);
        let row = Row { key: &[self.rng.u8(..KEYS)], entry: entry.as_entry() };
        if self.store.write(&[row], self.writes.into()).is_ok() {
            poll_fn(|cx| self.shared.completions().poll_any(cx)).await;
            self.shared.completions().take(&mut Vec::new());
        }
    }

    /// Reads all keys, of which those in corrupt blocks and gaps fail.
    async fn read_all(&self) {
        for key in 0..KEYS {
            self.store.get_from_disk(&[key], KeyHash::of(&[key])).await.ok();
        }
    }

    /// Lets compactions drop values that have not expired by the correct time.
    async fn set_clock_ahead_for_a_while(&self) {
        self.world.set_skew_ms(NODE, 3_600_000);
        self.store.flush().await;
        self.rt.sleep(Duration::from_secs(15)).await;
        self.world.set_skew_ms(NODE, 0);
    }

    fn damage_a_table(&mut self) {
        let mut files = self.world.disk(NODE).files();
        files.retain(|(path, _)| path.extension() == Some("sst".as_ref()));
        if let Some((path, _)) = self.rng.choice(files) {
            self.world.disk(NODE).flip(&path, 20, 1);
        }
    }
}

/// Returns the memory of the cached rows at the end.
fn run(seed: u64) -> u64 {
    let world = World::new(seed);
    let rt = world.boot(NODE, 1).remove(0);
    let mut rng = fastrand::Rng::with_seed(seed);
    let options = Plan::draw(seed).options;
    world.run(&rt, async {
        let cache_bytes = 512 << rng.u8(9..12);
        let config = SharedConfig {
            blob_threshold: rng.bool().then_some(BLOB_THRESHOLD),
            ..SharedConfig::with_cache(cache_bytes)
        };
        let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
        let store = open_empty(&world, &rt, &options, &shared).await;
        let mut run = Run { world: &world, rt: &rt, rng, options, shared, store, writes: 0 };
        for _ in 0..STEPS {
            run.step().await;
        }
        run.shared.cache().row_bytes()
    })
}

#[test]
fn no_cached_row_is_stale() {
    let seeds = seeds(sized(40, 500));
    let with_rows = seeds.clone().filter(|seed| run(*seed) > 0).count();
    assert!(with_rows >= seeds.count() * 3 / 4, "{with_rows} seeds have cached rows");
}

#[test]
#[ignore = "long run"]
fn each_missing_invalidation_is_caught() {
    for bug in BUGS {
        bugs::inject(Some(bug));
        let caught = first_failing_seed(0.., |seed| Ok::<_, Violation>(run(seed)));
        bugs::inject(None);
        let (seed, how) = caught.unwrap_or_else(|| panic!("no seed sees {bug:?}"));
        eprintln!("{bug:?} is caught {how}");
        // Without the bug, the same seed must not panic.
        run(seed);
    }
}
