//! Pure. How far this node's clock is from those of the other members, judged by their pongs.
//!
//! ```text
//!  ping leaves ────────── their wall clock is read ────────── pong is here
//!  sent        ◀───────────── trip ──────────────────────▶   now
//!                     taken as the middle, wrong by half the trip at most: that much is taken off the offset
//! ```
//!
//! Of two writes the one with the higher version wins, and a version begins with the wall clock of the node that took
//! the write. A node whose clock is far from the others takes writes that lose to older ones, or beat newer ones for as
//! long as it is ahead. So it takes none from clients ([`Clocks::fenced`]); it still reads, and stores what others
//! coordinate.
//!
//! A clock is far from the others if it differs by more than `CLOCK_SKEW_MAX` from the median of all known clocks,
//! itself included, and if the clocks of more than half of the members are known. With an even number of clocks the
//! median is the middle one nearer to ours: of two members nobody can tell whose clock is wrong.
//!
//! Once fenced, a node is not freed for want of evidence. Of two middle clocks the one farther from ours counts, and
//! while too few clocks are known, the time that most of them had is carried on by our monotonic clock.
//!
//! What is kept of a peer is the difference between its wall clock and our monotonic clock, which no operator sets. So
//! a leap of our own wall clock shows at the next check, without a new pong. The difference is forgotten after `KEPT`,
//! before drift could make it wrong.
//!
//! What it does not do: set a clock, or question the versions of others; `base::version` limits which are followed.

use std::time::Duration;

use crate::base::limits::{CLOCK_SKEW_MAX, CLOCK_SKEW_TOLD};
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// How long a sample of a peer's clock is believed. A drift of 500 ppm makes it wrong by 30 ms in that time.
const KEPT: Duration = Duration::from_secs(60);
/// How long a sample is preferred to a later one whose trip took longer.
const SHARP: Duration = Duration::from_secs(5);
/// Below this a reported offset counts as mended. The distance to `CLOCK_SKEW_TOLD` keeps one near the limit from being
/// reported again and again.
const MENDED_BELOW: u64 = CLOCK_SKEW_TOLD.as_millis() as u64 / 2;
/// The same for an offset that has stopped clients' writes.
const FREED_BELOW: u64 = CLOCK_SKEW_MAX.as_millis() as u64 - 100;

/// One line for the log. The milliseconds say how far the others are ahead of us; negative: behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    Apart(NodeId, i64),
    Together(NodeId),
    /// Clients' writes are refused from now on.
    Fenced(i64),
    Freed,
}

/// The clocks of all members as one core sees them. One per core, owned by it.
#[derive(Debug)]
pub struct Clocks {
    /// By [`NodeId`]; our own entry stays empty.
    seen: Vec<Option<Seen>>,
    /// How many of those are members, this node included.
    members: usize,
    /// Members whose offset has been reported.
    apart: Vec<bool>,
    /// Our wall clock minus our monotonic clock, as last judged.
    ours_ms: i64,
    offset_ms: i64,
    /// The wall clock of most members minus our monotonic clock, as last judged.
    most_ms: i64,
    fenced: bool,
    /// Most members' clocks show what ours shows.
    confirmed: bool,
    news: Vec<News>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    /// Its wall clock minus our monotonic clock.
    lead_ms: i64,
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

    /// From now on these are the other members; none has an id as high as `ids`.
    pub fn regroup(&mut self, others: &[NodeId], ids: usize) {
        self.seen.resize(ids, None);
        self.apart.resize(ids, false);
        self.members = others.len() + 1;
        for (node, seen) in (0..).map(NodeId).zip(&mut self.seen) {
            *seen = seen.filter(|_| others.contains(&node));
        }
    }

    /// Takes in the pong to a ping that left at `sent`: the peer's wall clock showed `wall_ms` some time in between.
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

    /// Whether this member has told its time lately.
    #[must_use]
    pub fn knows(&self, node: NodeId) -> bool {
        self.seen[node.index()].is_some()
    }

