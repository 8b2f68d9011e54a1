//! Pure. The distance that counts for the writers of a contended key.
//!
//! When the distance falls, for example because a nearer member now proposes, new requests still wait behind those that
//! have gone the long way. So the longer distance counts until all of those have ended.

use std::time::Duration;

use crate::base::time::Instant;

#[derive(Default)]
pub(super) struct HeldDistance {
    longest: Duration,
    fall: Option<Fall>,
}

struct Fall {
    at: Instant,
    /// The requests that were in progress at that time, and still are.
    earlier_requests: u32,
}

impl HeldDistance {
    pub(super) fn on_request_ended(&mut self, began: Instant) {
        if let Some(fall) = self.fall.as_mut().filter(|fall| began <= fall.at) {
            // A request may also have begun just after the fall, at the same instant.
            fall.earlier_requests = fall.earlier_requests.saturating_sub(1);
        }
    }

    /// Takes the `present` distance, and returns the one that counts for the waits since the last review.
    pub(super) fn review(&mut self, now: Instant, present: Duration, in_progress: u32) -> Duration {
        let counted = self.longest.max(present);
        let fall = self.fall.get_or_insert(Fall { at: now, earlier_requests: in_progress });
        if present == counted || fall.earlier_requests == 0 {
            *self = HeldDistance { longest: present, fall: None };
        }
        counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_distance_counts_at_once_and_until_its_requests_have_ended() {
        let [short, long] = [10, 900].map(Duration::from_millis);
        let mut distance = HeldDistance::default();
        assert_eq!(distance.review(Instant(10), short, 5), short);
        assert_eq!(distance.review(Instant(20), long, 5), long);
        assert_eq!(distance.review(Instant(30), short, 2), long);
        for began in [Instant(25), Instant(35), Instant(36)] {
            distance.on_request_ended(began);
        }
        assert_eq!(distance.review(Instant(40), short, 7), long);
        distance.on_request_ended(Instant(15));
        assert_eq!(distance.review(Instant(50), short, 7), long, "the last of them has ended since the review before");
        assert_eq!(distance.review(Instant(60), short, 7), short);
    }
}
