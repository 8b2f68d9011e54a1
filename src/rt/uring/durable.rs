//! Durable writes and short reads, on an io_uring of the core's own beside those of glommio.
//!
//! ```text
//! begin ─▶ submission queue ─ submit: one io_uring_enter ─▶ kernel: write, flush ─▶ completion queue ─ reap ─▶ waker
//!            (nobody knows yet)                                                       (no system call)
//! ```
//!
//! The disk's cache is flushed by an operation of its own (`fdatasync`), linked to the write, and not by O_DSYNC. With
//! that the kernel gives the flush to a worker on the CPU that takes the disk's interrupts, and if that CPU is busy,
//! the worker waits for its next tick: 4 ms instead of 0.1. Our flush runs on this CPU, which yields to it
//! (`Core::give_way`, docs/decisions/0011-flush.md).
//!
//! glommio submits a write, and learns of its end, only in a turn of its reactor: four `io_uring_enter` each, and a
//! dozen system calls if the core slept in between. Here submitting takes one call, and learning of the end none. The
//! ring's descriptor is in the epoll set of the core's [`Net`](super::net::Net), so whatever the loop sleeps in
//! (`doze.rs`, `waiting.rs`) ends with the write (docs/decisions/0008-durable-ring.md).
//!
//! Who does what: the loop that owns the sockets submits before it sleeps, and reaps whenever it polls. While it is
//! parked, or has not polled yet, a write is submitted as it is begun. A core without sockets (start, end, tools) has
//! no loop to reap: its writes go through glommio. In case the loop waits for something else, each write submits and
//! reaps by itself now and then.
//!
//! A read comes here only while the loop is awake and nothing is in flight with glommio: the loop then submits the
//! reads of a whole turn in one call, and dozes until one ends. Otherwise the core waits in the executor anyway, which
//! learns of the end of its own reads sooner.
//!
//! Invariants: buffer and file belong to a transfer until the kernel has answered, even if nobody waits any more; no
//! more are in flight than the completion queue holds; reads never take the slots of writes.

#![expect(
    unsafe_code,
    reason = "a pushed entry points to memory the kernel reads or fills"
)]

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use glommio::io::{DmaBuffer, DmaFile};
use glommio::timer::Timer;
use io_uring::{IoUring, opcode, squeue, types};

use super::doze::QUICK_WRITE_MAX;
use super::turn;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::plain::Clock;

/// The most writes in flight; one shard has one. Any beyond that go through glommio.
const WRITES_MAX: usize = 32;
/// The same for reads.
const READS_MAX: usize = 64;
const SLOTS: usize = WRITES_MAX + READS_MAX;
/// Of the submission queue. The completion queue has twice as many: one for each read, two for each write and its
/// flush.
const ENTRIES: u32 = (2 * WRITES_MAX + READS_MAX) as u32 / 2;
/// Longer reads are those of merges and long values, beside which a turn of the reactor counts for little.
const READ_BYTES_MAX: usize = 64 << 10;
/// A transfer that takes this long submits and reaps by itself: its core's loop may be waiting for something else.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Ring {
    inner: RefCell<Inner>,
    /// The number of epoll sets this ring is in.
    watched: Cell<usize>,
    /// The loop is awake, and will submit before it sleeps.
    attended: Cell<bool>,
}

struct Inner {
    ring: IoUring,
    transfers: Vec<Option<Transfer>>,
    free: Vec<usize>,
    /// Slots that reads have, and writes; and the bytes of these writes.
    reads: usize,
    writes: usize,
    write_bytes: usize,
    /// The last write that ended took no longer than [`QUICK_WRITE_MAX`].
    was_quick: bool,
    /// Entries not yet submitted to the kernel.
    queued: usize,
}

/// A read or a write.
struct Transfer {
    buf: DmaBuffer,
    /// Runs since a write was begun; `None`: it is a read.
    write: Option<Clock>,
    /// Keeps the descriptor open until the kernel has looked it up.
    _file: Rc<DmaFile>,
    /// The kernel's answers to the transfer and to its flush: the bytes moved, or zero, or a negative error number.
    moved: Option<i32>,
    flushed: Option<i32>,
    state: State,
}

