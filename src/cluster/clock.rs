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
//! win over newer ones. A node with a skewed clock therefore refuses client writes
//! ([`SkewDetector::excessive_skew_ms`]). It still serves reads, and stores the writes that other nodes coordinate.
//!
//! The local clock is skewed if the clocks of more than half of the members are known, and it differs from their median
//! by more than `CLOCK_SKEW_MAX`. The local clock counts as one of the known clocks. With an even number of clocks, the
//! median is the middle clock that is nearer to the local one, because two members that disagree cannot tell which of
//! them is wrong.
//!
//! While too few clocks of the cluster are known, as when the other zones are cut off, the median of more than half of
//! the clocks in this node's zone decides instead. The zone never overrules what the whole cluster has found: a node
//! that the cluster has found skewed goes on refusing writes, and the other nodes of its zone ignore its clock.
//!
//! A node that refuses writes does not resume them for lack of evidence. In that state, the median is the middle clock
//! that is farther from the local one. While too few clocks are known, the majority's last known time is extrapolated
//! with the local monotonic clock.
//!
//! A sample is stored as the difference between the peer's wall clock and the local monotonic clock, which no operator
//! can set. A step of the local wall clock is therefore detected at the next check, without a new pong. A sample is
//! discarded after `SAMPLE_LIFETIME`, before drift can make it wrong.
//!
//! This module neither sets a clock nor checks the versions of other nodes. `base::version` limits which versions the
//! hybrid logical clock follows.

use std::time::Duration;

use crate::base::limits::{CLOCK_SKEW_LOGGED, CLOCK_SKEW_MAX};
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// How long a sample of a peer's clock stays valid. A drift of 500 ppm causes an error of 30 ms in that time.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(60);
/// How long a sample is preferred to a later one with a longer round trip.
const PRECISE_SAMPLE_PREFERENCE: Duration = Duration::from_secs(5);
/// The offset in milliseconds below which a logged skew counts as resolved. It is lower than `CLOCK_SKEW_LOGGED`, so
/// that an offset near that threshold is not logged repeatedly.
const SKEW_RESOLVED_BELOW_MS: u64 = CLOCK_SKEW_LOGGED.as_millis() as u64 / 2;
/// The offset in milliseconds below which client writes are accepted again. It is lower than `CLOCK_SKEW_MAX`, so that
/// an offset near that limit does not switch writes on and off.
const RESUME_WRITES_BELOW_MS: u64 = CLOCK_SKEW_MAX.as_millis() as u64 - 100;

/// A change in clock skew that should be logged. An offset is the number of milliseconds by which the other clock is
/// ahead of the local one, and is negative if it is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SkewEvent {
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
pub(crate) struct SkewDetector {
    /// The sample of each peer's clock, indexed by [`NodeId`]. The entry of this node stays empty.
    samples: Vec<Option<Sample>>,
    /// The number of members, including this node.
    members: usize,
    /// The other members in this node's zone.
    zone: Vec<NodeId>,
    /// The members of this node's zone whose clocks were skewed when enough clocks of the cluster were last known.
    skewed_in_zone: Vec<NodeId>,
    /// True if the majority's time was last taken from the clocks of this node's zone alone.
    follows_zone: bool,
    /// For each member, whether its skew has been logged and is not yet resolved.
    skew_logged: Vec<bool>,
    /// The local wall clock minus the local monotonic clock, at the last check.
    ours_ms: i64,
    /// How far the majority's time was ahead of the local wall clock at the last check.
    offset_ms: i64,
    /// The majority's wall clock minus the local monotonic clock, at the last check.
    majority_ms: i64,
    /// True while client writes are refused because of clock skew.
    refuses_writes: bool,
    /// True if the clocks of a majority, including this node, are within `CLOCK_SKEW_MAX` of the local clock.
    confirmed: bool,
    /// The changes that the last check found.
    events: Vec<SkewEvent>,
}

/// One measurement of a peer's clock.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The peer's wall clock minus the local monotonic clock.
    lead_ms: i64,
    /// The maximum error of the measurement: half of the round trip.
    uncertainty: Duration,
    at: Instant,
}

impl SkewDetector {
    /// `members` includes this node.
    #[must_use]
    pub(crate) fn new(members: usize) -> SkewDetector {
        SkewDetector {
            samples: vec![None; members],
            members,
            zone: Vec::new(),
            skewed_in_zone: Vec::new(),
            follows_zone: false,
            skew_logged: vec![false; members],
            ours_ms: 0,
            offset_ms: 0,
            majority_ms: 0,
            refuses_writes: false,
            confirmed: false,
            events: Vec::new(),
        }
    }

