//! The storage engine with more data than memory: what loading, reading and scanning cost below HTTP, on the real disk.
//!
//! ```text
//! cargo bench --bench engine                                        1 million keys in target/tmp, all phases
//! cargo bench --bench engine -- /data/bench keys=10000000 load settle cold
//! cargo bench --bench engine -- compression=lz4
//! cargo bench --bench engine -- value=65536 keys=16000 load settle
//! ```
//!
//! One shard on one core, with a memtable of 8 MiB and a cache of 32 MiB. Values can be compressed to about half, as
//! those of `db_bench`. Phases, in the order given:
//!
//! - `load`: random writes of 16 byte keys and 100 byte values in durable batches of 1000, one after the other;
//!   of longer values a batch has as many bytes, or one
//! - `settle`: waits until background work is done, and prints the write amplification of the load
//! - `cold`, `absent`: reads of any key, and of keys that were never written
//! - `scan10`, `scan100`: scans of 10 or 100 rows from a random key
//! - `hot`, `hot10`, `hot100`: reads and scans within the first hundredth of the keys
//!
//! A folder that a `load` has filled can be measured again without it. Keys are those of RocksDB's `db_bench`, so that
//! it can run beside this; benches/engine.sh does that.
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a benchmark reads counters of the system and prints"
)]
#![expect(clippy::disallowed_types, reason = "a waker must be fit for other threads")]

use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use hdrhistogram::Histogram;
use kvstore::base::hash::KeyHash;
use kvstore::base::record::{Entry, Row, State};
use kvstore::base::scan::ScanRange;
use kvstore::base::version::Version;
use kvstore::rt::stop::Stop;
use kvstore::rt::{Rt, linux};
use kvstore::store::format::compress::Compression;
use kvstore::store::format::initial_current;
use kvstore::store::options::Options;
use kvstore::store::shared::{Shared, SharedConfig};
use kvstore::store::{Lookup, Store};

/// Bytes of the values of one batch.
const BATCH_BYTES: usize = 100_000;
const CACHE_BYTES: u64 = 32 << 20;
const PHASES: [&str; 9] = ["load", "settle", "cold", "absent", "scan10", "scan100", "hot", "hot10", "hot100"];
/// How long each phase of reads takes.
const ROUND: Duration = Duration::from_secs(2);

struct BenchOptions {
    dir: PathBuf,
    keys: u64,
    value_bytes: usize,
    compression: Compression,
    phases: Vec<String>,
}

impl BenchOptions {
    fn parse(args: impl Iterator<Item = String>) -> Result<BenchOptions, String> {
        let mut bench_options = BenchOptions {
            dir: PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("bench-engine"),
            keys: 1_000_000,
            value_bytes: 100,
            compression: Compression::Off,
            phases: Vec::new(),
        };
        for arg in args.filter(|arg| arg != "--bench") {
            if let Some(keys) = arg.strip_prefix("keys=") {
                bench_options.keys = keys.parse().map_err(|_| format!("not a number: {keys}"))?;
            } else if let Some(bytes) = arg.strip_prefix("value=") {
                let even = bytes.parse().ok().filter(|size| *size > 0 && size % 2 == 0);
                bench_options.value_bytes = even.ok_or(format!("not an even number above 0: {bytes}"))?;
            } else if arg == "compression=lz4" {
                bench_options.compression = Compression::Lz4;
            } else if PHASES.contains(&arg.as_str()) {
                bench_options.phases.push(arg);
            } else if arg.contains('/') {
                bench_options.dir = PathBuf::from(arg);
            } else {
                return Err(format!(
                    "{arg} is neither a folder, keys=N, value=BYTES, compression=lz4 nor one of {PHASES:?}"
                ));
            }
        }
        if bench_options.phases.is_empty() {
            bench_options.phases = PHASES.map(str::to_owned).into();
        }
        Ok(bench_options)
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bench_options = BenchOptions::parse(std::env::args().skip(1))?;
    linux::preflight()?;
    let cpus = linux::available_cpus()?;
    if bench_options.phases.iter().any(|phase| phase == "load") {
        std::fs::remove_dir_all(&bench_options.dir).unwrap_or_default();
    }
    std::fs::create_dir_all(&bench_options.dir)?;
    let (name, bytes) = initial_current(0);
    let initial_file = bench_options.dir.join(name);
    if !initial_file.exists() {
        std::fs::create_dir_all(initial_file.parent().ok_or("a file lies in a folder")?)?;
        std::fs::write(&initial_file, bytes)?;
    }
    let dir = bench_options.dir.clone();
    linux::run(&cpus[..1], &dir, &Stop::default(), vec![bench_options], |rt, bench_options| async move {
        run_in_event_loop(&rt, measure(&rt, &bench_options)).await
    })
    .map_err(|error| error.to_string())?;
    Ok(())
}

/// Runs `work` as a node runs its requests. The event loop polls its sockets before each poll of `work`, and in between
/// it waits for the sockets and the disk.
async fn run_in_event_loop(rt: &Rt, work: impl Future<Output = ()>) -> std::io::Result<()> {
    let mut net = rt.net(&[])?;
    let mut work = pin!(work);
    let wake_flag = Arc::new(WakeFlag::default());
    let waker = Waker::from(Arc::clone(&wake_flag));
    loop {
        net.poll(&mut Vec::new())?;
        wake_flag.is_woken.store(false, Ordering::Relaxed);
        let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_ready() {
            return Ok(());
        }
        let ready = &mut |cx: &mut Context<'_>| {
            *wake_flag.waiter.lock().expect("nobody panics") = Some(cx.waker().clone());
            wake_flag.is_woken.load(Ordering::Relaxed)
        };
        net.park(None, ready).await?;
    }
}

