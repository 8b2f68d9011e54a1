//! The reserve: a file that only occupies disk space, so that some is left when other programs have filled the disk.
//! That space is for a start, for the WAL of deletions, and for the flushes and compactions that apply them.
//!
//! Its size follows the shard's data (`space/footprint.rs`).
//!
//! The file is removed as soon as one of these uses finds the disk full. Afterwards it takes back the space that they
//! leave, so that other programs cannot. Its name ends with `TMP_SUFFIX`, so a version of the program that does not
//! know the file removes it at startup.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::base::limits::TIME_QUANTUM;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::store::format::RESERVE;

/// A file system can count as full with its size divided by this number free, but with at most `FULL_FREE_BYTES_MAX`.
/// Other shards may have released their reserves and segments since a write has failed.
const FULL_FREE_DIVISOR: u64 = 8;
const FULL_FREE_BYTES_MAX: u64 = 1 << 30;

/// The reserve of one shard.
pub(crate) struct Reserve {
    rt: Rt,
    path: PathBuf,
    /// The full length of the reserve, which a shard with much data keeps.
    bytes: u64,
    /// The length that [`Reserve::grow`] or [`Reserve::shrink`] last aimed at.
    target: Cell<u64>,
    /// The current length of the file, or 0 if it does not exist.
    held: Cell<u64>,
    /// True while the file is being created or removed.
    is_changing: Cell<bool>,
    /// True if the file system cannot allocate space without writing to it, or if no reserve is configured.
    is_disabled: Cell<bool>,
}

impl Reserve {
    /// Returns the reserve of the shard directory `dir`, adopting an existing file. `bytes` is its full length.
    pub(crate) async fn find(rt: &Rt, dir: &Path, bytes: u64) -> Reserve {
        let path = dir.join(RESERVE);
        let file = rt.open(&path, Mode::Read).await;
        Reserve {
            path,
            bytes,
            held: Cell::new(file.map_or(0, |file| file.len())),
            is_disabled: Cell::new(bytes == 0),
            ..Reserve::none(rt)
        }
    }

    /// Returns a reserve that never creates a file.
    pub(crate) fn none(rt: &Rt) -> Reserve {
        Reserve {
            rt: rt.clone(),
            path: PathBuf::new(),
            bytes: 0,
            target: Cell::new(0),
            held: Cell::new(0),
            is_changing: Cell::new(false),
            is_disabled: Cell::new(true),
        }
    }

    /// Returns the full length of the reserve, which a shard with much data keeps.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the disk space that [`Reserve::release`] would free.
    pub(crate) fn held(&self) -> u64 {
        self.held.get()
    }

    /// Waits until the file is not being made or removed.
    pub(crate) async fn wait_until_idle(&self) {
        while self.is_changing.get() {
            self.rt.sleep(TIME_QUANTUM).await;
        }
    }

    /// Removes the file to free its space. Returns false if no space was freed.
    pub(crate) async fn release(&self) -> bool {
        // Space that another task is freeing right now also benefits this caller.
        let has_waited = self.is_changing.get();
        self.wait_until_idle().await;
        // The file may be gone already, or its removal may fail. In either case it no longer counts as held.
        if self.held.take() == 0 {
            return has_waited;
        }
        self.is_changing.set(true);
        let removed = self.rt.remove(&self.path).await;
        self.is_changing.set(false);
        removed.is_ok()
    }

    /// Whether more data would make the reserve larger.
    pub(crate) fn may_grow(&self) -> bool {
        self.target.get() < self.bytes
    }

    /// Starts to enlarge the reserve to `bytes`. Each length is tried only once, so that the reserve does not
    /// immediately take back the space that it has just released for a job.
    pub(crate) fn grow(self: &Rc<Self>, bytes: u64) {
        if bytes > self.target.get() && !self.is_changing.get() {
            self.target.set(bytes);
            let reserve = Rc::clone(self);
            self.rt.spawn(async move { reserve.enlarge(bytes).await });
        }
    }

    /// Makes the reserve no longer than `bytes`.
    pub(crate) async fn shrink(&self, bytes: u64) {
        self.target.update(|target| target.min(bytes));
        self.resize(bytes.min(self.held())).await;
    }

    /// Enlarges the reserve to `bytes_max`, but not beyond its full length.
    pub(crate) async fn enlarge(&self, bytes_max: u64) {
        self.resize(bytes_max.max(self.held()).min(self.bytes)).await;
    }

    /// Allocates the file anew. A failure leaves no file.
    async fn resize(&self, bytes: u64) {
        if bytes == self.held() || self.is_disabled.get() || self.is_changing.replace(true) {
            return;
        }
        let allocated = async {
            let file = self.rt.open(&self.path, Mode::Create).await?;
            file.allocate(bytes).await
        };
        match allocated.await {
            Ok(()) => self.held.set(bytes),
            Err(error) => {
                self.held.set(0);
                self.is_disabled.set(error.kind() == io::ErrorKind::Unsupported);
                self.rt.remove(&self.path).await.ok();
            }
        }
        self.is_changing.set(false);
    }
}

/// Returns true if an operation failed for lack of disk space or quota.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns true if a write in `dir` has failed because the file system itself is full, so that removing files helps. A
/// full thin volume gives the same error, but its file system still reports free space.
pub(crate) fn is_file_system_full(rt: &Rt, dir: &Path, error: &io::Error) -> bool {
    match error.kind() {
        io::ErrorKind::QuotaExceeded => true,
        io::ErrorKind::StorageFull => rt
            .space(dir)
            .is_some_and(|space| space.free_bytes <= FULL_FREE_BYTES_MAX.min(space.total_bytes / FULL_FREE_DIVISOR)),
        _ => false,
    }
}
