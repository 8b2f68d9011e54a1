//! Tests of what scans read from the disk: they skip tables by prefix, end their reads with their range, and read
//! ahead once they are long.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::scans::{DIRECTIONS, entry, without_purging};
use super::{TestShard, world};
use crate::base::limits::{SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::scan::{Direction, ScanRange};
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

const VALUE_BYTES: usize = 1000;
/// The rows of the tests of long scans, which lie in three tables.
const ROWS: u32 = 14_000;

/// Runs a test on a shard whose tables are never compacted.
fn with_shard(cache_bytes: u64, bloom: u64, test: impl AsyncFnOnce(&Rt, &mut TestShard)) {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    let options = Options {
        memtable_bytes: 64 << 20,
        wal_segment_bytes: 4 << 20,
        keys_per_block_max: 128,
        l0_files_max: 10,
        bloom_l0: bloom,
        ..without_purging()
    };
    world.run(&rt, async {
        let shared = Shared::new(&rt, SharedConfig::with_cache(cache_bytes), Rc::new(|_: &str| {}));
        test(&rt, &mut TestShard::open_on(&shared, &rt, options, 0).await).await;
    });
}

/// Returns the number of reads so far, and their bytes. Those of the background also include the writes of tables.
fn transfers(rt: &Rt) -> (u64, u64) {
    let [read, background] = [IoClass::Read, IoClass::Background].map(|class| rt.disk().stats(class));
    (read.operations + background.operations, read.bytes + background.bytes)
}

/// Returns the result of `work`, the number of its reads, and their bytes.
async fn measure<T>(rt: &Rt, work: impl Future<Output = T>) -> (T, u64, u64) {
    let before = transfers(rt);
    let result = work.await;
    // Reads that were started in advance count too.
    rt.sleep(Duration::from_millis(100)).await;
    let after = transfers(rt);
    (result, after.0 - before.0, after.1 - before.1)
}

fn with_prefix(prefix: &str, direction: Direction) -> ScanRange {
    let to = [prefix.as_bytes(), b"\xff"].concat();
    ScanRange { from: Some(prefix.as_bytes().into()), to: Some(to.into()), direction, ..ScanRange::default() }
}

fn row_key(number: u32) -> String {
    format!("row{number:05}")
}

impl TestShard {
    async fn flush_keys(&mut self, rt: &Rt, keys: impl Iterator<Item = String>) {
        let entry = entry(rt, 1, Some(&"v".repeat(VALUE_BYTES)), None);
        let rows: Vec<_> = keys.map(|key| (key.into_bytes(), entry.clone())).collect();
        for rows in rows.chunks(500) {
            self.write_entries(rows).await;
        }
        self.store.flush().await;
    }

    /// Writes three tables, each with one order of every fourth customer. A quarter of the customers have none.
    async fn flush_orders(&mut self, rt: &Rt, separator: &str) {
        for table in 0..3 {
            let customers = (table..200).step_by(4);
            self.flush_keys(rt, customers.map(|customer| format!("orders/{customer:03}{separator}1"))).await;
        }
    }

    /// Writes tables with a seventh, two sevenths and four sevenths of the rows.
    async fn flush_rows(&mut self, rt: &Rt) {
        for share in [0..1, 1..3, 3..7] {
            self.flush_keys(rt, (0..ROWS).filter(|number| share.contains(&(number % 7))).map(row_key)).await;
        }
    }

    /// Scans as an export does, whose requests each discard their last two pages. Returns the number of rows.
    async fn export(&self, mut range: ScanRange) -> u32 {
        let mut rows = 0;
        loop {
            for _ in 0..8 {
                let page = self.store.scan_page(&range, SCAN_PAGE_ROWS, SCAN_PAGE_BYTES).await.expect("readable");
                for row in page.rows.iter() {
                    let number = if range.direction == Direction::Forward { rows } else { ROWS - 1 - rows };
                    assert_eq!(row.key, row_key(number).as_bytes());
                    rows += 1;
                }
                range.after = page.resume;
                if range.after.is_none() {
                    return rows;
                }
            }
            let mut discarded = range.clone();
            for _ in 0..2 {
                let page = self.store.scan_page(&discarded, SCAN_PAGE_ROWS, SCAN_PAGE_BYTES).await.expect("readable");
                discarded.after = page.resume.or(discarded.after);
            }
        }
    }

    async fn get_rows(&self, numbers: Range<u32>) {
        for number in numbers {
            assert!(self.get(&row_key(number * 97)).await.is_some());
        }
    }
}

#[test]
fn a_scan_within_a_prefix_reads_one_block_of_each_table_that_has_the_prefix() {
    for separator in ["/", ":", "::", "->"] {
        // With 64 bits for each key, no filter has a false positive.
        with_shard(0, 64, async |rt, shard| {
            shard.shared.set_partitioner("->".parse().unwrap());
            shard.flush_orders(rt, separator).await;
            for (customer, direction) in (0..200).flat_map(|customer| DIRECTIONS.map(|way| (customer, way))) {
                let range = with_prefix(&format!("orders/{customer:03}{separator}"), direction);
                let (keys, reads, bytes) = measure(rt, shard.keys(range, 256)).await;
                let context = format!("{customer}{separator} {direction:?}");
                assert_eq!(keys.len(), usize::from(customer % 4 < 3), "{context}");
                assert!(reads <= keys.len() as u64 && bytes <= 4200, "{context}: {reads} reads of {bytes}");
            }
        });
    }
}

#[test]
fn tables_without_prefixes_in_memory_are_read() {
    for (bloom, has_prefixes, memory) in [(0, true, u64::MAX), (20, false, u64::MAX), (20, true, 0)] {
        with_shard(0, bloom, async |rt, shard| {
            shard.store.close().await;
            let config = SharedConfig { filters_prefixes: has_prefixes, ..SharedConfig::with_cache(0) };
            *shard = TestShard::open_with(rt, config, shard.store.options.clone(), 0).await;
            shard.flush_orders(rt, "/").await;
            shard.limit_table_memory(memory);
            let (keys, reads, _) = measure(rt, shard.keys(with_prefix("orders/100/", Direction::Forward), 256)).await;
            assert_eq!(keys, ["orders/100/1"]);
            assert_eq!(reads, if memory == 0 { 6 } else { 3 }, "a block of each table, after its index if need be");
        });
    }
}

#[test]
fn a_long_scan_reads_each_block_once_in_long_reads() {
    with_shard(256 << 10, 10, async |rt, shard| {
        shard.flush_rows(rt).await;
        let table_bytes = shard.store.stats().table_bytes;
        let background = ScanRange { is_background: true, ..ScanRange::default() };
        let reverse = ScanRange { direction: Direction::Reverse, ..ScanRange::default() };
        for range in [ScanRange::default(), reverse, background] {
            let (rows, reads, bytes) = measure(rt, shard.export(range.clone())).await;
            let context = format!("{reads} reads of {bytes} for {table_bytes}: {range:?}");
            assert_eq!(rows, ROWS);
            assert!(bytes <= table_bytes * 115 / 100 && bytes / reads >= 64 << 10, "{context}");
        }
    });
}

#[test]
fn a_long_scan_leaves_the_cache_to_others() {
    with_shard(2 << 20, 10, async |rt, shard| {
        shard.flush_rows(rt).await;
        for _ in 0..3 {
            shard.get_rows(0..100).await;
        }
        assert_eq!(shard.export(ScanRange::default()).await, ROWS);
        assert_eq!(measure(rt, shard.get_rows(0..100)).await.1, 0);
    });
}

#[test]
fn a_repeated_long_scan_is_served_by_a_cache_with_room() {
    with_shard(64 << 20, 10, async |rt, shard| {
        shard.flush_rows(rt).await;
        shard.export(ScanRange::default()).await;
        assert_eq!(measure(rt, shard.export(ScanRange::default())).await, (ROWS, 0, 0));
    });
}

#[test]
fn the_buffers_of_long_scans_are_counted_limited_and_freed() {
    with_shard(0, 10, async |rt, shard| {
        shard.flush_rows(rt).await;
        let pool = rt.memory_pool();
        for limit in [1 << 20, 200 << 10] {
            pool.resize(16 * limit);
            let mut range = ScanRange::default();
            let mut most = 0;
            for _ in 0..100 {
                range.after = shard.store.scan_page(&range, SCAN_PAGE_ROWS, SCAN_PAGE_BYTES).await.unwrap().resume;
                most = most.max(pool.in_transit());
            }
            assert!((limit / 2..=limit).contains(&most), "{most} of {limit}");
            rt.sleep(Duration::from_secs(20)).await;
            assert_eq!(pool.in_transit(), 0);
        }
    });
}
