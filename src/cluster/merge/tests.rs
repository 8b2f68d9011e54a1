//! Tests of the scan merge. Streams whose pages arrive in any order must give the same result as a sorted map of all
//! their rows.

use super::super::read::tests::entry;
use super::*;
use crate::base::record::{OwnedEntry, OwnedRow};
use crate::base::test_size::seeds;
use std::collections::BTreeMap;

type StreamRows = BTreeMap<Vec<u8>, OwnedEntry>;

/// Parses rows: `a3` is the key a with version 3, and `a3!` is a tombstone with that version.
fn rows(text: &str) -> Rows {
    let mut rows = Rows::default();
    for word in text.split_whitespace() {
        let (key, rest) = word.split_at(1);
        let version = rest.trim_end_matches('!');
        let live = (version == rest).then_some(version);
        rows.push(Row { key: key.as_bytes(), entry: entry(version.parse().expect("a version"), live).as_entry() });
    }
    rows
}

fn key(text: &str) -> Option<Box<[u8]>> {
    Some(text.as_bytes().into())
}

fn new_merge(streams: usize) -> Merge {
    let mut merge = Merge::in_direction(Direction::Forward);
    merge.extend(streams, None);
    merge
}

/// Returns the next row that is no tombstone.
fn next(merge: &mut Merge) -> Step<Row<'_>> {
    loop {
        match merge.advance() {
            Step::Next(_) if merge.last_row().entry.value().is_none() => {}
            Step::Next(_) => return Step::Next(merge.last_row()),
            Step::Blocked => return Step::Blocked,
            Step::Done => return Step::Done,
        }
    }
}

fn merge_of(streams: usize) -> Merge {
    let mut merge = new_merge(streams);
    assert_eq!(requested_streams(&mut merge), (0..streams).collect::<Vec<_>>());
    merge
}

fn requested_streams(merge: &mut Merge) -> Vec<usize> {
    let mut streams: Vec<usize> = std::iter::from_fn(|| merge.next_page_request()).map(|(stream, _)| stream).collect();
    streams.sort_unstable();
    streams
}

/// Returns the rows that the merge emits until it stops, each in the form `a3`.
fn all(merge: &mut Merge) -> String {
    let mut out = String::new();
    loop {
        match next(merge) {
            Step::Blocked => return out + "..",
            Step::Done => return out + "end",
            Step::Next(row) => {
                out += &String::from_utf8_lossy(row.key);
                out += &row.entry.version.hlc.to_string();
                out += " ";
            }
        }
    }
}

#[test]
fn a_row_is_emitted_only_when_every_stream_has_examined_its_key() {
    let mut merge = merge_of(2);
    assert_eq!(merge.add(1, rows("b1 d1"), key("d")), Ok(()));
    assert_eq!(all(&mut merge), "..");
    assert_eq!(merge.add(0, rows("a1 e1"), None), Ok(()));
    assert_eq!(all(&mut merge), "a1 b1 d1 ..");
    assert_eq!(merge.next_page_request(), Some((1, key("d"))));
    assert_eq!(merge.next_page_request(), None);
    assert_eq!(merge.add(1, rows(""), None), Ok(()));
    assert!(!merge.is_exhausted());
    assert_eq!(all(&mut merge), "e1 end");
    assert!(merge.is_exhausted());
}

#[test]
fn a_merge_without_streams_is_done() {
    let mut merge = merge_of(0);
    assert_eq!(next(&mut merge), Step::Done);
    assert!(merge.is_exhausted());
}

/// Tests the example in the documentation of the merge module.
#[test]
fn an_empty_page_releases_the_keys_it_has_examined() {
    let mut merge = merge_of(3);
    assert_eq!(merge.add(0, rows("a3 c1"), key("c")), Ok(()));
    assert_eq!(merge.add(1, rows("a2 b4"), key("k")), Ok(()));
    assert_eq!(all(&mut merge), "..");
    assert_eq!(merge.add(2, rows(""), key("h")), Ok(()));
    assert_eq!(all(&mut merge), "a3 b4 c1 ..");
    assert_eq!(requested_streams(&mut merge), [0, 1, 2]);
    assert_eq!(merge.add(0, rows("i1"), None), Ok(()));
    assert_eq!(all(&mut merge), "..", "i is past h");
    assert_eq!(merge.add(2, rows(""), key("i")), Ok(()));
    assert_eq!(all(&mut merge), "i1 ..", "k of stream 1 is past i");
}

