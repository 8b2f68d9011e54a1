//! Tests of write throttling, for writers that are faster than the disk.

use std::rc::Rc;
use std::time::Duration;

use super::{Shard, options, world};
use crate::store::background::Lane;
use crate::store::options::Options;

#[test]
fn writers_at_full_speed_are_slowed_down_and_never_stand_still() {
    const WRITES: usize = 6000;
    for seed in 0..4 {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        let options = Options {
            memtable_bytes: 16 << 10,
            ..options()
        };
        world.disk(1).slow_down(Duration::from_millis(2));
        let mut rng = fastrand::Rng::with_seed(seed);
        let (longest, whole) = world.run(&rt, async {
            let mut shard = Shard::open(&rt, options, 0).await;
            let (begun, mut longest) = (rt.now(), Duration::ZERO);
            for _ in 0..WRITES {
                let before = rt.now();
                let key = format!("{:06}", rng.u32(..100_000));
                shard.pour(&key, 500).await.expect("there is room");
                longest = longest.max(rt.now() - before);
            }
            shard.settle(0).await;
            (longest, rt.now() - begun)
        });
        eprintln!("SEED={seed}: longest {longest:?} of {whole:?}");
        assert!(
            longest < whole / 10,
            "SEED={seed}: {longest:?} of {whole:?}"
        );
    }
}

#[test]
fn nobody_is_slowed_down_for_compactions_that_fail() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = Shard::open(&rt, options(), 0).await;
        let store = Rc::clone(&shard.store);
        store.measure(|throttle| {
            throttle.begin(rt.now());
            throttle.end(rt.now() + Duration::from_secs(1), 1, false);
        });
        let rest = &store.rests[Lane::Compact as usize];
        let long = Duration::from_secs(3600);
        for _ in 0..20 {
            rest.borrow_mut().fail(rt.now(), "injected failure", long);
        }
        for n in 0..6 {
            shard.write(&[(&format!("{n}"), Some("v"))]).await;
            store.flush().await;
        }
        assert!(store.stats().l0_files >= 6, "{:?}", store.stats());
        store.regulate();
        assert!(!store.wal.holds_back());
        rest.borrow_mut().end();
        store.regulate();
        assert!(store.wal.holds_back(), "throttling resumes after the backoff");
    });
}
