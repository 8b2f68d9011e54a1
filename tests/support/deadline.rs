//! Ends the run if a test hangs where no timeout applies, as in `accept`, at a pipe or in an endless loop.

use std::io::Write;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

/// How long one test may take.
const TEST_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The timeout if tests may have to build the programs of releases first.
const BUILDING_TEST_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

thread_local! {
    /// Takes a new timeout. Each test has its own thread, whose end drops this and so cancels the deadline.
    static WATCHER: Sender<Duration> = watch_this_thread();
}

/// Gives the calling test a deadline, unless it has one.
#[allow(dead_code, reason = "only the tests of processes call it")]
pub(crate) fn set() {
    WATCHER.with(|_| ());
}

/// Gives the calling test `timeout` from now on, whatever deadline it had.
pub(crate) fn renew(timeout: Duration) {
    WATCHER.with(|watcher| watcher.send(timeout)).expect("the watcher outlives the test");
}

fn watch_this_thread() -> Sender<Duration> {
    let test = std::thread::current().name().unwrap_or("a thread of a test").to_owned();
    let mut timeout = if std::env::var_os("KVSTORE_RELEASED").is_some() { BUILDING_TEST_TIMEOUT } else { TEST_TIMEOUT };
    let (watcher, renewals) = mpsc::channel();
    std::thread::spawn(move || {
        loop {
            match renewals.recv_timeout(timeout) {
                Ok(renewed) => timeout = renewed,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        // The test harness would capture the output of `eprintln!`, and never show it.
        let _ = writeln!(std::io::stderr(), "error: {test} has not ended within {timeout:?}");
        kill_children();
        std::process::exit(1);
    });
    watcher
}

/// Kills the nodes and commands of all tests, because `exit` runs no destructors.
fn kill_children() {
    for thread in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let children = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        if !children.is_empty() {
            let _ = Command::new("sh").args(["-c", &format!("kill -KILL {children}")]).status();
        }
    }
}
