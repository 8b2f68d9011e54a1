//! Pure. The delay and the budget of hedged requests.
//!
//! A request is hedged when it has taken longer than about 98 % of the recent requests to the same peers. Delays come
//! in bursts, which such a percentile follows too late, so a budget also limits the share of hedged requests. A request
//! beyond the budget is still hedged, but so late that only a replica that does not respond causes it.

use std::time::Duration;

/// The shortest delay of a hedged request. A shorter one would react to the scheduling of threads.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// The delay for a peer that has not been measured, and the shortest delay while the budget is overdrawn.
const DELAY_LONG: Duration = Duration::from_millis(20);
/// A percentile is at most this many times the peer's typical latency, or twice `DELAY_LONG` if that is more.
const TAIL_PER_TYPICAL_MAX: u32 = 4;
/// A response above the percentile raises it by one part in `RAISE`, and any other lowers it by one part in `LOWER`.
/// The two balance when 2.2 % of the responses are above the percentile.
const RAISE: u32 = 4;
const LOWER: u32 = 200;
/// The number of requests that pay for one hedged request.
const REQUESTS_PER_HEDGE: i32 = 25;
/// The limits of the budget, in requests. Ten hedged requests can be saved up, and 256 can be owed.
const CREDIT_MAX: i32 = 10 * REQUESTS_PER_HEDGE;
const CREDIT_MIN: i32 = -256 * REQUESTS_PER_HEDGE;

/// A running estimate of the 98th percentile of one peer's response times, or `None` before its first response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tail(Option<Duration>);

impl Tail {
    pub(super) fn add(&mut self, took: Duration) {
        let tail = match self.0 {
            None => 2 * took,
            Some(tail) if took > tail => tail + tail / RAISE,
            Some(tail) => tail - tail / LOWER,
        };
        self.0 = Some(tail.max(DELAY_MIN));
    }

    /// Bounds the percentile by the peer's typical latency, so that a past stall does not delay hedging for long.
    pub(super) fn limit(&mut self, typical: Option<Duration>) {
        if let (Some(tail), Some(typical)) = (&mut self.0, typical) {
            *tail = (TAIL_PER_TYPICAL_MAX * typical)
                .max(2 * DELAY_LONG)
                .min(*tail);
        }
    }

    /// The time after which a request to this peer is hedged.
    pub(super) fn delay(self) -> Duration {
        self.0.unwrap_or(DELAY_LONG)
    }
}

/// A token bucket that each request adds to, and each hedged request takes from.
#[derive(Debug)]
pub(super) struct Budget {
    credit: i32,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { credit: CREDIT_MAX }
    }
}

impl Budget {
    /// Counts a request. Returns `delay` if the budget allows a hedged request, and otherwise a much longer delay.
    pub(super) fn admit(&mut self, delay: Duration) -> Duration {
        self.credit = CREDIT_MAX.min(self.credit + 1);
        match self.credit >= REQUESTS_PER_HEDGE {
            true => delay,
            false => DELAY_LONG.max(2 * delay),
        }
    }

    pub(super) fn spend(&mut self) {
        self.credit = CREDIT_MIN.max(self.credit - REQUESTS_PER_HEDGE);
    }

    /// Pays for one additional request if more than half of the budget is left. Returns true if it has.
    pub(super) fn spend_if_ample(&mut self) -> bool {
        let is_ample = self.credit > CREDIT_MAX / 2;
        if is_ample {
            self.spend();
        }
        is_ample
    }
}
