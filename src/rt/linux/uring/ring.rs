//! Direct reads and writes on a separate io_uring for each core, in addition to glommio's rings.
//!
//! ```text
//! run ─▶ backlog ─ submit: one io_uring_enter ─▶ kernel: write, flush ─▶ completion queue ─ reap ─▶ waker
//!                                                                        (no system call)
//! ```
//!
//! glommio submits operations and collects completions only when its reactor runs, which takes four `io_uring_enter`
//! calls. Here submitting takes one call, and collecting a completion takes none (docs/decisions/0008-durable-ring.md).
//! A durable write is linked to an `fdatasync`, which runs on this CPU (docs/decisions/0011-flush.md).
//!
//! The ring's descriptor is in the epoll set of the core's sockets, so a completion ends whatever the loop sleeps in.
//! The loop submits before it sleeps and reaps whenever it polls. While the loop is parked, a transfer is submitted as
//! it is begun. When there is no loop (start, shutdown, tools) or the loop waits for something else, the task
//! [`Ring::reap_for_absent_loop`] takes over.
//!
//! Invariants: buffer and file belong to a transfer until the kernel has answered, even if no task waits any more. No
//! more transfers are in the kernel than the completion queue holds. Durable writes never wait for other transfers.

#![expect(
    unsafe_code,
    reason = "a pushed entry points to memory the kernel reads or fills"
)]

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use io_uring::{IoUring, opcode, squeue, types};

use super::{sleep, wait_readable};
use crate::base::slab::Slab;
use crate::rt::linux::direct_io::Buf;
use crate::rt::linux::file::Descriptor;
use crate::rt::linux::ready_if;

/// The most durable writes in the kernel; a shard has one at a time. Further ones wait in the backlog.
const DURABLE_WRITES_MAX: usize = 128;
/// The most reads and non-durable writes in the kernel at once.
const OTHER_TRANSFERS_MAX: usize = 256;
const SUBMISSION_ENTRIES: u32 = 64;
/// A durable write and its flush have one completion each.
const COMPLETION_ENTRIES: u32 = (2 * DURABLE_WRITES_MAX + OTHER_TRANSFERS_MAX) as u32;
/// A loop that has not polled for this long counts as absent.
const LOOP_TIMEOUT: Duration = Duration::from_millis(10);
/// A durable write of this length is submitted at once. Its writers wait for the disk rather than for the CPU, so the
/// disk should not be idle while the loop responds to the writers of the previous group.
const LONG_DURABLE_WRITE_BYTES: usize = 16 << 10;
/// Marks a flush in the user data of an entry. The other bits are the transfer's ticket, which never has this one.
const FLUSH: u64 = 1 << 31;

#[derive(Clone, Copy)]
pub(in crate::rt::linux) enum Operation {
    Read,
    Write,
    /// `flush`: an `fdatasync` follows the write.
    DurableWrite {
        flush: bool,
    },
}

impl Operation {
    pub(in crate::rt::linux) fn is_flushed(self) -> bool {
        matches!(self, Operation::DurableWrite { flush: true })
    }

    /// The index of the operation's lane.
    fn lane(self) -> usize {
        usize::from(!matches!(self, Operation::DurableWrite { .. }))
    }
}

pub(in crate::rt::linux) struct Ring {
    inner: RefCell<Inner>,
    fd: RawFd,
    /// The loop is awake, and will submit before it sleeps.
    is_loop_active: Cell<bool>,
    /// The loop has polled since [`Ring::reap_for_absent_loop`] last checked.
    loop_has_polled: Cell<bool>,
    /// The waker of [`Ring::reap_for_absent_loop`] while it is idle. The next transfer wakes it.
    idle_reaper: Cell<Option<Waker>>,
}

struct Inner {
    ring: IoUring,
    transfers: Slab<Transfer>,
    /// Durable writes first, then all other transfers.
    lanes: [Lane; 2],
}

struct Lane {
    /// The tickets of transfers that are not in the submission queue yet.
    backlog: VecDeque<u64>,
    in_kernel: usize,
    in_kernel_max: usize,
}

/// A read or a write.
struct Transfer {
    operation: Operation,
    file: Arc<Descriptor>,
    buf: Buf,
    pos: u64,
    /// The kernel's answers to the transfer and to its flush: the bytes moved, or zero, or a negative error number.
    moved: Option<i32>,
    flushed: Option<i32>,
    /// `None` if no task waits for the transfer any more.
    waker: Option<Waker>,
}

