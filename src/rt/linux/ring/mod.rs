//! The direct reads and writes that a core submits to the kernel itself, through io_uring or Linux AIO.
//!
//! ```text
//! run ─▶ backlog ─ submit: one system call ─▶ kernel: write, flush ─▶ completion queue ─ reap ─▶ waker
//!                                                                     (no system call)
//! ```
//!
//! The ring's descriptor is in the epoll set of the core's sockets, so a completion ends whatever the loop sleeps in.
//! The loop submits before it sleeps and reaps whenever it polls. While the loop is parked, a transfer is submitted as
//! it is begun. When there is no loop (start, shutdown, tools) or the loop waits for something else, the task
//! [`Ring::reap_for_absent_loop`] takes over.
//!
//! Invariants: buffer and file belong to a transfer until the kernel has answered, even if no task waits any more. No
//! more transfers are in the kernel than the completion queue holds. Durable writes never wait for other transfers.

#![expect(unsafe_code, reason = "a pushed entry points to memory the kernel reads or fills")]

mod aio;
mod uring;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

pub(super) use self::aio::may_try_aio;
use super::backend::{Backend, WaitState};
use super::direct_io::Buf;
use super::file::Descriptor;
use super::ready_if;
use crate::base::slab::Slab;
use crate::rt::epoll::{EDGE, READABLE};

/// A loop that has not polled for this long counts as absent.
const LOOP_TIMEOUT: Duration = Duration::from_millis(10);
/// A durable write of this length is submitted at once. Its writers wait for the disk rather than for the CPU, so the
/// disk should not be idle while the loop responds to the writers of the previous group.
const LONG_DURABLE_WRITE_BYTES: usize = 16 << 10;

/// A kernel interface for asynchronous I/O. Its descriptor becomes readable when a completion arrives.
trait Driver: AsRawFd {
    /// Whether another transfer may be pushed before the next submission.
    fn has_room(&mut self) -> bool;

    /// Queues a transfer for the next submission.
    ///
    /// # Safety
    ///
    /// The buffer and the file must be kept until all completions of the transfer have been returned.
    unsafe fn push(&mut self, ticket: u64, transfer: &mut Transfer);

    /// Submits the queued entries, and returns their number. An error is transient, and leaves them queued.
    fn submit(&mut self) -> io::Result<usize>;

    fn next_completion(&mut self) -> Option<Completion>;

    /// Makes the descriptor unreadable, if collecting the completions does not.
    fn clear_readiness(&self) {}

    /// Blocks until the descriptor is readable or a signal arrives.
    fn wait(&self);
}

/// The kernel's answer to a transfer or to its flush.
struct Completion {
    ticket: u64,
    is_flush: bool,
    result: i32,
}

#[derive(Clone, Copy)]
pub(super) enum Operation {
    Read,
    Write,
    /// `flush`: an `fdatasync` follows the write.
    DurableWrite {
        flush: bool,
    },
}

impl Operation {
    pub(super) fn is_flushed(self) -> bool {
        matches!(self, Operation::DurableWrite { flush: true })
    }

    pub(super) fn is_durable(self) -> bool {
        matches!(self, Operation::DurableWrite { .. })
    }

    /// The index of the operation's lane.
    fn lane(self) -> usize {
        usize::from(!self.is_durable())
    }
}

pub(super) struct Ring {
    inner: RefCell<Inner>,
    backend: Backend,
    fd: RawFd,
    /// The loop is awake, and will submit before it sleeps.
    is_loop_active: Cell<bool>,
    /// The loop has polled since [`Ring::reap_for_absent_loop`] last checked.
    loop_has_polled: Cell<bool>,
    /// The waker of [`Ring::reap_for_absent_loop`] while it is idle. The next transfer wakes it.
    idle_reaper: Cell<Option<Waker>>,
}

struct Inner {
    driver: Box<dyn Driver>,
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
    /// Creates a ring that only the calling thread may use. That of the epoll backend can only read.
    pub(super) fn new(backend: Backend) -> io::Result<Ring> {
        let (driver, limits): (Box<dyn Driver>, _) = match backend {
            Backend::IoUring => (Box::new(uring::new()?), [uring::DURABLE_WRITES_MAX, uring::OTHER_TRANSFERS_MAX]),
            Backend::Epoll => (Box::new(aio::Aio::new()?), [0, aio::READS_MAX]),
        };
        let lane = |in_kernel_max| Lane { backlog: VecDeque::new(), in_kernel: 0, in_kernel_max };
        Ok(Ring {
            backend,
            fd: driver.as_raw_fd(),
            inner: RefCell::new(Inner { driver, transfers: Slab::new(), lanes: limits.map(lane) }),
            is_loop_active: Cell::new(false),
            loop_has_polled: Cell::new(false),
            idle_reaper: Cell::new(None),
        })
    }

