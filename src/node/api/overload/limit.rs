//! Pure. Decides how many requests of one kind a core may have in progress (docs/decisions/0070-overload.md).
//!
//! ```text
//!  idle ──a client gives up──▶ observing ──many give up──▶ limiting
//!    ▲                            │                           │
//!    └────────few give up─────────┘                           │
//!    └────────the limit is not needed, or does not help───────┘
//! ```
//!
//! The *position* of a request is the number of requests of its queue that are in progress when it arrives, including
//! itself. The limit is the position from which the wait would exceed half of the clients' timeout.

mod evidence;

use std::time::Duration;

use self::evidence::Evidence;
use crate::base::time::Instant;
use crate::node::shared::request_kind::LimitReport;
use crate::rt::net::Token;

/// The positions that every limit admits, so that there is always a rate to measure. Every core of every member admits
/// as many.
const POSITIONS_MIN: u32 = 2;
/// A limit ends when it has admitted no more than that for this long, in addition to the timeout. Its requests then
/// take half of the timeout even without a queue, as they may between distant members. That does not hold for a queue
/// that other cores share, because the wait may then be for their requests. A limit also ends when requests have
/// gone on timing out between the members for that long, although one was answered quickly.
const MINIMUM_PERIOD_MAX: Duration = Duration::from_secs(5);
/// An answer is quick if it takes less than the timeout divided by this number.
const QUICK_DIVISOR: u32 = 4;
/// A client is patient if it has waited for this many times the timeout of the others.
const PATIENT_FACTOR: f64 = 1.25;
/// The share of the timeout for which an admitted request should wait. The rest allows for a slower disk.
const WAIT_SHARE: f64 = 0.5;
/// The factor by which the throughput may fall in one review, because writes finish in large groups.
const THROUGHPUT_DECAY: f64 = 0.75;
/// A limit ends when it has refused nothing for this long, in addition to the timeout.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// The time from a sign that clients still give up to the next probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A probe lasts for this many times the timeout.
const PROBE_FACTOR: f64 = 1.5;
/// A limit ends when the clients of this many probes in a row have stayed.
const PATIENT_PROBES: u8 = 2;

/// What distinguishes the limits of the kinds.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub positions_max: u32,
    /// The time within which requests should end even if their clients would wait longer.
    pub timeout_max: Duration,
    /// True if the requests of all cores and members wait in one queue, as those for one key do.
    pub is_shared: bool,
    /// True if requests beyond the limit are still answered from memory.
    pub serves_from_memory: bool,
}

/// The limit of one kind of request on one core.
pub(super) struct Limit {
    rules: Rules,
    /// `None` while no client gives up.
    observation: Option<Observation>,
    limiting: Option<Limiting>,
}

struct Observation {
    evidence: Evidence,
    /// The evidence at the last review.
    reviewed_evidence: Evidence,
    samples: Samples,
    /// The requests per second that have lately been finished.
    throughput: f64,
    /// The positions per second by which the queue has lately advanced.
    queue_speed: f64,
}

/// The requests that were finished since the last review, as sums for a least-squares fit of position to wait.
#[derive(Default)]
struct Samples {
    since: Instant,
    count: u32,
    position_by_wait: f64,
    wait_squared: f64,
}

struct Limiting {
    timeout: Duration,
    positions: u32,
    /// The last sign that requests are slow because of a queue.
    saw_queue_at: Instant,
    has_quick_answer: bool,
    /// Until this time, requests count as still timing out between the members.
    timeouts_until: Instant,
    exceeded_at: Instant,
    probe: Probe,
    patient_probes: u8,
}

/// Under a limit, no request waits long enough to be given up. A probe delays one refusal beyond the timeout, to learn
/// whether the clients still have that timeout.
#[derive(Clone, Copy)]
enum Probe {
    /// The timeout is the node's own, so it does not matter how patient the clients are.
    Needless,
    DueAt(Instant),
    Running {
        connection: Token,
        until: Instant,
    },
}

/// What the caller of [`Limit::review`] must act on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Review {
    /// The clients' timeout, if the limit has just begun.
    pub begun: Option<Duration>,
    /// The connection whose refusal must be sent now.
    pub probed: Option<Token>,
}

