//! Pure. Decides how many requests of one class a core may have in progress (docs/decisions/0070-overload.md).
//!
//! ```text
//!  idle ──a client gives up──▶ observing ──a long queue does not drain──▶ limiting
//!    ▲                            │                                          │
//!    └───────no more give up──────┘                                          │
//!    └───────the queue stays short, or the clients have become patient───────┘
//! ```
//!
//! A request is *queued* for as long as it waits beyond its *distance*: the time of its round trips between the
//! members or, on a popular key, of two groups. Its *position* is the number of requests of its class that are in
//! progress when it arrives, including itself. In a queue, the wait grows in proportion to the position. The limit is
//! the position at which a request is queued for just its *budget*, which is half of what its distance leaves of the
//! timeout, but at least half of that distance.

use std::time::Duration;

use super::patience::{Patience, Timeout};
use super::probe::{PATIENT_FACTOR, Probes};
use crate::base::bugs::{self, Bug};
use crate::base::limits::OVERLOAD_REVIEW_INTERVAL;
use crate::base::time::Instant;
use crate::cluster::standing::PING_INTERVAL;
use crate::node::shared::request_kind::LimitReport;
use crate::rt::net::Token;

/// The positions that every limit admits, so that there is always a wait to measure.
const POSITIONS_MIN: u32 = 2;
/// The factor by which a limit may rise in one review. A queue that looks short may only have had no turn yet.
const RISE_MAX: u32 = 4;
/// A limit is forgotten when nothing has called for it for this long, in addition to the timeout.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// The bounds that some kinds of request put on their limits.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub positions_max: u32,
    /// The time within which requests should end even if their clients would wait longer.
    pub timeout_max: Duration,
}

/// The limit of one class of requests on one core.
pub(super) struct Limit {
    bounds: Bounds,
    /// `None` while no client gives up.
    observation: Option<Observation>,
    limiting: Option<Limiting>,
}

struct Observation {
    patience: Patience,
    /// The distance at the last review.
    distance: Duration,
    samples: Samples,
    served_before: u32,
    /// The requests that were in progress at the last review, if it has found them queued beyond their budget.
    late_backlog: Option<u32>,
    /// The requests that were in progress when the first client gave up, until the first review.
    first_backlog: Option<u32>,
    ends_at: Instant,
}

/// The waits that were measured since the last review. Each counts by its time in a queue, so answers from
/// memory do not count, however many they are.
#[derive(Default)]
struct Samples {
    count: u32,
    served: u32,
    weights: f64,
    positions: f64,
    seconds: f64,
}

struct Limiting {
    timeout: Timeout,
    positions: u32,
    probes: Probes,
}

/// The wait of one request, with its position and its distance when it arrived.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub length: Duration,
    pub position: u32,
    pub distance: Duration,
    /// False if the request has failed, was cancelled, or is still in progress.
    pub was_served: bool,
}

/// The state of the core at a review.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub now: Instant,
    pub in_progress: u32,
    pub distance: Duration,
    /// True if no disk and no member has answered since the last review, or one member has just fallen silent, so that
    /// the waits show no capacity.
    pub is_stalled: bool,
}

/// What the caller of [`Limit::review`] must act on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Review {
    /// The clients' timeout, if the limit has just begun.
    pub begun: Option<Duration>,
    /// The connection whose refusal must be sent now.
    pub probed: Option<Token>,
    /// True if even the first positions wait too long, so that the distance may be longer than it was taken to be.
    pub doubts_distance: bool,
}

/// What the samples of one review say about the queue.
struct Queue {
    /// The typical time in the queue, as a multiple of the budget.
    fullness: f64,
    typical_position: f64,
    /// The position at which a request would use up its budget.
    affordable_position: u32,
    /// The number of waits from which all this is known.
    samples: u32,
}

impl Samples {
    fn add(&mut self, wait: Wait, distance: Duration) {
        // The request may have begun while the members were further away.
        let waited = wait.length.saturating_sub(wait.distance.saturating_sub(distance));
        let weight = waited.saturating_sub(distance).as_secs_f64();
        self.count += 1;
        self.served += u32::from(wait.was_served);
        self.weights += weight;
        self.positions += weight * f64::from(wait.position);
        self.seconds += weight * waited.as_secs_f64();
    }

