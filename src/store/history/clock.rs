//! Pure. The time by which history expires. It is never ahead of the trusted time, and follows even a step of that with
//! caution, because expiry cannot be undone.

use std::time::Duration;

use crate::base::limits::{CLOCK_SPREAD_MS, HISTORY_EXPIRY_DELAY};
use crate::base::time::{Instant, millis};

/// After the wall clock has jumped forward, windows move this many times as fast as time passes.
const CATCH_UP_FACTOR: u32 = 10;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ExpiryClock {
    read_at: Option<Instant>,
    /// The last reading of the wall clock.
    pub wall_ms: u64,
    /// The trusted time at that reading.
    trusted_ms: u64,
    /// The latest time that has been followed.
    reached_ms: u64,
    /// How long the wall clock has run since the start, or since it last jumped forward.
    steady_for: Duration,
}

impl ExpiryClock {
    /// Returns the state after another reading of the wall clock.
    pub(super) fn advanced(self, now: Instant, wall_ms: u64, trusted_ms: u64) -> ExpiryClock {
        let Some(elapsed) = self.read_at.map(|at| now.since(at)) else {
            return ExpiryClock {
                read_at: Some(now),
                wall_ms,
                trusted_ms,
                reached_ms: wall_ms,
                steady_for: Duration::ZERO,
            };
        };
        let has_jumped = wall_ms > self.wall_ms + millis(elapsed) + CLOCK_SPREAD_MS;
        ExpiryClock {
            read_at: Some(now),
            wall_ms,
            trusted_ms,
            reached_ms: wall_ms.clamp(self.reached_ms, self.reached_ms + millis(CATCH_UP_FACTOR * elapsed)),
            steady_for: if has_jumped { Duration::ZERO } else { self.steady_for + elapsed },
        }
    }

    /// Returns the time before which rows with this window may be dropped. Once a whole window has passed, all rows
    /// from before a jump have left it, whatever the true time is.
    pub(super) fn expired_before_ms(self, window_ms: u64) -> u64 {
        if millis(self.steady_for) < window_ms.min(millis(HISTORY_EXPIRY_DELAY)) {
            return 0;
        }
        self.trusted_ms.min(self.reached_ms).saturating_sub(window_ms)
    }
}
