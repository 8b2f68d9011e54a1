//! Writes log lines to a file and the terminal without making a core wait.
//!
//! ```text
//!   core 0 ─┐
//!   core 1 ─┼─▶ bounded queue ─▶ a thread ─▶ <dir>/node.log, and node.log.1 once that is full
//!   main   ─┘                       └─▶ bounded queue ─▶ a thread ─▶ stdout or stderr
//!                 full: the line is dropped and counted; the count is written when there is room again
//! ```
//!
//! A write to the terminal blocks forever if nothing reads it. That must stall neither the log file nor the node's
//! shutdown.

#![expect(clippy::disallowed_methods, reason = "the writer thread and its file live here")]

pub(crate) mod journald;
pub(crate) mod rotating;
pub(crate) mod throttle;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::rt::linux::known_space;

/// The maximum length of a line in the logs, because log shippers give up on long ones. Only a single key or range in
/// `requests.log` may exceed it.
pub(crate) const LOG_LINE_BYTES_MAX: usize = 16 << 10;
/// The most bytes of the log and its older file together.
const LOG_BYTES_MAX: u64 = 128 << 20;
/// Lines that may wait for each of the two threads. The rest are dropped.
const LINES_WAITING_MAX: usize = 4096;
/// How long shutdown waits for pending lines to reach the terminal.
const TERMINAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a line goes besides the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Echo {
    Stdout,
    Stderr,
    FileOnly,
}

/// A handle through which any thread can log. All clones feed one writer.
#[derive(Clone)]
pub(crate) struct LogSink {
    lines: SyncSender<Option<(Echo, String)>>,
    dropped: Arc<AtomicU64>,
}

/// The two writer threads. Owned by `main`.
pub(crate) struct LogWriter {
    lines: SyncSender<Option<(Echo, String)>>,
    file: JoinHandle<()>,
    /// Disconnects once all lines have been written to the terminal.
    terminal: Receiver<()>,
}

/// Opens `path` for appending and starts the writers.
pub(crate) fn start(path: &Path) -> io::Result<(LogSink, LogWriter)> {
    start_with(path, show)
}

fn start_with(path: &Path, show: impl Fn(Echo, &str) + Send + 'static) -> io::Result<(LogSink, LogWriter)> {
    let mut file = LogFile::open(path)?;
    let (shown, on_terminal) = queue();
    let (open, terminal) = channel();
    let thread = |name: &str| std::thread::Builder::new().name(name.to_string());
    thread("terminal").spawn(move || {
        on_terminal.write("not shown here", |echo, text| show(echo, &text));
        drop(open);
    })?;
    let (sink, in_file) = queue();
    let file = thread("log").spawn(move || {
        in_file.write("dropped", |echo, text| {
            file.append(&text);
            if echo != Echo::FileOnly {
                shown.send(echo, text);
            }
        });
    })?;
    let writer = LogWriter { lines: sink.lines.clone(), file, terminal };
    Ok((sink, writer))
}

/// The file of the log. It stays open, so that the node can still report that it has run out of descriptors.
struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<LogFile> {
        let file = rotating::open(path).or_else(|error| match error.kind() {
            // A node on a full or read-only disk must still serve reads, so it logs to the terminal only.
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::StorageFull => rotating::open(Path::new("/dev/null")),
            _ => Err(error),
        })?;
        Ok(LogFile { path: path.to_owned(), file })
    }

    /// Appends whole lines. Errors are ignored, because a log that cannot be written must not stop the node.
    fn append(&mut self, lines: &str) {
        // With a symbolic link or a pipe, the operator has sent the log elsewhere.
        let is_redirected = self.path.symlink_metadata().is_ok_and(|file| !file.is_file());
        if !is_redirected {
            let space = self.path.parent().and_then(known_space);
            rotating::rotate_if_full(&self.path, lines.len(), LOG_BYTES_MAX, space).unwrap_or_default();
            if let Ok(file) = rotating::open(&self.path) {
                self.file = file;
            }
        }
        self.file.write_all(lines.as_bytes()).unwrap_or_default();
    }
}

