//! Tests of WAL groups with so many rows that they are inserted into the memtable in several steps.

use std::collections::BTreeSet;

use super::*;
use crate::base::limits::{APPLY_BACKLOG_BYTES, LONG_GROUP_BYTES, ROWS_PER_APPLY_STEP};
use crate::store::Lookup;

const RECORDS: usize = 40;
/// A step must not end after exactly `ROWS_PER_APPLY_STEP` rows, which would be in the middle of a record.
const ROWS_PER_RECORD: usize = ROWS_PER_APPLY_STEP * 2 / 3;
const ROWS: usize = RECORDS * ROWS_PER_RECORD;

fn large_memtable() -> Options {
    Options { memtable_bytes: 4 << 20, wal_segment_bytes: 1 << 20, keys_per_block_max: 128, ..options() }
}

/// Queues batches that form one group, and returns as soon as the first rows are visible.
async fn write_until_visible(shard: &mut TestShard, rt: &Rt) {
    write_records_until_visible(shard, rt, ROWS_PER_RECORD).await;
}

async fn write_records_until_visible(shard: &mut TestShard, rt: &Rt, rows_per_record: usize) {
    let keys: Vec<String> = (0..ROWS).map(|n| format!("k{n:05}")).collect();
    let entry = Entry { version: Version { hlc: 1, origin: 0 }, state: State::text("v") };
    for (ticket, keys) in (0..).zip(keys.chunks(rows_per_record)) {
        let rows: Vec<_> = keys.iter().map(|key| Row { key: key.as_bytes(), entry }).collect();
        shard.store.write(&rows, ticket).expect("accepted");
    }
    shard.in_flight = ROWS / rows_per_record;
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
    flush_after_the_first_step(ROWS_PER_RECORD);
}

#[test]
fn a_flush_that_begins_within_a_long_batch_loses_none_of_its_rows() {
    flush_after_the_first_step(ROWS);
}

fn flush_after_the_first_step(rows_per_record: usize) {
    let world = world(2);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, large_memtable(), 0).await;
        write_records_until_visible(&mut shard, &rt, rows_per_record).await;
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

/// Writes one long batch and, once its insertion has begun, a value of `bytes_behind` bytes. Returns the numbers of
/// rows that the memtable has between steps before the batch is acknowledged.
fn rows_seen_of_a_long_batch(seed: u64, bytes_behind: usize) -> Vec<usize> {
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, large_memtable(), 0).await;
        write_records_until_visible(&mut shard, &rt, ROWS).await;
        let value = "v".repeat(bytes_behind);
        let entry = Entry { version: Version { hlc: 2, origin: 0 }, state: State::text(&value) };
        let row = Row { key: b"z", entry };
        shard.store.write(&[row], 1).expect("accepted");
        let mut seen = Vec::new();
        let mut done = Vec::new();
        while done.is_empty() {
            seen.push(visible_rows(&shard));
            rt.yield_now().await;
            shard.shared.completions().take(&mut done);
        }
        assert_eq!(visible_rows(&shard), ROWS, "acknowledged too early");
        seen.dedup();
        seen
    })
}

/// The simulator may run a task several times in a row, so a reader needs several seeds to see every step.
#[test]
fn a_long_batch_is_inserted_in_bounded_steps_and_the_next_group_is_prepared_in_another() {
    let seen = (0..8).flat_map(|seed| rows_seen_of_a_long_batch(seed, LONG_GROUP_BYTES));
    let steps = (0..ROWS).step_by(2 * ROWS_PER_APPLY_STEP).skip(1);
    assert_eq!(BTreeSet::from_iter(seen), steps.chain([ROWS]).collect());
}

#[test]
fn the_rest_of_a_long_batch_is_one_step_if_writes_pile_up_behind_it() {
    let seen = rows_seen_of_a_long_batch(1, APPLY_BACKLOG_BYTES);
    assert_eq!(seen.iter().filter(|rows| **rows < ROWS).count(), 1);
}

#[test]
fn a_reader_of_a_long_batch_sees_all_of_it_or_nothing() {
    for reader in ["get", "get from disk", "scan"] {
        let world = world(2);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, large_memtable(), 0).await;
            write_records_until_visible(&mut shard, &rt, ROWS).await;
            let last = format!("k{:05}", ROWS - 1);
            assert_eq!(shard.get(&last).await, None, "only a reader of an inserted row ends the steps");
            let sees_batch = match reader {
                "get" => {
                    let found = shard.store.get(b"k00000", KeyHash::of(b"k00000"), |entry| entry.is_some());
                    matches!(found, Ok(Lookup::Answer(true)))
                }
                "get from disk" => shard.get("k00000").await.is_some(),
                _ => shard.keys(ScanRange::default(), ROWS).await.len() == ROWS,
            };
            assert!(sees_batch && shard.get(&last).await.is_some(), "{reader}");
        });
    }
}
