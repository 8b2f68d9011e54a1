//! Pure. Estimates the *group wait*: how long a transaction on a popular key takes however few others are admitted.
//!
//! It waits for its node's running group and then for its own, and each of those takes turns with the groups of the
//! other members. Refusing transactions makes groups smaller, but hardly any quicker. Overload control therefore counts
//! this time like distance (docs/decisions/0070-overload.md).

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::hash::Map;
use crate::base::time::Instant;

/// The number of groups from which the wait is estimated.
const RECENT_GROUPS: usize = 8;
/// A small group holds its key for about this many Paxos rounds, each of two round trips.
const ROUNDS_PER_GROUP: u32 = 4;

/// The times of one group that has committed.
#[derive(Clone, Copy)]
pub(super) struct GroupTime {
    /// Includes the wait for the groups of other members.
    pub attempt: Duration,
    /// The time of a Paxos round on one key.
    pub round: Duration,
}

/// The times of the last groups of one queue.
#[derive(Default)]
pub(super) struct GroupTimes(VecDeque<GroupTime>);

impl GroupTimes {
    pub(super) fn add(&mut self, time: GroupTime) {
        self.0.truncate(RECENT_GROUPS - 1);
        self.0.push_front(time);
    }

    /// Returns the group wait, or `None` if no group has committed. `round_trips` are those to the other members.
    pub(super) fn group_wait(&self, round_trips: impl Iterator<Item = Duration>) -> Option<Duration> {
        let mut small_group = ROUNDS_PER_GROUP * self.0.iter().map(|time| time.round).min()?;
        let attempt = self.0.iter().map(|time| time.attempt).sum::<Duration>() / self.0.len() as u32;
        let mut members = 1;
        for round_trip in round_trips {
            members += 1;
            // A commit needs only the nearest members, so the groups of a distant one take longer than it suggests.
            // If even one of them would outlast an attempt, that member evidently takes no turns.
            let distant_group = ROUNDS_PER_GROUP * 2 * round_trip;
            if distant_group <= attempt {
                small_group = small_group.max(distant_group);
            }
        }
        let small_turns = members * small_group;
        // In a longer attempt, the many keys of the groups queue at the disks, or other transactions compete for the
        // key. A limit helps against both, so the longer the attempts are, the less of them counts.
        let counted =
            if attempt <= small_turns { attempt } else { small_turns.mul_f64(small_turns.div_duration_f64(attempt)) };
        // A transaction waits for one to two attempts, and a limit gives the longer waits more weight.
        Some(counted.mul_f64(1.75))
    }
}

/// The group waits that the queues have reported to the core of their clients.
pub(super) struct GroupWaits {
    /// By the fingerprint of the popular key, each with the time of its report.
    by_key: Map<u64, (Instant, Duration)>,
    /// How long a report counts. A queue that has work reports again within the timeout of a transaction.
    lifetime: Duration,
    pruned_at: Instant,
}

impl GroupWaits {
    pub(super) fn new(lifetime: Duration) -> GroupWaits {
        GroupWaits { by_key: Map::default(), lifetime, pruned_at: Instant::default() }
    }

    /// Also forgets the keys whose reports have expired, once in each lifetime.
    pub(super) fn on_report(&mut self, now: Instant, key: u64, wait: Duration) {
        if now.since(self.pruned_at) >= self.lifetime {
            self.pruned_at = now;
            self.by_key.retain(|_, (at, _)| now.since(*at) < self.lifetime);
        }
        self.by_key.insert(key, (now, wait));
    }

    pub(super) fn longest(&self, now: Instant) -> Duration {
        let recent = self.by_key.values().filter(|(at, _)| now.since(*at) < self.lifetime);
        recent.map(|(_, wait)| *wait).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn attempts_count_unless_they_outlast_a_small_group_of_each_member() {
        for (attempt_ms, round_trips_ms, expected_ms) in [
            (80, [10, 10], 140),
            (240, [10, 10], 420),
            (480, [10, 10], 210),
            (480, [10, 30], 840),
            (480, [10, 300], 210),
        ] {
            let mut times = GroupTimes::default();
            for commit_ms in [70, 20, 50] {
                times.add(GroupTime { attempt: ms(attempt_ms), round: ms(commit_ms) });
            }
            let wait = times.group_wait(round_trips_ms.into_iter().map(ms));
            assert_eq!(wait, Some(ms(expected_ms)), "{attempt_ms}, {round_trips_ms:?}");
        }
    }

    #[test]
    fn only_recent_groups_count() {
        let mut times = GroupTimes::default();
        assert_eq!(times.group_wait(std::iter::empty()), None);
        times.add(GroupTime { attempt: ms(4), round: ms(1) });
        for _ in 0..RECENT_GROUPS {
            times.add(GroupTime { attempt: ms(400), round: ms(100) });
        }
        assert_eq!(times.group_wait(std::iter::empty()), Some(ms(700)));
    }

    #[test]
    fn the_slowest_key_counts_until_it_reports_again_or_its_report_expires() {
        let mut waits = GroupWaits::new(ms(1000));
        let at = |milliseconds| Instant::default() + ms(milliseconds);
        waits.on_report(at(0), 1, ms(900));
        waits.on_report(at(100), 2, ms(50));
        assert_eq!(waits.longest(at(200)), ms(900));
        waits.on_report(at(300), 1, ms(20));
        assert_eq!([at(300), at(1100), at(1300)].map(|now| waits.longest(now)), [ms(50), ms(20), ms(0)]);
        waits.on_report(at(1300), 3, ms(1));
        assert_eq!(waits.by_key.len(), 1);
    }
}
