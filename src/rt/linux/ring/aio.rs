//! The driver for Linux AIO, with which the epoll backend submits short reads (docs/decisions/0018-backends.md).
//!
//! One `io_submit` takes many reads. The kernel puts their results into shared memory, and signals an eventfd. A read
//! that would block the core fails with `EAGAIN`. One that the kernel refuses also completes with an error.

#![expect(unsafe_code, reason = "Linux AIO has no safe wrapper")]

use std::cell::LazyCell;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};

use super::{Completion, Driver, Operation, Transfer};
use crate::rt::linux::alarm::Alarm;
use crate::rt::linux::epoll_executor::{poll_entry, ppoll};
use crate::rt::linux::retry_if_interrupted;

/// The most reads of a core in the kernel. They count towards `fs.aio-max-nr`, which all containers of a host share.
pub(super) const READS_MAX: usize = 128;
const IOCB_CMD_PREAD: u16 = 0;
const IOCB_FLAG_RESFD: u32 = 1;
const AIO_RING_MAGIC: u32 = 0xa10a_10a1;

pub(super) struct Aio {
    /// The first read sets it up, because a context delays the exit of the process. `None` if the kernel refuses.
    context: LazyCell<Option<Context>>,
    completed: Alarm,
    queued: Vec<libc::iocb>,
    /// The completions of the reads that the kernel did not take.
    refused: Vec<Completion>,
    /// The number of reads that the kernel has taken, and whose completions have not been collected.
    accepted: usize,
}

impl Aio {
    pub(super) fn new() -> io::Result<Aio> {
        Ok(Aio {
            context: LazyCell::new(Context::new),
            completed: Alarm::new()?,
            queued: Vec::new(),
            refused: Vec::new(),
            accepted: 0,
        })
    }
}

impl AsRawFd for Aio {
    fn as_raw_fd(&self) -> RawFd {
        self.completed.fd.as_raw_fd()
    }
}

impl Driver for Aio {
    fn has_room(&mut self) -> bool {
        self.queued.len() < READS_MAX
    }

    unsafe fn push(&mut self, ticket: u64, transfer: &mut Transfer) {
        assert!(matches!(transfer.operation, Operation::Read), "AIO only reads");
        // SAFETY: the struct consists of plain numbers.
        let mut read: libc::iocb = unsafe { std::mem::zeroed() };
        read.aio_data = ticket;
        read.aio_lio_opcode = IOCB_CMD_PREAD;
        read.aio_rw_flags = libc::RWF_NOWAIT;
        read.aio_fildes = transfer.file.as_raw_fd().cast_unsigned();
        read.aio_buf = transfer.buf.as_mut_ptr() as u64;
        read.aio_nbytes = transfer.buf.len() as u64;
        read.aio_offset = transfer.pos.cast_signed();
        read.aio_flags = IOCB_FLAG_RESFD;
        read.aio_resfd = self.as_raw_fd().cast_unsigned();
        self.queued.push(read);
    }

    fn submit(&mut self) -> io::Result<usize> {
        let mut done = 0;
        while done < self.queued.len() {
            let rest = &mut self.queued[done..];
            let submitted = match &*self.context {
                // SAFETY: the caller of `push` keeps the buffers until their completions have been collected.
                Some(context) => unsafe { context.submit(rest) },
                None => Err(io::ErrorKind::Unsupported.into()),
            };
            match submitted {
                Ok(count) => {
                    self.accepted += count;
                    done += count;
                }
                Err(error) => {
                    self.refused.push(Completion {
                        ticket: rest[0].aio_data,
                        is_flush: false,
                        result: -error.raw_os_error().unwrap_or(libc::ENOSYS),
                    });
                    self.completed.make_readable();
                    done += 1;
                }
            }
        }
        self.queued.clear();
        Ok(done)
    }

    fn next_completion(&mut self) -> Option<Completion> {
        if self.accepted == 0 || !self.refused.is_empty() {
            return self.refused.pop();
        }
        let event = self.context.as_ref()?.next_event()?;
        self.accepted -= 1;
        Some(Completion {
            ticket: event.data,
            is_flush: false,
            result: i32::try_from(event.result).expect("Linux reads less than 2 GiB at once"),
        })
    }

