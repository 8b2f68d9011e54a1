//! Measures the microseconds that a store takes to read a page of 100 rows. Each figure is the median of batches that
//! are short enough not to be interrupted.
//!
//! `cargo bench --bench scan`. The disk is simulated, so that nothing but the processor is measured; all blocks are
//! in the cache.
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark reads the clock and prints")]

use std::hint::black_box;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvstore::base::record::{Entry, Row, State};
use kvstore::base::scan::{Page, ScanRange};
use kvstore::base::version::Version;
use kvstore::rt::Rt;
use kvstore::rt::sim::World;
use kvstore::store::Store;
use kvstore::store::format::initial_current;
use kvstore::store::options::Options;
use kvstore::store::shared::{Shared, SharedConfig};

const KEYS: u64 = 100_000;
const ROWS: usize = 100;
/// The number of scans timed together.
const SCANS_PER_SAMPLE: usize = 50;
const SAMPLES: usize = 400;

fn main() {
    let world = World::new(1);
    let dir = PathBuf::from("/data");
    let (path, bytes) = initial_current(0);
    world.disk(1).write(&dir.join(path), &bytes);
    let rt = world.boot(1, 1).remove(0);
    println!("{KEYS} keys of 17 bytes, values of 100, {ROWS} rows from anywhere");
    println!("{:<44}{:>8}", "", "page µs");
    world.run(&rt, measure_all(&rt, dir));
}

async fn measure_all(rt: &Rt, dir: PathBuf) {
    let options = Options {
        dir,
        shard: 0,
        node_uuid: 7,
        memtable_bytes: 1 << 30,
        l0_files_max: 8,
        keys_per_block_max: 128,
        bloom_l0: 10,
        bloom_l1: 10,
        wal_segment_bytes: 1 << 30,
        wal_records_per_group_max: 512,
        gc_grace: Duration::from_secs(3600),
    };
    let shared = Shared::new(rt, SharedConfig::with_cache(256 << 20), Rc::new(|_: &str| {}));
    let (store, _) = Store::open(rt, options, &shared).await.expect("it opens");
    let mut rng = fastrand::Rng::with_seed(1);
    let mut order: Vec<u64> = (0..KEYS).collect();
    let mut hlc = 0;
    for tables in 0..=3 {
        if tables > 0 {
            store.flush().await;
        }
        rng.shuffle(&mut order);
        for keys in order.chunks(500) {
            hlc += 1;
            write(&store, &shared, keys, hlc).await;
        }
        measure(&format!("memtable and {tables} tables, each with all keys"), &store, &mut rng).await;
    }
}

async fn write(store: &Store, shared: &Shared, keys: &[u64], hlc: u64) {
    let version = Version { hlc, origin: 1 };
    let value = &[b'v'; 100][..];
    let state = State::Live { value, text: true };
    let keys: Vec<String> = keys.iter().map(|key| key_of(*key)).collect();
    let ops = keys.iter().map(|key| Row { key: key.as_bytes(), entry: Entry { version, state } });
    let ops: Vec<Row<'_>> = ops.collect();
    store.write(&ops, hlc).expect("there is room");
    std::future::poll_fn(|cx| shared.completions().poll_any(cx)).await;
    shared.completions().take(&mut Vec::new());
}

fn key_of(n: u64) -> String {
    format!("user:{n:012}")
}

async fn measure(what: &str, store: &Store, rng: &mut fastrand::Rng) {
    let mut pages = Vec::new();
    for _ in 0..SAMPLES {
        let ranges: Vec<ScanRange> = (0..SCANS_PER_SAMPLE)
            .map(|_| ScanRange {
                from: Some(key_of(rng.u64(..KEYS - ROWS as u64)).into_bytes().into()),
                ..ScanRange::default()
            })
            .collect();
        let start = Instant::now();
        let mut found: Vec<Page> = Vec::with_capacity(SCANS_PER_SAMPLE);
        for range in &ranges {
            let page = store.scan_page(range, ROWS + 1, 1 << 20).await;
            found.push(page.expect("readable"));
        }
        pages.push(start.elapsed().as_secs_f64() * 1e6 / SCANS_PER_SAMPLE as f64);
        black_box(found);
    }
    pages.sort_by(f64::total_cmp);
    println!("{what:<44}{:>8.2}", pages[pages.len() / 2]);
}
