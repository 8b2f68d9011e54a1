//! Tests of WAL groups with so many rows that they are inserted into the memtable in several steps.

use super::*;
use crate::base::limits::ROWS_PER_APPLY_STEP;

const RECORDS: usize = 40;
/// A step must not end after exactly `ROWS_PER_APPLY_STEP` rows, which would be in the middle of a record.
const ROWS_PER_RECORD: usize = ROWS_PER_APPLY_STEP * 2 / 3;
const ROWS: usize = RECORDS * ROWS_PER_RECORD;

fn large_memtable() -> Options {
    Options {
        memtable_bytes: 4 << 20,
        wal_segment_bytes: 1 << 20,
        keys_per_block_max: 128,
        ..options()
    }
}

/// Queues batches that form one group, and returns as soon as the first rows are visible.
async fn write_until_visible(shard: &mut TestShard, rt: &Rt) {
    let keys: Vec<String> = (0..ROWS).map(|n| format!("k{n:05}")).collect();
    let entry = Entry {
        version: Version { hlc: 1, origin: 0 },
        state: State::text("v"),
    };
    for (ticket, keys) in (0..).zip(keys.chunks(ROWS_PER_RECORD)) {
        let rows: Vec<_> = keys
            .iter()
            .map(|key| Row {
                key: key.as_bytes(),
                entry,
            })
            .collect();
        shard.store.write(&rows, ticket).expect("accepted");
    }
    shard.in_flight = RECORDS;
    while visible_rows(shard) == 0 {
        rt.yield_now().await;
    }
}

fn visible_rows(shard: &TestShard) -> usize {
    shard.store.state.borrow().active.borrow().entries() as usize
}

#[test]
fn readers_run_between_the_batches_of_a_group_and_see_only_whole_batches() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, large_memtable(), 0).await;
        write_until_visible(&mut shard, &rt).await;
        assert!(visible_rows(&shard) < ROWS, "the group was one step");
        while visible_rows(&shard) < ROWS {
            assert_eq!(visible_rows(&shard) % ROWS_PER_RECORD, 0);
            let mut done = Vec::new();
            shard.shared.completions().take(&mut done);
            assert_eq!(done, [], "acknowledged before it is visible");
            rt.yield_now().await;
        }
        shard.wait_for_writes(0).await;
        shard.store.close().await;
    });
}

#[test]
fn a_flush_that_begins_between_the_batches_of_a_group_loses_none_of_them() {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, large_memtable(), 0).await;
        write_until_visible(&mut shard, &rt).await;
        assert!(visible_rows(&shard) < ROWS, "the group was one step");
        shard.store.flush().await;
        shard.wait_for_writes(0).await;
        shard.store.close().await;
        drop(shard);
        let shard = TestShard::open(&rt, large_memtable(), 1).await;
        assert_eq!(shard.keys(ScanRange::default(), 1000).await.len(), ROWS);
        shard.store.close().await;
    });
}
