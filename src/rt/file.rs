//! Files: direct I/O in whole pages, explicit syncs, explicit directory syncs.
//!
//! A crash may undo every write that was neither followed by a completed [`File::sync`] nor made through
//! [`Mode::WriteDurable`], and every create, rename or remove that was not followed by [`Rt::sync_dir`]. The simulated
//! disk models exactly these losses, sector by sector.

use std::io;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use super::disk::IoClass;
use super::{Inner, Rt, either, linux, sim};
use crate::base::limits::{DISK_PAGE_BYTES, SHARED_ZEROS_BYTES};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// An existing file, for `read_at` only.
    Read,
    /// A new empty file (an existing one is truncated), for writing and reading.
    Create,
    /// An existing file, for overwriting; each `write_at` is on stable storage when it returns.
    /// The bytes written must have been written before (pre-zeroed), or the size change costs a journal commit.
    WriteDurable,
}

/// An open file. Closed when dropped. Operations on one file may overlap; the caller orders what must be ordered.
pub struct File {
    rt: Rt,
    inner: FileInner,
    /// The class of the file's writes.
    class: IoClass,
}

enum FileInner {
    Linux(linux::File),
    Sim(sim::File),
}

/// A page-aligned, zero-filled buffer for one write. Length is a multiple of [`DISK_PAGE_BYTES`].
pub struct Buf(BufInner);

pub(super) enum BufInner {
    Aligned(linux::Buf),
    Plain(Vec<u8>),
}

/// A whole file as bytes, for recovery and tools: a memory map in production. Never used while serving (a page fault
/// would stall the core).
pub(crate) struct Mapped(MappedInner);

pub(super) enum MappedInner {
    Map(linux::Mapped),
    Plain(Vec<u8>),
}

impl Rt {
    /// Opens `path` for direct I/O, or for buffered I/O where the file system has no other.
    pub async fn open(&self, path: &Path, mode: Mode) -> io::Result<File> {
        let inner = match &self.0 {
            Inner::Linux(core) => FileInner::Linux(core.open(path, mode).await?),
            Inner::Sim(process) => FileInner::Sim(process.open(path, mode).await?),
        };
        let class = if mode == Mode::WriteDurable { IoClass::Log } else { IoClass::Background };
        Ok(File { rt: self.clone(), inner, class })
    }

    /// Maps an existing file read-only. Bytes that a failed sync has left only in the page cache are discarded.
    pub(crate) async fn map(&self, path: &Path) -> io::Result<Mapped> {
        Ok(Mapped(match &self.0 {
            Inner::Linux(core) => MappedInner::Map(core.map(path).await?),
            Inner::Sim(process) => MappedInner::Plain(process.map(path).await?),
        }))
    }

    /// Reads a small file of any length (identity files, CURRENT, manifests).
    pub async fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        either!(&self.0, runtime => runtime.read_file(path).await)
    }

    /// Atomically and durably replaces `path`: writes and syncs a temporary file next to it, renames that, and syncs
    /// the directory. After a crash at any point, the file has either the complete old or the complete new content.
    pub async fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        either!(&self.0, runtime => runtime.replace(path, bytes).await)
    }

    /// Names (not paths) in a directory, sorted.
    pub async fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        either!(&self.0, runtime => runtime.list(dir).await)
    }

    /// Creates the directory and its parents, durably. Succeeds when it exists.
    pub async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.create_dir(dir).await)
    }

    /// Renames within one file system, replacing `to`. Durable after `sync_dir` of the parent(s).
    pub async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.rename(from, to).await)
    }

    /// Atomically swaps the names of two directories that have the same parent. Durable after `sync_dir` of the parent.
    /// Some file systems return `InvalidInput` or `Unsupported`.
    pub async fn exchange_dirs(&self, one: &Path, other: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.exchange_dirs(one, other).await)
    }

    /// Unlinks a file. Durable after `sync_dir` of the parent.
    pub async fn remove(&self, path: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.remove(path).await)
    }

    /// Gives a file that no longer changes a second name, which must be free. Where a hard link cannot be made, the
    /// file is copied. Durable after `sync_dir` of its parent.
    pub(crate) async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.link(from, to).await)
    }

    /// Removes an empty directory. Durable after `sync_dir` of the parent.
    pub(crate) async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.remove_dir(dir).await)
    }

    /// Makes creates, renames and removes in `dir` durable.
    pub async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        either!(&self.0, runtime => runtime.sync_dir(dir).await)
    }
}

impl File {
    /// Returns bytes of a simulated file at once and without any effect, for an assertion. A real file has none.
    pub(super) fn inspect(&self, pos: u64, len: usize) -> Option<Vec<u8>> {
        match &self.inner {
            FileInner::Linux(_) => None,
            FileInner::Sim(file) => file.inspect(pos, len),
        }
    }

    /// Length in bytes: as found at open, grown by writes.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "callers need only the length")]
    pub fn len(&self) -> u64 {
        match &self.inner {
            FileInner::Linux(file) => file.len(),
            FileInner::Sim(file) => file.len(),
        }
    }

    /// Has a node end soon after this file is removed, as long as it is open.
    pub(crate) fn exit_if_removed(&self) {
        if let FileInner::Linux(file) = &self.inner {
            file.exit_if_removed();
        }
    }

