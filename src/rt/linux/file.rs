//! An open file of the Linux runtime.
//!
//! With the io_uring backend, direct reads and writes go through the core's ring. With the epoll backend, only short
//! direct reads do. Every other operation runs on one of the core's I/O threads. glommio's own files are not used
//! (docs/decisions/0019-files.md).

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

use super::direct_io::{self, Buf};
use super::io_threads::{Pool, Queue};
use super::paths::with_context;
use super::ring::{Operation, Ring};
use super::{Backend, Core, preflight, retry_if_interrupted};
use crate::rt::file::Mode;

/// A longer read belongs to a compaction or a large value, and may need a kernel worker or block in `io_submit`.
const SHORT_READ_BYTES_MAX: usize = 64 << 10;

pub(in crate::rt) struct File {
    core: Core,
    descriptor: Arc<Descriptor>,
    len: Cell<u64>,
    /// Direct reads begin and end at multiples of this. `None`: the file uses the page cache.
    sector: Option<u64>,
    durability: Durability,
    /// True once AIO has failed for a lasting reason, such as a file system that cannot read without blocking.
    has_aio_failed: Cell<bool>,
}

/// What makes a write durable before it returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Durability {
    /// The write is not durable until the caller syncs the file.
    None,
    /// `O_DSYNC`, on a disk that makes such a write durable without flushing its cache.
    WriteThrough,
    /// An `fdatasync` after the write (docs/decisions/0011-flush.md).
    Flush,
}

/// An open descriptor, shared by a file and its operations in flight. An I/O thread closes it, because closing a
/// removed table frees all of its blocks.
pub(super) struct Descriptor {
    file: Option<std::fs::File>,
    closer: Arc<Pool>,
}

impl Deref for Descriptor {
    type Target = std::fs::File;
    fn deref(&self) -> &std::fs::File {
        self.file.as_ref().expect("only a drop takes the file")
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        let file = self.file.take();
        self.closer.push(Box::new(move || drop(file)));
    }
}

impl File {
    pub(super) async fn open(core: &Core, path: &Path, mode: Mode) -> io::Result<File> {
        let path = path.to_owned();
        let tries_direct_io = core.has_direct_io();
        let closer = Arc::clone(core.io_threads().pool(Queue::Data));
        let open = move || {
            let (file, durability) = open_blocking(&path, mode).map_err(|error| with_context("open", &path, &error))?;
            let len = file.metadata()?.len();
            let sector = tries_direct_io.then(|| direct_io::enable(&file).ok());
            let file = Some(file);
            Ok((Descriptor { file, closer }, len, sector.flatten(), durability))
        };
        let (descriptor, len, sector, durability) = core.blocking(Queue::Data, open).await?;
        Ok(File {
            core: core.clone(),
            descriptor: Arc::new(descriptor),
            len: Cell::new(len),
            sector,
            durability,
            has_aio_failed: Cell::new(false),
        })
    }

    pub(in crate::rt) fn len(&self) -> u64 {
        self.len.get()
    }

    pub(in crate::rt) fn may_stay_open(&self) -> bool {
        self.descriptor.as_raw_fd() < preflight::descriptors_for_tables()
    }

    pub(in crate::rt) fn exit_if_removed(&self) {
        let log = Arc::downgrade(&self.descriptor);
        crate::rt::dir_guard::add_log(log);
    }

    pub(in crate::rt) async fn read_at(&self, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let sector = self.sector.unwrap_or(1);
        let end = pos
            .checked_add(len as u64)
            .and_then(|end| end.checked_next_multiple_of(sector))
            .filter(|end| i64::try_from(*end).is_ok())
            .ok_or(ErrorKind::UnexpectedEof)?;
        if len == 0 {
            return Ok(Vec::new());
        }
        if self.sector.is_none() {
            let read = move |file: &std::fs::File| {
                let mut bytes = vec![0; len];
                file.read_exact_at(&mut bytes, pos).map(|()| bytes)
            };
            return self.blocking(Queue::Data, read).await;
        }
        let first = pos - pos % sector;
        let head = usize::try_from(pos - first).expect("less than a page");
        let span = usize::try_from(end - first).map_err(|_| ErrorKind::UnexpectedEof)?;
        let (buf, count) = self.read_sectors(span, first).await?;
        // The range is copied out, so that a cached block does not keep the padding around it.
        let bytes = buf[..count].get(head..head + len);
        Ok(bytes.ok_or(ErrorKind::UnexpectedEof)?.to_vec())
    }

    /// Returns a buffer of `len` bytes, and how much of it was filled: less than all only at the end of the file.
    async fn read_sectors(&self, len: usize, pos: u64) -> io::Result<(Buf, usize)> {
        let is_long = len > SHORT_READ_BYTES_MAX;
        let has_io_uring = self.io_uring().is_some();
        if !has_io_uring
            && !is_long
            && let Some(buf) = self.read_with_aio(len, pos).await
        {
            return Ok((buf, len));
        }
        let _counted = is_long.then(|| self.core.in_flight().on_thread());
        self.transfer(Operation::Read, Buf::zeroed(len), pos).await
    }

