//! Disk reads and durable writes on a core that also serves sockets, whose event loop must submit them and reap their
//! completions.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use kvstore::base::limits::DISK_PAGE_BYTES;
use kvstore::rt::Rt;
use kvstore::rt::file::{File, Mode};

use crate::{data_dir, isolated, on_one_core};

const PAGE: u64 = DISK_PAGE_BYTES as u64;
/// More than the ring or the I/O threads take at a time.
const MANY: usize = 300;

/// A file of zeros, opened for durable writes.
pub(crate) async fn zeroed(rt: &Rt, path: &Path, pages: usize) -> File {
    let file = rt.open(path, Mode::Create).await.expect("create");
    let zeros = file.alloc(pages * DISK_PAGE_BYTES);
    file.write_at(zeros, 0).await.expect("zeros");
    file.sync().await.expect("sync");
    rt.open(path, Mode::WriteDurable).await.expect("open")
}

pub(crate) async fn fill(file: &File, page: usize, with: u8) {
    let mut buf = file.alloc(DISK_PAGE_BYTES);
    buf.fill(with);
    file.write_at(buf, page as u64 * PAGE).await.expect("write");
}

/// Whether the file, read through another handle, has nothing but this byte in it.
pub(crate) async fn is_filled_with(rt: &Rt, path: &Path, pages: usize, byte: u8) -> bool {
    let file = rt.open(path, Mode::Read).await.expect("open");
    let read = file.read_at(0, pages * DISK_PAGE_BYTES).await.expect("read");
    read.iter().all(|&found| found == byte)
}

async fn start_write(write: &mut Pin<&mut impl Future<Output = ()>>) {
    poll_fn(|cx| Poll::Ready(write.as_mut().poll(cx).is_pending())).await;
}

/// Counts the writes that the loop still waits for.
#[derive(Default)]
struct PendingWrites {
    count: Cell<usize>,
    waiting: RefCell<Option<Waker>>,
}

impl PendingWrites {
    fn complete_one(&self) {
        self.count.set(self.count.get() - 1);
        if let Some(waker) = self.waiting.take() {
            waker.wake();
        }
    }
}

fn with_event_loop(name: &str, body: impl AsyncFn(Rt, PathBuf) + Clone + Send + 'static) {
    isolated(name, || {
        let dir = data_dir();
        on_one_core(dir.path(), move |rt, dir| {
            let body = body.clone();
            async move { body(rt, dir.join("wal")).await }
        });
    });
}

#[test]
fn writes_complete_while_the_loop_is_parked() {
    with_event_loop("durable::writes_complete_while_the_loop_is_parked", async |rt, path| {
        let file = Rc::new(zeroed(&rt, &path, MANY).await);
        let mut net = rt.net(&[]).expect("sockets");
        net.poll(&mut Vec::new()).expect("poll");
        // One after the other, then all at once.
        for at_once in [1, MANY] {
            let left = Rc::new(PendingWrites::default());
            left.count.set(MANY);
            for first in 0..at_once {
                let file = Rc::clone(&file);
                let left = Rc::clone(&left);
                rt.spawn(async move {
                    for page in (first..MANY).step_by(at_once) {
                        fill(&file, page, at_once as u8).await;
                        left.complete_one();
                    }
                });
            }
            while left.count.get() > 0 {
                let before = left.count.get();
                net.park(None, &mut |cx| {
                    *left.waiting.borrow_mut() = Some(cx.waker().clone());
                    left.count.get() < before
                })
                .await
                .expect("park");
                net.poll(&mut Vec::new()).expect("poll");
            }
            assert!(is_filled_with(&rt, &path, MANY, at_once as u8).await);
        }
    });
}

/// A file in which no two pages are alike, and its bytes.
async fn patterned(rt: &Rt, path: &Path) -> (Rc<File>, Rc<[u8]>) {
    let file = rt.open(path, Mode::Create).await.expect("create");
    let mut buf = file.alloc(MANY * DISK_PAGE_BYTES);
    fastrand::Rng::with_seed(1).fill(&mut buf);
    let bytes = Rc::from(&buf[..]);
    file.write_at(buf, 0).await.expect("write");
    (Rc::new(file), bytes)
}

