//! Tests of the keys at which compactions split their output into tables.

use std::time::Duration;

use super::{TestShard, options, world};
use crate::store::options::Options;

#[test]
fn most_table_boundaries_align_with_the_next_level() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let options = Options { memtable_bytes: 64 << 10, l0_files_max: 4, ..options() };
    let mut rng = fastrand::Rng::with_seed(1);
    let (aligned, all) = world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options, 0).await;
        let mut aligned = 0;
        let mut all = 0;
        for _ in 0..12 {
            for _ in 0..1500 {
                let key = format!("{:06}", rng.u32(..1_000_000));
                shard.put_pipelined(&key, 100).await.expect("there is room");
            }
            shard.wait_for_writes(0).await;
            rt.sleep(Duration::from_secs(1)).await;
            let levels = shard.store.levels();
            for pair in levels.level(1).windows(2) {
                let between = &pair[0].meta().largest..&pair[1].meta().smallest;
                let mut below = levels.level(2).iter().map(|table| &table.meta().largest);
                // Skip pairs that were not written as neighbours: the tables between them have since moved down a
                // level.
                if below.clone().filter(|end| between.contains(end)).count() <= 1 {
                    aligned += usize::from(below.any(|end| between.contains(&end)));
                    all += 1;
                }
            }
        }
        (aligned, all)
    });
    assert!(all >= 10 && 2 * aligned > all, "{aligned} of {all}");
}