/// Marks a flush in the user data of an entry; the other bits are the slot.
const FLUSH: u64 = 1 << 32;

enum State {
    UnderWay(Option<Waker>),
    /// The bytes moved, or a negative error number.
    Done(i32),
    /// Nobody waits any more.
    Abandoned,
}

impl Ring {
    /// For the calling thread alone.
    pub(super) fn new() -> io::Result<Ring> {
        // The end of a write need not interrupt a busy core: its next system call sees it, and those are never farther
        // apart than a slice of background work (`base::limits::SLICE`). Kernels before 6.0 do without.
        let ring = IoUring::builder()
            .setup_coop_taskrun()
            .setup_single_issuer()
            .build(ENTRIES)
            .or_else(|_| IoUring::new(ENTRIES))?;
        // Kernels before 5.14 refuse this: their workers run on any CPU.
        stay_on_this_cpu(&ring).unwrap_or_default();
        Ok(Ring {
            inner: RefCell::new(Inner {
                ring,
                transfers: (0..SLOTS).map(|_| None).collect(),
                free: (0..SLOTS).collect(),
                reads: 0,
                writes: 0,
                write_bytes: 0,
                was_quick: true,
                queued: 0,
            }),
            watched: Cell::new(0),
            attended: Cell::new(false),
        })
    }

    /// The descriptor for the epoll set; readable while there are completions to reap.
    pub(super) fn descriptor(&self) -> RawFd {
        self.inner.borrow().ring.as_raw_fd()
    }

    /// Notes that the descriptor is in one more set.
    pub(super) fn watch(&self) {
        self.watched.set(self.watched.get() + 1);
    }

    /// Notes that the descriptor is in one set fewer.
    pub(super) fn unwatch(&self) {
        self.watched.set(self.watched.get() - 1);
        self.attend(false);
        self.submit();
    }

    pub(super) fn attend(&self, attended: bool) {
        self.attended.set(attended);
    }

    /// Begins a write. `forced`: the disk has no volatile cache, or writes through it when told to. `Err`: not here,
    /// but through glommio.
    pub(super) fn begin(
        self: &Rc<Self>,
        file: &Rc<DmaFile>,
        buf: DmaBuffer,
        pos: u64,
        forced: bool,
    ) -> Result<Moving, DmaBuffer> {
        if self.watched.get() == 0 || !self.makes_room(2) {
            return Err(buf);
        }
        let slot = self.inner.borrow_mut().write(file, buf, pos, forced)?;
        if !self.attended.get() {
            self.submit();
        }
        Ok(self.moving(slot))
    }

    /// Begins a read of whole sectors. `None`: not here, but through glommio.
    pub(super) fn begin_read(
        self: &Rc<Self>,
        file: &Rc<DmaFile>,
        pos: u64,
        len: usize,
    ) -> Option<Moving> {
        let pays = self.attended.get() && !turn::is_under_way() && len <= READ_BYTES_MAX;
        if !pays || !self.makes_room(1) {
            return None;
        }
        let mut inner = self.inner.borrow_mut();
        (inner.reads < READS_MAX).then(|| self.moving(inner.read(file, pos, len)))
    }

    /// Submits if the queue cannot take so many more entries. Returns whether it can then.
    fn makes_room(&self, entries: usize) -> bool {
        let fits = || self.inner.borrow().queued + entries <= ENTRIES as usize;
        if !fits() {
            self.submit();
        }
        fits()
    }

    fn moving(self: &Rc<Self>, slot: usize) -> Moving {
        Moving {
            ring: Rc::clone(self),
            slot,
            look: Timer::new(LOOK_INTERVAL),
        }
    }

    /// Submits the transfers that have been begun.
    pub(super) fn submit(&self) {
        self.enter(0);
    }

    /// Submits, and blocks the thread until `ended` completions have arrived.
    fn enter(&self, ended: usize) {
        let mut inner = self.inner.borrow_mut();
        if inner.queued == 0 && ended == 0 {
            return;
        }
        match inner.ring.submit_and_wait(ended) {
            Ok(count) => {
                // A flush taken separately might run before its write. Only a kernel out of memory takes a part.
                assert_eq!(count, inner.queued, "io_uring_enter took a part");
                inner.queued = 0;
            }
            // Tried again at the next call.
            Err(error) if is_passing(&error) => {}
            Err(error) => panic!("io_uring_enter: {error}"),
        }
    }

