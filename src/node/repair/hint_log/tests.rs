//! Tests of the hint log, on the simulated disk.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::*;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{KEY_BYTES_MAX, ROW_VALUE_BYTES_MAX};
use crate::base::record::{OwnedEntry, OwnedState};
use crate::base::row_meta::Metadata;
use crate::base::test_size::sized;
use crate::rt::sim::World;

const NODE: u16 = 1;
const A: NodeId = NodeId(0);
const B: NodeId = NodeId(2);
const ALL: u32 = u32::MAX;

/// Returns the names of the targets. Two of them differ only in `_` and `:`, which the file names of an earlier format
/// did not distinguish.
fn names() -> [String; 3] {
    ["a_b:1", "b:1", "a:b_1"].map(str::to_owned)
}

/// Returns options like those in production, but so small that there are many flushes and compactions.
fn small() -> Options {
    Options {
        dir: PathBuf::from("/data/hints"),
        shard: 3,
        node_uuid: 7,
        memtable_bytes: 2 << 10,
        l0_files_max: 2,
        keys_per_block_max: 3,
        bloom_l0: 0,
        bloom_l1: 0,
        wal_segment_bytes: 16 << 10,
        wal_records_per_group_max: 8,
        gc_grace: Duration::ZERO,
    }
}

async fn open(rt: &Rt) -> (Rc<HintLog>, Vec<Pending>) {
    let opened = HintLog::open_with(rt, small(), &names(), Rc::new(|_: &str| {})).await;
    opened.expect("the log opens")
}

fn hint(hlc: u64, key: &str, value: Option<&[u8]>) -> Hint {
    let state = match value {
        Some(value) => OwnedState::Live { value: value.into(), text: hlc.is_multiple_of(2) },
        None => OwnedState::Deleted,
    };
    let version = Version { hlc, origin: 5 };
    Hint { key: key.as_bytes().into(), entry: OwnedEntry { version, state } }
}

fn add(log: &Rc<HintLog>, target: NodeId, hint: &Hint) -> Result<(), WriteRejected> {
    log.add(target, &hint.key, &hint.entry.as_entry())
}

fn bytes(hints: &[Hint]) -> u64 {
    hints.iter().map(Hint::bytes).sum()
}

/// Returns all hints for a target, without removing them.
async fn all_hints(log: &Rc<HintLog>, target: NodeId) -> Vec<Hint> {
    log.batch(target, ALL).await.expect("readable")
}

/// Waits until every accepted write has an outcome.
async fn wait_for_writes(rt: &Rt, log: &HintLog) {
    while !log.inner.borrow().in_flight.is_empty() {
        rt.sleep(OUTCOME_POLL).await;
        log.process_completions();
    }
}

#[test]
fn no_directory_is_created_without_hints() {
    let world = World::new(1);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (log, pending) = open(&rt).await;
        assert!(pending.iter().all(|hints| (hints.bytes, hints.records) == (0, 0)));
        assert!(pending.len() == 3 && pending.iter().all(|hints| hints.dirty.is_empty()));
        assert_eq!(all_hints(&log, A).await, []);
        log.close().await;
        assert_eq!(add(&log, A, &hint(1, "k", None)), Err(WriteRejected::Closed), "closed");
    });
    assert_eq!(world.disk(NODE).files(), []);
    let kinds = world.disk(NODE).log();
    assert_eq!(kinds.len(), 1, "only a check whether it is there: {kinds:?}");
}

