//! Tests of ingestion: rows that are installed beneath all others neither hide nor are hidden by those of clients.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, shared_config, tables_on_disk, world};
use crate::base::bugs::{self, Bug};
use crate::base::record::{Entry, Row, State};
use crate::base::scan::ScanRange;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::compaction::ingestion::{Ingestion, IngestionError, Piece, StoredRows};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

fn row<'a>(key: &'a str, hlc: u64, value: &'a str) -> Row<'a> {
    Row { key: key.as_bytes(), entry: Entry { version: Version { hlc, origin: 0 }, state: State::text(value) } }
}

impl TestShard {
    fn begin_ingestion(&self) -> Ingestion {
        Ingestion::begin(&self.store, false, &Rc::default()).expect("the shard is writable")
    }

    async fn write_at(&mut self, key: &str, hlc: u64, value: Option<&str>) {
        self.hlc = hlc - 1;
        self.write(&[(key, value)]).await;
    }

    /// Ingests rows as one piece, and runs `meanwhile` just before the install.
    async fn ingest(
        &mut self,
        ingestion: &Ingestion,
        rows: &[Row<'_>],
        meanwhile: impl AsyncFnOnce(&mut TestShard),
    ) -> Result<(), IngestionError> {
        let job = ingestion.job();
        let mut piece = Piece::new(&job);
        let mut stored_rows = StoredRows::default();
        let mut added = Ok(());
        for row in rows {
            if added.is_ok() {
                added = piece.add(&mut stored_rows, *row, [].into_iter()).await;
            }
        }
        for Row { key, entry } in piece.for_log.iter() {
            let text = |bytes| str::from_utf8(bytes).unwrap();
            self.write_at(text(key), entry.version.hlc, entry.value().map(text)).await;
        }
        meanwhile(self).await;
        ingestion.install(piece).await.and(added)
    }
}

/// Asserts that a scenario on a new shard returns true, and false with the bug.
fn assert_broken_only_by(bug: Bug, scenario: impl AsyncFn(&World, &Rt, &mut TestShard) -> bool) {
    for injected in [None, Some(bug)] {
        bugs::inject(injected);
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        let holds =
            world.run(&rt, async { scenario(&world, &rt, &mut TestShard::open(&rt, options(), 0).await).await });
        assert_eq!(holds, injected.is_none(), "{injected:?}");
    }
}

#[test]
fn an_older_row_from_before_an_ingestion_hides_nothing() {
    assert_broken_only_by(Bug::StoredKeyIngested, async |_, _, shard| {
        shard.write_at("k", 10, Some("old")).await;
        shard.ingest(&shard.begin_ingestion(), &[row("k", 20, "new")], async |_| {}).await.unwrap();
        shard.get("k").await.as_deref() == Some("new")
    });
}

#[test]
fn an_older_row_that_is_written_during_an_ingestion_hides_nothing() {
    assert_broken_only_by(Bug::WriteHidesIngestedRow, async |_, _, shard| {
        let write = async |shard: &mut TestShard| shard.write_at("k", 10, Some("old")).await;
        shard.ingest(&shard.begin_ingestion(), &[row("k", 20, "new")], write).await.unwrap();
        shard.get("k").await.as_deref() == Some("new")
    });
}

#[test]
fn an_older_row_that_is_written_after_an_ingestion_hides_nothing() {
    assert_broken_only_by(Bug::IngestedVersionsUnsealed, async |_, _, shard| {
        shard.ingest(&shard.begin_ingestion(), &[row("k", 20, "new")], async |_| {}).await.unwrap();
        shard.write_at("k", 10, Some("old")).await;
        shard.get("k").await.as_deref() == Some("new")
    });
}

#[test]
fn a_tombstone_stays_until_the_ingestion_ends() {
    assert_broken_only_by(Bug::PurgeDuringIngestion, async |_, rt, shard| {
        let delete = async |shard: &mut TestShard| {
            shard.write_at("k", 20, None).await;
            shard.store.flush().await;
            rt.sleep(LONG_WAIT).await;
        };
        shard.ingest(&shard.begin_ingestion(), &[row("k", 10, "deleted")], delete).await.unwrap();
        rt.sleep(LONG_WAIT).await;
        shard.get("k").await.is_none() && shard.store.stats().tombstones == 0
    });
}

#[test]
fn a_cancelled_piece_leaves_no_row_and_no_file() {
    assert_broken_only_by(Bug::CancelledPieceInstalled, async |world, _, shard| {
        let is_cancelled = Rc::new(Cell::new(false));
        let ingestion = Ingestion::begin(&shard.store, false, &is_cancelled).unwrap();
        let ingested = shard.ingest(&ingestion, &[row("k", 10, "v")], async |_| is_cancelled.set(true)).await;
        ingested.is_err() && shard.get("k").await.is_none() && tables_on_disk(world) == 0
    });
}

fn read_a_cached_row_after_an_ingestion() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let shared = Shared::new(&rt, SharedConfig::with_cache(1 << 20), Rc::new(|_: &str| {}));
        let mut shard = TestShard::open_on(&shared, &rt, options(), 0).await;
        let cache_old_row = async |shard: &mut TestShard| {
            shard.write_at("k", 10, Some("old")).await;
            shard.store.flush().await;
            for _ in 0..100 {
                shard.shared.cache().erase_shard(0);
                shard.get("k").await;
            }
            assert!(shard.shared.cache().row_hits() > 0);
        };
        shard.ingest(&shard.begin_ingestion(), &[row("k", 20, "new")], cache_old_row).await.unwrap();
        assert_eq!(shard.get("k").await.as_deref(), Some("new"));
    });
}

#[test]
fn an_install_drops_the_cached_rows() {
    read_a_cached_row_after_an_ingestion();
}

