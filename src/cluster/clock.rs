//! Pure. Clock skew detection: estimates the offsets between this node's wall clock and those of the other members,
//! from the times in their pongs.
//!
//! A peer is assumed to have read its clock halfway through the round trip of the ping. That is wrong by at most half
//! the round trip, so each offset is reduced by this uncertainty.
//!
//! ```text
//!  ping is sent ────────── peer reads its wall clock ────────── pong arrives
//!  sent         ◀──────────────── round trip ────────────────▶  now
//! ```
//!
//! Of two writes, the one with the higher version wins, and a version begins with the coordinator's wall clock. The
//! writes of a node whose clock is behind would lose to older writes, and those of a node whose clock is ahead would
//! win over newer ones. A node with a skewed clock therefore refuses client writes ([`Clocks::fenced`]). It still
//! serves reads, and stores the writes that other nodes coordinate.
//!
//! The local clock is skewed if the clocks of more than half of the members are known, and it differs from their median
//! by more than `CLOCK_SKEW_MAX`. The local clock counts as one of the known clocks. With an even number of clocks, the
//! median is the middle clock that is nearer to the local one, because two members that disagree cannot tell which of
//! them is wrong.
//!
//! A node that refuses writes does not resume them for lack of evidence. In that state, the median is the middle clock
//! that is farther from the local one. While too few clocks are known, the majority's last known time is extrapolated
//! with the local monotonic clock.
//!
//! A sample is stored as the difference between the peer's wall clock and the local monotonic clock, which no operator
//! can set. A step of the local wall clock is therefore detected at the next check, without a new pong. A sample is
//! discarded after `KEPT`, before drift can make it wrong.
//!
//! This module neither sets a clock nor checks the versions of other nodes. `base::version` limits which versions the
//! hybrid logical clock follows.

use std::time::Duration;

use crate::base::limits::{CLOCK_SKEW_MAX, CLOCK_SKEW_TOLD};
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// How long a sample of a peer's clock stays valid. A drift of 500 ppm causes an error of 30 ms in that time.
const KEPT: Duration = Duration::from_secs(60);
/// How long a sample is preferred to a later one with a longer round trip.
const SHARP: Duration = Duration::from_secs(5);
/// The offset in milliseconds below which a logged skew counts as resolved. It is lower than `CLOCK_SKEW_TOLD`, so that
/// an offset near that threshold is not logged repeatedly.
const MENDED_BELOW: u64 = CLOCK_SKEW_TOLD.as_millis() as u64 / 2;
/// The offset in milliseconds below which client writes are accepted again. It is lower than `CLOCK_SKEW_MAX`, so that
/// an offset near that limit does not switch writes on and off.
const FREED_BELOW: u64 = CLOCK_SKEW_MAX.as_millis() as u64 - 100;

/// A change in clock skew that should be logged. An offset is the number of milliseconds by which the other clock is
/// ahead of the local one, and is negative if it is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The offset of this member's clock has exceeded the warning threshold.
    Apart(NodeId, i64),
    /// This member's clock agrees with the local one again.
    Together(NodeId),
    /// Client writes are refused from now on, because the majority's time has this offset.
    Fenced(i64),
    /// Client writes are accepted again.
    Freed,
}

/// One core's estimates of the clocks of all members. Each core owns one instance.
#[derive(Debug)]
pub struct Clocks {
    /// The sample of each peer's clock, indexed by [`NodeId`]. The entry of this node stays empty.
    seen: Vec<Option<Seen>>,
    /// The number of members, including this node.
    members: usize,
    /// For each member, whether its skew has been logged and is not yet resolved.
    apart: Vec<bool>,
    /// The local wall clock minus the local monotonic clock, at the last check.
    ours_ms: i64,
    /// How far the majority's time was ahead of the local wall clock at the last check.
    offset_ms: i64,
    /// The majority's wall clock minus the local monotonic clock, at the last check.
    most_ms: i64,
    /// True while client writes are refused because of clock skew.
    fenced: bool,
    /// True if the clocks of a majority, including this node, are within `CLOCK_SKEW_MAX` of the local clock.
    confirmed: bool,
    /// The changes that the last check found.
    news: Vec<News>,
}

