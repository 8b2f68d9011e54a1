//! Tests of the merge of one scan on a standalone node.

use super::*;
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::{Entry, State};
use crate::base::version::Version;
use crate::node::api::response::row_format::RowFormat;

fn row<'a>(key: &'a str, value: &'a str) -> Row<'a> {
    Row {
        key: key.as_bytes(),
        entry: Entry { version: Version::ZERO, state: State::Live { value: value.as_bytes(), text: true } },
    }
}

fn new_scan([from, to]: [Option<Box<[u8]>>; 2], rows_max: Option<u64>, shards: u16, direction: Direction) -> ScanMerge {
    let query = ScanQuery {
        from,
        to,
        direction,
        rows_max,
        writer: RowFormat::Object.writer(),
        listing: None,
        expired_by_ms: 0,
    };
    ScanMerge::new(Partitioner::UNGROUPED, query, ScanSources::standalone(shards, None), 0)
}

fn forward(bounds: [Option<Box<[u8]>>; 2], rows_max: Option<u64>, shards: u16) -> ScanMerge {
    new_scan(bounds, rows_max, shards, Direction::Forward)
}

fn page(rows: &[Row<'_>], resume: Option<&str>) -> Page {
    let rows = rows.iter().copied().collect();
    let resume = resume.map(|key| key.as_bytes().into());
    Page { rows, resume, omits_dead_rows: false }
}

fn add(scan: &mut ScanMerge, at: usize, keys: &[&str], more: bool) {
    let rows: Vec<_> = keys.iter().map(|key| row(key, key)).collect();
    let resume = keys.last().filter(|_| more).copied();
    scan.add(at, page(&rows, resume)).expect("in order");
}

fn requested_shards(scan: &mut ScanMerge) -> Vec<usize> {
    let mut shards: Vec<usize> = std::iter::from_fn(|| scan.next_page_request()).map(|request| request.id).collect();
    shards.sort_unstable();
    shards
}

#[test]
fn a_row_is_written_only_after_every_shard_has_sent_a_page() {
    let mut scan = forward([None, None], None, 2);
    let mut out = Vec::new();
    assert_eq!(requested_shards(&mut scan), [0, 1]);
    add(&mut scan, 1, &["b", "d"], true);
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Blocked);
    assert!(out.is_empty());
    add(&mut scan, 0, &["a", "e"], false);
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Blocked);
    assert_eq!(out, br#"{"a":"a","b":"b","d":"d""#);
    let PageRequest { id: shard, range, .. } = scan.next_page_request().expect("shard 1 needs another page");
    assert_eq!((shard, range.after.as_deref()), (1, Some(&b"d"[..])));
    add(&mut scan, 1, &[], false);
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Done);
    assert_eq!(out, b"{\"a\":\"a\",\"b\":\"b\",\"d\":\"d\",\"e\":\"e\"}\n");
}

#[test]
fn a_reversed_range_requests_no_pages() {
    let mut out = Vec::new();
    let mut scan = forward([Some(b"b"[..].into()), Some(b"a"[..].into())], None, 3);
    assert_eq!(requested_shards(&mut scan), [0; 0]);
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Done);
    assert_eq!(out, b"{}\n");
}

#[test]
fn a_limit_truncates_and_reports_whether_more_rows_follow() {
    for (rows_max, want, truncated) in [(1, "{\"a\":\"a\"}\n", true), (2, "{\"a\":\"a\",\"b\":\"b\"}\n", false)] {
        let mut scan = forward([None, None], Some(rows_max), 1);
        let mut out = Vec::new();
        assert_eq!(requested_shards(&mut scan), [0]);
        add(&mut scan, 0, &["a", "b"], false);
        assert_eq!(scan.write(&mut out, 999), ScanProgress::Done);
        assert_eq!(scan.next_key(), truncated.then_some(&b"a\0"[..]));
        assert_eq!(String::from_utf8(out).expect("JSON"), want);
    }
}