#[test]
#[should_panic = "a stale row is cached"]
fn a_cached_row_that_outlasts_an_install_is_caught() {
    bugs::inject(Some(Bug::IngestionKeepsCachedRows));
    read_a_cached_row_after_an_ingestion();
}

#[test]
fn pieces_form_one_run_that_clients_do_not_make_the_shard_rewrite() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        let value = "v".repeat(200);
        let keys: Vec<String> = (0..2000).map(|n| format!("k{n:04}")).collect();
        let ingestion = shard.begin_ingestion();
        let mut tables = Vec::new();
        for (round, keys) in (0..).zip(keys.chunks(50)) {
            let rows: Vec<Row<'_>> = keys.iter().map(|key| row(key, 5, &value)).collect();
            let write_everywhere = async |shard: &mut TestShard| {
                for key in ["a", "z"] {
                    shard.write_at(key, 10 + round, Some(&value)).await;
                }
                shard.store.flush().await;
            };
            shard.ingest(&ingestion, &rows, write_everywhere).await.unwrap();
            let levels = shard.store.levels();
            let oldest: Vec<u64> = levels.level(levels.depth() - 1).iter().map(|table| table.meta().id).collect();
            assert!(oldest.starts_with(&tables), "round {round}");
            tables = oldest;
        }
        drop(ingestion);
        rt.sleep(LONG_WAIT).await;
        assert!(shard.store.stats().compactions > 0);
        assert!(tables.iter().all(|id| shard.store.levels().find(*id).is_some()));
    });
}

/// Ingests three pieces, with small and large values, while the shard takes older and newer writes. `durable` gets what
/// has been acknowledged. A piece that fails is repeated.
async fn ingest_beside_writes(rt: &Rt, durable: &mut BTreeMap<String, (u64, String)>) {
    let config = SharedConfig { blob_threshold: Some(100), ..shared_config() };
    let mut shard = TestShard::open_with(rt, config, Options { memtable_bytes: 1 << 10, ..options() }, 0).await;
    let ingestion = shard.begin_ingestion();
    let mut acknowledge = |key: &String, hlc: u64, value: &str| {
        let newest = durable.entry(key.clone()).or_default();
        *newest = newest.clone().max((hlc, value.to_owned()));
    };
    let large = "v".repeat(300);
    let keys: Vec<String> = (0..30).map(|n| format!("k{n:02}")).collect();
    for keys in keys.chunks(10) {
        let values = ["small", &large].into_iter().cycle();
        let rows: Vec<Row<'_>> = keys.iter().zip(values).map(|(key, value)| row(key, 20, value)).collect();
        let write = async |shard: &mut TestShard| {
            for (key, hlc) in keys.iter().zip([10, 30]) {
                shard.write_at(key, hlc, Some("written")).await;
                acknowledge(key, hlc, "written");
            }
            shard.store.freeze();
        };
        shard.ingest(&ingestion, &rows, write).await.unwrap();
        for (key, row) in keys.iter().zip(rows) {
            acknowledge(key, 20, str::from_utf8(row.entry.value().unwrap()).unwrap());
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_crash_at_any_step_of_an_ingestion_loses_and_hides_nothing() {
    for op in 0.. {
        let world = world(op);
        let rt = world.boot(1, 1).remove(0);
        world.disk(1).crash_at(op);
        let mut durable = BTreeMap::new();
        let has_finished = world.try_run(&rt, ingest_beside_writes(&rt, &mut durable)).is_ok();
        world.crash(1);
        world.disk(1).heal();
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = TestShard::open(&rt, options(), 0).await;
            let page = shard.store.scan_page(&ScanRange::default(), 100, 1 << 20).await.unwrap();
            for Row { key, entry } in page.rows.iter() {
                let key = str::from_utf8(key).unwrap();
                assert_eq!(shard.get(key).await.as_deref().map(str::as_bytes), entry.value(), "op {op}: {key}");
                assert!(durable.remove(key).is_none_or(|(hlc, _)| hlc <= entry.version.hlc), "op {op}: {key}");
            }
            assert_eq!(durable, BTreeMap::new(), "op {op}");
            rt.sleep(LONG_WAIT).await;
            assert_eq!(tables_on_disk(&world), shard.store.stats().tables, "op {op}");
        });
        if has_finished {
            return assert!(op > 50, "{op}");
        }
    }
}

#[test]
fn a_piece_that_fails_at_any_step_frees_its_files_and_can_be_repeated() {
    let large = "v".repeat(3000);
    let rows = [row("a", 10, "small"), row("b", 10, &large), row("c", 10, &large), row("d", 10, "small")];
    let mut failures = 0;
    for op in 0..40 {
        let world = world(op);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let config = SharedConfig { blob_threshold: Some(100), ..shared_config() };
            let mut shard = TestShard::open_with(&rt, config, options(), 0).await;
            rt.sleep(Duration::from_secs(1)).await;
            let ingestion = shard.begin_ingestion();
            world.disk(1).fail_at(world.disk(1).ops() + op, Fault::Io);
            if shard.ingest(&ingestion, &rows, async |_| {}).await.is_err() {
                failures += 1;
                assert_eq!(tables_on_disk(&world), 0, "op {op}");
                shard.ingest(&ingestion, &rows, async |_| {}).await.unwrap();
            }
            world.disk(1).heal();
            assert_eq!(shard.keys(ScanRange::default(), 10).await, ["a", "b", "c", "d"], "op {op}");
            assert_eq!(shard.get("c").await.as_ref(), Some(&large), "op {op}");
            assert!(shard.store.blob_stats().files > 0, "op {op}");
        });
    }
    assert!(failures > 5, "{failures}");
}
