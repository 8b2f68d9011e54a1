//! Pure. The schedule of a lease: when it is renewed, and when the command is ended if no renewal has succeeded.
//!
//! ```text
//! request sent   renew                          SIGTERM        SIGKILL      ttl is over
//!      │───────────│───────────────────────────────│──────────────│─────────────│
//!        a quarter       attempts to renew           grace period     margin
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::time::Instant;

/// The time that is allowed for finding and killing the command's processes.
const KILL_MARGIN: Duration = Duration::from_millis(200);

/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);

/// The periods into which a `ttl` is divided.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    /// The part of the `ttl` in which the command may run.
    usable: Duration,
}

/// The times at which a command gets SIGTERM and SIGKILL, in nanoseconds since the host has booted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deadlines {
    terminate_at: u64,
    kill_at: u64,
}

impl Schedule {
    /// The node that computes the expiry may be behind the other members by `CLOCK_SKEW_MAX`, and the node that grants
    /// the lock to the next holder may be ahead by as much. A hundredth of the `ttl` allows for a slow local clock.
    pub(super) fn of(ttl: Duration) -> Schedule {
        Schedule { usable: ttl.saturating_sub(2 * CLOCK_SKEW_MAX + ttl / 100 + KILL_MARGIN) }
    }

    /// Returns when to renew a lease whose request was first sent at `since`.
    pub(super) fn renew_at(self, since: Instant) -> Instant {
        since + self.usable / 4
    }

    /// Returns how long a holder waits for one node before it asks the next one. Four attempts fit before SIGTERM.
    pub(super) fn attempt_timeout(self) -> Duration {
        self.usable / 8
    }

    /// Returns the deadlines of a lease whose request was first sent at `since`.
    pub(super) fn deadlines(self, since: Instant) -> Deadlines {
        let grace = GRACE_MAX.min(self.usable / 4);
        Deadlines { terminate_at: (since + (self.usable - grace)).0, kill_at: (since + self.usable).0 }
    }
}

impl Deadlines {
    pub(super) fn terminate_at(self) -> Instant {
        Instant(self.terminate_at)
    }

    pub(super) fn kill_at(self) -> Instant {
        Instant(self.kill_at)
    }

    /// Returns when to kill a command that gets SIGTERM at `now`: after the grace period, but within the lease.
    pub(super) fn kill_at_if_terminated(self, now: Instant) -> Instant {
        let grace = self.kill_at() - self.terminate_at();
        self.kill_at().min(now + grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::{LOCK_TTL_MIN, TTL_MAX};

    #[test]
    fn the_command_is_killed_before_any_tolerated_clock_sees_the_expiry() {
        let since = Instant(7);
        for ttl in [LOCK_TTL_MIN, Duration::from_secs(15), TTL_MAX] {
            let schedule = Schedule::of(ttl);
            let deadlines = schedule.deadlines(since);
            let last_attempt_ends = schedule.renew_at(since) + 4 * schedule.attempt_timeout();
            assert!(since < schedule.renew_at(since), "{ttl:?}");
            assert!(last_attempt_ends <= deadlines.terminate_at(), "{ttl:?}");
            assert!(deadlines.terminate_at() < deadlines.kill_at(), "{ttl:?}");
            assert!(deadlines.kill_at() + 2 * CLOCK_SKEW_MAX < since + ttl);
        }
    }
}