/// One row beyond the limit shows whether any follow. The other extra rows are for sources that have more than
/// their share.
#[test]
fn a_page_is_no_longer_than_the_limit_needs() {
    for (shards, limit, want) in [(1, Some(100), 101), (4, Some(100), 39), (1, None, 256)] {
        let mut scan = forward([None, None], limit, shards);
        let PageRequest { rows_max, .. } = scan.next_page_request().expect("all are wanted");
        assert_eq!(rows_max, want, "{shards} {limit:?}");
    }
}

/// Zero bytes are the worst case, because each is escaped as six bytes.
#[test]
fn rows_are_written_within_their_bound() {
    let zeros = "\0".repeat(50_000);
    let mut scan = forward([None, None], None, 1);
    let mut out = Vec::new();
    assert_eq!((requested_shards(&mut scan), scan.write_bytes_max(9)), (vec![0], 0));
    let rows = ["\0", "\u{1}"].map(|key| row(key, &zeros));
    scan.add(0, page(&rows, None)).expect("in order");
    let most = scan.write_bytes_max(usize::MAX / 2);
    assert_eq!(scan.write(&mut out, usize::MAX), ScanProgress::Done);
    assert!(out.len() > 600_000 && (out.len()..2 * out.len()).contains(&most), "{most}");
}

#[test]
fn rows_outside_the_range_are_rejected() {
    let (from, to) = (Some(b"b"[..].into()), Some(b"d"[..].into()));
    let mut scan = forward([from, to], None, 1);
    assert_eq!(requested_shards(&mut scan), [0]);
    assert!(scan.add(0, page(&[row("a", "1")], None)).is_err());
    assert!(scan.add(0, page(&[row("e", "1")], None)).is_err());
    assert!(scan.add(0, page(&[row("b", "1"), row("d", "1")], None)).is_ok());
}

#[test]
fn a_reverse_page_continues_at_a_key_below_its_last_row() {
    let mut scan = new_scan([None, None], Some(2), 1, Direction::Reverse);
    let mut out = Vec::new();
    assert_eq!(requested_shards(&mut scan), [0]);
    add(&mut scan, 0, &["e", "d"], true);
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Blocked);
    assert_eq!(requested_shards(&mut scan), [0]);
    scan.add(0, page(&[], Some("b"))).expect("in order");
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Done);
    assert_eq!(out, b"{\"e\":\"e\",\"d\":\"d\"}\n");
    assert_eq!(scan.next_key(), Some(&b"b"[..]));
    assert_eq!(requested_shards(&mut scan), [0; 0]);
}

#[test]
fn a_scan_of_keys_or_a_count_asks_for_no_values() {
    for format in [RowFormat::Keys, RowFormat::KeyLines, RowFormat::Count, RowFormat::Lines] {
        let mut scan = forward([None, None], None, 1);
        scan.query.writer = format.writer();
        let range = scan.next_page_request().unwrap().range;
        assert_eq!(range.projection == Projection::Keys, format != RowFormat::Lines);
    }
}

#[test]
fn a_failed_node_is_replaced_from_its_slowest_shard_in_either_direction() {
    for (direction, slowest) in [(Direction::Forward, b"c"), (Direction::Reverse, b"m")] {
        let mut scan = new_scan([None, None], None, 3, direction);
        assert_eq!(requested_shards(&mut scan), [0, 1, 2]);
        add(&mut scan, 0, &["c"], true);
        add(&mut scan, 1, &["m"], true);
        add(&mut scan, 2, &[], false);
        let remainder = scan.abandon_node(None).expect("two shards have more rows");
        assert_eq!(remainder.after.as_deref(), Some(&slowest[..]));
    }
}

#[test]
fn a_page_of_sizes_is_invalid_if_it_has_values() {
    let mut scan = forward([None, None], None, 1);
    scan.query.writer = RowFormat::SizeLines.writer();
    assert_eq!(scan.next_page_request().unwrap().range.projection, Projection::Sizes);
    assert!(scan.add(0, page(&[row("a", "hello")], None)).is_err());
    scan.add(0, page(&[row("a", "\x05\0\0\0")], None)).expect("valid");
    let mut out = Vec::new();
    assert_eq!(scan.write(&mut out, 999), ScanProgress::Done);
    assert!(out.starts_with(br#"{"key":"a","bytes":5,"#));
}