#[test]
fn a_tombstone_hides_older_rows_in_any_stream() {
    let mut merge = merge_of(3);
    assert_eq!(merge.add(0, rows("a1 b1 c2!"), None), Ok(()));
    assert_eq!(merge.add(1, rows("a2! b1! d1"), None), Ok(()));
    assert_eq!(all(&mut merge), "..");
    assert_eq!(merge.add(2, rows("b2 c3"), None), Ok(()));
    assert_eq!(all(&mut merge), "b2 c3 d1 end");
}

/// The next page is requested while the last row of the current page is still waiting, and only once.
#[test]
fn a_page_is_requested_when_the_last_row_enters_the_merge() {
    let mut merge = merge_of(2);
    assert_eq!(merge.add(0, rows("a1 b1 c1"), key("c")), Ok(()));
    assert_eq!(merge.add(1, rows("d1 e1"), key("e")), Ok(()));
    assert_eq!(requested_streams(&mut merge), [0; 0]);
    assert!(matches!(next(&mut merge), Step::Next(..)));
    assert_eq!(requested_streams(&mut merge), [0; 0]);
    assert!(matches!(next(&mut merge), Step::Next(..)));
    assert_eq!(merge.next_page_request(), Some((0, key("c"))));
    assert!(matches!(next(&mut merge), Step::Next(..)));
    assert_eq!(requested_streams(&mut merge), [0; 0]);
    assert_eq!(next(&mut merge), Step::Blocked);
}

#[test]
fn unrequested_and_invalid_pages_are_rejected() {
    let mut merge = new_merge(1);
    assert_eq!(merge.add(0, rows("a1"), None), Err(InvalidPage), "not taken");
    assert_eq!(requested_streams(&mut merge), [0]);
    assert_eq!(merge.add(1, rows(""), None), Err(InvalidPage), "no stream 1");
    assert_eq!(merge.add(0, rows("b1 a1"), None), Err(InvalidPage));
    assert_eq!(merge.add(0, rows("a1 a2"), None), Err(InvalidPage));
    assert_eq!(merge.add(0, rows("a1 c1"), key("b")), Err(InvalidPage));
    assert_eq!(merge.add(0, rows("a1"), key("b")), Ok(()));
    assert_eq!(requested_streams(&mut merge), [0]);
    assert_eq!(merge.add(0, rows("b1"), None), Err(InvalidPage), "shown");
    assert_eq!(merge.add(0, rows(""), key("b")), Err(InvalidPage), "no step");
    assert_eq!(merge.add(0, rows(""), key("c")), Ok(()));
    assert_eq!(requested_streams(&mut merge), [0]);
    assert_eq!(merge.add(0, rows(""), None), Ok(()));
    assert_eq!(merge.add(0, rows(""), None), Err(InvalidPage), "has ended");
    assert_eq!(all(&mut merge), "a1 end");
}

/// Returns streams with random versions of random keys. Some rows are tombstones, some are stale, and some streams lack
/// a key.
fn random_streams(rng: &mut fastrand::Rng) -> Vec<StreamRows> {
    let mut streams: Vec<StreamRows> = (0..rng.usize(1..9)).map(|_| StreamRows::new()).collect();
    for _ in 0..rng.usize(0..60) {
        let key = format!("k{:03}", rng.u16(0..200)).into_bytes();
        // Rows with the same version are equal in all streams, with rare exceptions.
        let newest = rng.u64(1..5);
        for stored in &mut streams {
            if rng.u8(0..3) == 0 {
                continue;
            }
            let hlc = rng.u64(1..=newest);
            let value = format!("{hlc}{}", rng.u8(0..20) / 19);
            let dead = (hlc + u64::from(key[3])).is_multiple_of(3);
            stored.insert(key.clone(), entry(hlc, (!dead).then_some(&value)));
        }
    }
    streams
}

/// Returns the next page of a stream: zero or more rows, and a resume key that lies before the next row.
fn random_page(rng: &mut fastrand::Rng, stored: &StreamRows, after: Option<&[u8]>) -> (Rows, Option<Box<[u8]>>) {
    let left: Vec<(&Vec<u8>, &OwnedEntry)> =
        stored.iter().filter(|(key, _)| after.is_none_or(|after| key.as_slice() > after)).collect();
    let (now, later) = left.split_at(rng.usize(0..=left.len().min(6)));
    let rows = now.iter().map(|(key, entry)| Row { key: key.as_slice(), entry: entry.as_entry() }).collect();
    if later.is_empty() && rng.bool() {
        return (rows, None);
    }
    // The store may have examined and omitted keys after the last row.
    let mut upto = now.last().map(|(key, _)| key.to_vec());
    if upto.is_none() || rng.bool() {
        let base = upto.or(after.map(<[u8]>::to_vec)).unwrap_or_default();
        upto = Some([&base[..], &[0]].concat());
    }
    (rows, upto.map(Vec::into_boxed_slice))
}

