//! Pure. Estimates the rate that a disk sustains without a queue, and keeps it as a limit only if that helps.
//!
//! A queue sets the limit a little below what the disk delivers, and begins a trial. At first the limit holds back only
//! background work, and if that is not enough, reads too. A limit that has halved or removed the queue rises ever
//! faster. Any other is lifted, and the next try comes later.

use std::time::Duration;

use super::latency::{WINDOW_MIN, Window, average};
use super::order::Limit;
use crate::base::time::Instant;

/// The part of the delivered rate that a new limit allows.
const DECREASE: f64 = 0.9;
/// A queue must show in this many windows in a row to begin a trial.
const QUEUE_WINDOWS: u32 = 2;
/// A limit has this many windows to halve the queue. The delivered rate is averaged over about the same time.
const TRIAL_WINDOWS: u32 = 12;
/// A limit regains its decrease in about this time, and then rises ever faster. A failed limit is tried again after
/// this time, which doubles with each failure in a row, up to `LIFETIME`.
const PROBE_PERIOD: Duration = Duration::from_secs(3);
/// A limit is lifted if no queue has set it for this long.
const LIFETIME: Duration = Duration::from_secs(600);
/// The lowest limit, in units per second. A lower one would take too long to rise again.
const RATE_MIN: f64 = 100.0;
/// A disk that delivers more units per second than this empties its queue quickly, and gets no limit.
pub(super) const RATE_MAX: f64 = 20_000.0;

/// The estimate of one disk's limit.
#[derive(Debug, Default)]
pub(super) struct Estimator {
    /// The allowed units per second, or `None` for no limit.
    rate: Option<f64>,
    holds_reads: bool,
    /// True if the limit has risen since its last failed trial.
    has_helped: bool,
    /// For how long the limit has risen since it was set.
    risen_for: Duration,
    /// The recent units per second.
    delivered: f64,
    streak: QueueStreak,
    /// The number of windows since the present queue has set the limit, or `None` if it has not.
    age: Option<u32>,
    /// The units per second at which the disk serves the present queue.
    queue_rate: f64,
    trial: Trial,
    /// No limit is set before this time.
    retry_at: Instant,
    retry_pause: Duration,
}

/// Tells a queue from a short pause of the disk, which looks the same but happens at any rate. If each pause counted,
/// the limit would keep falling.
#[derive(Debug, Default)]
struct QueueStreak {
    /// The number of windows in a row that have shown a queue.
    windows: u32,
    /// The most windows that a queue has lasted while the limit was too low to be its cause.
    pause_windows: u32,
}

/// The likely cause of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// There is no limit, or the queue is long although the load is far below the limit.
    Overload,
    /// The load has reached a limit that has had time to rise above the disk's rate.
    RisenLimit,
    /// The limit is new or not reached, so the queue probably shows how long the disk's pauses last.
    Pause,
}

impl QueueStreak {
    /// Remembers the length of a pause, which a queue must exceed to be blamed on a risen limit.
    fn record_pause(&mut self) {
        self.pause_windows = self.pause_windows.max(self.windows);
    }

    /// Returns true if the queue has lasted long enough to set the limit.
    fn is_lasting(&self, cause: Cause) -> bool {
        let windows_min = match cause {
            Cause::Overload => QUEUE_WINDOWS,
            Cause::RisenLimit => QUEUE_WINDOWS.max(self.pause_windows + 1),
            Cause::Pause => TRIAL_WINDOWS,
        };
        self.windows >= windows_min
    }
}

/// What a limit has achieved against the present queue.
#[derive(Debug, Default)]
struct Trial {
    began_at: Instant,
    /// The longest queue that the transfers from before the trial have met.
    queue_before: Duration,
    /// The sums of the windows after those transfers.
    sums: WindowSums,
}

#[derive(Debug, Default)]
struct WindowSums {
    count: u32,
    queue: Duration,
    length: Duration,
}

impl WindowSums {
    fn add(&mut self, window: Window, queue: Duration) {
        self.count += 1;
        self.queue += queue;
        self.length += window.length;
    }

    fn mean_queue(&self) -> Duration {
        self.queue / self.count
    }
}

impl Estimator {
    pub(super) fn limit(&self) -> Option<Limit> {
        self.rate.map(|rate| Limit::Estimated { rate, holds_reads: self.holds_reads })
    }

    /// Adds a window, in which the limit `has_held` transfers back or not. If the disk has a queue, returns the time
    /// for which nothing may be added to it.
    pub(super) fn observe(&mut self, now: Instant, window: Window, has_held: bool) -> Option<Duration> {
        average(&mut self.delivered, window.delivered, window.length, WINDOW_MIN * TRIAL_WINDOWS);
        // A disk that delivers clearly less than lately has stalled or serves a neighbour. The average follows in time.
        let is_disturbed = window.delivered < DECREASE * DECREASE * self.delivered;
        let drain = match window.queue {
            Some(_) if is_disturbed || now < self.retry_at => None,
            Some(queue) => self.on_queue(now, window, queue, has_held),
            None => {
                self.on_no_queue(window, has_held);
                None
            }
        };
        if self.rate.is_some_and(|rate| rate > RATE_MAX || now - self.trial.began_at > LIFETIME) {
            self.lift();
        }
        drain
    }

