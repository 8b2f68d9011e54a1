//! Clock, threads and client sockets without io_uring, for tools that talk to servers.
//!
//! The load generator must cost less than what it measures, and needs no files and no tasks, so it runs on plain threads
//! with an epoll set each. Threads share nothing; [`threads`] carries
//! their messages.

#![expect(clippy::disallowed_methods, reason = "rt owns the clock")]

pub mod net;
pub mod threads;

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::time::{Instant, nanos};

/// Monotonic time since the start. Copies agree.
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
