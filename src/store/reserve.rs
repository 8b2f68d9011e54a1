//! A file that only takes up room, so that there is some left when others have filled the disk: for a start, for the
//! log of deletions, and for the flushes and compactions that make them count.
//!
//! Its size follows the shard's data (`footprint.rs`).
//!
//! It goes as soon as one of these finds no room, and takes back what they leave of it, so that others cannot. Its name
//! ends with `TMP_SUFFIX`: a program that does not know it removes it at its start.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::format::RESERVE;
use crate::base::limits::SLICE;
use crate::rt::Rt;
use crate::rt::file::Mode;

/// The reserve of one shard.
pub(crate) struct Reserve {
    rt: Rt,
    path: PathBuf,
    /// Its full length, which a shard with much data keeps.
    bytes: u64,
    /// The length that [`Reserve::grow`] or [`Reserve::shrink`] last aimed at.
    target: Cell<u64>,
    /// Its length now; 0: there is none.
    held: Cell<u64>,
    /// It is being made or removed.
    is_changing: Cell<bool>,
    /// The file system cannot allocate space without writing to it.
    is_impossible: Cell<bool>,
}

impl Reserve {
    /// The one in the folder `dir` of a shard, if there is any. `bytes`: its full length.
    pub(crate) async fn find(rt: &Rt, dir: &Path, bytes: u64) -> Reserve {
        let path = dir.join(RESERVE);
        let file = rt.open(&path, Mode::Read).await;
        Reserve {
            path,
            bytes,
            held: Cell::new(file.map_or(0, |file| file.len())),
            is_impossible: Cell::new(bytes == 0),
            ..Reserve::none(rt)
        }
    }

    /// A reserve that is never made.
    pub(crate) fn none(rt: &Rt) -> Reserve {
        Reserve {
            rt: rt.clone(),
            path: PathBuf::new(),
            bytes: 0,
            target: Cell::new(0),
            held: Cell::new(0),
            is_changing: Cell::new(false),
            is_impossible: Cell::new(true),
        }
    }

    /// Its full length, which a shard with much data keeps.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The room that [`Reserve::give`] would make.
    pub(crate) fn held(&self) -> u64 {
        self.held.get()
    }

    /// Waits until the file is not being made or removed.
    pub(crate) async fn settle(&self) {
        while self.is_changing.get() {
            self.rt.sleep(SLICE).await;
        }
    }

    /// Makes room. False: there was none to give.
    pub(crate) async fn give(&self) -> bool {
        // Room that another task is making is there for this one too.
        let has_waited = self.is_changing.get();
        self.settle().await;
        // The file may be gone, or the disk may refuse to remove it: either way there is nothing more to expect of it.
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

    /// Starts to enlarge the reserve to `bytes`. Each length is tried once, so that the reserve does not take back at
    /// once the room that it has just given to a job.
    pub(crate) fn grow(self: &Rc<Self>, bytes: u64) {
        if bytes > self.target.get() && !self.is_changing.get() {
            self.target.set(bytes);
            let reserve = Rc::clone(self);
            self.rt.spawn(async move { reserve.make(bytes).await });
        }
    }

    /// Makes the reserve no longer than `bytes`.
    pub(crate) async fn shrink(&self, bytes: u64) {
        self.target.update(|target| target.min(bytes));
        self.resize(bytes.min(self.held())).await;
    }

    /// Enlarges the reserve to `bytes_max`, but not beyond its full length.
    pub(crate) async fn make(&self, bytes_max: u64) {
        self.resize(bytes_max.max(self.held()).min(self.bytes))
            .await;
    }

    /// Allocates the file anew. A failure leaves no file.
    async fn resize(&self, bytes: u64) {
        if bytes == self.held() || self.is_impossible.get() || self.is_changing.replace(true) {
            return;
        }
        let made = async {
            let file = self.rt.open(&self.path, Mode::Create).await?;
            file.allocate(bytes).await
        };
        match made.await {
            Ok(()) => self.held.set(bytes),
            Err(error) => {
                self.held.set(0);
                self.is_impossible
                    .set(error.kind() == io::ErrorKind::Unsupported);
                self.rt.remove(&self.path).await.ok();
            }
        }
        self.is_changing.set(false);
    }
}

/// Whether an operation failed for want of room.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
