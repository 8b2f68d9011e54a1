//! Direct I/O through glommio or, for durable writes and short reads, through the ring beside it. Operations on paths
//! run on the blocking thread.
//!
//! Traps of glommio 0.9.0 kept out here: `DmaFile::create` opens write-only (its first read probe would fail),
//! `read_at` returns stale bytes beyond the end of a file, `file_size` asks by path and is wrong after a rename,
//! `alloc_dma_buffer` returns memory with old contents, `write_at` may be short, `Directory::sync` is fdatasync.
//! Dropping a `DmaFile` queues its close on the ring: no descriptor is leaked.

#![expect(
    unsafe_code,
    reason = "fstat and statx on a borrowed descriptor, mmap, renameat2"
)]

use std::cell::Cell;
use std::ffi::CString;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;

use glommio::GlommioError;
use glommio::io::{DmaBuffer, DmaFile, OpenOptions};

use super::bus::Watched;
use super::durable::Ring;
use super::usage::space;
use super::{preflight, turn};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::early;
use crate::rt::file::Mode;

const PAGE: u64 = DISK_PAGE_BYTES as u64;

pub(in crate::rt) struct File {
    file: Rc<DmaFile>,
    len: Cell<u64>,
    /// Reads begin and end at multiples of this.
    sector: u64,
    ring: Option<Rc<Ring>>,
    /// Set if writes must be durable when they return.
    durable: Option<Durable>,
}

struct Durable {
    /// The disk needs no flush after them.
    forced: bool,
}

pub(in crate::rt) struct Buf(DmaBuffer);

/// A memory-mapped file. A page that the disk cannot deliver ends the process with a message (`bus.rs`).
pub(in crate::rt) struct Mapped {
    map: memmap2::Mmap,
    _watched: Watched,
}

impl File {
    pub(super) async fn open(path: &Path, mode: Mode, ring: Option<&Rc<Ring>>) -> io::Result<File> {
        // glommio unwraps a statfs of the path as given, and a relative one depends on the working directory.
        let path = std::path::absolute(path)?;
        let mut how = OpenOptions::new();
        how.read(true);
        match mode {
            Mode::Read => {}
            Mode::Create => {
                how.write(true).create(true).truncate(true);
            }
            Mode::WriteDurable => {
                how.write(true);
            }
        }
        let _under_way = turn::queued();
        let opened = how.dma_open(&path).await.map_err(plain);
        let file = opened.map_err(|error| named("open", &path, &error))?;
        let facts = facts(&file)?;
        let durable = (mode == Mode::WriteDurable).then(|| Durable {
            forced: preflight::writes_through(facts.dev()),
        });
        Ok(File {
            sector: sector_bytes(&file),
            file: Rc::new(file),
            len: Cell::new(facts.len()),
            ring: ring.cloned(),
            durable,
        })
    }

    pub(in crate::rt) fn len(&self) -> u64 {
        self.len.get()
    }

    pub(in crate::rt) fn may_stay_open(&self) -> bool {
        self.file.as_raw_fd() < preflight::descriptors_for_tables()
    }

    pub(in crate::rt) async fn read_at(&self, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let end = pos
            .checked_add(len as u64)
            .and_then(|end| end.checked_next_multiple_of(self.sector))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        if len == 0 {
            return Ok(Vec::new());
        }
        let first = pos - pos % self.sector;
        let head = usize::try_from(pos - first).expect("less than a page");
        let span = usize::try_from(end - first).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let ring = self.ring.as_ref();
        if let Some(reading) = ring.and_then(|ring| ring.begin_read(&self.file, first, span)) {
            return reading.bytes(head..head + len).await;
        }
        let _under_way = turn::queued();
        let pages = self
            .file
            .read_at_aligned(first, span)
            .await
            .map_err(plain)?;
        // Copied: a ReadResult pins a buffer of the small registered pool.
        match pages.get(head..head + len) {
            Some(bytes) => Ok(bytes.to_vec()),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    pub(in crate::rt) fn alloc(&self, len: usize) -> Buf {
        let mut buf = self.file.alloc_dma_buffer(len);
        buf.as_bytes_mut().fill(0);
        Buf(buf)
    }

    pub(in crate::rt) async fn write_at(&self, buf: Buf, pos: u64) -> io::Result<()> {
        let len = buf.0.len();
        let begun = match (&self.durable, &self.ring) {
            (Some(Durable { forced }), Some(ring)) => ring.begin(&self.file, buf.0, pos, *forced),
            _ => Err(buf.0),
        };
        let (count, flush) = match begun {
            Ok(writing) => (writing.await?, false),
            Err(buf) => {
                let _under_way = turn::queued();
                let count = self.file.write_at(buf, pos).await.map_err(plain)?;
                (count, self.durable.is_some())
            }
        };
        if count < len {
            // A full disk, or a limit on file sizes. The rest is not written separately: the caller relies on this
            // being one write.
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("only {count} of {len} bytes written"),
            ));
        }
        if flush {
            self.sync().await?;
        }
        self.len.set(self.len.get().max(pos + len as u64));
        Ok(())
    }

    pub(in crate::rt) async fn allocate(&self, bytes: u64) -> io::Result<()> {
        let _under_way = turn::queued();
        self.file.pre_allocate(bytes, false).await.map_err(plain)?;
        self.len.set(self.len.get().max(bytes));
        Ok(())
    }