    /// Sets the other members after a membership change, and drops the samples of all other nodes. All ids are below
    /// `id_limit`.
    pub(crate) fn set_members(&mut self, others: &[NodeId], id_limit: usize) {
        self.samples.resize(id_limit, None);
        self.skew_logged.resize(id_limit, false);
        self.members = others.len() + 1;
        for (node, sample) in (0..).map(NodeId).zip(&mut self.samples) {
            *sample = sample.filter(|_| others.contains(&node));
        }
    }

    /// Sets the other members in this node's zone.
    pub(crate) fn set_zone(&mut self, others: Vec<NodeId>) {
        self.zone = others;
    }

    /// Records the pong to a ping that was sent at `sent`. The peer's wall clock showed `wall_ms` at some time between
    /// `sent` and `now`.
    pub(crate) fn record_pong(&mut self, node: NodeId, sent: Instant, now: Instant, wall_ms: u64) {
        let uncertainty = now.since(sent) / 2;
        let slot = &mut self.samples[node.index()];
        let is_more_precise =
            |old: &Sample| old.uncertainty < uncertainty && now.since(old.at) < PRECISE_SAMPLE_PREFERENCE;
        if slot.as_ref().is_some_and(is_more_precise) {
            return;
        }
        *slot = Some(Sample { lead_ms: lead_ms(sent + uncertainty, wall_ms), uncertainty, at: now });
    }

    /// True if there is a recent sample of this member's clock.
    #[must_use]
    pub(crate) fn has_sample(&self, node: NodeId) -> bool {
        self.samples[node.index()].is_some()
    }

    /// True if the local wall clock has been stepped since the last check. This is cheap enough to call before every
    /// version is assigned.
    #[must_use]
    pub(crate) fn was_stepped(&self, now: Instant, wall_ms: u64) -> bool {
        lead_ms(now, wall_ms).abs_diff(self.ours_ms) >= SKEW_RESOLVED_BELOW_MS
    }

    /// Compares all known clocks with the local one, discards expired samples, and returns the changes to log.
    pub(crate) fn check(&mut self, now: Instant, wall_ms: u64) -> &[SkewEvent] {
        self.events.clear();
        let ours = lead_ms(now, wall_ms);
        self.ours_ms = ours;
        let mut offsets = vec![0];
        let mut zone_peers = Vec::new();
        for (index, slot) in self.samples.iter_mut().enumerate() {
            let Some(sample) = slot.filter(|sample| now.since(sample.at) < SAMPLE_LIFETIME) else {
                *slot = None;
                continue;
            };
            let offset = certain_offset(sample.lead_ms.saturating_sub(ours), sample.uncertainty);
            offsets.push(offset);
            let node = NodeId(index as u16);
            zone_peers.extend(self.zone.contains(&node).then_some((node, offset)));
            let skew_logged = &mut self.skew_logged[index];
            if !*skew_logged && offset.unsigned_abs() > CLOCK_SKEW_LOGGED.as_millis() as u64 {
                *skew_logged = true;
                self.events.push(SkewEvent::Apart(node, offset));
            } else if *skew_logged && offset.unsigned_abs() < SKEW_RESOLVED_BELOW_MS {
                *skew_logged = false;
                self.events.push(SkewEvent::Together(node));
            }
        }
        let limit = CLOCK_SKEW_MAX.as_millis() as u64;
        let close = offsets.iter().filter(|offset| offset.unsigned_abs() <= limit);
        self.confirmed = 2 * close.count() > self.members;
        let median_ms = median(&mut offsets, self.refuses_writes);
        // After a cut, samples expire one by one, so a minority with wrong clocks can outnumber those that are left.
        let resumes_by_minority =
            self.refuses_writes && !self.confirmed && offsets.len() < self.members && median_ms.unsigned_abs() <= limit;
        let knows_cluster = 2 * offsets.len() > self.members && !resumes_by_minority;
        if knows_cluster || !self.refuses_writes {
            self.follows_zone = !knows_cluster;
        }
        self.offset_ms = match (knows_cluster, self.zone_offset_ms(&zone_peers)) {
            (true, _) => median_ms,
            (false, Some(offset_ms)) if self.follows_zone => offset_ms,
            (false, _) if self.refuses_writes => self.majority_ms.saturating_sub(ours),
            (false, _) => 0,
        };
        if knows_cluster {
            zone_peers.retain(|(_, offset)| offset.abs_diff(self.offset_ms) > limit);
            self.skewed_in_zone = zone_peers.into_iter().map(|(node, _)| node).collect();
        }
        self.majority_ms = ours.saturating_add(self.offset_ms);
        let skew = self.offset_ms.unsigned_abs();
        if !self.refuses_writes && skew > limit {
            self.refuses_writes = true;
            self.events.push(SkewEvent::Fenced(self.offset_ms));
        } else if self.refuses_writes && skew < RESUME_WRITES_BELOW_MS {
            self.refuses_writes = false;
            self.events.push(SkewEvent::Freed);
        }
        &self.events
    }

