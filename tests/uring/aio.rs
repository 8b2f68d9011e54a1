//! The epoll backend reads through Linux AIO, and on its I/O threads where AIO is refused or would block.
//!
//! To show which way a read has taken, a seccomp filter makes the threads' `pread64` fail with [`ON_THREAD`].

#![expect(unsafe_code, reason = "Linux AIO has no safe wrapper")]

use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::{Context, Poll};

use kvstore::rt::Rt;
use kvstore::rt::file::{File, Mode};
use kvstore::rt::linux::file_system;

use crate::files::{pattern, written};
use crate::{assert_succeeded, command, data_dir, forbid_io_uring, on_one_core, output_of, run_if_child, seccomp};

const ON_THREAD: i32 = libc::EDOM;
const FILE_BYTES: usize = 128 << 10;
const READ_BYTES: usize = 400;
/// More reads than a core has in the kernel at once, and than its completion queue holds on a small machine.
const MANY: usize = 300;

/// Runs the test `name` of this file in a process of its own, on the epoll backend.
fn on_epoll(name: &str, body: impl FnOnce()) {
    let name = format!("aio::{name}");
    run_if_child(&name, || {
        forbid_io_uring(libc::EPERM, None);
        body();
    });
    assert_succeeded(&name, &output_of(command(&name)));
}

/// Whether AIO may not work here. If so, prints that the test is skipped.
fn skip_without_aio() -> bool {
    // SAFETY: a kernel with AIO rejects the null pointer.
    unsafe { libc::syscall(libc::SYS_io_setup, 1, std::ptr::null_mut::<usize>()) };
    let has_aio = io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT);
    let works = has_aio && matches!(&*file_system(data_dir().path()), "ext4" | "xfs");
    if !works {
        eprintln!("skipped: it takes Linux AIO, and ext4 or XFS");
    }
    !works
}

/// Runs `body` on a core, with a file in `dir` that holds the pattern.
fn with_file(dir: &Path, body: impl AsyncFn(&Rt, File, PathBuf) + Clone + Send + 'static) {
    on_one_core(dir, move |rt, dir| {
        let body = body.clone();
        let path = dir.join("table");
        async move {
            written(&rt, &path, &pattern(FILE_BYTES)).await;
            body(&rt, rt.open(&path, Mode::Read).await.expect("open"), path).await;
        }
    });
}

/// Begins `count` consecutive reads in one iteration of an event loop, which then runs until they have ended.
async fn read_in_loop(rt: &Rt, file: &File, count: usize, len: usize) -> Vec<io::Result<Vec<u8>>> {
    let read = |index| (Box::pin(file.read_at((index * len) as u64, len)), None);
    let mut reads: Vec<_> = (0..count).map(read).collect();
    let mut poll_all = |cx: &mut Context<'_>| {
        for (read, result) in reads.iter_mut().filter(|pair| pair.1.is_none()) {
            if let Poll::Ready(ready) = read.as_mut().poll(cx) {
                *result = Some(ready);
            }
        }
        reads.iter().all(|pair| pair.1.is_some())
    };
    let mut net = rt.net(&[]).expect("sockets");
    net.poll(&mut Vec::new()).expect("poll");
    while !poll_fn(|cx| Poll::Ready(poll_all(cx))).await {
        net.park(None, &mut poll_all).await.expect("park");
        net.poll(&mut Vec::new()).expect("poll");
    }
    reads.into_iter().filter_map(|pair| pair.1).collect()
}

fn was_on_thread(read: &io::Result<Vec<u8>>) -> bool {
    matches!(read, Err(error) if error.raw_os_error() == Some(ON_THREAD))
}

/// Checks the bytes of [`MANY`] reads, and returns how many of them did not fail with [`ON_THREAD`].
async fn count_correct_reads(rt: &Rt, file: &File) -> usize {
    let reads = read_in_loop(rt, file, MANY, READ_BYTES).await;
    for (read, expected) in reads.iter().zip(pattern(FILE_BYTES).chunks(READ_BYTES)) {
        assert!(was_on_thread(read) || read.as_ref().expect("read") == expected);
    }
    reads.iter().flatten().count()
}

fn assert_reads_work(dir: &Path) {
    with_file(dir, async |rt, file, _| {
        for _ in 0..2 {
            assert_eq!(count_correct_reads(rt, &file).await, MANY);
        }
    });
}

fn has_aio_context() -> bool {
    let maps = std::fs::read_to_string("/proc/self/maps").expect("proc");
    maps.contains("[aio]")
}