    /// Returns `None` if there is no sample. `served_before` is the count of the review before, which helps because
    /// writes end in large groups.
    fn queue(&self, timeout: Duration, distance: Duration, served_before: u32) -> Option<Queue> {
        if self.weights == 0.0 {
            return (self.count > 0).then_some(Queue::EMPTY);
        }
        // Waits vary by a part of the distance even without a queue, and that must not use up the budget.
        let timeout = timeout.max(2 * distance);
        let budget = (timeout - distance).as_secs_f64() / 2.0;
        let distance = distance.as_secs_f64();
        let typical_wait = self.seconds / self.weights;
        let typical_position = self.positions / self.weights;
        let fullness = (typical_wait - distance) / budget;
        let mut per_second = typical_position / typical_wait;
        if fullness > 1.0 {
            // A long queue also advances when its requests leave or fail, but its capacity is only what it serves.
            let served = f64::from(self.served.max(served_before));
            per_second = per_second.min(served / OVERLOAD_REVIEW_INTERVAL.as_secs_f64());
        }
        let position = per_second * (distance + budget);
        // Cores that share a queue measure the same wait, so scaling alone would keep any unequal shares. A margin that
        // grows more slowly than the limit favours the small ones, until all are equal.
        let affordable_position = (position + position.sqrt() - 1.0) as u32;
        Some(Queue { fullness, typical_position, affordable_position, samples: self.count })
    }
}

impl Queue {
    const EMPTY: Queue = Queue { fullness: 0.0, typical_position: 0.0, affordable_position: 0, samples: u32::MAX };

    fn is_beyond_budget(&self) -> bool {
        self.fullness > 1.0
    }

    fn is_short(&self) -> bool {
        self.fullness < 0.5
    }

    /// Returns the limit that follows `limit`. Low demand never lowers it.
    fn next_limit(&self, limit: u32) -> u32 {
        if self.is_beyond_budget() {
            return self.affordable_position;
        }
        let tried = if self.typical_position == 0.0 { limit } else { self.typical_position as u32 };
        // Between distant members, the budget is only a small part of the wait, and so affords only a small step.
        let least = if self.is_short() { tried.saturating_mul(2) } else { 0 };
        // A few waits may be short by chance, so each allows only one more position.
        let most = limit.saturating_mul(RISE_MAX).min(limit.saturating_add(self.samples));
        self.affordable_position.max(least).clamp(limit, most)
    }
}

impl Observation {
    /// True if the queue has stayed beyond its budget since the last review or the first departure, and has not shrunk.
    fn is_standing(&mut self, queue: &Queue, in_progress: u32) -> bool {
        let backlog = queue.is_beyond_budget().then_some(in_progress);
        let earlier = std::mem::replace(&mut self.late_backlog, backlog).or(self.first_backlog.take());
        earlier.is_some() && backlog >= earlier
    }
}

impl Limit {
    pub(super) fn new(bounds: Bounds) -> Limit {
        Limit { bounds, observation: None, limiting: None }
    }

    /// Returns the highest position that is admitted, if there is one.
    pub(super) fn positions(&self) -> Option<u32> {
        self.limiting.as_ref().map(|limiting| limiting.positions)
    }

    pub(super) fn report(&self) -> LimitReport {
        let report = |limiting: &Limiting| LimitReport { requests: limiting.positions, timeout: limiting.timeout.wait };
        self.limiting.as_ref().map(report).unwrap_or_default()
    }

    /// True while there is a limit or the queue is beyond its budget, so that no work should be wasted.
    pub(super) fn is_backlogged(&self) -> bool {
        self.limiting.is_some() || self.observation.as_ref().is_some_and(|seen| seen.late_backlog.is_some())
    }

    /// True while the limit needs reviews, and the waits of requests.
    #[inline]
    pub(super) fn is_observing(&self) -> bool {
        self.observation.is_some()
    }

    /// True if a request may wait at this position. `longest_wait` is the most that its connection has waited for an
    /// answer. A connection that has proven to be patient is never refused.
    pub(super) fn admits(&self, position: u32, longest_wait: Duration) -> bool {
        let Some(Limiting { timeout, positions, .. }) = &self.limiting else {
            return true;
        };
        let is_patient = !timeout.is_own && longest_wait > timeout.wait.mul_f64(PATIENT_FACTOR);
        position <= *positions || is_patient || bugs::is_active(Bug::OverloadNeverRefused)
    }

