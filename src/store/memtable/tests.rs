//! Tests of [`crate::store::memtable`] against a map of owned bytes.

use super::*;
use crate::base::record::OwnedEntry;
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