    fn clear_readiness(&self) {
        self.completed.drain();
    }

    fn wait(&self) {
        ppoll(&mut [poll_entry(self.as_raw_fd())], None);
    }
}

/// An AIO context, whose id is the address of its completion queue. It is never destroyed: `io_destroy` blocks for tens
/// of milliseconds, and the exit of the process waits only once for all contexts.
struct Context(*const QueueHeader);

/// The kernel's `struct aio_ring`, which the events follow.
#[repr(C)]
struct QueueHeader {
    _id: u32,
    capacity: u32,
    head: AtomicU32,
    tail: AtomicU32,
    magic: u32,
    _compatible_features: u32,
    incompatible_features: u32,
    _header_bytes: u32,
}

/// The kernel's `struct io_event`.
#[repr(C)]
struct Event {
    data: u64,
    _iocb: u64,
    result: i64,
    _second_result: i64,
}

impl Context {
    /// Returns `None` if AIO is refused, or if a sandbox emulates it without the queue in shared memory.
    fn new() -> Option<Context> {
        let mut address = std::ptr::null::<QueueHeader>();
        // SAFETY: `address` lives across the call.
        let result = unsafe { libc::syscall(libc::SYS_io_setup, READS_MAX, &raw mut address) };
        let context = (result == 0 && !address.is_null()).then_some(Context(address))?;
        let header = context.header();
        (header.magic == AIO_RING_MAGIC && header.incompatible_features == 0).then_some(context)
    }

    fn header(&self) -> &QueueHeader {
        // SAFETY: the queue stays mapped, and only the atomic fields of its header change.
        unsafe { &*self.0 }
    }

    /// Returns how many of the reads the kernel has taken, or why it has refused the first one.
    ///
    /// # Safety
    ///
    /// The buffer of a read that was taken must stay allocated and unused until its event has been returned.
    unsafe fn submit(&self, reads: &mut [libc::iocb]) -> io::Result<usize> {
        let mut pointers = [std::ptr::null_mut(); READS_MAX];
        let pointers = &mut pointers[..reads.len()];
        for (pointer, read) in pointers.iter_mut().zip(reads) {
            *pointer = std::ptr::from_mut(read);
        }
        // SAFETY: the pointers and their targets live across the call, in which the kernel copies them.
        match unsafe { libc::syscall(libc::SYS_io_submit, self.0, pointers.len(), pointers.as_ptr()) } {
            0 => Err(io::ErrorKind::Unsupported.into()),
            count => usize::try_from(count).map_err(|_| io::Error::last_os_error()),
        }
    }

    fn next_event(&self) -> Option<Event> {
        let header = self.header();
        let head = header.head.load(Ordering::Relaxed);
        if head == header.tail.load(Ordering::Acquire) {
            return None;
        }
        // SAFETY: `head` is below the capacity. The kernel has written this event, and leaves it until `head` moves.
        let event = unsafe { self.0.add(1).cast::<Event>().add(head as usize).read() };
        header.head.store((head + 1) % header.capacity, Ordering::Release);
        Some(event)
    }
}

/// False if a seccomp filter may kill the process for using AIO, as systemd's `SystemCallFilter=~@aio` does. Under a
/// filter, a child process tries the calls. Call this while the process is small, because it forks.
pub(in crate::rt::linux) fn may_try_aio() -> bool {
    const NONE: libc::c_long = 0;
    // SAFETY: no pointers.
    if unsafe { libc::prctl(libc::PR_GET_SECCOMP) } == 0 {
        return true;
    }
    // SAFETY: the child makes only system calls, and the kernel rejects the arguments of those for AIO.
    let child = unsafe {
        let child = libc::fork();
        if child == 0 {
            libc::prctl(libc::PR_SET_DUMPABLE, NONE);
            libc::syscall(libc::SYS_io_setup, NONE, NONE);
            libc::syscall(libc::SYS_io_submit, NONE, NONE, NONE);
            libc::_exit(0);
        }
        child
    };
    let wait = || {
        let mut status = 0;
        // SAFETY: `status` lives across the call.
        match unsafe { libc::waitpid(child, &raw mut status, 0) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(status),
        }
    };
    child > 0 && matches!(retry_if_interrupted(wait), Ok(0))
}
