//! Tests of the pages of majority scans, which mark the keys with open promises.

use std::pin::pin;
use std::task::{Context, Waker};

use super::scans::DIRECTIONS;
use super::{TestShard, options, world};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::Metadata;
use crate::base::scan::{Direction, Page, ScanRange};
use crate::base::version::Version;

const BALLOT: Version = Version { hlc: 1 << 62, origin: 0 };

impl TestShard {
    async fn promise(&mut self, key: &str) {
        self.store.acceptor.promise(&self.store, key.as_bytes(), BALLOT.with_meta(true), 0).unwrap();
        self.in_flight += 1;
        self.wait_for_writes(0).await;
    }
}

fn marking(direction: Direction) -> ScanRange {
    ScanRange { direction, live_at_ms: Some(0), marks_promises: true, ..ScanRange::default() }
}

/// Returns the keys of a page, with a `!` after each one that is marked.
fn keys_of(page: &Page) -> Vec<String> {
    let mark = |is_marked| if is_marked { "!" } else { "" };
    page.rows.iter().map(|row| format!("{}{}", row.key.escape_ascii(), mark(row.entry.is_deletion()))).collect()
}

#[test]
fn each_open_promise_in_the_range_is_marked_once_whether_or_not_its_key_has_a_value() {
    let world = world(0);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("b", Some("1")), ("c", Some("1")), ("d", None), ("f", Some("1"))]).await;
        for key in ["a", "c", "d", "e", "g", "h"] {
            shard.promise(key).await;
        }
        for (direction, rows_max) in DIRECTIONS.into_iter().flat_map(|to| [1, 2, 3, 9].map(|rows| (to, rows))) {
            let mut range = ScanRange { from: Some(b"b"[..].into()), to: Some(b"g"[..].into()), ..marking(direction) };
            let mut keys = Vec::new();
            loop {
                let page = shard.store.scan_page(&range, rows_max, 1 << 20).await.unwrap();
                assert!(page.rows.len() <= rows_max);
                keys.extend(keys_of(&page));
                range.after = page.resume;
                if range.after.is_none() {
                    break;
                }
            }
            if direction == Direction::Reverse {
                keys.reverse();
            }
            assert_eq!(keys, ["b", "c!", "d!", "e!", "f", "g!"], "{direction:?}, {rows_max} rows");
        }
        let unmarked = ScanRange { marks_promises: false, ..marking(Direction::Forward) };
        assert_eq!(keys_of(&shard.store.scan_page(&unmarked, 9, 1 << 20).await.unwrap()), ["b", "c", "f"]);
    });
}

#[test]
fn a_promise_that_is_fulfilled_while_a_page_is_read_is_marked() {
    let world = world(0);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1")), ("b", Some("1"))]).await;
        shard.store.flush().await;
        let store = shard.store.clone();
        // This scan bypasses the cache, so it waits for the disk.
        let range = ScanRange { is_background: true, ..marking(Direction::Forward) };
        let mut page = pin!(store.scan_page(&range, 9, 1 << 20));
        assert!(page.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

        shard.promise("b").await;
        let chosen: OwnedEntry = Metadata::default().wrap(Version { hlc: BALLOT.hlc + 1, ..BALLOT }, State::text("2"));
        shard.write_entries(&[(b"b".to_vec(), chosen)]).await;
        assert!(store.acceptor.open_promises().is_empty());

        assert_eq!(keys_of(&page.await.unwrap()), ["a", "b!"]);
        assert_eq!(keys_of(&store.scan_page(&range, 9, 1 << 20).await.unwrap()), ["a", "b"]);
    });
}