#[test]
fn only_short_reads_of_an_event_loop_use_aio() {
    if skip_without_aio() {
        return;
    }
    on_epoll("only_short_reads_of_an_event_loop_use_aio", || {
        seccomp::refuse(libc::SYS_pread64, ON_THREAD, None);
        with_file(data_dir().path(), async |rt, file, _| {
            assert!(was_on_thread(&file.read_at(0, READ_BYTES).await));
            assert!(was_on_thread(&read_in_loop(rt, &file, 1, FILE_BYTES).await[0]));
            assert!(!has_aio_context(), "it would delay the exit");
            // Some reads go to a thread if other programs fill the queue of the disk.
            let mut through_aio = 0;
            while through_aio < 3 * MANY {
                through_aio += count_correct_reads(rt, &file).await;
            }
            assert!(has_aio_context());
        });
    });
}

#[test]
fn a_read_that_would_block_goes_to_a_thread() {
    if skip_without_aio() {
        return;
    }
    on_epoll("a_read_that_would_block_goes_to_a_thread", || {
        seccomp::refuse(libc::SYS_pread64, ON_THREAD, None);
        with_file(data_dir().path(), async |rt, file, path| {
            let buffered = std::fs::File::options().write(true).open(path).expect("open");
            // A direct read must wait until a dirty page has been written, which the kernel may do at any time.
            loop {
                buffered.write_all_at(&pattern(1), 0).expect("write");
                if was_on_thread(&read_in_loop(rt, &file, 1, 1).await[0]) {
                    break;
                }
            }
            // The other pages of the file are still read through AIO.
            while count_correct_reads(rt, &file).await == 0 {}
        });
    });
}

#[test]
fn reads_work_where_aio_is_refused() {
    on_epoll("reads_work_where_aio_is_refused", || {
        let fail = |errno: i32| libc::SECCOMP_RET_ERRNO | errno.unsigned_abs();
        // `EAGAIN` means that `fs.aio-max-nr` is reached, or that a queue is full. qemu answers `ENOSYS`.
        let errors = [libc::EPERM, libc::ENOSYS, libc::EAGAIN].map(fail);
        for action in errors.into_iter().chain([libc::SECCOMP_RET_KILL_PROCESS]) {
            for call in [libc::SYS_io_setup, libc::SYS_io_submit] {
                let filtered = std::thread::spawn(move || {
                    seccomp::install(call, None, action, 0).expect("a filter");
                    assert_reads_work(data_dir().path());
                });
                filtered.join().expect("the reads work");
            }
        }
    });
}

/// tmpfs refuses `RWF_NOWAIT`, and before Linux 6.6 also direct I/O.
#[test]
fn reads_work_on_tmpfs() {
    if !Path::new("/dev/shm").is_dir() {
        return eprintln!("skipped: there is no /dev/shm");
    }
    on_epoll("reads_work_on_tmpfs", || {
        assert_reads_work(tempfile::tempdir_in("/dev/shm").expect("a directory").path());
    });
}

#[test]
fn a_read_ends_where_the_file_does() {
    on_epoll("a_read_ends_where_the_file_does", || {
        with_file(data_dir().path(), async |rt, _, path| {
            rt.replace(&path, &pattern(READ_BYTES + 1)).await.expect("replace");
            let file = rt.open(&path, Mode::Read).await.expect("open");
            let mut reads = read_in_loop(rt, &file, 20, READ_BYTES).await;
            assert_eq!(reads.remove(0).expect("read"), pattern(READ_BYTES));
            for read in reads {
                assert_eq!(read.expect_err("past the end").kind(), ErrorKind::UnexpectedEof);
            }
        });
    });
}

#[test]
fn abandoned_reads_keep_their_buffers_and_release_their_file() {
    on_epoll("abandoned_reads_keep_their_buffers_and_release_their_file", || {
        let dir = data_dir();
        with_file(dir.path(), async |rt, file, _| {
            let abandon_reads = async || {
                let mut net = rt.net(&[]).expect("sockets");
                let mut others = Vec::new();
                for _ in 0..MANY {
                    net.poll(&mut Vec::new()).expect("poll");
                    {
                        let mut read = pin!(file.read_at(0, 4096));
                        poll_fn(|cx| Poll::Ready(read.as_mut().poll(cx).is_pending())).await;
                        rt.yield_now().await;
                    }
                    // It gets the memory of the read's buffer if that was freed too early.
                    others.push(file.alloc(4096));
                }
                others
            };
            let others = abandon_reads().await;
            assert_eq!(count_correct_reads(rt, &file).await, MANY);
            assert!(others.iter().all(|other| **other == [0; 4096]));
            // The core ends while the last of these are in flight.
            abandon_reads().await;
        });
        for fd in std::fs::read_dir("/proc/self/fd").expect("proc").flatten() {
            assert!(!fd.path().read_link().is_ok_and(|path| path.ends_with("table")));
        }
    });
}