/// Returns the expected result: the newest row of each key over all streams, unless it is a tombstone.
fn model(streams: &[StreamRows]) -> Vec<OwnedRow> {
    let mut newest = StreamRows::new();
    for (key, entry) in streams.iter().flatten() {
        let stored = newest.entry(key.clone()).or_insert_with(|| entry.clone());
        if entry.as_entry().order(&stored.as_entry()).is_gt() {
            stored.clone_from(entry);
        }
    }
    newest.retain(|_, entry| entry.as_entry().value().is_some());
    let rows = newest.into_iter().map(|(key, entry)| OwnedRow { key: key.into(), entry });
    rows.collect()
}

/// The rows that a failed stream has returned still count, whether or not they were emitted, and no range is waited for
/// twice.
#[test]
fn new_streams_continue_where_a_failed_stream_stopped() {
    let mut merge = merge_of(2);
    assert_eq!(merge.add(0, rows("a1 c1"), key("d")), Ok(()));
    assert_eq!(merge.add(1, rows("b1 e1"), None), Ok(()));
    assert!(matches!(next(&mut merge), Step::Next(row) if row.key == b"a"));
    assert_eq!(requested_streams(&mut merge), [0]);
    assert!(!merge.has_ended(0) && merge.has_ended(1));
    let after = merge.examined(0).map(Box::<[u8]>::from);
    assert_eq!(after, key("d"));
    merge.abandon(0);
    merge.extend(2, after.as_deref());
    assert_eq!(merge.add(0, rows("d1"), None), Err(InvalidPage), "too late");
    assert_eq!(all(&mut merge), "b1 c1 ..");
    assert_eq!(merge.next_page_request(), Some((3, key("d"))));
    assert_eq!(merge.next_page_request(), Some((2, key("d"))));
    assert_eq!(merge.add(2, rows("e2!"), None), Ok(()));
    assert_eq!(merge.add(3, rows("f1"), None), Ok(()));
    assert_eq!(all(&mut merge), "f1 end");
}

/// With random streams, pages and order of arrival, the result always equals the model's, and no row is emitted before
/// every stream has examined its key.
#[test]
fn merges_to_the_model_in_any_order_of_arrival() {
    for seed in seeds(2000) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let streams = random_streams(&mut rng);
        let mut merge = new_merge(streams.len());
        let mut in_flight = Vec::new();
        let mut examined: Vec<Option<Vec<u8>>> = vec![None; streams.len()];
        let mut ended = vec![false; streams.len()];
        let mut got = Vec::new();
        loop {
            in_flight.extend(std::iter::from_fn(|| merge.next_page_request()));
            if rng.bool() || in_flight.is_empty() {
                match next(&mut merge) {
                    Step::Done => break,
                    Step::Blocked => {
                        in_flight.extend(std::iter::from_fn(|| merge.next_page_request()));
                        assert!(!in_flight.is_empty(), "seed {seed}: for ever");
                    }
                    Step::Next(row) => {
                        let known = |at: usize| ended[at] || examined[at].as_deref() >= Some(row.key);
                        assert!((0..streams.len()).all(known), "seed {seed}: {row:?} too early");
                        got.push(OwnedRow { key: row.key.into(), entry: row.entry.to_owned() });
                    }
                }
                continue;
            }
            let (at, after) = in_flight.swap_remove(rng.usize(0..in_flight.len()));
            assert_eq!(after.as_deref(), examined[at].as_deref(), "seed {seed}");
            let (rows, resume) = random_page(&mut rng, &streams[at], after.as_deref());
            ended[at] = resume.is_none();
            examined[at] = resume.as_deref().map(<[u8]>::to_vec);
            assert_eq!(merge.add(at, rows, resume), Ok(()), "seed {seed}");
        }
        assert!(merge.is_exhausted());
        assert_eq!(merge.held_bytes(), 0, "seed {seed}");
        assert_eq!(got, model(&streams), "seed {seed}");
    }
}
