//! A log of JSON lines with a bounded size, which a thread writes so that no core waits for it.
//!
//! Lines are dropped if the queue is full, the disk is nearly full, or the write fails. The next successful write is
//! followed by a line with their number.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};
use std::time::Duration;

use crate::base::time::timestamp;
use crate::rt::linux::known_space;
use crate::rt::threaded::wall_ms;
use crate::rt::usage::Space;

/// The chunks of lines that may wait for the thread.
const CHUNKS_WAITING_MAX: usize = 64;
/// How long a shutdown waits for the last lines to be written.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);
/// The two files of a log together take at most the size of the disk divided by this number.
const LOGS_PER_DISK: u64 = 20;
/// Nothing is written while less than this is free, or less than a quarter of a small disk.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// A handle through which any thread can append lines. The log is closed when all clones are dropped.
#[derive(Clone, Debug)]
pub(crate) struct RotatingLog {
    chunks: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
}

/// The thread that writes a [`RotatingLog`]. Its channel disconnects when it ends.
pub(crate) struct WriterThread(Receiver<()>);

impl RotatingLog {
    /// Starts a log at `path`, whose older lines move to `path.1`. Both files together have at most `bytes_max`.
    /// `on_failure` is called for the first of a series of failed writes.
    pub(crate) fn start(
        path: PathBuf,
        bytes_max: u64,
        on_failure: impl Fn(&io::Error) + Send + 'static,
    ) -> io::Result<(RotatingLog, WriterThread)> {
        let (log, waiting, mut writer) = RotatingLog::new(path, bytes_max);
        let (running, ended) = channel();
        let thread = std::thread::Builder::new().name("request-log".to_owned());
        thread.spawn(move || {
            let mut was_ok = true;
            for chunk in waiting {
                let result = writer.write(&chunk, writer.path.parent().and_then(known_space));
                if let (true, Err(error)) = (was_ok, &result) {
                    on_failure(error);
                }
                was_ok = result.is_ok();
            }
            drop(running);
        })?;
        Ok((log, WriterThread(ended)))
    }

    fn new(path: PathBuf, bytes_max: u64) -> (RotatingLog, Receiver<Vec<u8>>, Writer) {
        let (chunks, waiting) = sync_channel(CHUNKS_WAITING_MAX);
        let dropped = Arc::default();
        let writer = Writer { path, bytes_max, dropped: Arc::clone(&dropped), reported: 0 };
        (RotatingLog { chunks, dropped }, waiting, writer)
    }

    /// Queues whole lines, or drops them if the queue is full.
    pub(crate) fn send(&self, chunk: Vec<u8>) {
        use std::sync::mpsc::TrySendError::{Disconnected, Full};
        if let Err(Full(chunk) | Disconnected(chunk)) = self.chunks.try_send(chunk) {
            self.dropped.fetch_add(count_lines(&chunk), Relaxed);
        }
    }

    /// The number of lines that have been dropped since the start.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

impl WriterThread {
    /// Waits until the log is closed and written, unless the disk hangs.
    pub(crate) fn finish(self) {
        self.0.recv_timeout(FINISH_TIMEOUT).unwrap_or_default();
    }
}

struct Writer {
    path: PathBuf,
    bytes_max: u64,
    dropped: Arc<AtomicU64>,
    /// The part of `dropped` that the file has reported.
    reported: u64,
}

impl Writer {
    fn write(&mut self, chunk: &[u8], space: Option<Space>) -> io::Result<()> {
        self.append(chunk, space).inspect_err(|_| {
            self.dropped.fetch_add(count_lines(chunk), Relaxed);
        })?;
        let count = self.dropped.load(Relaxed) - self.reported;
        if count > 0 {
            let time = timestamp(wall_ms());
            self.append(format!("{{\"time\":\"{time:.3}\",\"dropped\":{count}}}\n").as_bytes(), space)?;
            self.reported += count;
        }
        Ok(())
    }

    /// Appends all of `lines` or nothing.
    fn append(&self, lines: &[u8], space: Option<Space>) -> io::Result<()> {
        if space.is_some_and(|space| space.free_bytes < FREE_BYTES_MIN.min(space.total_bytes / 4)) {
            return Err(io::Error::other("the disk is nearly full"));
        }
        rotate_if_full(&self.path, lines.len(), self.bytes_max, space)?;
        let mut file = open(&self.path)?;
        let length = file.metadata()?.len();
        file.write_all(lines).or_else(|error| file.set_len(length).and(Err(error)))
    }
}

/// Opens a log for appending. Doing so for each write lets an operator move or delete the file.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// Moves `path` to `path.1` if it has no room for `new_bytes`. Each file may take half of `bytes_max`, and half of a
/// log's share of the disk.
pub(super) fn rotate_if_full(path: &Path, new_bytes: usize, bytes_max: u64, space: Option<Space>) -> io::Result<()> {
    crate::rt::dir_guard::check();
    let share = space.map_or(u64::MAX, |space| space.total_bytes / LOGS_PER_DISK);
    if !path.metadata().is_ok_and(|file| file.len() + new_bytes as u64 > bytes_max.min(share) / 2) {
        return Ok(());
    }
    let mut older = path.as_os_str().to_owned();
    older.push(".1");
    std::fs::rename(path, older)
}

fn count_lines(chunk: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', chunk).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(total_bytes: u64, free_bytes: u64) -> Option<Space> {
        Some(Space { total_bytes, free_bytes, free_inodes: 1 })
    }

    #[test]
    fn two_files_keep_the_newest_lines_within_the_limit_and_the_share_of_the_disk() {
        for (bytes_max, space) in [(12, None), (1000, disk(12 * LOGS_PER_DISK, 200))] {
            let dir = tempfile::tempdir().unwrap();
            let (_, _, mut writer) = RotatingLog::new(dir.path().join("log"), bytes_max);
            for number in 0..8 {
                writer.write(format!("{number}\n").as_bytes(), space).unwrap();
            }
            let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
            assert_eq!(["log.1", "log"].map(read), ["3\n4\n5\n", "6\n7\n"]);
        }
    }

    #[test]
    fn lines_lost_to_a_full_queue_or_disk_are_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _waiting, mut writer) = RotatingLog::new(dir.path().join("log"), 1000);
        for _ in 0..=CHUNKS_WAITING_MAX {
            log.send(b"1\n2\n".to_vec());
        }
        writer.write(b"3\n", disk(1 << 20, 1 << 17)).unwrap_err();
        assert_eq!(log.dropped(), 3);
        writer.write(b"4\n", None).unwrap();
        writer.write(b"5\n", None).unwrap();
        let text = std::fs::read_to_string(&writer.path).unwrap();
        assert!(text.starts_with("4\n{\"time\":") && text.ends_with(",\"dropped\":3}\n5\n"), "{text}");
    }
}