/// The first hints are added before the store exists, and out of order. Each batch is full to within the size of one
/// hint.
#[test]
fn batches_are_sorted_by_version_size_limited_and_per_target() {
    let world = World::new(2);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (log, _) = open(&rt).await;
        let mut expected = Vec::new();
        let mut of_b = Vec::new();
        for n in [5, 3, 9, 1, 8, 2, 7, 0, 6, 4u64] {
            let value = vec![n as u8; 100];
            let key = format!("key{}", 9 - n);
            let mine = hint(n << 40 | 1, &key, (n != 7).then_some(&value));
            let theirs = hint(n, &key, Some(b"of b"));
            add(&log, A, &mine).unwrap();
            add(&log, B, &theirs).unwrap();
            expected.push(mine);
            of_b.push(theirs);
        }
        expected.sort_by_key(|hint| hint.entry.version);
        of_b.sort_by_key(|hint| hint.entry.version);
        let one = expected[0].bytes();
        let mut got = Vec::new();
        while let batch = log.batch(A, 3 * one as u32).await.unwrap()
            && !batch.is_empty()
        {
            assert!(bytes(&batch) <= 3 * one);
            assert!(batch.len() >= 3 || got.len() + batch.len() == 10);
            log.remove(A, &batch).await.unwrap();
            got.extend(batch);
        }
        assert_eq!(got, expected);
        assert_eq!(all_hints(&log, B).await, of_b);
        assert_eq!(log.batch(B, 0).await.unwrap(), of_b[..1], "one at least");
        assert_eq!(all_hints(&log, NodeId(1)).await, []);
    });
}

/// Covers a hint that is older than those already removed, and one that becomes visible while a batch is being read.
#[test]
fn a_late_hint_is_not_skipped() {
    let world = World::new(3);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (log, _) = open(&rt).await;
        for n in 10..20 {
            add(&log, A, &hint(n, "k", Some(b"v"))).unwrap();
        }
        let batch = all_hints(&log, A).await;
        log.remove(A, &batch).await.unwrap();
        add(&log, A, &hint(30, "k", Some(b"v"))).unwrap();
        assert_eq!(all_hints(&log, A).await.len(), 1);
        let late = hint(3, "late", Some(b"v"));
        add(&log, A, &late).unwrap();
        wait_for_writes(&rt, &log).await;
        assert_eq!(all_hints(&log, A).await[0], late);

        // A batch begins, an older hint becomes visible, and the batch then ends without having seen that hint.
        let start = log.inner.borrow_mut().begin_batch(A);
        let seen = log.first_hints(start, A, ALL).await.unwrap();
        let later = hint(1, "later", None);
        add(&log, A, &later).unwrap();
        wait_for_writes(&rt, &log).await;
        let row = hint_row(log.tag(A), &seen[0].key, &seen[0].entry.as_entry());
        log.inner.borrow_mut().targets[A.index()].advance(row);
        assert_eq!(all_hints(&log, A).await[0], later);
    });
}

/// The tombstones before the first remaining hint are scanned only once.
#[test]
fn a_batch_starts_after_the_removed_hints() {
    let world = World::new(4);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (log, _) = open(&rt).await;
        for n in 0..20 {
            add(&log, A, &hint(n, "k", Some(b"v"))).unwrap();
        }
        let all = all_hints(&log, A).await;
        log.remove(A, &all[..15]).await.unwrap();
        assert_eq!(all_hints(&log, A).await, all[15..]);
        let from = log.inner.borrow().targets[A.index()].from.clone();
        let first = &all[15];
        assert_eq!(from, hint_row(log.tag(A), &first.key, &first.entry.as_entry()));
    });
}

#[test]
fn a_restart_recovers_all_hints_and_dirty_slices() {
    let world = World::new(5);
    let mut rng = fastrand::Rng::with_seed(5);
    let mut left: Vec<Hint> = Vec::new();
    let mut dirty = Slices::NONE;
    for run in 0..6u64 {
        let rt = world.boot(NODE, 1).remove(0);
        world.run(&rt, async {
            let (log, pending) = open(&rt).await;
            let found = &pending[A.index()];
            assert_eq!(found.records, left.len() as u64);
            assert_eq!((found.bytes, &found.dirty), (bytes(&left), &dirty));
            assert_eq!(pending[1].records + pending[2].records, run);
            add(&log, B, &hint(run, "b", None)).unwrap();
            for n in 0..rng.u64(1..60) {
                let value = vec![7; rng.usize(0..300)];
                let made = hint(run << 16 | n, "key", rng.bool().then_some(&value));
                add(&log, A, &made).unwrap();
                left.push(made);
            }
            let removed = rng.usize(0..left.len());
            let batch = all_hints(&log, A).await;
            wait_for_writes(&rt, &log).await;
            log.remove(A, &batch[..removed.min(batch.len())]).await.unwrap();
            left.drain(..removed.min(batch.len()));
            dirty.insert(Slice::of(rng.u64(..)));
            log.save_dirty(A, &dirty).await.unwrap();
            if rng.bool() {
                log.close().await;
            }
        });
        world.kill(NODE);
    }
}