/// Tells the loop that the work can go on.
#[derive(Default)]
struct WakeFlag {
    is_woken: AtomicBool,
    waiter: Mutex<Option<Waker>>,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        if let Some(waiter) = self.waiter.lock().expect("nobody panics").take() {
            waiter.wake();
        }
    }
}

async fn measure(rt: &Rt, bench_options: &BenchOptions) {
    let options = Options {
        dir: bench_options.dir.clone(),
        shard: 0,
        node_uuid: 7,
        memtable_bytes: 8 << 20,
        l0_files_max: 4,
        keys_per_block_max: 128,
        // The meaning of the defaults, for tables of any length: 10 bits per key, and more above the last level.
        bloom_l0: 65,
        bloom_l1: 65,
        wal_segment_bytes: 64 << 20,
        wal_records_per_group_max: 512,
        gc_grace: Duration::from_secs(864_000),
    };
    let mut config = SharedConfig::with_cache(CACHE_BYTES);
    config.compression = bench_options.compression;
    let shared = Shared::new(rt, config, Rc::new(|line: &str| println!("{line}")));
    let (store, _) = Store::open(rt, options, &shared).await.expect("it opens");
    println!(
        "{:<8}{:>10}{:>8}{:>8}{:>9}{:>9}{:>9}{:>10}{:>10}",
        "", "op/s", "CPU µs", "p50 µs", "p99", "p99.9", "longest", "read B", "written B"
    );
    let bench = Bench {
        rt,
        store: &store,
        shared: &shared,
        dir: &bench_options.dir,
        keys: bench_options.keys,
        value_bytes: bench_options.value_bytes,
    };
    for phase in &bench_options.phases {
        bench.run(phase).await;
    }
    store.close().await;
}

struct Bench<'a> {
    rt: &'a Rt,
    store: &'a Store,
    shared: &'a Shared,
    dir: &'a Path,
    keys: u64,
    value_bytes: usize,
}

/// Bytes that the process has read from the disk and written to it.
fn disk_bytes() -> (u64, u64) {
    let text = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let field = |name| {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
    };
    (field("read_bytes:"), field("write_bytes:"))
}