    /// Returns `None` unless AIO has read all bytes. It may fail or stop early to avoid blocking, so only a blocking
    /// read can report an error or the end of the file. It is not tried without an event loop that batches the reads.
    async fn read_with_aio(&self, len: usize, pos: u64) -> Option<Buf> {
        let ring = self.core.ring()?;
        if self.has_aio_failed.get() || !ring.is_loop_active() {
            return None;
        }
        let (part_len, _permits) = self.core.request_limiter().admit(Operation::Read, len).await;
        if part_len < len {
            return None;
        }
        let buf = Buf::zeroed(len);
        match ring.run(Operation::Read, &self.descriptor, buf, pos).await {
            Ok((buf, count)) => (count == len).then_some(buf),
            Err(error) => {
                self.has_aio_failed.set(error.kind() != ErrorKind::WouldBlock);
                None
            }
        }
    }

    pub(in crate::rt) async fn write_at(&self, buf: Buf, pos: u64) -> io::Result<Buf> {
        let len = buf.len();
        let _counted = self.core.in_flight().on_thread();
        let operation = match self.durability {
            Durability::None => Operation::Write,
            durability => Operation::DurableWrite { flush: durability == Durability::Flush },
        };
        let (buf, count) = self.transfer(operation, buf, pos).await?;
        if count < len {
            // The disk is full, or file sizes are limited.
            let why = format!("only {count} of {len} bytes written");
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        self.len.set(self.len.get().max(pos + len as u64));
        Ok(buf)
    }

    /// Reads or writes `buf`, in parts if it exceeds the core's share of the device's queue. Returns the buffer and the
    /// number of bytes moved. A part that falls short is the last.
    async fn transfer(&self, operation: Operation, mut buf: Buf, pos: u64) -> io::Result<(Buf, usize)> {
        let len = buf.len();
        let mut done = 0;
        loop {
            let (part_len, _permits) = self.core.request_limiter().admit(operation, len - done).await;
            let end = done + part_len;
            // The flush after the last part covers all of them.
            let is_flush_deferred = operation.is_flushed() && end < len;
            let operation = if is_flush_deferred { Operation::DurableWrite { flush: false } } else { operation };
            let part = buf.select(done..end);
            let part_pos = pos + done as u64;
            let (part, count) = match self.io_uring() {
                Some(ring) => ring.run(operation, &self.descriptor, part, part_pos).await?,
                None => self.transfer_on_thread(operation, part, part_pos).await?,
            };
            done += count;
            if done == len || done < end {
                return Ok((part.select(0..len), done));
            }
            buf = part;
        }
    }

    async fn transfer_on_thread(&self, operation: Operation, mut buf: Buf, pos: u64) -> io::Result<(Buf, usize)> {
        let transfer = move |file: &std::fs::File| {
            let count = match operation {
                Operation::Read => retry_if_interrupted(|| file.read_at(&mut buf, pos))?,
                Operation::Write | Operation::DurableWrite { .. } => evict_on_error(file, || {
                    let count = retry_if_interrupted(|| file.write_at(&buf, pos))?;
                    if count == buf.len() && operation.is_flushed() {
                        file.sync_data()?;
                    }
                    Ok(count)
                })?,
            };
            Ok((buf, count))
        };
        self.blocking(if operation.is_durable() { Queue::Log } else { Queue::Data }, transfer).await
    }

    pub(in crate::rt) async fn allocate(&self, bytes: u64) -> io::Result<()> {
        let allocate = move |file: &std::fs::File| {
            retry_if_interrupted(|| Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?))
        };
        self.blocking(Queue::Data, allocate).await?;
        self.len.set(self.len.get().max(bytes));
        Ok(())
    }

    pub(in crate::rt) async fn sync(&self) -> io::Result<()> {
        let sync = |file: &std::fs::File| evict_on_error(file, || file.sync_data());
        self.blocking(Queue::Data, sync).await
    }

    /// Buffered I/O stays off the ring: the kernel would hand it to a worker anyway, and may cut a read short.
    fn io_uring(&self) -> Option<&Ring> {
        let is_usable = self.sector.is_some() && self.core.backend() == Backend::IoUring;
        self.core.ring().filter(|_| is_usable)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        queue: Queue,
        call: impl FnOnce(&std::fs::File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let descriptor = Arc::clone(&self.descriptor);
        self.core.blocking(queue, move || call(&descriptor)).await
    }
}

/// Runs `call`, which may sync `file`. After a failed sync, the kernel keeps the pages that it could not write in its
/// cache, marks them clean and forgets the error. They are evicted here, or the next start would replay writes that are
/// not on the disk and build on them.
fn evict_on_error<T>(file: &std::fs::File, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    call().inspect_err(|_| fadvise(file, 0, None, Advice::DontNeed).unwrap_or_default())
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
fn open_blocking(path: &Path, mode: Mode) -> io::Result<(std::fs::File, Durability)> {
    crate::rt::dir_guard::check();
    let mut options = std::fs::File::options();
    options.read(true).write(mode != Mode::Read);
    options.create(mode == Mode::Create).truncate(mode == Mode::Create);
    let durability = match mode {
        Mode::Read | Mode::Create => Durability::None,
        Mode::WriteDurable if preflight::writes_through(path.metadata()?.dev()) => {
            options.custom_flags(libc::O_DSYNC);
            Durability::WriteThrough
        }
        Mode::WriteDurable => Durability::Flush,
    };
    Ok((options.open(path)?, durability))
}
