//! Shrinks the WAL of an idle shard: the WAL continues in a small segment, so that the large ones can be released.

use std::io;

use super::Wal;
use super::log_writer::LogWriter;

/// Called between two groups, with the number of the last group in the old segments.
pub(crate) type OnShrunk = Box<dyn FnOnce(u64)>;

impl Wal {
    /// Total size of the log's segments, used or not.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.retained_bytes() + self.pool.bytes()
    }

    /// Sets the size of the first segment after a start or a shrink, and of every segment on a full disk.
    pub(crate) fn set_base_segment_bytes(&self, bytes: u64) {
        self.pool.set_base(bytes);
    }

    /// Asks the commit task to remove the unused segments, and to continue in a segment of the base size. `on_shrunk`
    /// is not called if a write arrives first, or if that segment cannot be created.
    pub(crate) fn shrink(&self, on_shrunk: OnShrunk) {
        self.on_shrunk.set(Some(on_shrunk));
        self.work.notify();
    }

    /// Removes the unused segments, and continues in one of the base size. Returns false if there is no space for it.
    /// An error is a failed write, which poisons the log.
    pub(super) async fn roll_to_base(&self, writer: &mut LogWriter) -> io::Result<bool> {
        match self.pool.shrink().await {
            Ok(ready) => self.roll(writer, ready).await,
            // The pool has logged the error and retries by itself.
            Err(_) => Ok(false),
        }
    }
}
