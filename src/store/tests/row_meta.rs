//! Tests of expiring rows and Paxos promises, and of the manifest format that their row metadata requires.

use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::changefeed::{FeedPosition, FeedRequest, WatchedKeys};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::{Row, State};
use crate::base::row_meta::Metadata;
use crate::base::scan::ScanRange;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::feed::FeedMemory;

const MINUTE: Duration = Duration::from_secs(60);

impl TestShard {
    pub(super) async fn write_expiring(&mut self, rt: &Rt, key: &str, ttl: Duration) {
        let value = "x".repeat(2000);
        let state = State::text(&value);
        let entry = Metadata::with_ttl(Some(ttl), state, rt.wall_ms()).wrap(Version::at_ms(rt.wall_ms()), state);
        let key = key.as_bytes();
        let entry = entry.as_entry();
        self.store.write(&[Row { key, entry }], 0).unwrap();
        self.in_flight += 1;
        self.wait_for_writes(0).await;
    }

    pub(super) async fn is_live(&self, rt: &Rt, key: &str) -> bool {
        let found = self.store.get_from_disk(key.as_bytes(), KeyHash::of(key.as_bytes())).await;
        found.unwrap().is_some_and(|entry| entry.as_entry().is_live(rt.wall_ms()))
    }
}

pub(super) fn manifest_format(world: &World) -> u8 {
    let disk = world.disk(1);
    let dir = options().dir.join("shards/0000");
    let current = String::from_utf8(disk.read(&dir.join("CURRENT")).unwrap()).unwrap();
    disk.read(&dir.join(current.split(' ').next().unwrap())).unwrap()[8]
}

#[test]
fn the_manifest_is_upgraded_before_row_metadata_reaches_the_disk() {
    for op in 0.. {
        let world = world(op);
        let rt = world.boot(1, 1).remove(0);
        let result = world.try_run(&rt, async {
            let mut shard = TestShard::open(&rt, options(), 0).await;
            shard.write(&[("plain", Some("1"))]).await;
            shard.store.flush().await;
            assert_eq!(manifest_format(&world), 1);
            world.disk(1).crash_at(world.disk(1).ops() + op);
            shard.write_expiring(&rt, "a", MINUTE).await;
        });
        world.crash(1);
        world.disk(1).heal();
        let format = manifest_format(&world);
        let rt = world.boot(1, 1).remove(0);
        let is_visible = world.run(&rt, async { TestShard::open(&rt, options(), 0).await.is_live(&rt, "a").await });
        assert!(format == 3 || !is_visible, "operation {op}");
        if result.is_ok() {
            return assert!(is_visible && op > 3 && manifest_format(&world) == 3);
        }
    }
}

#[test]
fn expired_values_free_their_space_and_resurrect_no_older_value() {
    for bug in [None, Some(Bug::ExpiredWithoutTombstone)] {
        bugs::inject(bug);
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        let mut options = options();
        options.memtable_bytes = 1 << 20;
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options, 0).await;
            shard.write_expiring(&rt, "lasting", 1000 * MINUTE).await;
            for n in 0..200 {
                shard.write_expiring(&rt, &n.to_string(), MINUTE).await;
            }
            shard.store.flush().await;
            rt.sleep(MINUTE / 2).await;
            let before = shard.store.stats().table_bytes;
            assert!(shard.is_live(&rt, "7").await);
            rt.sleep(MINUTE).await;
            assert!(10 * shard.store.stats().table_bytes < before);
            // An older row arrives from a replica that has missed the expired write.
            shard.write(&[("7", Some("older"))]).await;
            assert_eq!(shard.is_live(&rt, "7").await, bug.is_some());
            shard.store.flush().await;
            rt.sleep(61 * MINUTE + LONG_WAIT).await;
            let all = ScanRange { with_tombstones: true, ..ScanRange::default() };
            assert!(bug.is_some() || shard.keys(all, 9).await == ["lasting"]);
        });
    }
    bugs::inject(None);
}

/// The scan is delayed until a compaction would have replaced the expired values by tombstones.
#[test]
fn a_subscriber_gets_the_expiries_in_tables_however_late_they_are_scanned() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let mut options = options();
    options.memtable_bytes = 64 << 10;
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        for n in 0..200 {
            shard.write_expiring(&rt, &n.to_string(), MINUTE).await;
        }
        shard.store.flush().await;
        let memory = FeedMemory { ring_bytes: 1 << 20, expiry_bytes: 1 << 20 };
        let feed = || shard.store.feed.get_or_start(&shard.store.rt, memory, rt.wall_ms());
        let mut subscription = FeedRequest::for_keys(0, WatchedKeys::default(), FeedPosition::default());
        feed().subscribe(&mut subscription, rt.now());
        subscription.from = feed().end();
        rt.sleep(2 * MINUTE).await;
        while feed().begin_scans() {
            shard.store.feed.scan_for_expiries(&shard.store).await;
        }
        assert_eq!(feed().push_expired(1000), None);
        assert_eq!(feed().page(Partitioner::UNGROUPED, &subscription).keys.len(), 200);
        let before = shard.store.stats().table_bytes;
        rt.sleep(MINUTE).await;
        let after = shard.store.stats().table_bytes;
        assert!(2 * after < before, "compactions go on: {after} of {before}");
    });
}

#[test]
fn a_paxos_promise_survives_power_loss_and_a_flush() {
    let ballot = Version::at_ms(9).with_meta(true);
    for (flushes, bug) in [(false, None), (true, None), (true, Some(Bug::PromiseInMemory))] {
        bugs::inject(bug);
        let world = world(2);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options(), 0).await;
            shard.store.acceptor.promise(&shard.store, b"a", ballot, 0).unwrap();
            shard.in_flight += 1;
            shard.wait_for_writes(0).await;
            shard.write(&[("a", Some("below"))]).await;
            if flushes {
                shard.store.flush().await;
            }
        });
        for _ in 0..2 {
            world.crash(1);
            let rt = world.boot(1, 1).remove(0);
            world.run(&rt, async {
                let shard = TestShard::open(&rt, options(), 0).await;
                assert_eq!(shard.get("a").await.as_deref(), Some("below"));
                let promised = shard.store.acceptor.promised_above(b"a", Version::at_ms(1));
                assert_eq!(promised, bug.is_none().then_some(ballot));
            });
        }
    }
    bugs::inject(None);
}