    fn likely_cause(&self, is_long: bool, is_limit_reached: bool) -> Cause {
        if self.rate.is_none() || (is_long && !is_limit_reached) {
            Cause::Overload
        } else if is_limit_reached && self.risen_for >= PROBE_PERIOD {
            Cause::RisenLimit
        } else {
            Cause::Pause
        }
    }

    fn on_queue(&mut self, now: Instant, window: Window, queue: Duration, has_held: bool) -> Option<Duration> {
        self.streak.windows += 1;
        let is_long = queue > window.length;
        let drain = queue.min(window.length);
        let Some(age) = self.age.map(|age| age + 1) else {
            let reached_limit = self.rate.filter(|rate| self.delivered > DECREASE * DECREASE * rate);
            let cause = self.likely_cause(is_long, reached_limit.is_some());
            if cause == Cause::Pause {
                self.streak.record_pause();
            }
            if !self.streak.is_lasting(cause) {
                return None;
            }
            // A volume first spends the budget that it has saved. So earlier windows do not count, and a rising limit
            // has clearly passed the disk's rate by now.
            self.queue_rate = window.delivered.min(reached_limit.map_or(f64::INFINITY, |rate| DECREASE * rate));
            self.age = Some(0);
            self.begin_trial(now, queue);
            return Some(drain);
        };
        self.age = Some(age);
        self.queue_rate += (window.delivered - self.queue_rate) / f64::from(TRIAL_WINDOWS.min(age + 1));
        if !has_held {
            // A limit that holds nothing back cannot be judged, so it follows the disk.
            self.begin_trial(now, queue);
            let is_extended = (is_long || self.streak.windows > TRIAL_WINDOWS) && self.extend_to_reads();
            // The lower rate alone empties a short queue within the trial.
            return (is_extended && is_long).then_some(drain);
        }
        let Trial { began_at, queue_before, .. } = self.trial;
        if now - began_at < queue {
            // These transfers were queued before the trial. They show the disk's rate, but not the limit's effect.
            self.begin_trial(began_at, queue.max(queue_before));
            return Some(drain);
        }
        if queue.mul_f64(DECREASE) > queue_before {
            // The queue clearly grows, so the limit is too high. The rate is now known more exactly.
            self.begin_trial(began_at, queue);
            return Some(queue - queue_before);
        }
        self.judge(now, window, queue)
    }

    /// Adds a window to the trial. At its end, a limit that has halved the queue rises.
    fn judge(&mut self, now: Instant, window: Window, queue: Duration) -> Option<Duration> {
        self.trial.sums.add(window, queue);
        if self.trial.sums.count < TRIAL_WINDOWS {
            return None;
        }
        let sums = std::mem::take(&mut self.trial.sums);
        if sums.mean_queue() <= self.trial.queue_before / 2 {
            self.rise(sums.length);
            return None;
        }
        // A limit that has helped before gets a second trial too, because it may lie too close to the disk's rate.
        if self.extend_to_reads() || std::mem::take(&mut self.has_helped) {
            self.begin_trial(now, queue);
            return Some(queue.min(window.length));
        }
        self.fail_trial(now);
        None
    }

    /// Sets the limit from the rate at which the disk serves its queue.
    fn begin_trial(&mut self, began_at: Instant, queue_before: Duration) {
        self.rate = Some(RATE_MIN.max(DECREASE * self.queue_rate));
        self.risen_for = Duration::ZERO;
        self.streak.pause_windows = 0;
        self.trial = Trial { began_at, queue_before, sums: WindowSums::default() };
    }

    /// Makes the limit hold reads back too. Returns false if it already did.
    fn extend_to_reads(&mut self) -> bool {
        !std::mem::replace(&mut self.holds_reads, true)
    }

    fn fail_trial(&mut self, now: Instant) {
        self.lift();
        self.retry_pause = (2 * self.retry_pause).clamp(PROBE_PERIOD, LIFETIME);
        self.retry_at = now + self.retry_pause;
    }

    fn on_no_queue(&mut self, window: Window, has_held: bool) {
        if window.is_measured {
            self.streak.windows = 0;
            self.age = None;
        }
        let Some(rate) = &mut self.rate else { return };
        if has_held {
            self.retry_pause = Duration::ZERO;
            self.rise(window.length);
        } else {
            *rate = rate.max(self.delivered);
        }
    }

    fn rise(&mut self, length: Duration) {
        self.has_helped = true;
        self.risen_for += length;
        let acceleration = 1.0 + self.risen_for.div_duration_f64(PROBE_PERIOD).powi(4);
        let factor = 1.0 + (1.0 - DECREASE) * acceleration * length.div_duration_f64(PROBE_PERIOD);
        self.rate = self.rate.map(|rate| rate * factor);
    }

    fn lift(&mut self) {
        self.rate = None;
        self.holds_reads = false;
        self.has_helped = false;
        self.age = None;
        self.streak.windows = 0;
    }
}