impl Ring {
    /// Creates a ring that only the calling thread may use.
    pub(in crate::rt::linux) fn new() -> io::Result<Ring> {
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
        let lane = |in_kernel_max| Lane {
            backlog: VecDeque::new(),
            in_kernel: 0,
            in_kernel_max,
        };
        Ok(Ring {
            fd: ring.as_raw_fd(),
            inner: RefCell::new(Inner {
                ring,
                transfers: Slab::new(),
                lanes: [DURABLE_WRITES_MAX, OTHER_TRANSFERS_MAX].map(lane),
            }),
            is_loop_active: Cell::new(false),
            loop_has_polled: Cell::new(false),
            idle_reaper: Cell::new(None),
        })
    }

    /// Called by the loop: with true when it polls, and with false when it parks or ends.
    pub(in crate::rt::linux) fn set_loop_active(&self, is_loop_active: bool) {
        self.is_loop_active.set(is_loop_active);
        self.loop_has_polled
            .update(|before| before || is_loop_active);
    }

    /// Carries out a transfer, and returns its buffer and the number of bytes moved.
    pub(in crate::rt::linux) async fn run(
        &self,
        operation: Operation,
        file: &Arc<Descriptor>,
        buf: Buf,
        pos: u64,
    ) -> io::Result<(Buf, usize)> {
        let awaited = self.begin(Transfer {
            operation,
            file: Arc::clone(file),
            buf,
            pos,
            moved: None,
            flushed: (!operation.is_flushed()).then_some(0),
            waker: Some(Waker::noop().clone()),
        });
        poll_fn(|cx| {
            let transfers = &mut self.inner.borrow_mut().transfers;
            let transfer = transfers.get_mut(awaited.ticket).expect("it is awaited");
            let Some(result) = transfer.result() else {
                transfer.waker = Some(cx.waker().clone());
                return Poll::Pending;
            };
            let buf = transfers.remove(awaited.ticket).expect("it was there").buf;
            Poll::Ready(match usize::try_from(result) {
                Ok(count) => Ok((buf, count)),
                Err(_) => Err(io::Error::from_raw_os_error(-result)),
            })
        })
        .await
    }

    fn begin(&self, transfer: Transfer) -> Awaited<'_> {
        let mut inner = self.inner.borrow_mut();
        let lane = transfer.operation.lane();
        let is_urgent = matches!(transfer.operation, Operation::DurableWrite { .. })
            && transfer.buf.len() >= LONG_DURABLE_WRITE_BYTES;
        let ticket = inner.transfers.insert(transfer);
        inner.lanes[lane].backlog.push_back(ticket);
        drop(inner);
        if is_urgent || !self.is_loop_active.get() {
            self.submit();
        }
        self.idle_reaper.take().into_iter().for_each(Waker::wake);
        Awaited { ring: self, ticket }
    }

    /// Submits the queued transfers, up to the limits of their lanes. Returns false after a transient error, in which
    /// case the call must be repeated.
    pub(in crate::rt::linux) fn submit(&self) -> bool {
        let mut inner = self.inner.borrow_mut();
        loop {
            inner.fill_submission_queue();
            let queued = inner.ring.submission().len();
            if queued == 0 {
                return true;
            }
            match inner.ring.submit() {
                // A flush submitted separately might run before its write. A partial submission happens only if the
                // kernel is out of memory.
                Ok(count) => assert_eq!(count, queued, "io_uring_enter took a part"),
                Err(error) if is_transient(&error) => return false,
                Err(error) => panic!("io_uring_enter: {error}"),
            }
        }
    }

    /// Whether any transfer has been begun and has not ended.
    pub(in crate::rt::linux) fn is_busy(&self) -> bool {
        let is_busy = |lane: &Lane| lane.in_kernel > 0 || !lane.backlog.is_empty();
        self.inner.borrow().lanes.iter().any(is_busy)
    }

    /// Wakes the tasks whose transfers have ended. Returns whether any has.
    pub(in crate::rt::linux) fn reap(&self) -> bool {
        let mut any = false;
        loop {
            // The task is woken after the borrow: a waker may do anything, even call this ring.
            let Some(waker) = self.inner.borrow_mut().next_completed() else {
                return any;
            };
            waker.wake();
            any = true;
        }
    }

    /// Submits and reaps whenever the ring is busy and no loop does it. Runs as a task for the life of the core.
    pub(in crate::rt::linux) async fn reap_for_absent_loop(&self) {
        let mut armed = None;
        loop {
            if !self.is_busy() {
                // A wait that is armed holds a descriptor.
                armed = None;
                poll_fn(|cx| {
                    let is_busy = self.is_busy();
                    self.idle_reaper.set((!is_busy).then(|| cx.waker().clone()));
                    ready_if(is_busy)
                })
                .await;
            }
            if self.loop_has_polled.take() {
                sleep(LOOP_TIMEOUT).await;
                continue;
            }
            self.set_loop_active(false);
            self.submit();
            wait_readable(self.as_fd(), &mut armed, Some(LOOP_TIMEOUT), &mut |_| false).await;
            self.reap();
        }
    }

    /// Blocks until the kernel has finished with all buffers and files. Called when the core ends.
    pub(in crate::rt::linux) fn drain(&self) {
        while self.is_busy() {
            self.submit();
            // An interrupted wait is repeated.
            drop(self.inner.borrow().ring.submit_and_wait(1));
            self.reap();
        }
    }
}