#[test]
fn reads_and_writes_complete_while_the_loop_is_parked() {
    with_event_loop("durable::reads_and_writes_complete_while_the_loop_is_parked", async |rt, path| {
        let (table, bytes) = patterned(&rt, &path.with_extension("sst")).await;
        let log = Rc::new(zeroed(&rt, &path, MANY).await);
        let mut net = rt.net(&[]).expect("sockets");
        for at_once in [1, 8, MANY] {
            net.poll(&mut Vec::new()).expect("poll");
            let left = Rc::new(PendingWrites::default());
            left.count.set(at_once);
            for first in 0..at_once {
                let table = Rc::clone(&table);
                let bytes = Rc::clone(&bytes);
                let log = Rc::clone(&log);
                let left = Rc::clone(&left);
                rt.spawn(async move {
                    for page in (first..MANY).step_by(at_once) {
                        let part = page * 4001..page * 4031 + 1;
                        let read = table.read_at(part.start as u64, part.len()).await;
                        assert!(read.expect("read") == bytes[part], "read {page}");
                        fill(&log, page, at_once as u8).await;
                    }
                    left.complete_one();
                });
            }
            while left.count.get() > 0 {
                net.park(None, &mut |cx| {
                    *left.waiting.borrow_mut() = Some(cx.waker().clone());
                    left.count.get() == 0
                })
                .await
                .expect("park");
                net.poll(&mut Vec::new()).expect("poll");
            }
            assert!(is_filled_with(&rt, &path, MANY, at_once as u8).await);
        }
    });
}

/// The loop polls and does not come back, so another task has to submit and reap.
#[test]
fn a_read_returns_all_bytes_or_fails_regardless_of_earlier_reads() {
    with_event_loop("durable::a_read_returns_all_bytes_or_fails_regardless_of_earlier_reads", async |rt, path| {
        let (file, bytes) = patterned(&rt, &path).await;
        let mut net = rt.net(&[]).expect("sockets");
        let end = bytes.len();
        for (from, len) in [(0, 1), (end - 9, 9), (end - 9, 10), (end, 1), (5, 9000)] {
            net.poll(&mut Vec::new()).expect("poll");
            for page in 0..20 {
                let abandoned = async { drop(file.read_at(page * PAGE, 9000).await) };
                start_write(&mut pin!(abandoned)).await;
            }
            let read = file.read_at(from as u64, len).await;
            let wanted = bytes.get(from..from + len);
            assert!(
                read.as_deref().map_err(io::Error::kind) == wanted.ok_or(io::ErrorKind::UnexpectedEof),
                "{len} bytes from {from}"
            );
        }
    });
}

/// Returns how often the file's disk has flushed its cache. `None`: the disk needs no flush, or does not count them.
fn flushes(path: &Path) -> Option<u64> {
    let device = std::fs::metadata(path).expect("the file").dev();
    let (major, minor) = (libc::major(device), libc::minor(device));
    let mut disk = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    if disk.join("partition").exists() {
        disk.push("..");
    }
    let said = |what: &str| std::fs::read_to_string(disk.join(what)).ok();
    if said("queue/fua")?.trim() == "1" || said("queue/write_cache")?.trim() == "write through" {
        return None;
    }
    // The 16th field of the kernel's Documentation/block/stat.rst.
    said("stat")?.split_whitespace().nth(15)?.parse().ok()
}

/// Other processes flush too, so a missing flush is certain to be noticed only when this test runs alone.
#[test]
fn each_durable_write_flushes_the_cache_of_the_disk() {
    with_event_loop("durable::each_durable_write_flushes_the_cache_of_the_disk", async |rt, path| {
        const WRITES: u64 = 50;
        let file = zeroed(&rt, &path, 1).await;
        let Some(mut before) = flushes(&path) else {
            eprintln!("skipped: this disk needs no flush, or does not count them");
            return;
        };
        for beside_sockets in [false, true] {
            let _net = beside_sockets.then(|| rt.net(&[]).expect("sockets"));
            for _ in 0..WRITES {
                fill(&file, 0, 1).await;
            }
            let after = flushes(&path).expect("it did before");
            assert!(after >= before + WRITES, "{before} to {after}");
            before = after;
        }
    });
}