/// One measurement of a peer's clock.
#[derive(Clone, Copy, Debug)]
struct Seen {
    /// The peer's wall clock minus the local monotonic clock.
    lead_ms: i64,
    /// The maximum error of the measurement: half of the round trip.
    doubt: Duration,
    at: Instant,
}

impl Clocks {
    /// `members` includes this node.
    #[must_use]
    pub fn new(members: usize) -> Clocks {
        Clocks {
            seen: vec![None; members],
            members,
            apart: vec![false; members],
            ours_ms: 0,
            offset_ms: 0,
            most_ms: 0,
            fenced: false,
            confirmed: false,
            news: Vec::new(),
        }
    }

    /// Sets the other members after a membership change, and drops the samples of all other nodes. All ids are below
    /// `ids`.
    pub fn regroup(&mut self, others: &[NodeId], ids: usize) {
        self.seen.resize(ids, None);
        self.apart.resize(ids, false);
        self.members = others.len() + 1;
        for (node, seen) in (0..).map(NodeId).zip(&mut self.seen) {
            *seen = seen.filter(|_| others.contains(&node));
        }
    }

    /// Records the pong to a ping that was sent at `sent`. The peer's wall clock showed `wall_ms` at some time between
    /// `sent` and `now`.
    pub fn heard(&mut self, node: NodeId, sent: Instant, now: Instant, wall_ms: u64) {
        let doubt = now.since(sent) / 2;
        let place = &mut self.seen[node.index()];
        let sharper = |old: &Seen| old.doubt < doubt && now.since(old.at) < SHARP;
        if place.as_ref().is_some_and(sharper) {
            return;
        }
        *place = Some(Seen {
            lead_ms: lead_ms(sent + doubt, wall_ms),
            doubt,
            at: now,
        });
    }

    /// True if there is a recent sample of this member's clock.
    #[must_use]
    pub fn knows(&self, node: NodeId) -> bool {
        self.seen[node.index()].is_some()
    }

    /// True if the local wall clock has been stepped since the last check. This is cheap enough to call before every
    /// version is assigned.
    #[must_use]
    pub fn was_set(&self, now: Instant, wall_ms: u64) -> bool {
        lead_ms(now, wall_ms).abs_diff(self.ours_ms) >= MENDED_BELOW
    }

    /// Compares all known clocks with the local one, discards expired samples, and returns the changes to log.
    pub fn judge(&mut self, now: Instant, wall_ms: u64) -> &[News] {
        self.news.clear();
        let ours = lead_ms(now, wall_ms);
        self.ours_ms = ours;
        let mut offsets = vec![0];
        for (index, place) in self.seen.iter_mut().enumerate() {
            let Some(seen) = place.filter(|seen| now.since(seen.at) < KEPT) else {
                *place = None;
                continue;
            };
            let offset = shrunk(seen.lead_ms.saturating_sub(ours), seen.doubt);
            offsets.push(offset);
            let node = NodeId(index as u16);
            let apart = &mut self.apart[index];
            if !*apart && offset.unsigned_abs() > CLOCK_SKEW_TOLD.as_millis() as u64 {
                *apart = true;
                self.news.push(News::Apart(node, offset));
            } else if *apart && offset.unsigned_abs() < MENDED_BELOW {
                *apart = false;
                self.news.push(News::Together(node));
            }
        }
        let limit = CLOCK_SKEW_MAX.as_millis() as u64;
        let close = offsets
            .iter()
            .filter(|offset| offset.unsigned_abs() <= limit);
        self.confirmed = 2 * close.count() > self.members;
        self.offset_ms = match (2 * offsets.len() > self.members, self.fenced) {
            (true, fenced) => median(&mut offsets, fenced),
            (false, true) => self.most_ms.saturating_sub(ours),
            (false, false) => 0,
        };
        self.most_ms = ours.saturating_add(self.offset_ms);
        let far = self.offset_ms.unsigned_abs();
        if !self.fenced && far > limit {
            self.fenced = true;
            self.news.push(News::Fenced(self.offset_ms));
        } else if self.fenced && far < FREED_BELOW {
            self.fenced = false;
            self.news.push(News::Freed);
        }
        &self.news
    }