    /// Returns the median offset of the clocks in this node's zone, given those of the peers. Returns `None` unless
    /// more than half of the zone's clocks, and at least two, are known and have not been found skewed.
    fn zone_offset_ms(&self, peers: &[(NodeId, i64)]) -> Option<i64> {
        let trusted = peers.iter().filter(|(node, _)| !self.skewed_in_zone.contains(node));
        let mut offsets: Vec<i64> = trusted.map(|(_, offset)| *offset).chain([0]).collect();
        let is_known = offsets.len() > 1 && 2 * offsets.len() > self.zone.len() + 1;
        is_known.then(|| median(&mut offsets, self.refuses_writes))
    }

    /// Returns how many milliseconds the majority's time is ahead of the local clock, if client writes are refused
    /// because of that skew.
    #[must_use]
    pub(crate) fn excessive_skew_ms(&self) -> Option<i64> {
        self.refuses_writes.then_some(self.offset_ms)
    }

    /// Returns the majority's wall clock at `now`, if client writes are refused because the local clock is behind it.
    pub(crate) fn majority_wall_ms_if_behind(&self, now: Instant) -> Option<u64> {
        let is_behind = self.refuses_writes && self.offset_ms > 0;
        is_behind.then(|| now.ms_with_lead(self.majority_ms))
    }

    /// True if the clocks of a majority are known and agree with the local clock. If the clocks of a two-member cluster
    /// differ, neither is confirmed.
    #[must_use]
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// True if most of three or more members agree with the local clock, so that even a step of it can be trusted.
    #[must_use]
    pub(crate) fn confirms_steps(&self) -> bool {
        self.confirmed && self.members >= 3
    }

    /// Returns how many milliseconds the majority's time is ahead of the local clock, or 0 if that is unknown.
    #[must_use]
    pub(crate) fn offset_ms(&self) -> i64 {
        self.offset_ms
    }
}

/// Returns a wall clock reading minus the local monotonic clock. The result saturates, because a peer may send any
/// number as its time.
pub(super) fn lead_ms(at: Instant, wall_ms: u64) -> i64 {
    let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
    wall_ms.saturating_sub((at.0 / 1_000_000) as i64)
}

