//! Tests of [`crate::store::memtable`] against a map of owned bytes.

use std::collections::BTreeMap;

use super::*;
use crate::base::record::{OwnedEntry, State};
use crate::base::test_size::seeds;

fn live(hlc: u64, value: &[u8]) -> Entry<'_> {
    Entry { version: Version { hlc, origin: 1 }, state: State::Live { value, text: false } }
}

#[test]
fn the_greatest_version_stays_whatever_the_order_of_arrival() {
    let mut table = Memtable::default();
    table.insert(b"k", live(5, b"five"), false, 1);
    table.insert(b"k", live(3, b"three"), true, 2);
    assert_eq!(table.get(b"k").map(|stored| stored.entry), Some(live(5, b"five")));
    let tombstone = Entry { version: Version { hlc: 6, origin: 1 }, state: State::Deleted };
    table.insert(b"k", tombstone, false, 4);
    assert_eq!(table.get(b"k"), Some(StoredEntry { entry: tombstone, late: false }));
    assert_eq!((table.last_seq(), table.max_version().hlc), (4, 6));
    assert_eq!(table.tombstones(), 1);
    table.insert(b"k", live(7, b"seven"), false, 5);
    table.insert(b"k", tombstone, true, 6);
    assert_eq!(table.tombstones(), 0, "the newer value stays");
}

#[test]
fn keys_with_equal_prefixes_are_distinguished() {
    let mut table = Memtable::default();
    let zeros = b"a\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let keys: [&[u8]; 12] = [
        b"",
        b"\0",
        b"a",
        b"a\0",
        &zeros[..8],
        &zeros[..15],
        &zeros[..16],
        &zeros[..17],
        &zeros[..18],
        b"aaaaaaaaaaaaaaaa",
        b"aaaaaaaaaaaaaaaaa\xff",
        b"aaaaaaaaaaaaaaaab",
    ];
    for (n, key) in keys.iter().enumerate() {
        table.insert(key, live(n as u64 + 1, key), false, 0);
    }
    let seen: Vec<&[u8]> = table.range(Bound::Unbounded).map(|(key, _)| key).collect();
    assert_eq!(seen, keys);
    for key in keys {
        assert_eq!(table.get(key).and_then(|stored| stored.entry.value()), Some(key));
    }
}

/// A cursor returns the entries that it has read ahead, whatever happens to the memtable meanwhile.
#[test]
fn a_cursor_outlives_writes_and_the_table_itself() {
    let table = Rc::new(RefCell::new(Memtable::default()));
    let key = |n: usize| format!("key{n:04}").into_bytes();
    let put = |n, hlc, value: &[u8]| {
        let mut table = table.borrow_mut();
        table.insert(&key(n), live(hlc, value), false, 1);
    };
    for n in 0..20 {
        put(2 * n, 1, &[n as u8; 100]);
    }
    let mut cursor = MemtableCursor::new(&table, 5);
    assert!(cursor.head().is_none());
    cursor.seek(Bound::Included(&key(2)));
    // Insert a new key between two that were read ahead, overwrite one that was read ahead, and insert a key beyond
    // those.
    put(3, 1, b"too late");
    put(4, 2, &[99; 3000]);
    put(21, 1, b"in time");
    let mut seen = Vec::new();
    while let Some((key, stored)) = cursor.head() {
        seen.push((key.to_vec(), stored.entry.to_owned()));
        cursor.advance();
        if seen.len() == 12 {
            drop(table.take());
        }
    }
    let mut want: Vec<_> = (1..20).map(|n| (key(2 * n), live(1, &[n as u8; 100]).to_owned())).collect();
    want.insert(10, (key(21), live(1, b"in time").to_owned()));
    assert_eq!(seen, want[..seen.len()]);
    assert_eq!(seen.len(), 5 + 10, "the table was emptied when the third refill came");
}

#[test]
fn agrees_with_a_map_of_owned_bytes() {
    for seed in seeds(40) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut table = Memtable::default();
        let mut model: BTreeMap<Vec<u8>, OwnedEntry> = BTreeMap::new();
        for _ in 0..2_000 {
            // Keys may differ within their prefixes, after them, or at the boundary.
            let mut key = vec![b'a'; 10 * rng.usize(0..3)];
            key.extend((0..rng.usize(0..8)).map(|_| b"ab\0\xff"[rng.usize(0..4)]));
            let value = vec![rng.u8(..); rng.usize(0..3_000)];
            let entry = live(rng.u64(0..500), &value);
            table.insert(&key, entry, false, 0);
            let stored = model.entry(key).or_insert_with(|| entry.to_owned());
            if entry.order(&stored.as_entry()) == Ordering::Greater {
                *stored = entry.to_owned();
            }
        }
        let from: Vec<u8> = vec![b'a'; rng.usize(0..4)];
        let got: Vec<_> =
            table.range(Bound::Excluded(&from)).map(|(key, found)| (key.to_vec(), found.entry.to_owned())).collect();
        let want: Vec<_> = model
            .range((Bound::Excluded(from), Bound::Unbounded))
            .map(|(key, entry)| (key.clone(), entry.clone()))
            .collect();
        assert!(got == want, "seed {seed}");
    }
}

