//! Blob files, which hold large values outside the tables, so that a compaction copies only short references.
//!
//! ```text
//!  memtable ──flush──┬─▶ table       key ─▶ small value, or reference ──┐
//!                    └─▶ blob file   |value|value|value|  ◀─────────────┘
//! ```
//!
//! Invariants:
//! - A blob file is synced, and its name is durable, before the manifest lists a table that refers to it.
//! - The manifest does not list blob files. Each table lists the files that it refers to, and a file is live as long as
//!   a table of the tree does so.
//! - An open table holds its blob files, so a file is unlinked only after the last reader of those tables has finished.
//!
//! The bytes are described in `format/blob.rs`, and garbage collection in `compaction/gc.rs`.

pub(crate) mod live;
pub(super) mod separator;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use super::error::FileError;
use super::format::blob::BlobRef;
use super::format::{Corrupt, blob_name, shard_dir};
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::rt::read_handle::ReadHandle;

/// The directory with the blob files of one shard. Tables that are opened with the same `BlobDir` share their files.
pub(crate) struct BlobDir {
    rt: Rt,
    path: PathBuf,
    pub shard: u16,
    files: RefCell<BTreeMap<u64, Weak<BlobFile>>>,
}

/// A blob file. It is opened on first use.
pub(crate) struct BlobFile {
    dir: Rc<BlobDir>,
    id: u64,
    handle: OnceCell<ReadHandle>,
}

impl BlobDir {
    pub(crate) fn new(rt: &Rt, path: &Path, shard: u16) -> Rc<BlobDir> {
        Rc::new(BlobDir { rt: rt.clone(), path: path.to_owned(), shard, files: RefCell::default() })
    }

    pub(crate) fn file(self: &Rc<Self>, id: u64) -> Rc<BlobFile> {
        let known = self.files.borrow().get(&id).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let file = Rc::new(BlobFile { dir: Rc::clone(self), id, handle: OnceCell::new() });
            self.files.borrow_mut().insert(id, Rc::downgrade(&file));
            file
        })
    }

    pub(crate) fn path_of(&self, id: u64) -> PathBuf {
        self.path.join(blob_name(id))
    }
}

impl BlobFile {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Returns the length of the file, or 0 if it has not been opened.
    pub(crate) fn bytes(&self) -> u64 {
        self.handle.get().map_or(0, ReadHandle::len)
    }

    pub(crate) async fn open(&self) -> Result<&ReadHandle, FileError> {
        if let Some(handle) = self.handle.get() {
            return Ok(handle);
        }
        let opened = self.dir.rt.open_reader(&self.dir.path_of(self.id)).await;
        let handle = opened.map_err(|error| FileError::io(&self.name())(error))?;
        Ok(self.handle.get_or_init(|| handle))
    }

    /// Reads `len` bytes from the start of a blob, without verifying them.
    pub(crate) async fn read_raw(&self, class: IoClass, blob: BlobRef, len: usize) -> Result<Vec<u8>, FileError> {
        let handle = self.open().await?;
        if blob.offset.saturating_add(len as u64) > handle.len() {
            return Err(self.damaged(blob, Corrupt("the file ends before this value does")));
        }
        let read = handle.read_as(class, blob.offset, len).await;
        read.map_err(|error| FileError { offset: blob.offset, ..FileError::io(&self.name())(error) })
    }

    /// Reads and verifies a value.
    pub(crate) async fn read(&self, blob: BlobRef) -> Result<Vec<u8>, FileError> {
        let bytes = self.read_raw(IoClass::Background, blob, blob.blob_bytes as usize).await?;
        blob.unpack(bytes).map_err(|why| self.damaged(blob, why))
    }

    pub(crate) fn damaged(&self, blob: BlobRef, Corrupt(why): Corrupt) -> FileError {
        FileError::corrupt(&self.name(), blob.offset, why)
    }

    /// Returns the path relative to the data directory, for use in messages.
    fn name(&self) -> PathBuf {
        [&shard_dir(self.dir.shard), "sst", &blob_name(self.id)].iter().collect()
    }
}

impl Drop for BlobFile {
    fn drop(&mut self) {
        self.dir.files.borrow_mut().remove(&self.id);
    }
}
