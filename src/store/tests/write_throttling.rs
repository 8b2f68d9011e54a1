//! Tests of write throttling, for writers that are faster than the disk.

use std::rc::Rc;
use std::time::Duration;

use super::{TestShard, options, world};
use crate::base::test_size::seeds;
use crate::store::compaction::job::Lane;
use crate::store::compaction::stats::CompactionStats;
use crate::store::options::Options;

#[test]
#[ignore = "long run"]
fn fast_writers_are_throttled_but_never_stall() {
    const WRITES: usize = 6000;
    for seed in seeds(4) {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        let options = Options { memtable_bytes: 16 << 10, ..options() };
        world.disk(1).slow_down(Duration::from_millis(2));
        let mut rng = fastrand::Rng::with_seed(seed);
        let (longest, total) = world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options, 0).await;
            let started_at = rt.now();
            let mut longest = Duration::ZERO;
            for _ in 0..WRITES {
                let before = rt.now();
                let key = format!("{:06}", rng.u32(..100_000));
                shard.put_pipelined(&key, 500).await.expect("there is room");
                longest = longest.max(rt.now() - before);
            }
            shard.wait_for_writes(0).await;
            (longest, rt.now() - started_at)
        });
        eprintln!("SEED={seed}: longest {longest:?} of {total:?}");
        assert!(longest < total / 10, "SEED={seed}: {longest:?} of {total:?}");
    }
}

#[test]
fn writes_are_not_throttled_while_compactions_fail() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        let store = Rc::clone(&shard.store);
        store.admission.update_throttle(|throttle| {
            throttle.compaction_started(rt.now());
            throttle.compaction_finished(rt.now() + Duration::from_secs(1), 1, false);
        });
        let backoff = store.scheduler.backoff(Lane::Compact);
        let long = Duration::from_secs(3600);
        for _ in 0..20 {
            backoff.borrow_mut().record_failure(rt.now(), "injected failure", long);
        }
        for n in 0..6 {
            shard.write(&[(&format!("{n}"), Some("v"))]).await;
            store.flush().await;
        }
        assert!(store.stats().l0_files >= 6, "{:?}", store.stats());
        store.update_admission();
        assert!(!store.wal.delays_writes());
        backoff.borrow_mut().record_success();
        store.update_admission();
        assert!(store.wal.delays_writes(), "throttling resumes after the backoff");
        let stats = CompactionStats::of(&store);
        assert!(stats.is_throttled && stats.backlog >= 6 && stats.throttled_time.is_zero(), "{stats:?}");
        rt.sleep(Duration::from_secs(20)).await;
        let stats = CompactionStats::of(&store);
        assert!(!stats.is_throttled && !stats.throttled_time.is_zero(), "{stats:?}");
    });
}