    /// Returns how many milliseconds the majority's time is ahead of the local clock, if client writes are refused
    /// because of that skew.
    #[must_use]
    pub fn fenced(&self) -> Option<i64> {
        self.fenced.then_some(self.offset_ms)
    }

    /// True if the clocks of a majority are known and agree with the local clock. If the clocks of a two-member cluster
    /// differ, neither is confirmed.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// Returns how many milliseconds the majority's time is ahead of the local clock, or 0 if that is unknown.
    #[must_use]
    pub fn offset_ms(&self) -> i64 {
        self.offset_ms
    }
}

/// Returns a wall clock reading minus the local monotonic clock. The result saturates, because a peer may send any
/// number as its time.
fn lead_ms(at: Instant, wall_ms: u64) -> i64 {
    let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
    wall_ms.saturating_sub((at.0 / 1_000_000) as i64)
}

/// Returns the part of an offset that is certain: the offset moved towards zero by the uncertainty.
fn shrunk(offset_ms: i64, doubt: Duration) -> i64 {
    let certain = offset_ms
        .unsigned_abs()
        .saturating_sub(doubt.as_millis() as u64);
    offset_ms.signum() * certain as i64
}

/// Returns the median offset. Of two middle offsets it returns the one nearer to 0 or, if `farther` is set, the other
/// one.
fn median(offsets: &mut [i64], farther: bool) -> i64 {
    offsets.sort_unstable();
    let mut middle = [offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2]];
    middle.sort_unstable_by_key(|offset| offset.unsigned_abs());
    middle[usize::from(farther)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wall clock at the start of a test.
    const EPOCH_MS: u64 = 1_764_000_000_000;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    /// Records a pong from a clock that is `ahead_ms` ahead of the true time, after a round trip of `trip_ms`.
    fn pong(clocks: &mut Clocks, node: u16, now_ms: u64, ahead_ms: i64, trip_ms: u64) {
        let read = EPOCH_MS + now_ms - trip_ms / 2;
        let wall_ms = read.saturating_add_signed(ahead_ms);
        clocks.heard(NodeId(node), at(now_ms - trip_ms), at(now_ms), wall_ms);
    }

    /// Runs a check while the local clock is `ours_ms` ahead of the true time.
    fn judge(clocks: &mut Clocks, now_ms: u64, ours_ms: i64) -> Vec<News> {
        let wall_ms = (EPOCH_MS + now_ms).saturating_add_signed(ours_ms);
        clocks.judge(at(now_ms), wall_ms).to_vec()
    }

    #[test]
    fn the_majority_tells_whose_clock_is_wrong() {
        // Each case gives the number of members, the error of the local clock and the errors of the known peers,
        // followed by the expected offset and whether writes are refused.
        for (members, ours, others, offset, fenced) in [
            (3, 0, &[0, 0][..], 0, false),
            (3, 3_600_000, &[0, 0], -3_600_000, true),
            (3, -3_600_000, &[0, 20], 3_600_000, true),
            // One of the others is wrong.
            (3, 0, &[0, 3_600_000], 0, false),
            // The peers disagree with this node and with each other, and the local clock is the median.
            (3, 0, &[-900, 900], 0, false),
            // An offset equal to the limit is allowed.
            (3, -500, &[0, 0], 500, false),
            (3, -501, &[0, 0], 501, true),
            // With two clocks, it is impossible to tell which one is wrong.
            (2, 3_600_000, &[0], 0, false),
            (3, 3_600_000, &[0], 0, false),
            // Two of five clocks are not a majority.
            (5, 3_600_000, &[0], 0, false),
            (5, 3_600_000, &[0, 0], -3_600_000, true),
            (4, 3_600_000, &[0, 0, 0], -3_600_000, true),
            (4, 3_600_000, &[0, 0, 3_600_000], 0, false),
        ] {
            let mut clocks = Clocks::new(members);
            for (node, ahead) in others.iter().enumerate() {
                pong(&mut clocks, node as u16 + 1, 1000, *ahead, 0);
            }
            judge(&mut clocks, 1000, ours);
            let got = (clocks.offset_ms(), clocks.fenced().is_some());
            assert_eq!(got, (offset, fenced), "{members} {ours} {others:?}");
        }
    }

    #[test]
    fn each_trouble_is_told_once_and_its_end_too() {
        let mut clocks = Clocks::new(3);
        let both = |clocks: &mut Clocks, now_ms| {
            pong(clocks, 1, now_ms, 0, 2);
            pong(clocks, 2, now_ms, 0, 2);
        };
        both(&mut clocks, 500);
        assert_eq!(judge(&mut clocks, 500, 0), []);
        assert_eq!(judge(&mut clocks, 1000, 101), []);
        let apart = [1, 2].map(|node| News::Apart(NodeId(node), -200));
        assert_eq!(judge(&mut clocks, 1500, 201), apart);
        assert_eq!(judge(&mut clocks, 2000, 201), []);
        // No new pong has arrived, but the step of the local clock is detected.
        assert_eq!(judge(&mut clocks, 2500, 1001), [News::Fenced(-1000)]);
        assert_eq!(
            judge(&mut clocks, 3000, 450),
            [],
            "not far enough from the limit"
        );
        assert_eq!(judge(&mut clocks, 3500, 301), [News::Freed]);
        let together = [1, 2].map(|node| News::Together(NodeId(node)));
        assert_eq!(judge(&mut clocks, 4000, 0), together);
    }

    #[test]
    fn a_time_beyond_all_calendars_is_only_far_away() {
        let mut clocks = Clocks::new(3);
        for (node, wall_ms) in [(1, u64::MAX), (2, 1 << 63)] {
            clocks.heard(NodeId(node), at(0), at(1000), wall_ms);
        }
        judge(&mut clocks, 1000, 0);
        assert!(clocks.fenced().is_some());
        clocks.heard(NodeId(1), at(0), at(1000), 0);
        judge(&mut clocks, 1000, 0);
        assert!(clocks.fenced().is_none(), "in the middle");
    }

    #[test]
    fn a_slow_trip_proves_little_and_an_old_one_nothing() {
        let mut clocks = Clocks::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 5_000, 2_000, 4_000);
        }
        assert_eq!(judge(&mut clocks, 5_000, 0), []);
        for node in [1, 2] {
            pong(&mut clocks, node, 6_000, 2_000, 0);
            // A later but less precise sample changes nothing.
            pong(&mut clocks, node, 8_000, 2_000, 4_000);
        }

        let mut clocks = Clocks::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 6_000, 0, 0);
        }
        judge(&mut clocks, 66_001, 2_000);
        assert_eq!(clocks.fenced(), None);
    }

    /// The local clock is ten minutes ahead. First one peer falls silent, and then both.
    #[test]
    fn who_is_fenced_stays_so_until_the_clock_is_right() {
        const AHEAD: i64 = 600_000;
        let mut clocks = Clocks::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 1_000, 0, 0);
        }
        judge(&mut clocks, 1_000, AHEAD);
        assert_eq!(clocks.fenced(), Some(-AHEAD));
        pong(&mut clocks, 1, 62_000, 0, 0);
        assert_eq!(judge(&mut clocks, 62_000, AHEAD), [], "one against one");
        assert_eq!(judge(&mut clocks, 200_000, AHEAD), [], "nobody is heard");
        assert_eq!(clocks.fenced(), Some(-AHEAD));
        // The operator corrects the clock, which is detected without any peer.
        assert_eq!(judge(&mut clocks, 200_500, 0), [News::Freed]);
        assert_eq!(clocks.offset_ms(), 0);
    }

    #[test]
    fn one_other_clock_frees_who_agrees_with_it() {
        let mut clocks = Clocks::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 1_000, 0, 0);
        }
        judge(&mut clocks, 1_000, 600_000);
        pong(&mut clocks, 1, 62_000, 0, 0);
        let news = judge(&mut clocks, 62_000, 0);
        assert!(news.contains(&News::Freed), "{news:?}");
    }
}