/// Returns the part of an offset that is certain: the offset moved towards zero by the uncertainty.
fn certain_offset(offset_ms: i64, uncertainty: Duration) -> i64 {
    let certain = offset_ms.unsigned_abs().saturating_sub(uncertainty.as_millis() as u64);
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
    fn pong(clocks: &mut SkewDetector, node: u16, now_ms: u64, ahead_ms: i64, trip_ms: u64) {
        let read = EPOCH_MS + now_ms - trip_ms / 2;
        let wall_ms = read.saturating_add_signed(ahead_ms);
        clocks.record_pong(NodeId(node), at(now_ms - trip_ms), at(now_ms), wall_ms);
    }

    /// Runs a check while the local clock is `ours_ms` ahead of the true time.
    fn check(clocks: &mut SkewDetector, now_ms: u64, ours_ms: i64) -> Vec<SkewEvent> {
        let wall_ms = (EPOCH_MS + now_ms).saturating_add_signed(ours_ms);
        clocks.check(at(now_ms), wall_ms).to_vec()
    }

    #[test]
    fn the_majority_determines_which_clock_is_wrong() {
        // Each case gives the number of members, the error of the local clock and the errors of the known peers,
        // followed by the expected offset and whether writes are refused.
        for (members, ours, others, offset, refuses_writes) in [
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
            let mut clocks = SkewDetector::new(members);
            for (node, ahead) in others.iter().enumerate() {
                pong(&mut clocks, node as u16 + 1, 1000, *ahead, 0);
            }
            check(&mut clocks, 1000, ours);
            let got = (clocks.offset_ms(), clocks.excessive_skew_ms().is_some());
            assert_eq!(got, (offset, refuses_writes), "{members} {ours} {others:?}");
        }
    }

    #[test]
    fn skew_and_its_resolution_are_each_reported_once() {
        let mut clocks = SkewDetector::new(3);
        let both = |clocks: &mut SkewDetector, now_ms| {
            pong(clocks, 1, now_ms, 0, 2);
            pong(clocks, 2, now_ms, 0, 2);
        };
        both(&mut clocks, 500);
        assert_eq!(check(&mut clocks, 500, 0), []);
        assert_eq!(check(&mut clocks, 1000, 101), []);
        let skewed = [1, 2].map(|node| SkewEvent::Apart(NodeId(node), -200));
        assert_eq!(check(&mut clocks, 1500, 201), skewed);
        assert_eq!(check(&mut clocks, 2000, 201), []);
        // No new pong has arrived, but the step of the local clock is detected.
        assert_eq!(check(&mut clocks, 2500, 1001), [SkewEvent::Fenced(-1000)]);
        assert_eq!(check(&mut clocks, 3000, 450), [], "not far enough from the limit");
        assert_eq!(check(&mut clocks, 3500, 301), [SkewEvent::Freed]);
        let resolved = [1, 2].map(|node| SkewEvent::Together(NodeId(node)));
        assert_eq!(check(&mut clocks, 4000, 0), resolved);
    }

    #[test]
    fn extreme_peer_times_do_not_overflow() {
        let mut clocks = SkewDetector::new(3);
        for (node, wall_ms) in [(1, u64::MAX), (2, 1 << 63)] {
            clocks.record_pong(NodeId(node), at(0), at(1000), wall_ms);
        }
        check(&mut clocks, 1000, 0);
        assert!(clocks.excessive_skew_ms().is_some());
        clocks.record_pong(NodeId(1), at(0), at(1000), 0);
        check(&mut clocks, 1000, 0);
        assert!(clocks.excessive_skew_ms().is_none(), "in the middle");
    }

    #[test]
    fn slow_samples_are_discounted_and_old_ones_expire() {
        let mut clocks = SkewDetector::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 5_000, 2_000, 4_000);
        }
        assert_eq!(check(&mut clocks, 5_000, 0), []);
        for node in [1, 2] {
            pong(&mut clocks, node, 6_000, 2_000, 0);
            // A later but less precise sample changes nothing.
            pong(&mut clocks, node, 8_000, 2_000, 4_000);
        }

        let mut clocks = SkewDetector::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 6_000, 0, 0);
        }
        check(&mut clocks, 66_001, 2_000);
        assert_eq!(clocks.excessive_skew_ms(), None);
    }

    /// The local clock is ten minutes ahead. First one peer falls silent, and then both.
    #[test]
    fn writes_stay_refused_until_the_clock_is_corrected() {
        const AHEAD: i64 = 600_000;
        let mut clocks = SkewDetector::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 1_000, 0, 0);
        }
        check(&mut clocks, 1_000, AHEAD);
        assert_eq!(clocks.excessive_skew_ms(), Some(-AHEAD));
        pong(&mut clocks, 1, 62_000, 0, 0);
        assert_eq!(check(&mut clocks, 62_000, AHEAD), [], "one against one");
        assert_eq!(check(&mut clocks, 200_000, AHEAD), [], "nobody is heard");
        assert_eq!(clocks.excessive_skew_ms(), Some(-AHEAD));
        // The operator corrects the clock, which is detected without any peer.
        assert_eq!(check(&mut clocks, 200_500, 0), [SkewEvent::Freed]);
        assert_eq!(clocks.offset_ms(), 0);
    }

    #[test]
    fn agreement_with_one_peer_resumes_writes() {
        let mut clocks = SkewDetector::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 1_000, 0, 0);
        }
        check(&mut clocks, 1_000, 600_000);
        pong(&mut clocks, 1, 62_000, 0, 0);
        let events = check(&mut clocks, 62_000, 0);
        assert!(events.contains(&SkewEvent::Freed), "{events:?}");
    }

    #[test]
    fn writes_stay_refused_while_the_samples_of_the_majority_expire_one_by_one() {
        let mut detector = SkewDetector::new(5);
        for second in 0..70 {
            let now = Instant(0) + Duration::from_secs(second);
            let right_ms = 1_000_000 + second * 1000;
            let wrong_ms = right_ms + 60_000;
            for node in (0..3).filter(|node| second <= u64::from(*node)) {
                detector.record_pong(NodeId(node), now, now, right_ms);
            }
            detector.record_pong(NodeId(4), now, now, wrong_ms);
            detector.check(now, wrong_ms);
            assert!(detector.refuses_writes, "after {second} s");
        }
    }
}