/// When a member is found to hang, all writes in flight to it become hints at once.
#[test]
fn hints_queued_during_store_creation_are_limited_to_its_queue_size() {
    let world = World::new(6);
    let rt = world.boot(NODE, 1).remove(0);
    rt.memory_pool().resize(8 << 20);
    let value = vec![0xfe; 100_000];
    world.run(&rt, async {
        let (log, _) = open(&rt).await;
        let hints = (1..=100).map(|n| hint(n, &format!("{n}"), Some(&value)));
        let taken: Vec<Hint> = hints.filter(|hint| add(&log, A, hint).is_ok()).collect();
        assert_eq!(taken.len(), 10, "an eighth of the memory budget");
        assert!(all_hints(&log, A).await == taken);
        log.close().await;
    });
}

#[test]
fn the_longest_keys_and_values_fit() {
    let world = World::new(6);
    let rt = world.boot(NODE, 1).remove(0);
    let value = vec![0xfe; ROW_VALUE_BYTES_MAX];
    let expected = [1, 2, 3].map(|n| {
        let mut key = "k".repeat(KEY_BYTES_MAX - 1);
        key.push((b'0' + n) as char);
        hint(u64::from(n), &key, (n != 2).then_some(&value))
    });
    world.run(&rt, async {
        let (log, _) = open(&rt).await;
        for hint in expected.iter().rev() {
            add(&log, A, hint).unwrap();
        }
        assert_eq!(log.batch(A, 1 << 20).await.unwrap(), expected[..1]);
        wait_for_writes(&rt, &log).await;
        log.store().expect("it was made").flush().await;
        assert!(all_hints(&log, A).await == expected);
        log.close().await;
    });
    world.kill(NODE);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (log, pending) = open(&rt).await;
        assert_eq!(pending[A.index()].bytes, bytes(&expected));
        assert!(all_hints(&log, A).await == expected);
    });
}

/// Hints that cannot be written are reported, whether or not the store exists yet. The log works again when there is
/// free space.
#[test]
fn hints_refused_by_a_full_disk_are_reported_as_lost() {
    for store_exists in [false, true] {
        let world = World::new(7);
        let rt = world.boot(NODE, 1).remove(0);
        world.run(&rt, async {
            let (log, _) = open(&rt).await;
            if store_exists {
                add(&log, A, &hint(1, "first", None)).unwrap();
                wait_for_writes(&rt, &log).await;
            }
            let disk = world.disk(NODE);
            disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
            let mut accepted = 0;
            let mut lost = Vec::new();
            for n in 2..200 {
                let made = hint(n, &format!("{n}"), Some(&[1; 1000]));
                accepted += usize::from(add(&log, B, &made).is_ok());
                rt.sleep(Duration::from_millis(1)).await;
            }
            wait_for_writes(&rt, &log).await;
            log.drain_lost(Partitioner::UNGROUPED, &mut lost);
            let kept = all_hints(&log, B).await;
            assert!(accepted - lost.len() < 198, "{store_exists}");
            assert_eq!(kept.len() + lost.len(), accepted, "{store_exists}");
            let slice = |n: u64| Partitioner::UNGROUPED.hash(n.to_string().as_bytes()).slice();
            let dirty: BTreeSet<Slice> = (2..200).map(slice).collect();
            assert!(lost.iter().all(|loss| loss.target == B && dirty.contains(&loss.slice)));
            disk.heal();
            rt.sleep(2 * CREATE_RETRY_DELAY).await;
            log.save_dirty(B, &Slices::ALL).await.unwrap();
            add(&log, B, &hint(500, "last", None)).unwrap();
            assert_eq!(all_hints(&log, B).await.len(), kept.len() + 1, "{store_exists}");
            log.drain_lost(Partitioner::UNGROUPED, &mut lost);
            assert_eq!(kept.len() + lost.len(), accepted, "{store_exists}");
        });
    }
}

