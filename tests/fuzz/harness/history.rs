//! The times, cursors and stored formats of history. Each case adds the checksum that its input needs.

use std::hint::black_box;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{Case, formats, http, prepend, shard};
use crate::base::hash::KeyHash;
use crate::base::history::key_times::KeyTimes;
use crate::base::history::read_time::ReadTime;
use crate::base::history::windows::parse_window;
use crate::base::record::Row;
use crate::store::format::history::{HistoryKey, Index, RunTimes, StoredWindows, put_subject, put_times};
use crate::store::format::record::{self, Ops};
use crate::store::shared::SharedConfig;

pub(super) const TIMES: Case = Case::new(|| TIME_SEEDS.split(' ').map(Vec::from).collect(), times);
pub(super) const CURSORS: Case = Case::new(|| vec![prepend(1, "a"), prepend(5, [1; 13]), prepend(6, [1; 12])], cursor);
pub(super) const INDEX: Case = Case::new(index_seeds, index);
pub(super) const KEY: Case = Case::new(|| vec![prepend(b'b', [0; 19]), prepend(0xff, [1; 30])], key);
pub(super) const ROWS: Case = Case::new(row_seeds, rows).with_memory(16 << 20);

const TIME_SEEDS: &str = "now -1h30m -2d 7d off 1800000000000 2026-03-01T09:30:00.5+01:00 01a20f70ca4e0000.00000001";

fn times(input: &[u8]) {
    black_box(parse_window(&String::from_utf8_lossy(input)));
    if let Some(time) = ReadTime::parse(input).and_then(|time| time.fixed(1 << 41)).map(ReadTime::Fixed) {
        assert_eq!(ReadTime::parse(time.to_string().as_bytes()), Some(time));
    }
}

fn cursor(input: &[u8]) {
    let checksum = (KeyHash::of(input).fingerprint() as u32).to_le_bytes();
    let cursor = URL_SAFE_NO_PAD.encode([input, &checksum].concat());
    for start in ["GET /scan?at=now", "GET /scan?reverse=true", "GET /history?key=a", "POST /delete?prefix=a"] {
        http::requests(&prepend(u8::MAX, format!("{start}&cursor={cursor} HTTP/1.1\r\nHost: localhost\r\n\r\n")));
    }
}

fn index_seeds() -> Vec<Vec<u8>> {
    let runs = vec![(RunTimes { until_ms: 9, shortest_window_ms: 8, windows: 7 }, vec![formats::table()])];
    let since = KeyTimes::uniform(6);
    let index = Index { owner: 1, stamps: [2, 3], created_ms: 4, lost_ms: 0, shortened_to_ms: 5, since, runs };
    [index.encode(), StoredWindows::default().encode()]
        .map(|file| file[..file.len() - size_of::<u32>()].to_vec())
        .into()
}

/// Reads the input both as `WINDOWS` and as `INDEX`.
fn index(input: &[u8]) {
    let file = [input, &crc32fast::hash(input).to_le_bytes()].concat();
    if let Ok(windows) = StoredWindows::decode(&file) {
        black_box(windows.retention.shortened_ranges());
        assert_eq!(StoredWindows::decode(&windows.encode()), Ok(windows));
    }
    if let Ok(index) = Index::decode(&file) {
        black_box(index.since.of_key(input));
        assert_eq!(Index::decode(&index.encode()), Ok(index));
    }
}

fn key(input: &[u8]) {
    let key = HistoryKey::of(input);
    key.copy_row_key(&mut Vec::new());
    let mut stored = key.subject.to_vec();
    put_times(&mut stored, key.begin, key.until_ms);
    assert_eq!(HistoryKey::of(&stored), key);
}

/// Returns rows of many keys, and many rows of one key, each encoded as in the log.
fn row_seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![Vec::new(); 2];
    for row in formats::rows(20) {
        for (seed, subject) in seeds.iter_mut().zip([&*row.key, b"ka"]) {
            let mut key = Vec::new();
            put_subject(&mut key, subject);
            put_times(&mut key, row.entry.version, 9);
            record::encode(&[Row { key: &key, ..row.as_row() }], seed);
        }
    }
    seeds
}

fn rows(input: &[u8]) {
    shard::on_disk(&[], async |rt| {
        let (store, _) =
            shard::open_store(rt, SharedConfig::with_cache(shard::CACHE_BYTES)).await.expect("the shard is new");
        store.read_as_history(Ops::new(input).map_while(Result::ok)).await;
    });
}
