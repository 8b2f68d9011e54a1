//! When a lease is renewed and given up. The times are those of the command `kvstore lock`.

use std::time::Duration;

use crate::Error;

const TTL_MIN: Duration = Duration::from_secs(2);
/// The node that computes an expiry may be behind the others by this much, and the one that grants the lock to the next
/// holder may be ahead by as much.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(500);
const STOP_MARGIN: Duration = Duration::from_millis(200);
/// The longest time that a holder gets to end its work.
const GRACE_MAX: Duration = Duration::from_secs(10);

/// Divides the time to live of a lease. Its times count from sending the request that has set that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) ttl: Duration,
    pub(super) renew_after: Duration,
    pub(super) lost_after: Duration,
    /// The wait before a further node is asked. Four attempts fit between `renew_after` and `lost_after`.
    pub(super) hedge_after: Duration,
}

impl Schedule {
    pub(super) fn of(ttl: Duration) -> Result<Schedule, Error> {
        if ttl < TTL_MIN {
            return Err(Error::invalid_argument(format!("a lease must last at least {TTL_MIN:?}, but got {ttl:?}")));
        }
        // A hundredth allows for a slow local clock.
        let usable = ttl - 2 * CLOCK_SKEW_MAX - ttl / 100 - STOP_MARGIN;
        let lost_after = usable - GRACE_MAX.min(usable / 4);
        Ok(Schedule { ttl, renew_after: usable / 4, lost_after, hedge_after: usable / 8 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schedule_is_that_of_the_command() {
        let Schedule { renew_after, lost_after, hedge_after, .. } = Schedule::of(Duration::from_secs(20)).unwrap();
        assert_eq!([renew_after, lost_after, hedge_after].map(|time| time.as_millis()), [4650, 13_950, 2325]);
        assert!(Schedule::of(Duration::from_millis(1999)).is_err());
    }
}