impl Observation {
    fn new(now: Instant) -> Observation {
        Observation {
            evidence: Evidence::default(),
            reviewed_evidence: Evidence::default(),
            samples: Samples { since: now, ..Samples::default() },
            throughput: 0.0,
            queue_speed: 0.0,
        }
    }

    /// Updates the rates, and returns the evidence so far. It keeps that only if more is needed.
    fn conclude(&mut self, now: Instant, is_stalled: bool) -> Evidence {
        let samples = std::mem::replace(&mut self.samples, Samples { since: now, ..Samples::default() });
        if !is_stalled && now > samples.since {
            let throughput = f64::from(samples.count) / now.since(samples.since).as_secs_f64();
            self.throughput = throughput.max(self.throughput * THROUGHPUT_DECAY);
            if samples.wait_squared > 0.0 {
                self.queue_speed = samples.position_by_wait / samples.wait_squared;
            }
        }
        // A core with few requests often has no reply between two reviews, so a stall voids only what happened in it.
        let evidence = if is_stalled { self.reviewed_evidence } else { self.evidence };
        self.evidence = if evidence.is_incomplete(now) { evidence } else { Evidence::default() };
        self.reviewed_evidence = self.evidence;
        evidence
    }

    /// Returns the requests per second that the queue serves. Either measure can be too high. The throughput includes
    /// requests that need not queue, such as those for cached keys, and the queue also advances when clients leave it.
    fn rate(&self) -> f64 {
        self.throughput.min(self.queue_speed)
    }

    /// Returns the position at which a request waits for its share of `timeout`.
    fn positions_within(&self, timeout: Duration) -> u32 {
        (self.rate() * timeout.as_secs_f64() * WAIT_SHARE).ceil() as u32
    }
}

impl Limit {
    pub(super) fn new(rules: Rules) -> Limit {
        Limit { rules, observation: None, limiting: None }
    }

    #[inline]
    pub(super) fn is_limiting(&self) -> bool {
        self.limiting.is_some()
    }

    pub(super) fn report(&self) -> LimitReport {
        let report = |limiting: &Limiting| LimitReport { requests: limiting.positions, timeout: limiting.timeout };
        self.limiting.as_ref().map(report).unwrap_or_default()
    }

    /// True while the limit needs reviews, and the waits of finished requests.
    #[inline]
    pub(super) fn is_observing(&self) -> bool {
        self.observation.is_some()
    }

    /// True if a request may wait at this position. `longest_wait` is the most that its connection has waited for an
    /// answer. A connection that has proven to be patient is never refused.
    pub(super) fn admits(&self, position: u32, longest_wait: Duration) -> bool {
        self.limiting.as_ref().is_none_or(|limiting| {
            position <= limiting.positions || longest_wait > limiting.timeout.mul_f64(PATIENT_FACTOR)
        })
    }

    /// Notes that a request has been refused. Returns true if its refusal is a probe, and must be held back while
    /// [`Limit::is_probing`] says so. A request without a `connection` cannot be a probe.
    pub(super) fn on_refused(&mut self, now: Instant, connection: Option<Token>) -> bool {
        let Some(limiting) = &mut self.limiting else {
            return false;
        };
        limiting.exceeded_at = now;
        match (limiting.probe, connection) {
            (Probe::DueAt(due), Some(connection)) if due <= now => {
                limiting.probe = Probe::Running { connection, until: now + limiting.timeout.mul_f64(PROBE_FACTOR) };
                true
            }
            _ => false,
        }
    }

    pub(super) fn is_probing(&self, token: Token) -> bool {
        let probe = self.limiting.as_ref().map(|limiting| limiting.probe);
        matches!(probe, Some(Probe::Running { connection, .. }) if connection == token)
    }

    /// Notes that the client of a probe has left.
    pub(super) fn on_probe_given_up(&mut self, now: Instant, connection: Token) {
        if self.is_probing(connection)
            && let Some(limiting) = &mut self.limiting
        {
            limiting.probe = Probe::DueAt(now + PROBE_INTERVAL);
            limiting.patient_probes = 0;
        }
    }

    /// Notes that the client of an admitted request has left.
    pub(super) fn on_given_up(&mut self, now: Instant, position: u32, waited: Duration) {
        // No limit would have refused this request, so it was slow for another reason than a queue.
        if position <= POSITIONS_MIN {
            return;
        }
        let observation = self.observation.get_or_insert_with(|| Observation::new(now));
        observation.evidence.add_given_up(now, position, waited);
    }

