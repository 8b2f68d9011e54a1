//! Tests of how a shard stores intents and transaction records.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::row_meta::manifest_format;
use super::{TestShard, options, shared_config, world};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{TOMBSTONE_AGE_MIN, TRANSACTION_ATTEMPT_MAX, TRANSACTION_RECORD_BYTES_MAX};
use crate::base::record::{OwnedEntry, Row, State};
use crate::base::row_meta::Metadata;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::feed::FeedMemory;
use crate::store::format::Owner;
use crate::store::format::row_format::RowFormat;
use crate::store::offline::{Layout, ShardFiles, check, salvage_shard};
use crate::store::options::Options;
use crate::store::shared::SharedConfig;

const RECORD_KEY: &[u8] = b"\xff12345678";
const MINUTE: Duration = Duration::from_secs(60);

impl TestShard {
    async fn store_entry(&mut self, key: &[u8], entry: &OwnedEntry) {
        let entry = entry.as_entry();
        self.store.write(&[Row { key, entry }], 0).unwrap();
        self.in_flight += 1;
        self.wait_for_writes(0).await;
    }

    pub(super) async fn stored_entry(&self, key: &[u8]) -> Option<OwnedEntry> {
        let found = self.store.get_from_disk(key, KeyHash::of(key));
        found.await.unwrap()
    }
}

fn plain(ms: u64, state: State<'_>) -> OwnedEntry {
    Metadata::default().wrap(Version::at_ms(ms), state)
}

fn locked(first_ms: u64, ms: u64, state: State<'_>) -> OwnedEntry {
    Metadata::locked(Version::at_ms(first_ms)).wrap(Version::at_ms(ms), state)
}

fn rewritten(first_ms: u64, ms: u64, state: State<'_>) -> OwnedEntry {
    Metadata::rewritten(Version::at_ms(first_ms)).wrap(Version::at_ms(ms), state)
}

/// Opens the shard in `dir` with blob files and without `GC_GRACE`.
async fn open_in(rt: &Rt, dir: &str) -> TestShard {
    open_configured(rt, dir, with_blob_files()).await
}

fn with_blob_files() -> SharedConfig {
    SharedConfig { blob_threshold: Some(128), ..shared_config() }
}

async fn open_configured(rt: &Rt, dir: &str, config: SharedConfig) -> TestShard {
    let options = Options { dir: dir.into(), gc_grace: Duration::ZERO, ..options() };
    TestShard::open_with(rt, config, options, 0).await
}

/// Boots the host, runs `body` on its shard, and cuts the power.
fn with_shard(world: &World, body: impl AsyncFnOnce(&Rt, TestShard)) {
    with_configured_shard(world, with_blob_files(), body);
}

fn with_configured_shard(world: &World, config: SharedConfig, body: impl AsyncFnOnce(&Rt, TestShard)) {
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async { body(&rt, open_configured(&rt, "/data", config).await).await });
    world.crash(1);
}

fn files_in(dir: &str) -> ShardFiles {
    let node = options().node_uuid;
    let shard = 0;
    ShardFiles { dir: dir.into(), below: PathBuf::new(), owner: Owner { node, shard } }
}

#[test]
fn the_manifest_is_upgraded_before_an_intent_reaches_the_disk_and_keeps_its_promises() {
    let ballot = Version::at_ms(9).with_meta(true);
    for op in 0.. {
        let world = world(op);
        let rt = world.boot(1, 1).remove(0);
        let result = world.try_run(&rt, async {
            let mut shard = open_in(&rt, "/data").await;
            let store = &shard.store;
            store.acceptor.promise(store, b"p", ballot, 0).unwrap();
            shard.in_flight += 1;
            shard.store_entry(b"b", &plain(1, State::text("1"))).await;
            shard.store.flush().await;
            assert_eq!(manifest_format(&world), 3);
            world.disk(1).crash_at(world.disk(1).ops() + op);
            shard.store_entry(b"a", &locked(0, 2, State::Deleted)).await;
        });
        world.crash(1);
        world.disk(1).heal();
        with_shard(&world, async |_, shard| {
            match shard.stored_entry(b"a").await {
                Some(_) => assert_eq!(manifest_format(&world), 4, "operation {op}"),
                None => assert!(result.is_err()),
            }
            let promises = shard.store.acceptor.open_promises();
            assert_eq!(promises, [(b"p"[..].into(), ballot)]);
        });
        if result.is_ok() {
            return assert!(op > 3);
        }
    }
}

#[test]
fn checkpoint_and_salvage_keep_the_format_that_the_rows_need() {
    let long = "v".repeat(500);
    for (key, entry, has_transactions) in [
        (&b"a"[..], locked(0, 2, State::Deleted), true),
        (b"a", locked(1, 2, State::text(&long)), true),
        (RECORD_KEY, plain(1, State::text("pending")), true),
        (RECORD_KEY, plain(1 << 44, State::Deleted), false),
        (b"a", rewritten(1, 2, State::text("1")), false),
    ] {
        let world = world(1);
        with_shard(&world, async |rt, mut shard| {
            shard.store_entry(key, &entry).await;
            let (from, to) = (files_in("/data"), files_in("/salvaged"));
            let checkpoint = shard.store.checkpoint(Path::new("/copy"), from.owner.node);
            checkpoint.await.unwrap();
            shard.store.close().await;
            for (path, _) in world.disk(1).files() {
                if path.to_string_lossy().starts_with("/data/shards/0000/MANIFEST") {
                    world.disk(1).remove(&path);
                }
            }
            let layout = Layout { keys_per_block_max: 16, bloom: 10 };
            salvage_shard(rt, &from, &to, layout, Partitioner::UNGROUPED, RowFormat::of, &mut drop).await.unwrap();
            for dir in ["/copy", "/salvaged"] {
                let copy = open_in(rt, dir).await;
                assert_eq!(copy.store.has_transactions(), has_transactions, "{dir}");
                assert_eq!(copy.stored_entry(key).await.as_ref(), Some(&entry));
            }
        });
    }
}