/// Hints share the disk with data, and are refused once they would take more than a quarter of the available space.
#[test]
fn hints_use_at_most_a_quarter_of_the_available_disk_space() {
    let world = World::new(8);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (log, _) = open(&rt).await;
        add(&log, A, &hint(1, "first", None)).unwrap();
        let disk = world.disk(NODE);
        let used = || -> u64 { disk.files().iter().map(|(_, bytes)| bytes).sum() };
        let before = used();
        let capacity = 4 << 20;
        disk.set_capacity(before + capacity);
        let mut n = 2;
        while add(&log, A, &hint(n, &format!("{n}"), Some(&[1; 1000]))).is_ok() {
            assert!(n < 3000, "they take {} of {capacity}", used() - before);
            rt.sleep(Duration::from_millis(20)).await;
            n += 1;
        }
        let taken = used() - before;
        assert!((capacity / 5..capacity / 2).contains(&taken), "{taken} of {capacity}");
        let kept = all_hints(&log, A).await.len() as u64;
        assert_eq!(kept, n - 1, "what was accepted is there");
    });
}

/// A row that no hint log could have written counts as corruption.
#[test]
fn replacing_a_corrupt_log_reports_which_targets_lost_hints() {
    let tag = tag_of("b:1");
    for row in [section(tag, HINTS), section(tag, DIRTY), [section(tag, HINTS), vec![9; 20]].concat()] {
        let world = World::new(8);
        let rt = world.boot(NODE, 1).remove(0);
        world.run(&rt, async {
            let (log, _) = open(&rt).await;
            add(&log, A, &hint(1, "k", None)).unwrap();
            let value = &b"?"[..];
            let text = false;
            let invalid = unversioned_row(&row, State::Live { value, text });
            log.put_durably(&[invalid]).await.unwrap();
            log.close().await;
            let lost = |pending: &[Pending]| [0, 1, 2].map(|at: usize| pending[at].lost);
            // The hints are reported as lost at each start, until the target's dirty slices are recorded.
            for _ in 0..3 {
                let (log, pending) = open(&rt).await;
                assert_eq!(lost(&pending), [true, true, false]);
                assert!(pending.iter().all(|hints| (hints.bytes, hints.records) == (0, 0)));
                log.close().await;
            }
            let (log, _) = open(&rt).await;
            for target in [A, NodeId(1)] {
                log.save_dirty(target, &Slices::ALL).await.unwrap();
            }
            add(&log, B, &hint(2, "k", None)).unwrap();
            log.close().await;
            let (log, pending) = open(&rt).await;
            assert_eq!(lost(&pending), [false; 3]);
            assert_eq!((&pending[0].dirty, pending[2].records), (&Slices::ALL, 1));
            assert_eq!(all_hints(&log, B).await.len(), 1);
        });
    }
}

/// The reference model of what may and what must be in the log after a crash.
#[derive(Default)]
struct Model {
    added: Vec<Hint>,
    /// The number of hints at the front of `added` that are known to be durable.
    durable: usize,
    /// The number of hints at the front of `added` whose removal was requested.
    removal_requested: usize,
    /// The number of hints at the front of `added` whose removal is known to be durable.
    removed: usize,
    /// The values that the stored dirty slices may have.
    dirty: Vec<Slices>,
}

/// Adds hints, removes some, and saves dirty slices. A crash may interrupt this at any point.
async fn scenario(rt: &Rt, model: &RefCell<Model>) {
    let (log, _) = open(rt).await;
    for round in 0..4u64 {
        for n in 0..12 {
            let made = hint(round << 8 | n, "key", (n % 5 > 0).then_some(&[n as u8; 150]));
            add(&log, A, &made).unwrap();
            model.borrow_mut().added.push(made);
        }
        if round > 0 {
            wait_for_writes(rt, &log).await;
            let so_far = model.borrow().added.len();
            model.borrow_mut().durable = so_far;
        }
        let batch = log.batch(A, 1200).await.unwrap();
        model.borrow_mut().removal_requested += batch.len();
        log.remove(A, &batch).await.unwrap();
        model.borrow_mut().removed += batch.len();
        let mut dirty = Slices::NONE;
        dirty.insert(Slice::of(round << 60));
        model.borrow_mut().dirty.push(dirty.clone());
        log.save_dirty(A, &dirty).await.unwrap();
        model.borrow_mut().dirty = vec![dirty];
    }
    log.close().await;
}