/// The receiving end of a queue of log lines, which one writer thread drains.
struct LineReceiver {
    waiting: Receiver<Option<(Echo, String)>>,
    dropped: Arc<AtomicU64>,
}

fn queue() -> (LogSink, LineReceiver) {
    let (lines, waiting) = sync_channel(LINES_WAITING_MAX);
    let dropped = Arc::new(AtomicU64::new(0));
    let sink = LogSink { lines, dropped: Arc::clone(&dropped) };
    (sink, LineReceiver { waiting, dropped })
}

impl LineReceiver {
    /// Writes lines until the log is closed. `lost` is the wording that reports lines dropped by a full queue.
    fn write(&self, lost: &str, mut write: impl FnMut(Echo, String)) {
        while let Ok(Some((echo, text))) = self.waiting.recv() {
            write(echo, text);
            let count = self.dropped.swap(0, Ordering::Relaxed);
            if count > 0 {
                write(Echo::Stderr, format!("{count} log lines {lost}\n"));
            }
        }
    }
}

impl LogSink {
    /// Queues complete lines, each with its line feed. Never blocks: if the queue is full, the text is dropped and
    /// counted.
    pub(crate) fn send(&self, echo: Echo, text: String) {
        if self.lines.try_send(Some((echo, text))).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl LogWriter {
    /// Waits until everything sent so far is in the file and, unless nobody reads there, on the terminal. What other
    /// handles send later is lost.
    pub(crate) fn finish(self) {
        // An error means that the writer is gone already, which the join reports.
        self.lines.send(None).unwrap_or_default();
        self.file.join().expect("the log writer does not panic");
        // Nothing is sent on this channel: the wait ends with a disconnect or a timeout, and both are fine.
        self.terminal.recv_timeout(TERMINAL_TIMEOUT).unwrap_or_default();
    }
}

/// Writes to the terminal. Errors are ignored, because a closed terminal must not stop the node.
fn show(echo: Echo, text: &str) {
    let written = match echo {
        Echo::Stdout => {
            let mut stdout = io::stdout().lock();
            stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
        }
        Echo::Stderr => io::stderr().write_all(journald::for_stderr(text).as_bytes()),
        Echo::FileOnly => Ok(()),
    };
    written.unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_appended_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        std::fs::write(&path, "before\n").unwrap();
        let (sink, writer) = start(&path).unwrap();
        let other = sink.clone();
        sink.send(Echo::FileOnly, "one\n".to_string());
        other.send(Echo::FileOnly, "two\n".to_string());
        writer.finish();
        sink.send(Echo::FileOnly, "too late\n".to_string());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "before\none\ntwo\n");
    }

    #[test]
    fn a_link_stays_in_place_however_long_its_target_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        let target = File::create(dir.path().join("elsewhere")).unwrap();
        target.set_len(LOG_BYTES_MAX).unwrap();
        std::os::unix::fs::symlink("elsewhere", &path).unwrap();
        LogFile::open(&path).unwrap().append("a\n");
        assert!(path.is_symlink());
        assert_eq!(target.metadata().unwrap().len(), LOG_BYTES_MAX + 2);
    }

    #[test]
    fn a_full_queue_drops_and_counts_instead_of_blocking() {
        let (sink, lines) = queue();
        for _ in 0..LINES_WAITING_MAX + 2 {
            sink.send(Echo::FileOnly, "x\n".to_string());
        }
        drop(sink);
        let mut written = Vec::new();
        lines.write("dropped", |_, text| written.push(text));
        assert_eq!(written.len(), LINES_WAITING_MAX + 1);
        assert_eq!(written[..2], ["x\n", "2 log lines dropped\n"]);
    }

    /// The terminal behaves like a full pipe that has no active reader.
    #[test]
    fn blocked_terminal_stalls_neither_the_file_nor_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        let (reader, blocked) = channel::<()>();
        let (sink, writer) = start_with(&path, move |_, _| {
            blocked.recv().unwrap_or_default();
        })
        .unwrap();
        sink.send(Echo::Stdout, "one\n".to_string());
        sink.send(Echo::Stderr, "two\n".to_string());
        writer.finish();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "one\ntwo\n");
        drop(reader);
    }
}