    /// Whether a transfer has been begun but not submitted.
    pub(super) fn is_queued(&self) -> bool {
        self.inner.borrow().queued > 0
    }

    /// Whether a single write of one page is the only write in flight, so that few clients wait for it: it holds some
    /// 25 puts of 100 bytes.
    pub(super) fn is_lone(&self) -> bool {
        let inner = self.inner.borrow();
        inner.writes == 1 && inner.write_bytes <= DISK_PAGE_BYTES
    }

    /// Whether the disk was quick at the last write, and so may be at the next.
    pub(super) fn was_quick(&self) -> bool {
        self.inner.borrow().was_quick
    }

    /// Whether any write is in flight.
    pub(super) fn is_writing(&self) -> bool {
        self.inner.borrow().writes > 0
    }

    /// Whether any write or read is in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.inner.borrow().free.len() < SLOTS
    }

    /// Wakes the tasks whose transfers have ended. Returns whether any has.
    pub(super) fn reap(&self) -> bool {
        let mut any = false;
        loop {
            // Woken after the borrow: a waker may do anything, even call this ring.
            let ended = self.inner.borrow_mut().next_ended();
            match ended {
                None => return any,
                Some(waker) => {
                    any = true;
                    if let Some(waker) = waker {
                        waker.wake();
                    }
                }
            }
        }
    }
}

impl Drop for Ring {
    /// Nobody waits any more, but the kernel uses the buffers until it has answered.
    fn drop(&mut self) {
        self.reap();
        while self.is_busy() {
            self.enter(1);
            self.reap();
        }
    }
}

impl Inner {
    fn write(
        &mut self,
        file: &Rc<DmaFile>,
        buf: DmaBuffer,
        pos: u64,
        forced: bool,
    ) -> Result<usize, DmaBuffer> {
        let Ok(len) = u32::try_from(buf.as_bytes().len()) else {
            return Err(buf);
        };
        if self.writes == WRITES_MAX {
            return Err(buf);
        }
        let slot = self.free.pop().expect("writes have slots of their own");
        let fd = types::Fd(file.as_raw_fd());
        let write = opcode::Write::new(fd, buf.as_bytes().as_ptr(), len).offset(pos);
        let data = slot as u64;
        if forced {
            self.push(&[write.rw_flags(libc::RWF_DSYNC).build().user_data(data)]);
        } else {
            // Both answers are asked for. A short write should cancel its flush, whose answer alone (SKIP_SUCCESS)
            // would then do. But when a kernel worker has failed to write the second half, the kernel compares the
            // first half with the second, and runs the flush as if everything had been written (seen on 6.18).
            let flush = opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC);
            self.push(&[
                write.build().flags(squeue::Flags::IO_LINK).user_data(data),
                flush.build().user_data(data | FLUSH),
            ]);
        }
        self.writes += 1;
        self.write_bytes += buf.len();
        self.transfers[slot] = Some(Transfer {
            buf,
            write: Some(Clock::start()),
            _file: Rc::clone(file),
            moved: None,
            flushed: forced.then_some(0),
            state: State::UnderWay(None),
        });
        Ok(slot)
    }

    fn read(&mut self, file: &Rc<DmaFile>, pos: u64, len: usize) -> usize {
        let slot = self.free.pop().expect("reads have slots of their own");
        let mut buf = file.alloc_dma_buffer(len);
        let (fd, into) = (types::Fd(file.as_raw_fd()), buf.as_bytes_mut().as_mut_ptr());
        let read = opcode::Read::new(fd, into, len as u32).offset(pos);
        self.push(&[read.build().user_data(slot as u64)]);
        self.reads += 1;
        self.transfers[slot] = Some(Transfer {
            buf,
            write: None,
            _file: Rc::clone(file),
            moved: None,
            flushed: Some(0),
            state: State::UnderWay(None),
        });
        slot
    }

    fn push(&mut self, entries: &[squeue::Entry]) {
        // SAFETY: `transfers` keeps the buffer, which does not move its bytes, and the file until the kernel has
        // answered; the ring waits for that when it is dropped. If a detached task holds the ring that holds its waker,
        // both leak, and the buffer with them.
        let pushed = unsafe { self.ring.submission().push_multiple(entries) };
        pushed.expect("room has been made");
        self.queued += entries.len();
    }

    /// The next transfer that has ended: the waker of its task, if one waits.
    fn next_ended(&mut self) -> Option<Option<Waker>> {
        loop {
            let answer = self.ring.completion().next()?;
            let slot = (answer.user_data() & !FLUSH) as usize;
            let transfer = self.transfers[slot].as_mut().expect("it is under way");
            match answer.user_data() & FLUSH {
                0 => transfer.moved = Some(answer.result()),
                _ => transfer.flushed = Some(answer.result()),
            }
            let Some(result) = transfer.result() else {
                continue;
            };
            return match std::mem::replace(&mut transfer.state, State::Done(result)) {
                State::UnderWay(waker) => Some(waker),
                State::Abandoned | State::Done(_) => {
                    self.vacate(slot);
                    Some(None)
                }
            };
        }
    }

    fn vacate(&mut self, slot: usize) {
        let transfer = self.transfers[slot].take().expect("it is taken");
        if let Some(clock) = transfer.write {
            self.writes -= 1;
            self.write_bytes -= transfer.buf.len();
            self.was_quick = Duration::from_nanos(clock.now().0) <= QUICK_WRITE_MAX;
        } else {
            self.reads -= 1;
        }
        self.free.push(slot);
    }
}

