//! Pure. The moving estimate of one peer's response time for one kind of request.
//!
//! The samples of each window are averaged, so a peer that stalls in every window has a high estimate even if most of
//! its responses are fast. The estimate is the median of the last windows, so a single stall does not change it.

use std::time::Duration;

use crate::base::time::{Instant, nanos};

/// The number of windows with samples that an estimate remembers.
const WINDOWS_KEPT: usize = 5;
/// The number of windows with samples that an estimate needs.
const WINDOWS_MIN: usize = 3;
/// An estimate is forgotten when it has had no sample for this long.
const FORGET_AFTER: Duration = Duration::from_secs(3);
/// A difference in latency that is too small to change the choice of replicas.
pub(super) const MARGIN: Duration = Duration::from_micros(500);
/// The excess over the fastest peer from which a window counts as evidence that a slow peer should not propose.
const EVIDENCE_EXCESS_MIN: Duration = Duration::from_millis(2);
/// The evidence at which a slow peer stops being a proposer.
const EVIDENCE_NEEDED: u8 = 32;
/// The evidence from a window in which every response was slow. A window that is not slow takes twice as much away.
const STRONG_EVIDENCE: u8 = 4;
/// The evidence from a window that was slow only on average. If all peers stall now and then, the one that gets the
/// most requests has many such windows, although it is no slower than the others.
const WEAK_EVIDENCE: u8 = 1;

/// The recent response times of one peer for one kind of request.
#[derive(Clone, Debug, Default)]
pub(super) struct Estimate {
    /// The sum and the number of the response times in the current window.
    sum_ns: u64,
    samples: u64,
    /// The shortest sample of the newest window that has any.
    shortest_ns: u64,
    /// The age that the oldest overdue request had when it was last measured, or 0 if there is none.
    overdue_ns: u64,
    /// True if that was measured in the current window, which then counts even without a response.
    is_overdue_new: bool,
    /// The mean response time of the window that was closed last, or `None` if it had no response.
    answered_mean: Option<Duration>,
    /// The means of the last `windows` windows that had samples, the newest first.
    means: [Duration; WINDOWS_KEPT],
    windows: usize,
    /// When the newest window with samples was closed.
    updated: Instant,
    /// The median of `means`, once there are enough of them.
    typical: Option<Duration>,
    is_slow: bool,
    /// Grows while windows are slow, and stays at `EVIDENCE_NEEDED` for as long as the peer is slow.
    evidence: u8,
}

impl Estimate {
    pub(super) fn on_response(&mut self, took_ns: u64) {
        // Only the oldest overdue request can have taken this long.
        if took_ns >= self.overdue_ns {
            self.overdue_ns = 0;
        }
        self.sum_ns = self.sum_ns.saturating_add(took_ns);
        if self.samples == 0 || took_ns < self.shortest_ns {
            self.shortest_ns = took_ns;
        }
        self.samples += 1;
    }

    /// Notes the age of an unanswered request. Until it is answered, no window counts as faster than that, because a
    /// peer whose disk hangs still answers some reads from memory at once.
    pub(super) fn on_overdue(&mut self, age_ns: u64) {
        self.overdue_ns = self.overdue_ns.max(age_ns);
        self.is_overdue_new = true;
    }

    pub(super) fn forget_overdue(&mut self) {
        self.overdue_ns = 0;
    }

    /// Ends the current window, and returns the new estimate.
    pub(super) fn close_window(&mut self, now: Instant) -> Option<Duration> {
        self.answered_mean = self.sum_ns.checked_div(self.samples).map(Duration::from_nanos);
        let has_overdue = std::mem::take(&mut self.is_overdue_new) && self.overdue_ns > 0;
        if self.answered_mean.is_some() || has_overdue {
            self.means.rotate_right(1);
            self.means[0] = self.answered_mean.unwrap_or_default().max(Duration::from_nanos(self.overdue_ns));
            self.windows = WINDOWS_KEPT.min(self.windows + 1);
            self.sum_ns = 0;
            self.samples = 0;
            self.updated = now;
            let mut sorted = self.means;
            sorted[..self.windows].sort_unstable();
            self.typical = (self.windows >= WINDOWS_MIN).then_some(sorted[self.windows / 2]);
        } else if now.since(self.updated) >= FORGET_AFTER {
            *self = Estimate::default();
        }
        self.typical
    }

    /// Decides whether the peer is slow, given the lowest estimate of all peers. A peer becomes slow when its
    /// remembered windows took more than twice as long as that, plus [`MARGIN`]. It stays slow until they are within
    /// half of that distance, so that a peer near the threshold does not change sides all the time. Among
    /// [`WINDOWS_KEPT`] windows, one exception is allowed in either case.
    pub(super) fn compare_with(&mut self, fastest: Option<Duration>) {
        let Some(fastest) = fastest.filter(|_| self.typical.is_some()) else {
            self.is_slow = false;
            self.evidence = 0;
            return;
        };
        let distance = fastest + MARGIN;
        let exceptions = self.windows / WINDOWS_KEPT;
        let above = |limit| self.means[..self.windows].iter().filter(|mean| **mean > limit).count();
        self.is_slow = if self.is_slow {
            above(fastest + distance / 2) > exceptions
        } else {
            above(fastest + distance) + exceptions >= self.windows
        };
        // Unanswered requests are no evidence, because a peer whose disk hangs can propose with the other replicas.
        if let Some(mean) = self.answered_mean.filter(|_| !self.is_persistently_slow()) {
            let limit = fastest + distance.max(EVIDENCE_EXCESS_MIN);
            self.evidence = EVIDENCE_NEEDED.min(if mean <= limit {
                self.evidence.saturating_sub(2 * STRONG_EVIDENCE)
            } else if self.shortest_ns > nanos(limit) {
                self.evidence + STRONG_EVIDENCE
            } else {
                self.evidence + WEAK_EVIDENCE
            });
        }
    }

    /// The newest window's shortest response time, but no more than the estimate.
    pub(super) fn shortest(&self) -> Duration {
        Duration::from_nanos(self.shortest_ns).min(self.typical.unwrap_or_default())
    }

    /// The mean of the fastest window. Unlike the estimate, it is right again as soon as a stall has ended.
    pub(super) fn lowest(&self) -> Option<Duration> {
        self.means[..self.windows].iter().min().copied()
    }

    /// The estimated response time, or `None` if there are too few recent samples.
    pub(super) fn typical(&self) -> Option<Duration> {
        self.typical
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// True if the peer has been slow in so many windows that chance is very unlikely to be the cause.
    pub(super) fn is_persistently_slow(&self) -> bool {
        self.is_slow && self.evidence == EVIDENCE_NEEDED
    }
}