impl Bench<'_> {
    async fn run(&self, phase: &str) {
        let hundredth = self.keys / 100;
        match phase {
            "load" => self.load().await,
            "settle" => self.settle().await,
            "cold" => self.reads(phase, self.keys, b'0').await,
            "absent" => self.reads(phase, self.keys, b'1').await,
            "scan10" => self.scans(phase, self.keys, 10).await,
            "scan100" => self.scans(phase, self.keys, 100).await,
            "hot" => self.reads(phase, hundredth, b'0').await,
            "hot10" => self.scans(phase, hundredth, 10).await,
            _ => self.scans(phase, hundredth, 100).await,
        }
    }

    async fn load(&self) {
        let mut rng = fastrand::Rng::with_seed(1);
        let values = values(&mut rng, self.value_bytes);
        let batch = (BATCH_BYTES / self.value_bytes).max(1) as u64;
        let mut batches = 0;
        let work = async |meter: &mut Meter| {
            while batches < self.keys / batch {
                batches += 1;
                let version = Version { hlc: batches, origin: 1 };
                let entry = |value| Entry { version, state: State::Live { value, text: false } };
                let keys: Vec<[u8; 16]> = (0..batch).map(|_| key(rng.u64(..self.keys), b'0')).collect();
                let values = values.chunks(self.value_bytes).cycle().skip(batches as usize % 997);
                let rows = keys.iter().zip(values);
                let rows: Vec<Row<'_>> = rows.map(|(key, value)| Row { key, entry: entry(value) }).collect();
                let started = self.rt.now();
                self.store.write(&rows, batches).expect("one batch waits at a time");
                poll_fn(|cx| self.shared.completions().poll_any(cx)).await;
                self.shared.completions().take(&mut Vec::new());
                meter.add(self.rt.now().since(started));
            }
        };
        self.meter("load", batch, work).await;
        self.print_table_stats();
    }

    async fn settle(&self) {
        let work = async |meter: &mut Meter| {
            let started = self.rt.now();
            let mut before = disk_bytes();
            loop {
                self.rt.sleep(Duration::from_secs(1)).await;
                if std::mem::replace(&mut before, disk_bytes()).1 == before.1 {
                    break;
                }
            }
            meter.add(self.rt.now().since(started));
        };
        self.meter("settle", 1, work).await;
        self.print_table_stats();
        let loaded = self.keys * (16 + self.value_bytes as u64);
        let written = disk_bytes().1 as f64 / loaded as f64;
        println!("        {written:.1} bytes written for each one loaded");
    }

    fn print_table_stats(&self) {
        let stats = self.store.stats();
        println!(
            "        {} flushes, {} compactions, {} tables ({} in level 0) with {} MiB; indexes {} KiB",
            stats.flushes,
            stats.compactions,
            stats.tables,
            stats.l0_files,
            stats.table_bytes >> 20,
            stats.index_bytes >> 10,
        );
    }

    async fn reads(&self, phase: &str, keys: u64, last: u8) {
        let mut rng = fastrand::Rng::with_seed(2);
        let mut found = 0u64;
        let work = async |meter: &mut Meter| {
            let end = self.rt.now() + ROUND;
            while self.rt.now() < end {
                let key = key(rng.u64(..keys), last);
                let hash = KeyHash::of(&key);
                let started = self.rt.now();
                let got = self.store.get(&key, hash, |entry| entry.is_some());
                found += u64::from(match got.expect("readable") {
                    Lookup::Answer(found) => found,
                    Lookup::Disk(_) => {
                        let entry = self.store.get_from_disk(&key, hash).await;
                        entry.expect("readable").is_some()
                    }
                });
                meter.add(self.rt.now().since(started));
                self.yield_if_due(meter.0.len()).await;
            }
        };
        if keys < self.keys {
            self.warm(keys).await;
        }
        self.meter(phase, 1, work).await;
        assert!((found > 0) == (last == b'0'), "{found} keys found");
    }

    async fn scans(&self, phase: &str, keys: u64, rows: usize) {
        let mut rng = fastrand::Rng::with_seed(3);
        let work = async |meter: &mut Meter| {
            let end = self.rt.now() + ROUND;
            while self.rt.now() < end {
                let range = ScanRange { from: Some(key(rng.u64(..keys), b'0').into()), ..ScanRange::default() };
                let started = self.rt.now();
                let page = self.store.scan_page(&range, rows, 1 << 20).await;
                page.expect("readable");
                meter.add(self.rt.now().since(started));
                self.yield_if_due(meter.0.len()).await;
            }
        };
        if keys < self.keys {
            self.warm(keys).await;
        }
        self.meter(phase, 1, work).await;
    }

    /// Brings the blocks of the first `keys` into the cache.
    async fn warm(&self, keys: u64) {
        for _ in 0..2 {
            for n in 0..keys {
                let key = key(n, b'0');
                let entry = self.store.get_from_disk(&key, KeyHash::of(&key)).await;
                entry.expect("readable");
                self.yield_if_due(n).await;
            }
        }
    }

    /// Yields periodically. Reads that are served from memory never wait, so the watchdog would otherwise end the
    /// process.
    async fn yield_if_due(&self, steps: u64) {
        if steps.is_multiple_of(4096) {
            self.rt.yield_now().await;
        }
    }

    /// Prints a line about `work`, whose measured steps do `each` operations.
    async fn meter(&self, phase: &str, each: u64, work: impl AsyncFnOnce(&mut Meter)) {
        let mut meter = Meter(Histogram::new_with_max(3_600_000_000_000, 3).expect("an hour in three digits"));
        let started = self.rt.now();
        let cpu = self.rt.usage(self.dir).cpu;
        let io = disk_bytes();
        work(&mut meter).await;
        let operations = (meter.0.len() * each).max(1) as f64;
        let seconds = self.rt.now().since(started).as_secs_f64();
        let cpu = self.rt.usage(self.dir).cpu - cpu;
        let (read, written) = disk_bytes();
        let at = |quantile| meter.0.value_at_quantile(quantile) as f64 / 1e3;
        println!(
            "{phase:<8} {:>9.0} {:>7.2} {:>7.1} {:>8.1} {:>8.1} {:>8.0} {:>9.0} {:>9.0}",
            operations / seconds,
            cpu.as_secs_f64() * 1e6 / operations,
            at(0.5),
            at(0.99),
            at(0.999),
            at(1.0),
            (read - io.0) as f64 / operations,
            (written - io.1) as f64 / operations,
        );
    }
}

/// Returns concatenated values. Each is a random byte string repeated twice, so it compresses to about half.
fn values(rng: &mut fastrand::Rng, bytes: usize) -> Vec<u8> {
    let half = |rng: &mut fastrand::Rng| -> Vec<u8> { (0..bytes / 2).map(|_| rng.u8(..)).collect() };
    (0..(10 * BATCH_BYTES).div_ceil(bytes)).flat_map(|_| half(rng).repeat(2)).collect()
}

/// Durations of the steps of a phase, in nanoseconds.
struct Meter(Histogram<u64>);

impl Meter {
    fn add(&mut self, took: Duration) {
        self.0.saturating_record(took.as_nanos() as u64);
    }
}

/// Returns key number `n` in the format of `db_bench`. If `last` is not `b'0'`, the result is an adjacent key that is
/// never written.
fn key(n: u64, last: u8) -> [u8; 16] {
    let mut key = [b'0'; 16];
    key[..8].copy_from_slice(&n.to_be_bytes());
    key[15] = last;
    key
}