    pub(in crate::rt) async fn sync(&self) -> io::Result<()> {
        let _under_way = turn::queued();
        self.file.fdatasync().await.map_err(plain)
    }
}

impl Buf {
    pub(in crate::rt) fn as_slice(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub(in crate::rt) fn as_mut_slice(&mut self) -> &mut [u8] {
        self.0.as_bytes_mut()
    }
}

impl Mapped {
    #[expect(clippy::disallowed_methods, reason = "files are rt's business")]
    pub(super) fn open(path: &Path) -> io::Result<Mapped> {
        let file = std::fs::File::open(path).map_err(|error| named("open", path, &error))?;
        let watched = Watched::begin(path);
        // SAFETY: the folder is locked by this process (locks.rs) and a file is mapped only in recovery, before
        // anything writes to it or truncates it; the map outlives the descriptor by design of mmap.
        let map = unsafe { memmap2::Mmap::map(&file) }?;
        // Read once, from start to end.
        map.advise(memmap2::Advice::Sequential).unwrap_or_default();
        Ok(Mapped {
            map,
            _watched: watched,
        })
    }

    pub(in crate::rt) fn as_slice(&self) -> &[u8] {
        &self.map
    }

    pub(in crate::rt) fn pass(&self, upto: usize) {
        let advice = memmap2::UncheckedAdvice::DontNeed;
        let pages = upto - upto % DISK_PAGE_BYTES;
        // SAFETY: the map is read-only and of a file that does not change: a page that is read again is the same.
        let passed = unsafe { self.map.unchecked_advise_range(advice, 0, pages) };
        passed.unwrap_or_default();
    }
}

fn facts(file: &DmaFile) -> io::Result<Metadata> {
    // SAFETY: the descriptor is open for as long as `file` lives; ManuallyDrop leaves closing it to `file`.
    let borrowed = ManuallyDrop::new(unsafe { std::fs::File::from_raw_fd(file.as_raw_fd()) });
    borrowed.metadata()
}

/// The least that can be read of this file: a block of a table seldom lies in one page. Kernels before 6.1 and some file
/// systems do not say, and then it is a page.
fn sector_bytes(file: &DmaFile) -> u64 {
    let (fd, wanted) = (file.as_raw_fd(), libc::STATX_DIOALIGN);
    // SAFETY: plain numbers, which stay zero unless the kernel fills them in; the path ends in a zero.
    let told = unsafe {
        let mut told: libc::statx = std::mem::zeroed();
        libc::syscall(
            libc::SYS_statx,
            fd,
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            wanted,
            &raw mut told,
        );
        told
    };
    match u64::from(told.stx_dio_offset_align) {
        bytes @ 512..PAGE => bytes,
        _ => PAGE,
    }
}

/// The system's own error, without what the library adds: the callers know the file.
fn plain(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::IoError(source) | GlommioError::EnhancedIoError { source, .. } => source,
        other => io::Error::from(other),
    }
}

/// Says what failed. Two errors get the name that tells what to do: too many open files are [`ErrorKind::ResourceBusy`],
/// and a file system without inodes does not pass for a full one.
fn named(what: &str, path: &Path, error: &io::Error) -> io::Error {
    let kind = match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE) => ErrorKind::ResourceBusy,
        _ => error.kind(),
    };
    let lacks_inodes = kind == ErrorKind::StorageFull
        && space(parent(path)).is_ok_and(|space| space.free_inodes == 0);
    let why = match lacks_inodes {
        true => "no inodes are left on its file system (df -i)".to_owned(),
        false => error.to_string(),
    };
    io::Error::new(kind, format!("{what} {}: {why}", path.display()))
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn read_whole(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| named("read", path, &error))
}

pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    early::replace_small(path, bytes).map_err(|error| named("replace", path, &error))
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn list(dir: &Path) -> io::Result<Vec<String>> {
    let entries = std::fs::read_dir(dir).map_err(|error| named("list", dir, &error))?;
    let mut names = entries
        .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// Each directory created is synced into its parent before the next one is created in it.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let above = parent(dir);
    if above != dir {
        create_dir(above)?;
    }
    match std::fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !dir.is_dir() => {
            let error = io::ErrorKind::NotADirectory.into();
            Err(named("create", dir, &error))
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(named("create", dir, &error))
        }
        _ => sync_dir(above),
    }
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to).map_err(|error| named("rename", from, &error))
}

/// Gives each of two paths the name of the other.
pub(super) fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    let name = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let (from, to) = (name(one)?, name(other)?);
    let here = libc::AT_FDCWD;
    // SAFETY: both names end in a zero, live until the call returns, and are only read.
    let done = unsafe {
        libc::syscall(
            libc::SYS_renameat2,
            here,
            from.as_ptr(),
            here,
            to.as_ptr(),
            libc::RENAME_EXCHANGE,
        )
    };
    match done {
        0 => Ok(()),
        _ => Err(named("exchange", one, &io::Error::last_os_error())),
    }
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path).map_err(|error| named("remove", path, &error))
}

pub(super) fn link(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::hard_link(from, to).map_err(|error| named("link", to, &error))
}

pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    std::fs::remove_dir(dir).map_err(|error| named("remove", dir, &error))
}

/// fsync, not fdatasync: POSIX does not promise that the latter makes directory entries durable.
#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    std::fs::File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(|error| named("sync", dir, &error))
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if dir.as_os_str().is_empty() => Path::new("."),
        Some(dir) => dir,
        None => path,
    }
}