fn check(model: &Model, found: &Pending, got: &[Hint], context: &str) {
    assert_eq!(found.bytes, bytes(got), "{context}");
    assert_eq!(found.records, got.len() as u64, "{context}");
    let set = |hints: &[Hint]| -> BTreeSet<Vec<u8>> {
        let row = |hint: &Hint| hint_row(0, &hint.key, &hint.entry.as_entry());
        hints.iter().map(row).collect()
    };
    let must = set(&model.added[model.removal_requested.min(model.durable)..model.durable]);
    let may = set(&model.added[model.removed..]);
    assert!(set(got).is_superset(&must), "{context}: hints are missing");
    assert!(set(got).is_subset(&may), "{context}: hints came back");
    assert!(got.iter().all(|hint| model.added.contains(hint)), "{context}");
    let dirty = model.dirty.contains(&found.dirty);
    let none = found.dirty.is_empty() && model.dirty.len() <= 1;
    assert!(dirty || none, "{context}: dirty slices");
}

/// Simulates a power loss at each disk operation of a run, including the creation of the directory, and another during
/// the recovery.
#[test]
fn durable_hints_survive_a_crash_at_every_disk_operation() {
    let uninterrupted = World::new(9);
    let rt = uninterrupted.boot(NODE, 1).remove(0);
    uninterrupted.run(&rt, scenario(&rt, &RefCell::default()));
    let ops = uninterrupted.disk(NODE).ops();
    assert!(ops > 100, "{ops}");
    let mut kept = 0;
    let step = sized(11, 1);
    for op in (0..ops).step_by(step) {
        let world = World::new(9);
        let disk = world.disk(NODE);
        let model = RefCell::new(Model::default());
        disk.crash_at(op);
        let rt = world.boot(NODE, 1).remove(0);
        assert!(world.try_run(&rt, scenario(&rt, &model)).is_err(), "{op}");
        world.crash(NODE);
        disk.crash_at(disk.ops() + op % 20);
        let rt = world.boot(NODE, 1).remove(0);
        let recovered = world.try_run(&rt, async { drop(open(&rt).await) });
        world.crash(NODE);
        disk.heal();
        let rt = world.boot(NODE, 1).remove(0);
        let (found, got) = world.run(&rt, async {
            let (log, mut pending) = open(&rt).await;
            let got = all_hints(&log, A).await;
            add(&log, A, &hint(u64::MAX, "more", None)).unwrap();
            assert_eq!(all_hints(&log, A).await.len(), got.len() + 1);
            (pending.remove(A.index()), got)
        });
        let context = format!("crash at {op}, recovery {recovered:?}");
        check(&model.borrow(), &found, &got, &context);
        kept += got.len();
    }
    assert!((kept * step) as u64 > ops, "{kept}");
}

#[test]
fn the_hint_of_an_intent_or_a_record_upgrades_the_format() {
    let cases = [
        (&b"k"[..], Metadata::rewritten(Version::ZERO), false),
        (b"k", Metadata::locked(Version::ZERO), true),
        (b"\xff12345678", Metadata::default(), true),
    ];
    for (key, meta, upgrades) in cases {
        let world = World::new(1);
        let rt = world.boot(NODE, 1).remove(0);
        world.run(&rt, async {
            let (log, _) = open(&rt).await;
            let key = key.into();
            let entry = meta.wrap(Version::at_ms(1), State::text("v"));
            let hint = Hint { key, entry };
            add(&log, A, &hint).unwrap();
            assert_eq!(all_hints(&log, A).await, [hint]);
            assert_eq!(log.store().unwrap().has_transactions(), upgrades);
        });
    }
}
