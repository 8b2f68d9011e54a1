//! Runs the picker through whole histories of flushes, and checks what they cost.

use fastrand::Rng;

use super::model::{Model, NEVER};
use crate::base::test_size::{seeds, sized};

const MEMTABLE_ROWS: u64 = 12;
/// The keys of one prefix are this far from those of the next.
const PREFIX: u64 = 1 << 40;
/// A job may read this many tables: 36 for a step, and one for each of the runs that these histories merge at once.
const JOB_TABLES_MAX: u64 = 48;

/// More runs than this count as backlog.
const RUNS_MAX: usize = 16;

/// Returns the number of writes in a history.
fn writes() -> u64 {
    MEMTABLE_ROWS * sized(400, 2000)
}

/// Runs a history and lets the tree come to rest. It may have `runs_max` runs at a time, and compactions may write
/// `rewrites_max` bytes for each flushed byte.
fn assert_costs(runs_max: usize, rewrites_max: f64, history: impl Fn(&mut Model, &mut Rng)) {
    for seed in seeds(3) {
        let mut model = Model::new(MEMTABLE_ROWS);
        history(&mut model, &mut Rng::with_seed(seed));
        model.come_to_rest(writes());
        let job_tables = model.largest_job_bytes / model.table_bytes();
        let rewrites = model.compacted_bytes as f64 / model.flushed_bytes as f64;
        let costs = format!("seed {seed}: {job_tables} tables, {} runs, {rewrites:.2} rewrites", model.most_runs);
        assert!(job_tables <= JOB_TABLES_MAX && rewrites <= rewrites_max, "{costs}");
        assert!(model.most_runs <= runs_max, "{costs}");
        let garbage_max = model.live_bytes() / 2 + 4 * model.table_bytes();
        assert!(model.stored_bytes() <= model.live_bytes() + garbage_max, "{costs}");
    }
}

fn load_randomly(model: &mut Model, rng: &mut Rng, writes: u64) {
    for _ in 0..writes {
        model.write(rng.u64(..3 * PREFIX), Some(NEVER));
    }
}

fn append(model: &mut Model, rng: &mut Rng, prefixes: u64, writes: u64) {
    for at in 0..writes {
        model.write(rng.u64(..prefixes) * PREFIX + at, Some(NEVER));
    }
}

#[test]
fn random_keys() {
    assert_costs(RUNS_MAX, 7.0, |model, rng| load_randomly(model, rng, writes()));
}

#[test]
fn random_overwrites() {
    assert_costs(RUNS_MAX, 6.5, |model, rng| {
        for _ in 0..writes() {
            model.write(rng.u64(..writes() / 4), Some(NEVER));
        }
    });
}

#[test]
fn one_ascending_sequence() {
    assert_costs(1, 1.1, |model, rng| append(model, rng, 1, writes()));
}

#[test]
fn three_ascending_sequences() {
    assert_costs(RUNS_MAX, 3.5, |model, rng| append(model, rng, 3, writes()));
}

#[test]
fn three_descending_sequences() {
    assert_costs(RUNS_MAX, 4.0, |model, rng| {
        for at in 1..writes() {
            model.write(rng.u64(1..=3) * PREFIX - at, Some(NEVER));
        }
    });
}

#[test]
fn appends_after_a_random_load() {
    assert_costs(RUNS_MAX, 5.5, |model, rng| {
        load_randomly(model, rng, writes() / 2);
        append(model, rng, 3, writes() / 2);
    });
}

#[test]
fn three_queues() {
    assert_costs(RUNS_MAX, 7.0, |model, _| {
        let length = writes() / 8;
        let key = |at: u64| at % 3 * PREFIX + at;
        for at in 0..writes() / 2 {
            model.write(key(at), Some(NEVER));
            if at >= length {
                model.write(key(at - length), None);
            }
        }
    });
}

#[test]
fn a_mass_deletion_in_random_order() {
    assert_costs(RUNS_MAX, 4.0, |model, rng| {
        let mut keys: Vec<u64> = (0..writes() / 2).collect();
        for key in &keys {
            model.write(*key, Some(NEVER));
        }
        rng.shuffle(&mut keys);
        for key in keys.into_iter().filter(|key| key % 10 > 0) {
            model.write(key, None);
        }
    });
}

#[test]
fn mixed_expiry_times() {
    assert_costs(RUNS_MAX, 7.0, |model, rng| {
        let ttls = [writes() / 50, writes() / 5, writes() / 3, NEVER];
        for _ in 0..writes() {
            model.write(rng.u64(..PREFIX), rng.choice(ttls));
        }
    });
}

#[test]
fn a_shard_that_may_have_only_four_runs() {
    assert_costs(4, 10.5, |model, rng| {
        model.runs_max = 4;
        load_randomly(model, rng, writes());
    });
}

#[test]
fn memtables_that_shrink_and_grow_again() {
    // The small runs add a tier, so this tree may reach the number of runs at which writers are throttled.
    assert_costs(20, 7.5, |model, rng| {
        for rows in [MEMTABLE_ROWS, MEMTABLE_ROWS / 4, MEMTABLE_ROWS] {
            model.memtable_rows = rows;
            load_randomly(model, rng, writes() / 4);
        }
    });
}

#[test]
fn a_large_table_is_merged_with_many_small_ones_in_one_pass() {
    let mut model = Model::new(4);
    for key in 0..1600 {
        model.write(2 * key, Some(NEVER));
    }
    model.come_to_rest(0);
    model.memtable_rows = 2000;
    let before = model.compacted_bytes;
    for table in 0..4 {
        for key in 0..200 {
            model.write(16 * key + 4 * table + 1, Some(NEVER));
        }
        model.come_to_rest(0);
    }
    // The new rows are also written once to become a run.
    assert!(model.compacted_bytes - before <= model.stored_bytes() * 4 / 3);
    assert!(model.largest_job_bytes > model.stored_bytes() * 9 / 10, "the runs were merged");
}
