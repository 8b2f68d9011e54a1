//! The driver for io_uring: a separate ring for each core, in addition to glommio's rings.
//!
//! glommio submits operations and collects completions only when its reactor runs, which takes four `io_uring_enter`
//! calls. Here submitting takes one call, and collecting a completion takes none (docs/decisions/0008-durable-ring.md).
//! A durable write is linked to an `fdatasync`, which runs on this CPU (docs/decisions/0011-flush.md).

#![expect(unsafe_code, reason = "a pushed entry points to memory the kernel reads or fills")]

use std::io;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, squeue, types};

use super::{Completion, Driver, Operation, Transfer};

/// The most durable writes in the kernel; a shard has one at a time. Further ones wait in the backlog.
pub(super) const DURABLE_WRITES_MAX: usize = 128;
/// The most reads and non-durable writes in the kernel at once.
pub(super) const OTHER_TRANSFERS_MAX: usize = 256;
const SUBMISSION_ENTRIES: u32 = 64;
/// A durable write and its flush have one completion each.
const COMPLETION_ENTRIES: u32 = (2 * DURABLE_WRITES_MAX + OTHER_TRANSFERS_MAX) as u32;
/// Marks a flush in the user data of an entry. The other bits are the transfer's ticket, which never has this one.
const FLUSH: u64 = 1 << 31;

/// Creates a ring that only the calling thread may use.
pub(super) fn new() -> io::Result<IoUring> {
    let mut plain = IoUring::builder();
    plain.setup_cqsize(COMPLETION_ENTRIES);
    // A completion need not interrupt a busy core. The core's next system call processes it, and system calls are
    // never farther apart than one time quantum of background work (`base::limits::TIME_QUANTUM`). Kernels before
    // 6.0 lack these flags.
    let ring = plain
        .clone()
        .setup_coop_taskrun()
        .setup_single_issuer()
        .build(SUBMISSION_ENTRIES)
        .or_else(|_| plain.build(SUBMISSION_ENTRIES))?;
    // Kernels before 5.14 refuse this: their workers run on any CPU.
    pin_kernel_workers(&ring).unwrap_or_default();
    Ok(ring)
}

impl Driver for IoUring {
    fn has_room(&mut self) -> bool {
        let queue = self.submission();
        // A write and its flush must be submitted together.
        queue.len() + 2 <= queue.capacity()
    }

    unsafe fn push(&mut self, ticket: u64, transfer: &mut Transfer) {
        let mut queue = self.submission();
        for entry in transfer.entries(ticket) {
            // SAFETY: the caller keeps the buffer and the file.
            unsafe { queue.push(&entry) }.expect("the queue has room");
        }
    }

    fn submit(&mut self) -> io::Result<usize> {
        let queued = self.submission().len();
        if queued > 0 {
            match self.submitter().submit() {
                // A flush submitted separately might run before its write. A partial submission happens only if the
                // kernel is out of memory.
                Ok(count) => assert_eq!(count, queued, "io_uring_enter took a part"),
                Err(error) if is_transient(&error) => return Err(error),
                Err(error) => panic!("io_uring_enter: {error}"),
            }
        }
        Ok(queued)
    }

    fn next_completion(&mut self) -> Option<Completion> {
        let entry = self.completion().next()?;
        Some(Completion {
            ticket: entry.user_data() & !FLUSH,
            is_flush: entry.user_data() & FLUSH != 0,
            result: entry.result(),
        })
    }

    fn wait(&self) {
        drop(self.submit_and_wait(1));
    }
}

impl Transfer {
    fn entries(&mut self, ticket: u64) -> impl Iterator<Item = squeue::Entry> + use<> {
        let fd = types::Fd(self.file.as_raw_fd());
        // A longer transfer falls short, which is an error for its caller.
        let len = u32::try_from(self.buf.len()).unwrap_or(u32::MAX);
        let buf = &mut self.buf;
        let pos = self.pos;
        let mut transfer = match self.operation {
            Operation::Read => opcode::Read::new(fd, buf.as_mut_ptr(), len).offset(pos).build(),
            _ => opcode::Write::new(fd, buf.as_ptr(), len).offset(pos).build(),
        };
        let mut flush = None;
        if self.operation.is_flushed() {
            // Both answers are asked for. A short write should cancel its flush, whose answer alone (SKIP_SUCCESS)
            // would then do. But when a kernel worker has failed to write the second half, the kernel compares the
            // first half with the second, and runs the flush as if everything had been written (seen on 6.18).
            transfer = transfer.flags(squeue::Flags::IO_LINK);
            let sync = opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC);
            flush = Some(sync.build().user_data(ticket | FLUSH));
        }
        std::iter::once(transfer.user_data(ticket)).chain(flush)
    }
}

/// Ties the kernel workers of this thread, those for glommio's rings included, to the CPUs the thread may run on.
fn pin_kernel_workers(ring: &IoUring) -> io::Result<()> {
    // SAFETY: plain bits, all zero is the empty set; the kernel writes at most as many bytes as it is told.
    let (set, got) = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        let got = libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &raw mut set);
        (set, got)
    };
    if got != 0 {
        return Err(io::Error::last_os_error());
    }
    ring.submitter().register_iowq_aff(&set)
}

/// True if `io_uring_enter` was interrupted or temporarily lacked resources. The entries then stay in the queue.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM))
}
