//! Tests of [`crate::store::format::block`]: golden bytes, lookups against a map, and damaged payloads.

use fastrand::Rng;

use super::*;
use crate::base::test_size::seeds;
use crate::store::format::golden;
use crate::store::table::writer::fixture::{Rows, random_rows};

fn entry(hlc: u64, origin: u32, value: Option<&[u8]>, text: bool) -> Entry<'_> {
    Entry {
        version: Version { hlc, origin },
        state: match value {
            None => State::Deleted,
            Some(value) => State::Live { value, text },
        },
    }
}

fn build(rows: &Rows) -> BuiltBlock {
    let mut builder = BlockBuilder::default();
    for (key, (entry, late)) in rows {
        let bound = builder.bytes_with(key, &entry.as_entry());
        builder.add(key, entry.as_entry(), *late);
        assert!(builder.bytes() <= bound);
    }
    let bytes = builder.bytes();
    let block = builder.finish();
    assert_eq!(block.payload.len(), bytes);
    block
}

#[test]
fn golden_bytes() {
    let mut builder = BlockBuilder::default();
    builder.add(b"a", entry(258, 7, Some(b"1"), true), false);
    builder.add(b"ab", entry(300, 7, None, false), true);
    builder.add(b"ac", entry(200, 9, Some(b"\xff\x00"), false), false);
    for i in 0..14 {
        let key = format!("b{i:02}");
        builder.add(key.as_bytes(), entry(258 + i, 7, Some(b"v"), true), false);
    }
    let built = builder.finish();
    let want = golden::bytes(include_str!("../../../../tests/golden/format/block.txt"));
    assert_eq!(built.payload, want);
    assert_eq!((built.entries, built.tombstones), (17, 1));
    let block = Block::parse(&want).unwrap();
    let found = block.get(b"ac").unwrap().unwrap();
    assert_eq!(found.entry, entry(200, 9, Some(b"\xff\x00"), false));
    assert!(block.get(b"ab").unwrap().unwrap().late);
    assert_eq!(block.get(b"aa").unwrap(), None);
}

#[test]
fn lookups_seeks_and_steps_agree_with_a_map() {
    for seed in seeds(200) {
        let mut rng = Rng::with_seed(seed);
        let count = rng.usize(1..80);
        let rows = random_rows(&mut rng, count);
        let block = Rc::new(Block::parse(&build(&rows).payload).unwrap());
        let mut probes: Vec<Vec<u8>> = random_rows(&mut rng, 50).into_keys().collect();
        probes.extend(rows.keys().cloned());
        let mut cursor = BlockCursor::new(block.clone());
        for key in &probes {
            let got = block.get(key).unwrap();
            let got = got.map(|found| (found.entry.to_owned(), found.late));
            assert_eq!(got.as_ref(), rows.get(key), "SEED={seed} {key:?}");
            let mut more = cursor.seek(key).unwrap();
            for (key, (entry, late)) in rows.range(key.clone()..) {
                let entry = entry.as_entry();
                let want = (key.as_slice(), StoredEntry { entry, late: *late });
                assert!(more, "SEED={seed}");
                assert_eq!(cursor.head(), Some(want), "SEED={seed}");
                more = cursor.step().unwrap();
            }
            assert!(!more, "SEED={seed}");
        }
    }
}

/// Runs a lookup, a seek and a scan on `payload`, none of which may panic or loop forever. Returns true if all succeed.
fn read_all(payload: &[u8], key: &[u8]) -> bool {
    let Ok(block) = Block::parse(payload) else {
        return false;
    };
    let fine = block.get(key).is_ok();
    let mut cursor = BlockCursor::new(Rc::new(block));
    let mut more = cursor.seek(key);
    while let Ok(true) = more {
        assert!(cursor.head().is_some());
        more = cursor.step();
    }
    fine && more.is_ok()
}

#[test]
fn random_and_corrupt_payloads_do_not_panic() {
    let mut survived = 0;
    for seed in seeds(20_000) {
        let mut rng = Rng::with_seed(seed);
        let mut payload = match rng.u8(..3) {
            0 => (0..rng.usize(..200)).map(|_| rng.u8(..)).collect(),
            _ => build(&random_rows(&mut rng, 20)).payload,
        };
        for _ in 0..rng.usize(1..4) {
            match rng.u8(..4) {
                0 => payload.truncate(rng.usize(..=payload.len())),
                _ if payload.is_empty() => {}
                _ => {
                    let at = rng.usize(..payload.len());
                    payload[at] = rng.u8(..);
                }
            }
        }
        survived += u32::from(read_all(&payload, b"user:a"));
    }
    assert!(survived > 100, "damage never reached the entries");
}

#[test]
fn unsorted_entries_are_detected() {
    let mut payload =
        build(&Rows::from_iter([b"ka", b"kb"].map(|key| (key.to_vec(), (entry(1, 1, None, false).to_owned(), false)))))
            .payload;
    assert!(read_all(&payload, b"ka"));
    let at = payload.iter().position(|&byte| byte == b'b').unwrap();
    payload[at] = b'a';
    assert!(!read_all(&payload, b"ka"));
}
