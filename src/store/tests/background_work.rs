//! Tests that background work ends, is not done for nothing, and is reported when it takes long.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::limits::tunables::Tunables;
use crate::rt::Rt;
use crate::rt::sim::disk::{Disk, Op};
use crate::store::Store;
use crate::store::format::table_name;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::warming::Warmer;

const MANY_TABLES: u32 = 40;

fn key(number: usize) -> String {
    format!("{number:04}")
}

#[test]
fn tombstones_in_a_gap_are_left_alone_until_it_closes() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        // The versions date from 1970, so all tombstones are old enough to be purged.
        let mut shard = TestShard::open(&rt, Options { memtable_bytes: 1 << 20, ..options() }, 0).await;
        let store = Rc::clone(&shard.store);
        for number in 0..40 {
            shard.write(&[(&key(number), Some("value"))]).await;
        }
        store.flush().await;
        let table = table_name(store.levels().level(0)[0].meta().id);
        assert!(world.disk(1).flip(&store.dir.join("sst").join(table), 20, 1));
        store.verify_tables();
        rt.sleep(LONG_WAIT).await;
        let gaps = store.gaps();
        assert_eq!(gaps.len(), 1);

        for number in 0..40 {
            shard.write(&[(&key(number), None)]).await;
        }
        store.manual_compaction.start(&store);
        for _ in 0..60 {
            rt.sleep(Duration::from_secs(1)).await;
            assert!(store.stats().compactions < 5, "the shard does not come to rest");
        }
        assert!(!store.manual_compaction.status(&store).running);
        assert_eq!(store.stats().tombstones, 4, "those of the lost block");

        let compactions = store.stats().compactions;
        shard.write(&[("0", Some("new")), ("z", Some("new"))]).await;
        store.flush().await;
        rt.sleep(LONG_WAIT).await;
        assert_eq!(store.stats().compactions, compactions, "newer rows make no difference");

        store.close_gap(gaps[0].id).await.unwrap();
        rt.sleep(LONG_WAIT).await;
        assert_eq!(store.stats().tombstones, 0);
    });
}

#[test]
fn a_few_later_expiries_do_not_hold_a_table() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, Options { memtable_bytes: 1 << 20, ..options() }, 0).await;
        for number in 0..100 {
            let seconds = if number == 50 { 1040 } else { 530 };
            shard.write_expiring(&rt, &key(number), Duration::from_secs(seconds)).await;
        }
        shard.store.flush().await;
        let before = shard.store.stats().table_bytes;
        rt.sleep(Duration::from_secs(900)).await;
        assert!(shard.store.stats().table_bytes < before / 10);
        assert!(shard.is_live(&rt, &key(50)).await);
    });
}

#[test]
fn only_a_job_that_takes_over_a_minute_is_logged() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let lines = Rc::new(RefCell::new(Vec::new()));
    let log = Rc::clone(&lines);
    world.run(&rt, async {
        let shared = Shared::new(
            &rt,
            SharedConfig::with_cache(0),
            Rc::new(move |line: &str| log.borrow_mut().push(line.to_owned())),
        );
        let mut shard = TestShard::open_on(&shared, &rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        shard.write(&[("a", Some("2"))]).await;
        shard.store.flush().await;
        world.disk(1).slow_down(Duration::from_secs(10));
        rt.sleep(10 * LONG_WAIT).await;
    });
    let lines = lines.borrow();
    assert!(lines.len() == 1 && lines[0].starts_with("shard 0: a merge of tables took "), "{lines:?}");
    assert!(lines[0].ends_with(" s; its input was 16.0 KB, and it wrote 8.0 KB of tables"), "{lines:?}");
}

fn segments(disk: &Disk) -> usize {
    disk.files().iter().filter(|(path, _)| path.extension() == Some("wal".as_ref())).count()
}

#[test]
fn a_steady_load_recycles_every_segment_until_space_is_low() {
    const SEGMENT_BYTES: u64 = 64 << 10;
    let world = world(1);
    let disk = world.disk(1);
    let rt = world.boot(1, 1).remove(0);
    // Each write takes a page of the log, so memtables are flushed for the length of their log.
    let options = Options { memtable_bytes: SEGMENT_BYTES, wal_segment_bytes: SEGMENT_BYTES, ..options() };
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, Options { l0_files_max: 100, ..options }, 0).await;
        let mut write_until = async |flushes| {
            while shard.store.stats().flushes < flushes {
                shard.write(&[("key", Some("value"))]).await;
                rt.sleep(Duration::from_millis(5)).await;
            }
            rt.sleep(Duration::from_secs(1)).await;
        };
        write_until(5).await;
        let steady = (disk.log().len(), segments(&disk));
        write_until(10).await;
        assert!(!disk.log()[steady.0..].contains(&Op::Remove));
        assert_eq!(segments(&disk), steady.1);

        let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
        disk.set_capacity(used + 3 * SEGMENT_BYTES);
        shard.store.update_admission();
        rt.sleep(Duration::from_secs(1)).await;
        assert!(steady.1 > 4 && segments(&disk) == 3, "{} of {} segments are left", segments(&disk), steady.1);
    });
}

/// Leaves a closed shard with [`MANY_TABLES`] tables on the disk.
async fn write_many_tables(rt: &Rt) {
    let tunables = Tunables { table_bytes_max: 1, ..Tunables::default() };
    let config = SharedConfig { tunables, ..SharedConfig::with_cache(0) };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    let mut shard = TestShard::open_on(&shared, rt, Options { l0_files_max: 1, ..options() }, 0).await;
    for number in 0..MANY_TABLES as usize {
        shard.write(&[(&key(number), Some("value"))]).await;
    }
    shard.store.flush().await;
    rt.sleep(LONG_WAIT).await;
    shard.store.close().await;
}

#[test]
fn a_start_opens_several_tables_at_once() {
    const LATENCY: Duration = Duration::from_millis(10);
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        write_many_tables(&rt).await;
        world.disk(1).slow_down(LATENCY);
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        let (_, opened) = Store::open(&rt, options(), &shared).await.unwrap();
        assert!(opened.tables == u64::from(MANY_TABLES) && opened.tables_time < MANY_TABLES * LATENCY, "{opened:?}");
    });
}

#[test]
fn warming_does_not_look_at_all_tables_for_each_that_it_reads() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        write_many_tables(&rt).await;
        let config = SharedConfig { table_bytes_max: 8 << 20, ..SharedConfig::with_cache(8 << 20) };
        let shared = Shared::new(&rt, config, Rc::new(|_: &str| {}));
        let _shard = TestShard::open_on(&shared, &rt, options(), 0).await;
        let warmer = Warmer::new(&shared);
        assert!(warmer.remaining_bytes() > 0);
        rt.spawn(Rc::clone(&warmer).run(rt.clone()));
        rt.sleep(Duration::from_secs(5)).await;
        assert_eq!(warmer.remaining_bytes(), 0);
        assert!(warmer.estimates.get() < MANY_TABLES / 4, "{}", warmer.estimates.get());
    });
}
