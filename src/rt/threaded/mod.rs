//! The threaded runtime of the client commands: clocks, threads, processes and client sockets, without io_uring.
//!
//! The load generator must cost less than the server that it measures, and needs neither files nor tasks. It therefore
//! runs on ordinary threads with one epoll set each. The threads share no state, and send messages through [`threads`].

#![expect(clippy::disallowed_methods, reason = "rt owns the clock")]

pub(crate) mod child;
pub(crate) mod inbox;
pub(crate) mod net;
pub(crate) mod pipe;
pub(crate) mod pool;
pub(crate) mod process;
pub(crate) mod stream;
pub(crate) mod threads;

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::time::Instant;

/// A monotonic clock that counts from its creation. Copies of a clock return the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock(u64);

impl Clock {
    #[must_use]
    pub fn start() -> Clock {
        Clock(monotonic_nanos())
    }

    #[must_use]
    pub(crate) fn now(self) -> Instant {
        Instant(monotonic_nanos().saturating_sub(self.0))
    }
}

/// Reads the clock of `std::time::Instant`, whose checked arithmetic takes more instructions than the read itself.
#[expect(unsafe_code, reason = "a bench hooks libc's clock_gettime, which rustix would bypass")]
fn monotonic_nanos() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` lives across the call, which cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    time.tv_sec.cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}

/// Wall clock, milliseconds since 1970.
#[must_use]
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Blocks the calling thread, which must not be that of a core.
#[expect(clippy::disallowed_methods, reason = "this thread serves no core")]
pub(crate) fn sleep(pause: std::time::Duration) {
    std::thread::sleep(pause);
}