impl Transfer {
    /// The result of transfer and flush together, once both are known.
    fn result(&self) -> Option<i32> {
        let (moved, flushed) = (self.moved?, self.flushed?);
        // The flush of a write that failed or fell short was cancelled: that is no news.
        let is_whole = usize::try_from(moved) == Ok(self.buf.as_bytes().len());
        Some(if is_whole && flushed < 0 {
            flushed
        } else {
            moved
        })
    }
}

/// A transfer in flight; resolves to the number of bytes moved.
pub(super) struct Moving {
    ring: Rc<Ring>,
    slot: usize,
    look: Timer,
}

impl Moving {
    /// Waits for a read, and copies this part of what it has brought.
    pub(super) async fn bytes(mut self, part: Range<usize>) -> io::Result<Vec<u8>> {
        if (&mut self).await? < part.end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let inner = self.ring.inner.borrow();
        let transfer = inner.transfers[self.slot].as_ref().expect("it is ours");
        Ok(transfer.buf.as_bytes()[part].to_vec())
    }
}

impl Future for Moving {
    type Output = io::Result<usize>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            {
                let mut inner = self.ring.inner.borrow_mut();
                let transfer = inner.transfers[self.slot].as_mut();
                match &mut transfer.expect("it is ours").state {
                    State::Done(result) => {
                        let result = *result;
                        return Poll::Ready(
                            usize::try_from(result)
                                .map_err(|_| io::Error::from_raw_os_error(-result)),
                        );
                    }
                    State::UnderWay(waker) => *waker = Some(cx.waker().clone()),
                    State::Abandoned => unreachable!("somebody waits"),
                }
            }
            if Pin::new(&mut self.look).poll(cx).is_pending() {
                return Poll::Pending;
            }
            self.look = Timer::new(LOOK_INTERVAL);
            // Until the loop comes by again, nothing relies on it.
            self.ring.attend(false);
            self.ring.submit();
            self.ring.reap();
        }
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        let mut inner = self.ring.inner.borrow_mut();
        let transfer = inner.transfers[self.slot].as_mut().expect("it is ours");
        match transfer.state {
            State::Done(_) => inner.vacate(self.slot),
            _ => transfer.state = State::Abandoned,
        }
    }
}

/// Ties the kernel workers of this thread, those for glommio's rings included, to the CPUs the thread may run on.
fn stay_on_this_cpu(ring: &IoUring) -> io::Result<()> {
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

/// Whether `io_uring_enter` was interrupted or short of something: the entries then stay in the queue.
fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM)
    )
}