/// The descriptor is readable while there are completions to reap.
impl AsFd for Ring {
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: this is the descriptor of `inner.ring`, which is open for as long as `crate::rt::linux::uring::ring`
        // lives.
        unsafe { BorrowedFd::borrow_raw(self.fd) }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.drain();
    }
}

impl Inner {
    fn fill_submission_queue(&mut self) {
        let mut queue = self.ring.submission();
        for lane in &mut self.lanes {
            // A write and its flush must be submitted together.
            while lane.in_kernel < lane.in_kernel_max
                && queue.len() + 2 <= queue.capacity()
                && let Some(ticket) = lane.backlog.pop_front()
            {
                let transfer = self.transfers.get_mut(ticket).expect("it has not ended");
                for entry in transfer.entries(ticket) {
                    // SAFETY: `transfers` keeps the buffer, whose bytes do not move, and the file until the kernel has
                    // answered. Dropping the ring waits for that.
                    unsafe { queue.push(&entry) }.expect("the queue has room");
                }
                lane.in_kernel += 1;
            }
        }
    }

    /// Returns the waker of the next transfer that has ended.
    fn next_completed(&mut self) -> Option<Waker> {
        loop {
            let answer = self.ring.completion().next()?;
            let ticket = answer.user_data() & !FLUSH;
            let transfer = self.transfers.get_mut(ticket).expect("it is in the kernel");
            match answer.user_data() & FLUSH {
                0 => transfer.moved = Some(answer.result()),
                _ => transfer.flushed = Some(answer.result()),
            }
            if transfer.result().is_some() {
                self.lanes[transfer.operation.lane()].in_kernel -= 1;
                return transfer.waker.take().or_else(|| {
                    self.transfers.remove(ticket);
                    Some(Waker::noop().clone())
                });
            }
        }
    }
}

impl Transfer {
    fn entries(&mut self, ticket: u64) -> impl Iterator<Item = squeue::Entry> + use<> {
        let fd = types::Fd(self.file.as_raw_fd());
        // A longer transfer falls short, which is an error for its caller.
        let len = u32::try_from(self.buf.len()).unwrap_or(u32::MAX);
        let bytes = self.buf.as_mut_ptr();
        let mut transfer = match self.operation {
            Operation::Read => opcode::Read::new(fd, bytes, len).offset(self.pos).build(),
            _ => opcode::Write::new(fd, bytes, len).offset(self.pos).build(),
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

    /// The result of transfer and flush together, once both are known.
    fn result(&self) -> Option<i32> {
        let (moved, flushed) = (self.moved?, self.flushed?);
        // The flush of a write that failed or fell short was cancelled, so its error says nothing.
        let is_complete = usize::try_from(moved) == Ok(self.buf.len());
        Some(if is_complete && flushed < 0 {
            flushed
        } else {
            moved
        })
    }
}

/// Held by the task that waits for a transfer. If it is dropped early, the transfer is freed when it ends.
struct Awaited<'a> {
    ring: &'a Ring,
    ticket: u64,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let transfers = &mut self.ring.inner.borrow_mut().transfers;
        match transfers.get_mut(self.ticket) {
            Some(transfer) if transfer.result().is_none() => transfer.waker = None,
            _ => drop(transfers.remove(self.ticket)),
        }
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
    matches!(
        error.raw_os_error(),
        Some(libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM)
    )
}
