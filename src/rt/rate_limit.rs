//! A rate limit that all cores share, so that one connection can use all of it. It is the generic cell rate algorithm,
//! whose state is a single time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::limits::TOKEN_RATE_BURST;
use crate::base::time::{Instant, nanos};

/// A limit on requests per second. Its clones share the allowance.
#[derive(Clone, Debug)]
pub(crate) struct RateLimit {
    pub per_second: u64,
    /// The time at which the allowance is full again, in nanoseconds.
    full_at: Arc<AtomicU64>,
}

impl RateLimit {
    pub(crate) fn new(per_second: u64) -> RateLimit {
        RateLimit { per_second, full_at: Arc::default() }
    }

    /// Takes the allowance for `requests` if that for one is left. Otherwise returns the time until it is.
    pub(crate) fn take(&self, now: Instant, requests: u64) -> Result<(), Duration> {
        let interval = nanos(Duration::from_secs(1)) / self.per_second;
        let full_at_max = (now + TOKEN_RATE_BURST).0 - interval;
        let advance = |full_at: u64| (full_at <= full_at_max).then(|| full_at.max(now.0) + requests * interval);
        let taken = self.full_at.try_update(Ordering::Relaxed, Ordering::Relaxed, advance);
        taken.map(drop).map_err(|full_at| Duration::from_nanos(full_at - full_at_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(0) + Duration::from_millis(ms)
    }

    #[test]
    fn all_clones_together_get_the_rate_and_a_burst_of_one_second() {
        let limit = RateLimit::new(500);
        let passed = |ms| (0..2000).filter(|_| limit.clone().take(at(ms), 1).is_ok()).count();
        assert_eq!([0, 1, 2, 1002, 60_000].map(passed), [500, 0, 1, 500, 500]);
    }

    #[test]
    fn a_large_request_overdraws_the_allowance() {
        let limit = RateLimit::new(2);
        assert_eq!([1, 10, 1].map(|cost| limit.take(at(0), cost)), [Ok(()), Ok(()), Err(Duration::from_secs(5))]);
        assert_eq!(limit.take(at(5000), 1), Ok(()));
    }
}
