//! The threaded runtime of the client commands: clocks, threads, processes and client sockets, without io_uring.
//!
//! The load generator must cost less than the server that it measures, and needs neither files nor tasks. It therefore
//! runs on ordinary threads with one epoll set each. The threads share no state, and send messages through [`threads`].

#![expect(clippy::disallowed_methods, reason = "rt owns the clock")]

pub(crate) mod inbox;
pub mod net;
pub(crate) mod pool;
pub(crate) mod process;
pub mod threads;

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::time::{Instant, nanos};

/// A monotonic clock that counts from its creation. Copies of a clock return the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock(std::time::Instant);

impl Clock {
    #[must_use]
    pub fn start() -> Clock {
        Clock(std::time::Instant::now())
    }

    #[must_use]
    pub fn now(self) -> Instant {
        Instant(nanos(self.0.elapsed()))
    }
}

/// Wall clock, milliseconds since 1970.
#[must_use]
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    })
}