    /// The events for which an epoll set watches the ring. AIO's eventfd is edge-triggered, which saves reading it.
    pub(super) fn interest(&self) -> u32 {
        match self.backend {
            Backend::IoUring => READABLE,
            Backend::Epoll => READABLE | EDGE,
        }
    }

    pub(super) fn is_loop_active(&self) -> bool {
        self.is_loop_active.get()
    }

    /// Called by the loop: with true when it polls, and with false when it parks or ends.
    pub(super) fn set_loop_active(&self, is_loop_active: bool) {
        self.is_loop_active.set(is_loop_active);
        self.loop_has_polled.update(|before| before || is_loop_active);
    }

    /// Carries out a transfer, and returns its buffer and the number of bytes moved.
    pub(super) async fn run(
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
        let is_urgent = transfer.operation.is_durable() && transfer.buf.len() >= LONG_DURABLE_WRITE_BYTES;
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
    pub(super) fn submit(&self) -> bool {
        while self.is_busy() {
            let mut inner = self.inner.borrow_mut();
            inner.fill_submission_queue();
            match inner.driver.submit() {
                Ok(0) => break,
                Ok(_) => {}
                Err(_) => return false,
            }
        }
        true
    }

    /// Whether any transfer has been begun and has not ended.
    pub(super) fn is_busy(&self) -> bool {
        let is_busy = |lane: &Lane| lane.in_kernel > 0 || !lane.backlog.is_empty();
        self.inner.borrow().lanes.iter().any(is_busy)
    }

    /// Wakes the tasks whose transfers have ended. Returns whether any has.
    pub(super) fn reap(&self) -> bool {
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

    /// Submits and reaps. Returns true if nothing has ended, so that the caller may wait for the descriptor.
    fn prepare_wait(&self) -> bool {
        self.submit();
        self.inner.borrow().driver.clear_readiness();
        !self.reap()
    }

    /// Submits and reaps whenever the ring is busy and no loop does it. Runs as a task for the life of the core.
    pub(super) async fn reap_for_absent_loop(&self) {
        let mut wait_state = WaitState::default();
        loop {
            if !self.is_busy() {
                // A wait that is armed holds a descriptor.
                wait_state = WaitState::default();
                poll_fn(|cx| {
                    let is_busy = self.is_busy();
                    self.idle_reaper.set((!is_busy).then(|| cx.waker().clone()));
                    ready_if(is_busy)
                })
                .await;
            }
            if self.loop_has_polled.take() {
                self.backend.sleep(LOOP_TIMEOUT).await;
                continue;
            }
            self.set_loop_active(false);
            if self.prepare_wait() {
                let fd = self.as_fd();
                let timeout = Some(LOOP_TIMEOUT);
                self.backend.wait_readable(fd, &mut wait_state, timeout, &mut |_| false).await;
                self.reap();
            } else {
                // Transfers that end at once must not keep the reactor from running.
                self.backend.yield_to_reactor().await;
            }
        }
    }

    /// Blocks until the kernel has finished with all buffers and files. Called when the core ends.
    pub(super) fn drain(&self) {
        while self.is_busy() {
            if self.prepare_wait() {
                self.inner.borrow().driver.wait();
            }
        }
    }
}

/// The descriptor becomes readable when there are completions to reap.
impl AsFd for Ring {
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: this is the descriptor of `inner.driver`, which is open for as long as the ring lives.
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
        for lane in &mut self.lanes {
            while lane.in_kernel < lane.in_kernel_max
                && self.driver.has_room()
                && let Some(ticket) = lane.backlog.pop_front()
            {
                let transfer = self.transfers.get_mut(ticket).expect("it has not ended");
                // SAFETY: `transfers` keeps the buffer, whose bytes do not move, and the file until the kernel has
                // answered. Dropping the ring waits for that.
                unsafe { self.driver.push(ticket, transfer) };
                lane.in_kernel += 1;
            }
        }
    }

    /// Returns the waker of the next transfer that has ended.
    fn next_completed(&mut self) -> Option<Waker> {
        loop {
            let Completion { ticket, is_flush, result } = self.driver.next_completion()?;
            let transfer = self.transfers.get_mut(ticket).expect("it is in the kernel");
            if is_flush {
                transfer.flushed = Some(result);
            } else {
                transfer.moved = Some(result);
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
    /// The result of transfer and flush together, once both are known.
    fn result(&self) -> Option<i32> {
        let moved = self.moved?;
        let flushed = self.flushed?;
        // The flush of a write that failed or fell short was cancelled, so its error says nothing.
        let is_complete = usize::try_from(moved) == Ok(self.buf.len());
        Some(if is_complete && flushed < 0 { flushed } else { moved })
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
