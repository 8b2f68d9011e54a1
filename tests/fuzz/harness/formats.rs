//! The payloads of stored files, without their checksums. These cases run much faster than those of a whole shard.

use std::hint::black_box;
use std::rc::Rc;

use super::Case;
use crate::base::record::{Entry, OwnedRow, Row, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;
use crate::data_dir::hint_row::Hint;
use crate::store::format::block::reverse::PrecedingEntries;
use crate::store::format::block::{Block, BlockBuilder, BlockCursor};
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::format::record::{self, Ops};

pub(super) const RECORDS: Case = Case::new(record_seeds, records);
pub(super) const EDIT: Case = Case::new(edit_seeds, edit);
pub(super) const BLOCK: Case = Case::new(block_seeds, block);

/// Ascending rows of all kinds: tombstones, short values, long ones that compress well, and values with metadata.
pub(super) fn rows(count: u8) -> Vec<OwnedRow> {
    let row = |n: u8| {
        let version = Version { hlc: u64::from(n) + 1, origin: u32::from(n % 2) };
        let plain = |state: State<'_>| Entry { version, state }.to_owned();
        let metadata = Metadata {
            expiry_ms: Some(1 << 42),
            expired_ms: None,
            idempotency_hash: Some(1),
            lineage: Some(Lineage::default()),
            intent: (n > 4).then_some(TransactionId { started_ms: 1, record: 2, attempt: 3 }),
        };
        let entry = match n % 4 {
            0 => plain(State::text("v")),
            1 => plain(State::Deleted),
            2 => plain(State::text(&"long".repeat(40))),
            _ => metadata.wrap(version, State::text("m")),
        };
        OwnedRow { key: [b'k', b'a' + n].into(), entry }
    };
    (0..count).map(row).collect()
}

fn record_seeds() -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    record::encode(&Vec::from_iter(rows(8).iter().map(OwnedRow::as_row)), &mut out);
    vec![out]
}

fn records(input: &[u8]) {
    let rows: Vec<Row<'_>> = Ops::new(input).map_while(Result::ok).collect();
    for row in &rows {
        black_box((row.entry.client_view(1), row.entry.tombstone_if_expired(u64::MAX), Hint::decode(*row)));
    }
    let mut out = Vec::new();
    record::encode(&rows, &mut out);
    assert_eq!(Ops::new(&out).collect::<Result<Vec<_>, _>>(), Ok(rows));
}

pub(super) fn table() -> TableMeta {
    TableMeta {
        id: 1,
        bytes: 8192,
        smallest: b"a".to_vec(),
        largest: b"z".to_vec(),
        entries: 2,
        tombstones: 1,
        min_version: Version::ZERO,
        max_version: Version::ZERO,
        thins_ms: Some(1),
    }
}

fn edit_seeds() -> Vec<Vec<u8>> {
    let edit = Edit {
        added: vec![(1, table())],
        removed: vec![(0, 2)],
        flushed_seq: Some(3),
        promises: Some(vec![((*b"k").into(), Version::ZERO)]),
        ..Edit::default()
    };
    let mut out = Vec::new();
    edit.encode(1, &mut out);
    vec![out]
}

fn edit(input: &[u8]) {
    if let Ok((edit, sum)) = Edit::decode(input) {
        let mut out = Vec::new();
        edit.encode(sum, &mut out);
        assert_eq!(Edit::decode(&out), Ok((edit, sum)));
    }
}

fn block_seeds() -> Vec<Vec<u8>> {
    let build = |count| {
        let mut builder = BlockBuilder::default();
        for row in rows(count) {
            builder.add(&row.key, row.entry.as_entry(), false);
        }
        builder.finish().payload
    };
    [2, 18].map(build).to_vec()
}

/// Searches for each key of a block in both directions, and copies the entries as a compaction does.
fn block(input: &[u8]) {
    let Ok(block) = Block::parse(input).map(Rc::new) else {
        return;
    };
    let cursor = || BlockCursor::new(Rc::clone(&block));
    let mut forward = cursor();
    let mut other = cursor();
    let mut builder = BlockBuilder::default();
    // A block may have only one restart point, and then each search reads all of it.
    while builder.entries() < 40
        && forward.step() == Ok(true)
        && let Some((key, stored)) = forward.head()
    {
        builder.add_stored(key, stored, forward.is_reference());
        black_box(block.lookup(key).ok());
        if PrecedingEntries::default().seek_below(&mut other, key) == Ok(true) {
            black_box(other.head());
        }
        let above = [key, &[0]].concat();
        if other.seek(&above) == Ok(true) {
            assert!(other.key().is_some_and(|(found, _)| found > key));
        }
    }
    if let entries @ 1.. = builder.entries() {
        let copy = Block::parse(&builder.finish().payload).expect("it was just built");
        let mut original = cursor();
        for _ in 0..entries {
            assert_eq!(original.step(), Ok(true));
            let (key, stored) = original.head().expect("it has stepped");
            assert_eq!(copy.lookup(key), Ok(Some((stored, original.is_reference()))));
        }
    }
}
