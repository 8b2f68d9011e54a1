//! Tests of the turns within a group, and of its record.

use super::*;
use crate::base::codec::Cursor;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Effect, Increment, Rejection};
use crate::base::condition::record::{has_values, record_key};
use crate::base::condition::transaction::ItemWrite;
use crate::base::record::State;
use crate::base::row_meta::{Lineage, Metadata};

const ID: TransactionId = TransactionId { started_ms: 1, record: 7, attempt: 1 };
const NOW_MS: u64 = 5_000;

fn version(ms: u64) -> Version {
    Version::at_ms(ms).with_meta(true)
}

/// Returns a row that was written at 10 ms, and locked at 20 ms.
fn locked(state: State<'_>, expiry_ms: Option<u64>) -> Option<OwnedEntry> {
    let lineage = Some(Lineage { first: version(10), base: Version::ZERO });
    Some(Metadata { lineage, intent: Some(ID), expiry_ms, ..Metadata::default() }.wrap(version(20), state))
}

fn group_of(rows: Vec<(&'static [u8], Option<OwnedEntry>)>) -> Group<'static> {
    Group::new(rows, Moment { from_ms: NOW_MS, to_ms: NOW_MS })
}

fn shop(stock: &str) -> Group<'static> {
    let absent = || locked(State::Deleted, None);
    group_of(vec![(b"stock", locked(State::text(stock), None)), (b"a", absent()), (b"b", absent()), (b"c", absent())])
}

fn read(key: &str) -> Item {
    Item { key: key.as_bytes().into(), condition: Condition::Any, if_present: false, if_value: None, write: None }
}

fn write(key: &str, effect: Effect, state: State<'_>) -> Item {
    Item { write: Some(ItemWrite::new(effect, Metadata::default().wrap(Version::ZERO, state))), ..read(key) }
}

fn put(key: &str) -> Item {
    write(key, Effect::Replace, State::text("x"))
}

fn order(receipt: &str) -> [Item; 2] {
    let take = Effect::Increment(Increment { by: -1, min: 0, max: i64::MAX, ttl_ms: None });
    [Item { condition: Condition::Absent, ..put(receipt) }, write("stock", take, State::text(""))]
}

fn record<'a>(group: &'a Group<'_>) -> Record<'a> {
    group.record(ID, [&b"a"[..], b"b", b"c", b"stock"].into_iter())
}

#[test]
fn each_transaction_sees_the_accepted_ones_before_it() {
    let mut group = shop("2");
    let mut turn = |receipt, ms| group.take_turn(&order(receipt), version(ms)).unwrap();
    let first = turn("a", 31).unwrap();
    assert_eq!((first[0].version, first[1].version), (version(31), version(31)));
    let Err(Declined::Rejected { item: 0, why: Rejection::ConditionFalse, all }) = turn("a", 32) else {
        panic!("the retry finds its receipt");
    };
    assert_eq!((all.len(), all[0].found.version), (1, version(31)));
    assert_eq!(turn("b", 33).unwrap()[1].value.as_deref(), Some(&b"0"[..]));
    assert!(matches!(turn("c", 34), Err(Declined::Rejected { item: 1, why: Rejection::OutOfBounds, .. })));
    let record = record(&group);
    assert_eq!(record.new_row(b"c"), None, "a rejected transaction leaves none of its writes");
    let stock_at = |ms| record.new_row_at(b"stock", version(ms)).and_then(|row| row.client_view(0).0.value());
    assert_eq!([30, 31, 32, 33].map(stock_at), [None, Some(&b"1"[..]), Some(b"1"), Some(b"0")]);
}

#[test]
fn no_key_has_two_entries_in_the_encoded_record() {
    let mut group = shop("9");
    for (receipt, ms) in [("a", 31), ("b", 32), ("c", 33)] {
        group.take_turn(&order(receipt), version(ms)).unwrap().unwrap();
    }
    let mut record = record(&group);
    let row = record.to_row();
    assert_eq!(Record::of_row(row.as_entry()).as_ref(), Some(&record));
    let mut cursor = Cursor::new(row.as_entry().client_view(0).0.value().unwrap());
    cursor.u8().unwrap();
    TransactionId::read(&mut cursor).unwrap();
    let fields: Vec<&[u8]> = std::iter::from_fn(|| cursor.prefixed().ok()).collect();
    let keys: Vec<&[u8]> = fields.iter().copied().step_by(2).collect();
    assert_eq!(keys, [&b"a"[..], b"b", b"c", b"stock", &record_key(ID.record)]);
    assert_eq!(record.new_row(b"stock").unwrap().client_view(0).0.value(), Some(&b"6"[..]));
    record.retain_keys(|key| key == b"a");
    let reduced = record.to_row();
    assert_eq!(Record::of_row(reduced.as_entry()).unwrap().replaced, Some(Vec::new()), "it is still a group");
}

#[test]
fn a_replaced_value_counts_as_data_on_a_full_disk() {
    let delete = [write("a", Effect::Replace, State::Deleted)];
    for (first, adds_data) in [(&delete, false), (&[put("a")], true)] {
        let mut group = shop("1");
        group.take_turn(first, version(31)).unwrap().unwrap();
        group.take_turn(&delete, version(32)).unwrap().unwrap();
        assert_eq!(has_values(&record(&group).to_row()), adds_data);
    }
}

#[test]
fn lowered_versions_ascend_from_the_old_one_to_the_ballot() {
    let mut group = shop("1");
    let items = [put("stock"), put("a")];
    let mut results: Vec<_> = (0..GROUP_ITEMS_MAX as u64).map(|at| group.take_turn(&items, version(30 + at))).collect();
    let mut lowered = vec![version(10)];
    for (result, ms) in results.iter_mut().flatten().zip(30..) {
        group.lower_versions(&items, result, &[b"stock"]);
        lowered.push(result.as_ref().unwrap()[0].version);
        assert_eq!(result.as_ref().unwrap()[1].version, version(ms));
    }
    assert!(lowered.is_sorted_by(|a, b| a < b));
    assert_eq!((lowered.len(), lowered.last()), (GROUP_ITEMS_MAX + 1, Some(&version(20))));
}

#[test]
fn a_transaction_that_the_group_cannot_decide_is_skipped() {
    let expired = || locked(State::text("1"), Some(NOW_MS - 1));
    let mut group = group_of(vec![(b"a", locked(State::Deleted, None)), (b"lease", expired())]);
    assert_eq!(group.take_turn(&[put("a"), put("lost")], version(31)), None);
    assert_eq!(group.take_turn(&[put("a"), read("lease")], version(32)), None);
    assert_eq!(group.take_turn(&[put("a")], version(15)), None, "the key's version is from the future");
    assert_eq!(group.accepted(), 0);
    // An accepted write makes the expiry final for those after it.
    assert!(group.take_turn(&[put("lease")], version(33)).unwrap().is_ok());
    assert!(group.take_turn(&[put("a"), read("lease")], version(34)).unwrap().is_ok());
}

#[test]
fn a_group_takes_transactions_in_their_order_up_to_its_limits() {
    let orders: Vec<_> = (0..100).map(|number| order(&number.to_string())).collect();
    let (count, items) = pack(orders.iter().map(|items| &items[..]));
    assert_eq!((count, items.len()), (GROUP_KEYS_MAX - 1, GROUP_KEYS_MAX));
    assert!(items.iter().all(|item| item.condition == Condition::Any));
    let (count, items) = pack(std::iter::repeat_n(&orders[0][..], 1000));
    assert_eq!((count, items.len()), (GROUP_ITEMS_MAX / 2, 2));
    let mixed = [[read("a")], [write("a", Effect::Replace, State::Deleted)], [put("a")], [read("a")]];
    assert_eq!(pack(mixed.iter().map(|items| &items[..])), (4, vec![put("a")]));
    let long = "x".repeat(GROUP_VALUE_BYTES_MAX + 1);
    assert!(!may_merge(&[read("a")]) && !may_merge(&[write("a", Effect::Replace, State::text(&long))]));
}
