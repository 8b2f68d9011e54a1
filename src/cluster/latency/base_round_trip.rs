//! Pure. The time that a round trip to one peer takes without any queue, as pings show it.
//!
//! A ping needs no disk, so it usually measures just that. But it also queues on a link that lacks bandwidth, and at a
//! peer that lacks CPU time. A longer path changes the round trip in one step, whereas a queue changes it from ping to
//! ping. While pings show a queue, the round trip from before it counts.

use std::time::Duration;

use crate::base::time::Instant;
use crate::cluster::standing::PING_INTERVAL;

/// Two round trips differ if one is longer by this much, and by an eighth.
const STEP_MIN: Duration = Duration::from_millis(25);
/// The round trip is steady once this many pings in a row have not differed from the last.
const REPEATS_OF_STEADY: u8 = 2;
/// After a queue, a longer round trip counts as the path only after this many, because a queue can stay level briefly.
const REPEATS_AFTER_QUEUE: u8 = 6;
/// If the round trip has changed this many times without becoming steady, the pings are waiting in a queue. A new path
/// can explain two changes, because one ping may take it in only one direction.
const CHANGES_OF_QUEUE: u8 = 3;
/// Pings count again after they have shown no queue for this long.
const QUEUE_MEMORY: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
pub(super) struct BaseRoundTrip {
    /// When the last ping that was answered had been sent, and how long it took.
    sent_at: Instant,
    took: Duration,
    /// The oldest ping since then.
    unanswered_since: Option<Instant>,
    repeats: u8,
    changes: u8,
    /// The round trip when it was last steady without a queue, or any shorter one since.
    steady: Duration,
    /// When pings last waited in a queue, while that is remembered.
    queued_at: Option<Instant>,
}

fn is_longer(one: Duration, other: Duration) -> bool {
    one >= other + STEP_MIN.max(other / 8)
}

impl BaseRoundTrip {
    pub(super) fn on_ping(&mut self, now: Instant) {
        self.unanswered_since.get_or_insert(now);
    }

    pub(super) fn on_pong(&mut self, now: Instant, took: Duration) {
        let sent_at = now.earlier_by(took);
        self.unanswered_since.take_if(|since| *since <= sent_at);
        // Each link to the peer gets a ping at the same time, and the first answer counts.
        if sent_at.since(self.sent_at) < PING_INTERVAL / 2 && self.sent_at != Instant::default() {
            return;
        }
        if is_longer(took, self.took) || is_longer(self.took, took) {
            self.changes = self.changes.saturating_add(1);
            self.repeats = 0;
        } else {
            self.repeats = self.repeats.saturating_add(1);
        }
        if self.is_steady() {
            self.changes = 0;
        }
        self.sent_at = sent_at;
        self.took = took;
        self.queued_at.take_if(|at| now.since(*at) >= QUEUE_MEMORY);
        let suspects_queue = self.queued_at.is_some() || self.changes >= CHANGES_OF_QUEUE;
        if suspects_queue && is_longer(took, self.steady) {
            self.queued_at = Some(now);
        } else if self.is_steady() && self.queued_at.is_none() || took < self.steady {
            self.steady = took;
        }
    }

    /// Takes the present round trip for the length of the path, if it has stopped changing. A queue that begins later
    /// is still recognised at once.
    pub(super) fn forget_queue(&mut self) {
        if self.repeats >= REPEATS_AFTER_QUEUE {
            self.steady = self.took;
        }
    }

    fn is_steady(&self) -> bool {
        self.repeats >= REPEATS_OF_STEADY
    }

    /// A peer that has not answered a ping is at least as far away as that ping is old.
    pub(super) fn get(&self, now: Instant) -> Duration {
        if self.queued_at.is_some() {
            return self.steady;
        }
        self.took.max(self.unanswered_since.map_or(Duration::ZERO, |since| now.since(since)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the estimate after each of these pings, all in milliseconds.
    fn estimates(estimate: &mut BaseRoundTrip, pings_ms: &[u64]) -> Vec<u64> {
        let mut ping = |took_ms: &u64| {
            let sent_at = estimate.sent_at + PING_INTERVAL;
            let took = Duration::from_millis(*took_ms);
            estimate.on_ping(sent_at);
            estimate.on_pong(sent_at + took, took);
            estimate.get(sent_at + took).as_millis() as u64
        };
        pings_ms.iter().map(&mut ping).collect()
    }

    #[test]
    fn a_longer_path_counts_at_once() {
        let pings = [1, 1, 1, 350, 700, 700, 700, 1];
        assert_eq!(estimates(&mut BaseRoundTrip::default(), &pings), pings);
    }

    #[test]
    fn a_growing_queue_does_not_count_until_it_is_forgotten() {
        let mut estimate = BaseRoundTrip::default();
        assert_eq!(estimates(&mut estimate, &[2, 2, 100, 200, 200, 300, 1, 300]), [2, 2, 100, 200, 200, 2, 1, 1]);
        estimate.forget_queue();
        assert_eq!(estimates(&mut estimate, &[300; 6]), [1; 6], "it was still changing");
        estimate.forget_queue();
        assert_eq!(estimates(&mut estimate, &[300, 1, 100, 200]), [300, 1, 1, 1]);
        estimates(&mut estimate, &[1; 65]);
        assert_eq!(estimates(&mut estimate, &[400]), [400]);
    }

    #[test]
    fn a_silent_peer_is_as_far_away_as_its_oldest_ping_is_old() {
        let mut estimate = BaseRoundTrip::default();
        estimate.on_ping(Instant(0));
        estimate.on_ping(Instant(0) + PING_INTERVAL);
        assert_eq!(estimate.get(Instant(0) + 2 * PING_INTERVAL), 2 * PING_INTERVAL);
    }
}