/// Returns a key with one of several beginnings, of which one is longer than a node can hold.
fn key_with_common_prefix(rng: &mut fastrand::Rng) -> Vec<u8> {
    let mut key = b"registry/".repeat([0, 1, 3, 14][rng.usize(..4)]);
    key.extend((0..rng.usize(..14)).map(|_| b"ar\0\xff"[rng.usize(..4)]));
    key
}

/// Compares lookups, and seeks with each kind of bound, at present and absent keys.
fn assert_same_keys(table: &Memtable, model: &BTreeMap<Vec<u8>, u64>, rng: &mut fastrand::Rng) {
    assert_eq!(table.entries(), model.len() as u64);
    let keys = |from: Bound<&[u8]>, direction| table.slots_from(from, direction).map(Slot::key);
    assert!(keys(Bound::Unbounded, Direction::Forward).eq(model.keys()));
    assert!(keys(Bound::Unbounded, Direction::Reverse).eq(model.keys().rev()));
    let others = (0..300).map(|_| key_with_common_prefix(rng));
    for key in model.keys().step_by(11).cloned().chain(others) {
        assert_eq!(table.get(&key).map(|stored| stored.entry.version.hlc), model.get(&key).copied());
        for bound in [Bound::Included(&key[..]), Bound::Excluded(&key[..])] {
            let above = model.range::<[u8], _>((bound, Bound::Unbounded)).map(|(key, _)| key);
            assert!(keys(bound, Direction::Forward).take(2).eq(above.take(2)), "{bound:?}");
            let below = model.range::<[u8], _>((Bound::Unbounded, bound)).map(|(key, _)| key);
            assert!(keys(bound, Direction::Reverse).take(2).eq(below.rev().take(2)), "{bound:?}");
        }
    }
}

#[test]
fn a_tree_of_three_levels_agrees_with_a_map_in_any_order_and_after_removals() {
    for seed in 0..3 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut keys: Vec<_> = (0..8_000).map(|_| key_with_common_prefix(&mut rng)).collect();
        match seed {
            0 => keys.sort(),
            1 => keys.sort_by(|one, other| other.cmp(one)),
            _ => {}
        }
        let mut table = Memtable::default();
        let mut model = BTreeMap::new();
        for (hlc, key) in (1..).zip(&keys) {
            table.insert(key, live(hlc, b""), false, 0);
            model.insert(key.clone(), hlc);
        }
        assert!(table.index.is_some());
        assert_same_keys(&table, &model, &mut rng);
        // In the sorted cases, this empties whole leaves.
        for key in &keys[..3_000] {
            table.remove(key);
            model.remove(key);
        }
        assert_same_keys(&table, &model, &mut rng);
        for hlc in 10_000..12_000 {
            let key = key_with_common_prefix(&mut rng);
            table.insert(&key, live(hlc, b""), false, 0);
            model.insert(key, hlc);
        }
        assert_same_keys(&table, &model, &mut rng);
    }
}

#[test]
fn the_tree_answers_once_too_many_hashes_collide() {
    let mut table = Memtable::default();
    table.insert(b"first", live(1, b"1"), false, 0);
    let index = table.index.as_mut().unwrap();
    while index.insert(KeyHash::of(b"second"), 0).is_ok() {}
    assert_eq!(table.get(b"second"), None, "an equal hash is not enough");
    table.insert(b"second", live(2, b"2"), false, 0);
    assert!(table.index.is_none());
    assert_eq!(table.get(b"first").unwrap().entry, live(1, b"1"));
    assert_eq!(table.get(b"second").unwrap().entry, live(2, b"2"));
}

#[test]
fn a_displaced_value_is_stored_once_and_outlives_the_memtable() {
    let mut table = Memtable::default();
    let kept = table.displaced_or_create();
    table.insert(b"k", live(1, &[1; 1000]), false, 0);
    table.insert_with(b"k", live(2, &[2; 500]), (false, 0), |old, _| kept.borrow_mut().insert(b"k1", old, false, 0));
    assert_eq!(table.displaced_bytes(), 2 + 1000 + ENTRY_OVERHEAD_BYTES);
    assert_eq!(table.bytes(), 1 + 500 + ENTRY_OVERHEAD_BYTES + table.displaced_bytes());
    drop(table);
    assert_eq!(kept.borrow().get(b"k1").unwrap().entry, live(1, &[1; 1000]));
}

#[test]
fn the_next_memtable_reuses_as_many_chunks_as_are_allowed() {
    const ALLOWED: u64 = 2 << 20;
    for value_bytes in [1000, 100_000, 128 << 10, 1 << 20] {
        let spares = Rc::new(SpareChunks::default());
        spares.allow(ALLOWED);
        let filled = |fill: u8| {
            let mut memtable = Memtable::with_spares(&spares);
            let value = vec![fill; value_bytes];
            let entry = live(1, &value);
            let rows = 2 * ALLOWED as usize / value_bytes;
            for number in 0..rows {
                memtable.insert(&number.to_be_bytes(), entry, false, 1);
            }
            assert!(memtable.memory_bytes() < 3 * ALLOWED, "{value_bytes}: {}", memtable.memory_bytes());
            memtable
        };
        let first_bytes = filled(1).bytes();
        assert!((ALLOWED / 2..=ALLOWED).contains(&spares.bytes()), "{value_bytes}: {}", spares.bytes());
        let second = filled(2);
        assert_eq!(second.bytes(), first_bytes, "reuse must not bring the flush forward");
        assert_eq!(spares.bytes(), 0, "{value_bytes}");
    }
}