    /// Notes that an admitted request has failed, because other members did not answer it in time. `was_overtaken` is
    /// true if a much later request has been answered meanwhile.
    pub(super) fn on_timed_out(&mut self, now: Instant, position: u32, waited: Duration, was_overtaken: bool) {
        self.on_given_up(now, position, waited);
        if let Some(observation) = self.observation.as_mut().filter(|_| position > POSITIONS_MIN) {
            observation.evidence.mark_timed_out(was_overtaken);
        }
        if let Some(limiting) = &mut self.limiting {
            limiting.timeouts_until = now + waited + QUIET_PERIOD;
        }
    }

    /// Notes that an admitted request has been served. `is_answered` is false if its client had left.
    pub(super) fn on_served(&mut self, position: u32, waited: Duration, is_answered: bool) {
        let Some(Observation { evidence, samples, .. }) = &mut self.observation else {
            return;
        };
        if let Some(limiting) = &mut self.limiting {
            limiting.has_quick_answer |= waited * QUICK_DIVISOR < limiting.timeout;
        }
        let seconds = waited.as_secs_f64();
        samples.count += 1;
        samples.position_by_wait += f64::from(position) * seconds;
        samples.wait_squared += seconds * seconds;
        if is_answered {
            evidence.add_answered(waited);
        }
    }

    /// Begins, adjusts or ends the limit. `is_stalled` is true if the disk or a member has not answered since the last
    /// review. Clients then give up whatever the load is, and the rate says nothing about the capacity.
    pub(super) fn review(&mut self, now: Instant, is_stalled: bool) -> Review {
        let mut review = Review::default();
        let Some(observation) = &mut self.observation else {
            return review;
        };
        let evidence = observation.conclude(now, is_stalled);
        if let Some(timeout) = evidence.mean_wait().filter(|_| evidence.shows_overload(self.rules)) {
            review.begun = self.limiting.is_none().then_some(timeout);
            let probe =
                if evidence.is_mostly_timeouts() { Probe::Needless } else { Probe::DueAt(now + PROBE_INTERVAL) };
            review.probed =
                self.limiting.replace(Limiting::new(now, timeout, probe)).and_then(Limiting::probed_connection);
        }
        if let Some(limiting) = &mut self.limiting {
            let positions = observation.positions_within(limiting.timeout.min(self.rules.timeout_max));
            limiting.positions = positions.clamp(POSITIONS_MIN, self.rules.positions_max);
            let sees_queue = if now < limiting.timeouts_until {
                // The members may still work on the requests that have timed out earlier. But if timeouts go on after a
                // quick answer, one member is slow, and the requests that need it take the positions of the others.
                !limiting.has_quick_answer
            } else {
                self.rules.is_shared || observation.positions_within(limiting.timeout) > POSITIONS_MIN
            };
            if sees_queue {
                limiting.saw_queue_at = now;
            }
            if let Probe::Running { connection, until } = limiting.probe
                && until <= now
            {
                review.probed = Some(connection);
                limiting.probe = Probe::DueAt(now);
                limiting.patient_probes += 1;
            }
        }
        if let Some(ended) = self.limiting.take_if(|limiting| limiting.must_end(now)) {
            review.probed = review.probed.or(ended.probed_connection());
        }
        if self.limiting.is_none() && observation.evidence.is_empty() {
            self.observation = None;
        }
        review
    }
}

impl Limiting {
    fn new(now: Instant, timeout: Duration, probe: Probe) -> Limiting {
        Limiting {
            timeout,
            positions: 0,
            saw_queue_at: now,
            has_quick_answer: false,
            timeouts_until: now,
            exceeded_at: now,
            probe,
            patient_probes: 0,
        }
    }

    fn must_end(&self, now: Instant) -> bool {
        self.patient_probes >= PATIENT_PROBES
            || now.since(self.exceeded_at) >= QUIET_PERIOD + self.timeout
            || now.since(self.saw_queue_at) >= MINIMUM_PERIOD_MAX + self.timeout
    }

    fn probed_connection(self) -> Option<Token> {
        match self.probe {
            Probe::Running { connection, .. } => Some(connection),
            Probe::Needless | Probe::DueAt(_) => None,
        }
    }
}

#[cfg(test)]
mod tests;
