//! Pure. The delay and the budget of hedged requests.
//!
//! A request is hedged when it has taken longer than about 98 % of the recent requests to the same peers. Delays come
//! in bursts, which such a percentile follows too late, so a budget also limits the share of hedged requests. A request
//! beyond the budget is still hedged, but so late that only a replica that does not respond causes it.

use std::time::Duration;

use crate::base::time::nanos;

/// The shortest delay of a hedged request. A shorter one would react to the scheduling of threads.
const DELAY_MIN_NS: u64 = 1_000_000;
/// The delay for a peer that has not been measured, and the shortest delay while the budget is overdrawn.
const DELAY_LONG_NS: u64 = 20_000_000;
/// A percentile is at most this many times the peer's lowest mean latency, or twice `DELAY_LONG_NS` if that is more.
const TAIL_PER_MEAN_MAX: u64 = 4;
/// A response above the percentile raises it by one part in `RAISE`, and any other lowers it by one part in `LOWER`.
/// The two balance when 2.2 % of the responses are above the percentile.
const RAISE: u64 = 4;
const LOWER: u64 = 200;
/// The number of requests that pay for one hedged request.
const REQUESTS_PER_HEDGE: i32 = 25;
/// The limits of the budget, in requests. Ten hedged requests can be saved up, and 256 can be owed.
const CREDIT_MAX: i32 = 10 * REQUESTS_PER_HEDGE;
const CREDIT_MIN: i32 = -256 * REQUESTS_PER_HEDGE;

/// A running estimate of the 98th percentile of one peer's response times in nanoseconds, or `None` before its first
/// response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tail(Option<u64>);

impl Tail {
    pub(super) fn add(&mut self, took_ns: u64) {
        let tail = match self.0 {
            None => 2 * took_ns,
            Some(tail) if took_ns > tail => tail + tail / RAISE,
            Some(tail) => tail - tail / LOWER,
        };
        self.0 = Some(tail.max(DELAY_MIN_NS));
    }

    /// Bounds the percentile by the mean of the peer's fastest window, so that a past stall does not delay hedging.
    pub(super) fn limit(&mut self, mean: Option<Duration>) {
        if let (Some(tail), Some(mean)) = (&mut self.0, mean) {
            *tail = (TAIL_PER_MEAN_MAX * nanos(mean)).max(2 * DELAY_LONG_NS).min(*tail);
        }
    }

    /// The time after which a request to this peer is hedged.
    pub(super) fn delay_ns(self) -> u64 {
        self.0.unwrap_or(DELAY_LONG_NS)
    }
}

/// A token bucket that each request adds to, and each hedged request takes from.
#[derive(Debug)]
pub(super) struct Budget {
    credit: i32,
    /// True while reads are overloaded. Many are then slow, and hedging them all would take the capacity of others.
    pub is_strict: bool,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { credit: CREDIT_MAX, is_strict: false }
    }
}

impl Budget {
    /// Counts a request. Returns `delay_ns` if the budget allows a hedged request, and otherwise a much longer delay.
    pub(super) fn admit(&mut self, delay_ns: u64) -> u64 {
        self.credit = CREDIT_MAX.min(self.credit + 1);
        if self.credit >= REQUESTS_PER_HEDGE {
            delay_ns
        } else if self.is_strict {
            u64::MAX
        } else {
            DELAY_LONG_NS.max(2 * delay_ns)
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