#[test]
fn a_write_completes_although_the_loop_waits_for_nothing_else() {
    with_event_loop("durable::a_write_completes_although_the_loop_waits_for_nothing_else", async |rt, path| {
        let file = zeroed(&rt, &path, 8).await;
        let mut net = rt.net(&[]).expect("sockets");
        // The loop polls once and never comes back: nobody submits, and nobody reaps.
        net.poll(&mut Vec::new()).expect("poll");
        for page in 0..8 {
            fill(&file, page, 7).await;
        }
        assert!(is_filled_with(&rt, &path, 8, 7).await);
    });
}

#[test]
fn an_abandoned_write_keeps_its_buffer_and_releases_its_slot() {
    with_event_loop("durable::an_abandoned_write_keeps_its_buffer_and_releases_its_slot", async |rt, path| {
        let file = zeroed(&rt, &path, MANY).await;
        let mut net = rt.net(&[]).expect("sockets");
        net.poll(&mut Vec::new()).expect("poll");
        for page in 0..MANY {
            {
                let mut write = pin!(fill(&file, page, 3));
                start_write(&mut write).await;
            }
            // Overwrites the buffer of the write if that was freed too early.
            let mut other = file.alloc(DISK_PAGE_BYTES);
            other.fill(4);
            if page % 16 == 15 {
                // Submits what is queued, and reaps what has ended.
                fill(&file, page, 3).await;
            }
        }
        drop(net);
        // True sooner or later, or never if any page has another byte in it.
        while !is_filled_with(&rt, &path, MANY, 3).await {}
    });
}

#[test]
fn sockets_may_be_dropped_while_writes_are_in_flight() {
    with_event_loop("durable::sockets_may_be_dropped_while_writes_are_in_flight", async |rt, path| {
        let file = zeroed(&rt, &path, 3).await;
        for round in 1..20 {
            let mut net = rt.net(&[]).expect("sockets");
            net.poll(&mut Vec::new()).expect("poll");
            let mut one = pin!(fill(&file, 0, round));
            let mut two = pin!(fill(&file, 1, round));
            start_write(&mut one).await;
            start_write(&mut two).await;
            drop(net);
            one.await;
            two.await;
            fill(&file, 2, round).await;
            assert!(is_filled_with(&rt, &path, 3, round).await);
        }
    });
}

/// A write that the disk refuses is an error, and a short write never passes for a whole one.
#[test]
fn a_write_beyond_the_limit_of_file_sizes_fails() {
    with_event_loop("durable::a_write_beyond_the_limit_of_file_sizes_fails", async |rt, path| {
        let file = Rc::new(zeroed(&rt, &path, 2).await);
        limit_file_sizes(2 * PAGE);
        let mut net = rt.net(&[]).expect("sockets");
        net.poll(&mut Vec::new()).expect("poll");
        for (pages, page, wanted) in
            [(1, 1, Ok(())), (1, 2, Err(io::ErrorKind::FileTooLarge)), (2, 1, Err(io::ErrorKind::StorageFull))]
        {
            let ended = Rc::new(Cell::new(None));
            let file = Rc::clone(&file);
            let told = Rc::clone(&ended);
            rt.spawn(async move {
                let mut buf = file.alloc(pages * DISK_PAGE_BYTES);
                buf.fill(9);
                let written = file.write_at(buf, page * PAGE).await;
                told.set(Some(written.map_err(|error| error.kind())));
            });
            let got = loop {
                if let Some(got) = ended.get() {
                    break got;
                }
                let soon = rt.now() + Duration::from_millis(1);
                net.park(Some(soon), &mut |_| false).await.expect("park");
                net.poll(&mut Vec::new()).expect("poll");
            };
            assert_eq!(got, wanted, "{pages} pages at page {page}");
        }
    });
}

#[expect(unsafe_code, reason = "setrlimit has no safe wrapper")]
fn limit_file_sizes(bytes: u64) {
    let limit = libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
    // SAFETY: the call only reads `limit`, which is alive.
    let set = unsafe { libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit) };
    assert_eq!(set, 0);
}