#[test]
fn an_intent_outlives_expiry_and_purging_until_it_is_removed() {
    with_shard(&world(1), async |rt, mut shard| {
        let meta = Metadata { expiry_ms: Some(rt.wall_ms() + 1000), ..Metadata::locked(Version::at_ms(1)) };
        let expiring = meta.wrap(Version::at_ms(2), State::text(&"v".repeat(500)));
        let tombstone = locked(1, 2, State::Deleted);
        shard.store_entry(b"a", &expiring).await;
        shard.store_entry(b"b", &tombstone).await;
        shard.store_entry(b"c", &plain(2, State::Deleted)).await;
        shard.store.flush().await;
        rt.sleep(MINUTE).await;
        assert_eq!(shard.stored_entry(b"c").await, None);
        assert!(shard.store.stats().compactions < 9, "compactions end");
        let expired =
            Metadata { expiry_ms: None, expired_ms: meta.expiry_ms, ..meta }.wrap(expiring.version, State::Deleted);
        for (key, expected) in [(b"a", expired), (b"b", tombstone)] {
            assert_eq!(shard.stored_entry(key).await, Some(expected));
            shard.store_entry(key, &rewritten(1, 3, State::Deleted)).await;
        }
        shard.store.flush().await;
        rt.sleep(MINUTE).await;
        assert_eq!(shard.store.stats().tables, 0);
    });
}

#[test]
fn a_tombstone_outlasts_an_attempt_without_gc_grace() {
    let config = SharedConfig { tombstone_age_min: TOMBSTONE_AGE_MIN, ..with_blob_files() };
    with_configured_shard(&world(1), config, async |rt, mut shard| {
        shard.store_entry(b"old", &plain(1, State::Deleted)).await;
        shard.store.flush().await;
        shard.store_entry(b"new", &plain(rt.wall_ms(), State::Deleted)).await;
        rt.sleep(TRANSACTION_ATTEMPT_MAX).await;
        shard.store.flush().await;
        rt.sleep(Duration::from_millis(500)).await;
        assert_eq!(shard.stored_entry(b"old").await, None);
        assert!(shard.stored_entry(b"new").await.is_some());
        rt.sleep(MINUTE).await;
        assert_eq!(shard.stored_entry(b"new").await, None);
    });
}

#[test]
fn the_feed_reports_only_rows_that_change_what_clients_see() {
    let old = State::text("old");
    let new = State::text("new");
    let gone = State::Deleted;
    let steps = [
        ("lock of an absent key", locked(0, 1, gone), 0),
        ("its removal", rewritten(0, 2, gone), 0),
        ("plain write", plain(3, old), 1),
        ("lock", locked(3, 4, old), 0),
        ("removal", rewritten(3, 5, old), 0),
        ("applied write", rewritten(6, 7, new), 1),
        ("late lock", locked(3, 6, old), 0),
        ("the same write again", rewritten(6, 8, new), 0),
        ("lock with a missed write", locked(9, 10, old), 1),
        ("applied deletion", rewritten(10, 11, gone), 1),
    ];
    with_shard(&world(1), async |rt, mut shard| {
        let memory = FeedMemory { ring_bytes: 1 << 20, expiry_bytes: 1 << 20 };
        let end = |shard: &TestShard| shard.store.feed.get_or_start(rt, memory, rt.wall_ms()).end().number;
        for (step, entry, events) in steps {
            let before = end(&shard);
            shard.store_entry(b"a", &entry).await;
            shard.store_entry(RECORD_KEY, &entry).await;
            assert_eq!(end(&shard) - before, events, "{step}");
        }
    });
}

#[test]
fn the_largest_record_passes_through_the_log_a_table_and_a_blob_file() {
    let record = rewritten(1, 2, State::text(&"r".repeat(TRANSACTION_RECORD_BYTES_MAX)));
    for threshold in [None, Some(128)] {
        let world = world(1);
        with_shard(&world, async |_, mut shard| shard.store_entry(RECORD_KEY, &record).await);
        let config = SharedConfig { blob_threshold: threshold, ..shared_config() };
        with_configured_shard(&world, config, async |rt, shard| {
            shard.store.flush().await;
            assert!(shard.stored_entry(RECORD_KEY).await.as_ref() == Some(&record));
            assert_eq!(shard.store.blob_stats().bytes > 0, threshold.is_some());
            shard.store.close().await;
            check(rt, &files_in("/data"), &mut |damage| panic!("{damage:?}")).await.unwrap();
        });
    }
}
