//! An epoll set, and the events that it last reported.

#![expect(unsafe_code, reason = "rustix cannot choose epoll_pwait2 at run time, and a bench hooks libc's epoll_ctl")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::epoll;

/// The maximum number of events from one wait, so that a core's sockets cannot starve its other tasks.
const EVENTS_MAX: usize = 256;

pub(super) const READABLE: u32 = libc::EPOLLIN as u32;
pub(super) const WRITABLE: u32 = libc::EPOLLOUT as u32;
pub(super) const BROKEN: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;
/// The peer has closed its sending side, or the connection has failed.
pub(super) const PEER_CLOSED: u32 = libc::EPOLLRDHUP as u32 | BROKEN;
/// Edge-triggered: readiness is reported when it begins, not for as long as it lasts.
pub(super) const EDGE: u32 = libc::EPOLLET as u32;

pub(super) struct Epoll {
    set: OwnedFd,
    /// The events that the last wait returned.
    pub(super) ready_events: Vec<libc::epoll_event>,
}

impl Epoll {
    pub(super) fn new() -> io::Result<Epoll> {
        let set = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Epoll { set, ready_events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Adds, modifies or removes the registration of `fd`. `change` is one of `EPOLL_CTL_*`.
    pub(super) fn watch(&self, change: i32, fd: &impl AsRawFd, interest: u32, token: u64) -> io::Result<()> {
        let mut event = libc::epoll_event { events: interest, u64: token };
        let set = self.set.as_raw_fd();
        let fd = fd.as_raw_fd();
        // SAFETY: `event` lives across the call; bad descriptors are reported, not undefined.
        match unsafe { libc::epoll_ctl(set, change, fd, &raw mut event) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Waits for events for up to `timeout`, and returns their number. Fails on kernels before 5.11, and where a
    /// seccomp filter forbids `epoll_pwait2`.
    pub(super) fn wait(&mut self, timeout: Duration) -> io::Result<usize> {
        let timeout = timespec(timeout);
        // SAFETY: `ready_events` has room for EVENTS_MAX events; the kernel only reads the time; there is no signal
        // mask.
        let count = unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                self.set.as_raw_fd(),
                self.ready_events.as_mut_ptr(),
                EVENTS_MAX as libc::c_int,
                &raw const timeout,
                std::ptr::null::<libc::sigset_t>(),
                0_usize,
            )
        };
        self.set_event_count(count)
    }

    /// Like [`Epoll::wait`], but with a timeout in milliseconds, which works on every kernel.
    pub(super) fn wait_millis(&mut self, timeout: i32) -> io::Result<usize> {
        let set = self.set.as_raw_fd();
        let buffer = self.ready_events.as_mut_ptr();
        // SAFETY: `ready_events` has room for EVENTS_MAX events.
        let count = unsafe { libc::epoll_wait(set, buffer, EVENTS_MAX as i32, timeout) };
        self.set_event_count(count.into())
    }

    fn set_event_count(&mut self, count: i64) -> io::Result<usize> {
        self.ready_events.clear();
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        // SAFETY: the kernel has filled the first `count` entries, which is within the capacity it was told.
        unsafe { self.ready_events.set_len(count) };
        Ok(count)
    }
}

impl AsFd for Epoll {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.set.as_fd()
    }
}

pub(super) fn timespec(duration: Duration) -> libc::timespec {
    libc::timespec { tv_sec: duration.as_secs() as libc::time_t, tv_nsec: duration.subsec_nanos().into() }
}
