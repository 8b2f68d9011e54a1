//! Ends the run if a test hangs where no timeout applies, as in `accept` or while it reads a pipe.

use std::io::Write;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

/// How long one test may take.
const TEST_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The timeout if tests may have to build the programs of releases first.
const BUILDING_TEST_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

/// Gives the calling test a deadline, unless it has one. Each test has its own thread, whose end cancels the deadline.
pub(crate) fn set() {
    thread_local! {
        static CANCEL: Sender<()> = watch_this_thread();
    }
    CANCEL.with(|_| ());
}

fn watch_this_thread() -> Sender<()> {
    let test = std::thread::current().name().unwrap_or("a thread of a test").to_owned();
    let timeout = if std::env::var_os("KVSTORE_RELEASED").is_some() { BUILDING_TEST_TIMEOUT } else { TEST_TIMEOUT };
    let (cancel, cancelled) = mpsc::channel();
    std::thread::spawn(move || {
        if cancelled.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            // The test harness would capture the output of `eprintln!`, and never show it.
            let _ = writeln!(std::io::stderr(), "error: {test} has not ended within {timeout:?}");
            kill_children();
            std::process::exit(1);
        }
    });
    cancel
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
