//! The real runtime against the real kernel. Every test runs in a process of its own (the test binary started
//! again with one test name), because the runtime pins threads, aborts on panics and takes signals.
//!
//! Most tests run twice: with io_uring, and under a seccomp filter that makes the runtime fall back to epoll.

#![expect(
    clippy::disallowed_methods,
    reason = "the clients of these tests are plain threads, and files are inspected directly"
)]

#[path = "../support/ports.rs"]
mod ports;
#[path = "../support/seccomp.rs"]
mod seccomp;

mod aio;
mod durable;
mod files;
mod hangs;
mod net;
mod start;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use kvstore::rt::Rt;
use kvstore::rt::file::Mode;
use kvstore::rt::linux::{RunError, available_cpus, preflight, run};
use kvstore::rt::stop::Stop;

const CHILD: &str = "KVSTORE_TEST_CHILD";
/// Set for a child that is to refuse io_uring to itself.
const WITHOUT_IO_URING: &str = "KVSTORE_TEST_WITHOUT_IO_URING";

/// True in the process that was started to run the test `name` for real. Such a process has a deadline of its own: a
/// lost wake-up must fail a test, not stop the suite.
fn in_child(name: &str) -> bool {
    let inside = std::env::var(CHILD).as_deref() == Ok(name);
    if inside {
        if std::env::var_os(WITHOUT_IO_URING).is_some() {
            forbid_io_uring(libc::EPERM, None);
        }
        thread::spawn(|| {
            thread::sleep(Duration::from_secs(300));
            eprintln!("the test has not ended within five minutes");
            std::process::abort();
        });
    }
    inside
}

/// Whether io_uring cannot be used here. If so, prints that the test is skipped, and why.
fn skip_without_io_uring(name: &str) -> bool {
    let why = preflight().err();
    if let Some(why) = &why {
        eprintln!("skipped: {name}: {why}");
    }
    why.is_some()
}

/// Makes io_uring_setup fail for this thread with `errno`. With `entries`, only rings of that size fail.
fn forbid_io_uring(errno: i32, entries: Option<u32>) {
    seccomp::refuse(libc::SYS_io_uring_setup, errno, entries.map(|count| (0, count)));
}

/// The commands that run the test `name` as a child, one for each backend that works here.
fn on_each_backend(name: &str) -> Vec<Command> {
    if skip_without_io_uring(&format!("{name} with io_uring")) {
        return vec![command(name)];
    }
    let mut epoll = command(name);
    epoll.env(WITHOUT_IO_URING, "1");
    vec![command(name), epoll]
}

/// Runs `body` in a process of its own for each backend, and returns how they ended. `name` is the full name of the
/// calling test.
fn run_in_children(name: &str, body: impl FnOnce()) -> Vec<Output> {
    run_if_child(name, body);
    on_each_backend(name).into_iter().map(output_of).collect()
}

/// [`run_in_children`] for a test of io_uring itself; `None` where that cannot be used.
fn with_io_uring(name: &str, body: impl FnOnce()) -> Option<Output> {
    run_if_child(name, body);
    (!skip_without_io_uring(name)).then(|| output_of(command(name)))
}

fn run_if_child(name: &str, body: impl FnOnce()) {
    if in_child(name) {
        body();
        std::process::exit(0);
    }
}

fn output_of(mut command: Command) -> Output {
    command.output().expect("this binary can be started")
}

/// This binary, about to run the test `name` alone as the child.
fn command(name: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("/proc is mounted"));
    // With one test thread, the default on one CPU, the first line of output would begin with the name of the test.
    command.args([name, "--exact", "--nocapture", "--test-threads=2"]).env(CHILD, name).env("RUST_BACKTRACE", "0");
    command
}

/// As [`run_in_children`], and the processes must succeed.
fn isolated(name: &str, body: impl FnOnce()) {
    for (run, output) in run_in_children(name, body).iter().enumerate() {
        assert_succeeded(&format!("{name}, backend {run}"), output);
    }
}