    /// True if enough descriptors remain free when this file stays open permanently.
    pub(super) fn may_stay_open(&self) -> bool {
        match &self.inner {
            FileInner::Linux(file) => file.may_stay_open(),
            FileInner::Sim(_) => true,
        }
    }

    /// Reads exactly `len` bytes from `pos` (any alignment; whole pages are read and the range is copied out).
    /// `UnexpectedEof` if the file has fewer.
    pub async fn read_at(&self, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        self.read_as(IoClass::Read, pos, len).await
    }

    /// Like [`File::read_at`], for any class.
    pub(crate) async fn read_as(&self, class: IoClass, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let transfer = self.rt.disk().begin(&self.rt, class, len).await;
        let bytes = match &self.inner {
            FileInner::Linux(file) => file.read_at(pos, len).await?,
            FileInner::Sim(file) => file.read_at(pos, len).await?,
        };
        self.rt.disk().end(&self.rt, transfer);
        Ok(bytes)
    }

    /// Sets the class of the following writes. At first, durable writes belong to the log and others to the background.
    pub(crate) fn write_as(&mut self, class: IoClass) {
        self.class = class;
    }

    /// A zero-filled buffer of `len` bytes, a multiple of [`DISK_PAGE_BYTES`].
    #[must_use]
    pub fn alloc(&self, len: usize) -> Buf {
        assert_whole_pages(len);
        Buf(match &self.inner {
            FileInner::Linux(_) => BufInner::Aligned(linux::Buf::zeroed(len)),
            FileInner::Sim(_) => BufInner::Plain(vec![0; len]),
        })
    }

    /// Like [`File::alloc`], for zeros that are written as they are. It neither allocates nor clears memory. `len` is
    /// at most [`SHARED_ZEROS_BYTES`].
    pub(crate) fn zeros(&self, len: usize) -> Buf {
        assert!(len <= SHARED_ZEROS_BYTES, "{len} zeros are too many");
        match &self.inner {
            FileInner::Linux(_) => Buf(BufInner::Aligned(linux::Buf::Zeros(len))),
            FileInner::Sim(_) => self.alloc(len),
        }
    }

    /// Writes the whole buffer at page-aligned `pos`. A short write is an error (`StorageFull` when the disk is full).
    /// The future must not be dropped half way if the outcome matters: the write may still reach the disk.
    pub async fn write_at(&self, buf: Buf, pos: u64) -> io::Result<()> {
        let len = buf.len();
        self.write_prefix(buf, len, pos).await.map(drop)
    }

    /// Like [`File::write_at`], but writes only the first `len` bytes, and returns the unchanged buffer for reuse.
    pub(crate) async fn write_prefix(&self, buf: Buf, len: usize, pos: u64) -> io::Result<Buf> {
        assert_whole_pages(len);
        assert!(pos.is_multiple_of(DISK_PAGE_BYTES as u64), "direct I/O writes at page boundaries, not at {pos}");
        let transfer = self.rt.disk().begin(&self.rt, self.class, len).await;
        match (&self.inner, buf.0) {
            (FileInner::Linux(file), BufInner::Aligned(buf)) => {
                let whole_len = buf.len();
                let buf = file.write_at(buf.select(0..len), pos).await?;
                self.rt.disk().end(&self.rt, transfer);
                Ok(Buf(BufInner::Aligned(buf.select(0..whole_len))))
            }
            (FileInner::Sim(file), BufInner::Plain(bytes)) => {
                file.write_at(bytes[..len].to_vec(), pos).await?;
                self.rt.disk().end(&self.rt, transfer);
                Ok(Buf(BufInner::Plain(bytes)))
            }
            _ => unreachable!("a buffer is written to a file of the backend that allocated it"),
        }
    }

    /// Gives an empty file this length, and all the space it needs, without writing to it. `Unsupported` on some file
    /// systems.
    pub(crate) async fn allocate(&self, bytes: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Linux(file) => file.allocate(bytes).await,
            FileInner::Sim(file) => file.allocate(bytes).await,
        }
    }

    /// Everything written before is on stable storage when this returns Ok. After an error nothing may be
    /// assumed and the sync must not be retried on this file.
    pub async fn sync(&self) -> io::Result<()> {
        match &self.inner {
            FileInner::Linux(file) => file.sync().await,
            FileInner::Sim(file) => file.sync().await,
        }
    }
}

fn assert_whole_pages(len: usize) {
    assert!(len.is_multiple_of(DISK_PAGE_BYTES) && len > 0, "direct I/O writes whole pages, not {len} bytes");
}

impl Deref for Buf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        match &self.0 {
            BufInner::Aligned(buf) => buf,
            BufInner::Plain(bytes) => bytes,
        }
    }
}

impl DerefMut for Buf {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            BufInner::Aligned(buf) => buf,
            BufInner::Plain(bytes) => bytes,
        }
    }
}

impl Mapped {
    /// Releases the memory of the bytes before offset `upto`, which the caller will not need again soon.
    pub(crate) fn release_before(&self, upto: usize) {
        if let MappedInner::Map(map) = &self.0 {
            map.release_before(upto);
        }
    }
}

impl Deref for Mapped {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        match &self.0 {
            MappedInner::Map(map) => map.as_slice(),
            MappedInner::Plain(bytes) => bytes,
        }
    }
}
