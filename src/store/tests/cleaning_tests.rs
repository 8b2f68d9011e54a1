//! Tests of cleanup: the rows of slices that the node no longer replicates are removed permanently from the memtables
//! and every level, and all other rows stay.

use std::time::Duration;

use super::{Shard, options, world};
use crate::base::hash::KeyHash;
use crate::base::slices::{Slice, Slices};

#[test]
fn rows_of_slices_that_were_given_up_are_removed() {
    let given_up: Slices = Slice::all()
        .filter(|slice| slice.index() % 2 == 0)
        .collect();
    let is_kept = |key: &str| !given_up.contains(Slice::of(KeyHash::of(key.as_bytes()).token()));
    let keys = || (0..600).map(|n| format!("{:04}", n * 7 % 600));
    for seed in 0..6 {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = Shard::open(&rt, options(), 0).await;
            for key in keys() {
                shard.pour(&key, 100).await.unwrap();
            }
            // Compactions are still running, and the last rows are only in memory.
            shard.settle(0).await;
            shard.shared.give_up(&given_up);
            let until = rt.now() + Duration::from_secs(10);
            while shard.store.unclean_bytes() > 0 {
                assert!(rt.now() < until, "seed {seed}");
                rt.sleep(Duration::from_millis(1)).await;
            }
        });
        world.crash(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = Shard::open(&rt, options(), 1000).await;
            for key in keys() {
                assert_eq!(
                    shard.get(&key).await.is_some(),
                    is_kept(&key),
                    "seed {seed}, key {key}"
                );
            }
        });
    }
}