    /// Returns true if the refusal on this connection is a probe, and must be held back while [`Limit::is_probing`]
    /// says so. If the node has the timeout itself, it does not matter how patient the clients are.
    pub(super) fn try_probe(&mut self, now: Instant, connection: Token) -> bool {
        let limiting = self.limiting.as_mut().filter(|limiting| !limiting.timeout.is_own);
        limiting.is_some_and(|limiting| limiting.probes.try_begin(now, connection, limiting.timeout.wait))
    }

    pub(super) fn is_probing(&self, connection: Token) -> bool {
        self.limiting.as_ref().is_some_and(|limiting| limiting.probes.held() == Some(connection))
    }

    pub(super) fn on_probe_given_up(&mut self, now: Instant, connection: Token) {
        if let Some(limiting) = &mut self.limiting {
            limiting.probes.on_client_left(now, connection);
        }
    }

    /// Notes that an admitted request has been given up, by its client or by the node.
    pub(super) fn on_given_up(&mut self, now: Instant, timeout: Timeout, in_progress: u32) {
        let observation = self.observation.get_or_insert_with(|| Observation {
            patience: Patience::default(),
            distance: Duration::ZERO,
            samples: Samples::default(),
            served_before: 0,
            late_backlog: None,
            // During a shorter wait, perhaps no ping has been sent that would show a new distance.
            first_backlog: (timeout.wait >= PING_INTERVAL).then_some(in_progress),
            ends_at: now,
        });
        observation.patience.on_given_up(timeout);
        if self.limiting.is_none() {
            observation.ends_at = now + timeout.wait + QUIET_PERIOD;
        }
    }

    /// Notes how long an admitted request has waited, until it has ended in whatever way or its client has left.
    pub(super) fn measure(&mut self, wait: Wait) {
        if let Some(observation) = &mut self.observation {
            observation.samples.add(wait, observation.distance);
        }
    }

    pub(super) fn on_answered(&mut self, waited: Duration) {
        if let Some(observation) = &mut self.observation {
            observation.patience.on_answered(waited);
        }
    }

    /// Begins, adjusts or ends the limit.
    pub(super) fn review(&mut self, situation: Situation) -> Review {
        let mut review = Review::default();
        self.follow_queue(situation, &mut review);
        let mut is_over = self.observation.as_ref().is_some_and(|observation| observation.ends_at <= situation.now);
        if let Some(limiting) = &mut self.limiting {
            review.probed = limiting.probes.take_ended(situation.now);
            is_over |= limiting.probes.are_clients_patient();
        }
        if is_over {
            self.observation = None;
            review.probed = review.probed.or(self.limiting.take().and_then(|ended| ended.probes.held()));
        }
        review
    }

    fn follow_queue(&mut self, Situation { now, in_progress, distance, is_stalled }: Situation, review: &mut Review) {
        let Some(observation) = &mut self.observation else { return };
        observation.distance = distance;
        let samples = std::mem::take(&mut observation.samples);
        let served_before = std::mem::replace(&mut observation.served_before, samples.served);
        let known_timeout = self.limiting.as_ref().map(|limiting| limiting.timeout);
        let Some(timeout) = observation.patience.timeout().or(known_timeout) else {
            observation.late_backlog = None;
            observation.first_backlog = None;
            return;
        };
        let measured =
            samples.queue(timeout.wait.min(self.bounds.timeout_max), distance, served_before).filter(|_| !is_stalled);
        let Some(queue) = measured.or((in_progress == 0).then_some(Queue::EMPTY)) else {
            // Requests still wait, so this was no quiet time.
            observation.ends_at = observation.ends_at + OVERLOAD_REVIEW_INTERVAL;
            return;
        };
        if observation.is_standing(&queue, in_progress) && self.limiting.is_none() {
            self.limiting = Some(Limiting { timeout, positions: 0, probes: Probes::new(now) });
            review.begun = Some(timeout.wait);
        }
        let Some(limiting) = &mut self.limiting else { return };
        review.doubts_distance = queue.is_beyond_budget() && queue.typical_position.round() <= f64::from(POSITIONS_MIN);
        limiting.positions = queue.next_limit(limiting.positions).clamp(POSITIONS_MIN, self.bounds.positions_max);
        limiting.timeout = timeout;
        // At its upper bound, a limit keeps the queue short although it is still needed.
        if !queue.is_short() || 2.0 * queue.typical_position > f64::from(self.bounds.positions_max) {
            observation.ends_at = now + timeout.wait + QUIET_PERIOD;
        }
    }
}

#[cfg(test)]
mod tests;