    /// Whether our wall clock has been set since it was last judged. Cheap enough to ask before every stamp.
    #[must_use]
    pub fn was_set(&self, now: Instant, wall_ms: u64) -> bool {
        lead_ms(now, wall_ms).abs_diff(self.ours_ms) >= MENDED_BELOW
    }

    /// Compares all clocks with ours, and returns what changed.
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

    /// How far most clocks are ahead of ours, if that is far enough for clients' writes to be refused.
    #[must_use]
    pub fn fenced(&self) -> Option<i64> {
        self.fenced.then_some(self.offset_ms)
    }

    /// Whether the clocks of most members are known and agree with ours. Of two clocks that differ none is confirmed.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// How far most clocks are ahead of ours; 0 if that cannot be told.
    #[must_use]
    pub fn offset_ms(&self) -> i64 {
        self.offset_ms
    }
}

/// A wall clock minus our monotonic clock. Saturates, because a peer may send anything as its time.
fn lead_ms(at: Instant, wall_ms: u64) -> i64 {
    let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
    wall_ms.saturating_sub((at.0 / 1_000_000) as i64)
}

/// The part of an offset that is certain.
fn shrunk(offset_ms: i64, doubt: Duration) -> i64 {
    let certain = offset_ms
        .unsigned_abs()
        .saturating_sub(doubt.as_millis() as u64);
    offset_ms.signum() * certain as i64
}

/// The middle offset, or of two middle ones the one nearer to 0; `farther`: the other one.
fn median(offsets: &mut [i64], farther: bool) -> i64 {
    offsets.sort_unstable();
    let mut middle = [offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2]];
    middle.sort_unstable_by_key(|offset| offset.unsigned_abs());
    middle[usize::from(farther)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Where the wall clock stands when the run begins.
    const EPOCH_MS: u64 = 1_764_000_000_000;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    /// A pong from a clock that is `ahead_ms` ahead of the right time, after a trip of `trip_ms`.
    fn pong(clocks: &mut Clocks, node: u16, now_ms: u64, ahead_ms: i64, trip_ms: u64) {
        let read = EPOCH_MS + now_ms - trip_ms / 2;
        let wall_ms = read.saturating_add_signed(ahead_ms);
        clocks.heard(NodeId(node), at(now_ms - trip_ms), at(now_ms), wall_ms);
    }

    /// Judges with our own clock `ours_ms` ahead of the right time.
    fn judge(clocks: &mut Clocks, now_ms: u64, ours_ms: i64) -> Vec<News> {
        let wall_ms = (EPOCH_MS + now_ms).saturating_add_signed(ours_ms);
        clocks.judge(at(now_ms), wall_ms).to_vec()
    }

    #[test]
    fn the_majority_tells_whose_clock_is_wrong() {
        // Members, our own clock, the others that were heard; then the offset, and whether writes are refused.
        for (members, ours, others, offset, fenced) in [
            (3, 0, &[0, 0][..], 0, false),
            (3, 3_600_000, &[0, 0], -3_600_000, true),
            (3, -3_600_000, &[0, 20], 3_600_000, true),
            // One of the others is wrong.
            (3, 0, &[0, 3_600_000], 0, false),
            // They disagree with us and with each other: we are in the middle.
            (3, 0, &[-900, 900], 0, false),
            // Exactly the limit is within it.
            (3, -500, &[0, 0], 500, false),
            (3, -501, &[0, 0], 501, true),
            // Of two clocks nobody knows which is wrong.
            (2, 3_600_000, &[0], 0, false),
            (3, 3_600_000, &[0], 0, false),
            // Two of five clocks are no majority.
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
        // No pong has come since, but the leap of our own clock shows.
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
            // Later and less sharp: it changes nothing.
            pong(&mut clocks, node, 8_000, 2_000, 4_000);
        }

        let mut clocks = Clocks::new(3);
        for node in [1, 2] {
            pong(&mut clocks, node, 6_000, 0, 0);
        }
        judge(&mut clocks, 66_001, 2_000);
        assert_eq!(clocks.fenced(), None);
    }

    /// Our clock is ten minutes ahead. One of the others falls silent, then both.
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
        // The operator sets the clock right; this shows without the others.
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