fn assert_succeeded(name: &str, output: &Output) {
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    let status = output.status;
    assert!(status.success(), "{name}: {status}\n{stdout}{stderr}");
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns an address that no other test gets.
fn free_addr() -> SocketAddr {
    let [port] = ports::ports();
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// A directory on a real file system (/tmp may be in memory), removed at the end.
fn data_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory is writable")
}

/// The first `cores` CPUs this process may use, repeated when there are fewer.
fn cpus(cores: usize) -> Vec<usize> {
    let cpus = available_cpus().expect("the mask can be read");
    cpus.into_iter().cycle().take(cores).collect()
}

/// Runs `body` on one core until it returns.
fn on_one_core<F>(dir: &Path, body: impl Fn(Rt, PathBuf) -> F + Clone + Send + 'static)
where
    F: Future<Output = ()> + 'static,
{
    let ended = run(&cpus(1), dir, &Stop::default(), vec![dir.to_owned()], {
        move |rt, dir| {
            let done = body(rt, dir);
            async move {
                done.await;
                Ok::<(), std::io::Error>(())
            }
        }
    });
    ended.expect("the core starts and ends");
}

#[test]
fn an_error_on_one_core_stops_the_others_and_is_returned() {
    isolated("an_error_on_one_core_stops_the_others_and_is_returned", || {
        let dir = data_dir();
        let stop = Stop::default();
        let ended = run(&cpus(2), dir.path(), &stop, vec![false, true], |rt, fails| async move {
            if fails {
                return Err("broken store");
            }
            let mut net = rt.net(&[]).expect("an epoll set can be made");
            let stop = rt.stop().clone();
            net.park(None, &mut |cx| stop.poll_raised(cx).is_ready()).await.expect("nothing fails here");
            Ok(())
        });
        match ended {
            Err(RunError::Body { core: 1, error }) => assert_eq!(error, "broken store"),
            other => panic!("{other:?}"),
        }
        assert!(stop.is_raised());
    });
}

#[test]
fn a_task_runs_until_its_first_wait_within_spawn() {
    isolated("a_task_runs_until_its_first_wait_within_spawn", || {
        let dir = data_dir();
        on_one_core(dir.path(), |rt, _| async move {
            let (sender, steps) = std::sync::mpsc::channel();
            rt.spawn(async move {
                sender.send("first").expect("the test listens");
                std::future::pending::<()>().await;
            });
            assert_eq!(steps.try_recv(), Ok("first"));
        });
    });
}

#[test]
fn a_large_task_does_not_overflow_the_stack() {
    isolated("a_large_task_does_not_overflow_the_stack", || {
        let dir = data_dir();
        on_one_core(dir.path(), |rt, _| async move {
            let (sender, lengths) = std::sync::mpsc::channel();
            let state = [1_u8; 150_000];
            rt.spawn(async move { sender.send(state.len()).expect("the test listens") });
            assert_eq!(lengths.try_recv(), Ok(150_000));
        });
    });
}

#[test]
fn a_panic_in_a_task_aborts_the_process() {
    let outputs = run_in_children("a_panic_in_a_task_aborts_the_process", || {
        let dir = data_dir();
        on_one_core(dir.path(), |rt, _| async move {
            rt.spawn(async { panic!("a bug") });
            std::future::pending::<()>().await;
        });
    });
    for output in outputs {
        let stderr = text(&output.stderr);
        assert!(stderr.contains("a bug"), "{stderr}");
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&output.status), Some(6), "SIGABRT: {stderr}");
    }
}

#[test]
fn a_core_may_end_while_its_tasks_use_the_disk() {
    let outputs = run_in_children("a_core_may_end_while_its_tasks_use_the_disk", || {
        let dir = data_dir();
        for _ in 0..40 {
            on_one_core(dir.path(), |rt, dir| async move {
                let path = dir.join("file");
                rt.replace(&path, &[1; 8192]).await.expect("replace");
                for _ in 0..4 {
                    let rt2 = rt.clone();
                    let dir = dir.clone();
                    let path = path.clone();
                    rt.spawn(async move {
                        loop {
                            rt2.list(&dir).await.expect("list");
                            let file = rt2.open(&path, Mode::Read).await.expect("open");
                            file.read_at(0, 8192).await.expect("read");
                        }
                    });
                }
                rt.sleep(Duration::from_micros(500)).await;
            });
        }
    });
    for output in outputs {
        let stderr = text(&output.stderr);
        assert!(output.status.success(), "{}: {stderr}", output.status);
        assert!(!stderr.contains("panicked"), "{stderr}");
    }
}
