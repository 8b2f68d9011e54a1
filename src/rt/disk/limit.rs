//! Pure. Estimates the rate that a disk sustains without a queue, and keeps it as a limit only if that helps.
//!
//! A queue sets the limit a little below what the disk delivers. At first it holds back only background work, and if
//! the queue lasts, reads too. If it has not halved the queue then, it is lifted, and the next try comes later. A limit
//! that has halved or removed the queue rises ever faster.

use std::time::Duration;

use super::latency::{Window, average};
use super::order::Limit;
use crate::base::time::Instant;

/// The part of the delivered rate that a new limit allows.
const DECREASE: f64 = 0.9;
/// The time over which the delivered rate is averaged.
const RATE_PERIOD: Duration = Duration::from_millis(500);
/// A queue must show in this many windows in a row to set a limit.
const QUEUE_WINDOWS: u32 = 2;
/// A limit has this many windows to shorten the queue: first without holding reads back, and then with that.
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

/// What a window has shown about a high latency.
#[derive(Clone, Copy, Debug)]
pub(super) enum Finding {
    /// The disk has a queue of this length, which is to be emptied.
    Queue(Duration),
    /// This much is left of the queue that the disk had when a trial began. Nothing may be added to it.
    OldQueue(Duration),
    /// The latency does not depend on the rate, so the disk has become slower.
    SlowerDisk,
}

/// The estimate of one disk's limit.
#[derive(Debug, Default)]
pub(super) struct Estimator {
    /// The allowed units per second, or `None` for no limit.
    rate: Option<f64>,
    holds_reads: bool,
    set_at: Instant,
    /// For how long the limit has risen since it was set.
    risen_for: Duration,
    /// The recent units per second.
    delivered: f64,
    /// The number of windows in a row that have shown a queue.
    queue_windows: u32,
    /// The units per second during these windows.
    queue_rate: f64,
    trial: Trial,
    /// No limit is set before this time.
    retry_at: Instant,
    retry_pause: Duration,
    /// True if the last failed trial has lowered the rate, but not the latency, and no window was on time since.
    seems_slower: bool,
}

/// What a limit has achieved against the present queue.
#[derive(Debug, Default)]
struct Trial {
    /// The queue and the delivered units per second when the limit was set.
    queue_before: Duration,
    rate_before: f64,
    /// The number of windows in which the limit has held transfers back, and their sums.
    windows: u32,
    queue_sum: Duration,
    length: Duration,
    units: f64,
}

impl Trial {
    /// Returns true if the rate has fallen and the latency has not. The logs may also take what the others give up.
    fn shows_slower_disk(&self) -> bool {
        let half_decrease = DECREASE.midpoint(1.0);
        let has_rate_fallen = self.units / self.length.as_secs_f64() < half_decrease * self.rate_before;
        has_rate_fallen && self.queue_sum / self.windows > self.queue_before.mul_f64(half_decrease)
    }
}

impl Estimator {
    pub(super) fn limit(&self) -> Option<Limit> {
        self.rate.map(|rate| Limit::Estimated { rate, holds_reads: self.holds_reads })
    }

    /// Adds a window, in which the limit `has_held` transfers back or not.
    pub(super) fn observe(&mut self, now: Instant, window: Window, has_held: bool) -> Option<Finding> {
        average(&mut self.delivered, window.delivered, window.length, RATE_PERIOD);
        // A disk that delivers clearly less than lately has stalled or serves a neighbour. The average follows in time.
        let is_disturbed = window.delivered < DECREASE * DECREASE * self.delivered;
        let finding = match window.queue {
            Some(_) if is_disturbed || now < self.retry_at => None,
            Some(queue) => self.on_queue(now, window, queue, has_held),
            None => {
                self.on_no_queue(window, has_held);
                None
            }
        };
        if self.rate.is_some_and(|rate| rate > RATE_MAX || now - self.set_at > LIFETIME) {
            self.lift();
        }
        finding
    }

    fn on_queue(&mut self, now: Instant, window: Window, queue: Duration, has_held: bool) -> Option<Finding> {
        self.queue_windows += 1;
        self.queue_rate += (window.delivered - self.queue_rate) / f64::from(self.queue_windows.min(TRIAL_WINDOWS));
        let age = self.queue_windows.checked_sub(QUEUE_WINDOWS)?;
        self.holds_reads |= age >= TRIAL_WINDOWS;
        // A limit that holds nothing back cannot be judged, so it follows the disk.
        if age == 0 || age == TRIAL_WINDOWS || !has_held {
            self.rate = Some(RATE_MIN.max(DECREASE * self.queue_rate));
            self.set_at = now;
            self.risen_for = Duration::ZERO;
            self.trial = Trial { queue_before: queue, rate_before: self.delivered, ..Trial::default() };
        } else if age > TRIAL_WINDOWS {
            // The transfers that end until then were queued before the limit, and say nothing about it.
            let drained_at = self.set_at + self.trial.queue_before;
            if now < drained_at && queue > self.trial.queue_before / 2 {
                return Some(Finding::OldQueue(drained_at - now));
            }
            return self.judge(now, window, queue);
        }
        Some(if age == TRIAL_WINDOWS { Finding::OldQueue(queue) } else { Finding::Queue(queue) })
    }

    /// Raises the limit if it has halved the queue during a whole trial, and otherwise lifts it.
    fn judge(&mut self, now: Instant, window: Window, queue: Duration) -> Option<Finding> {
        self.trial.windows += 1;
        self.trial.queue_sum += queue;
        self.trial.length += window.length;
        self.trial.units += window.delivered * window.length.as_secs_f64();
        if self.trial.windows < TRIAL_WINDOWS {
            return None;
        }
        let next =
            Trial { queue_before: self.trial.queue_before, rate_before: self.trial.rate_before, ..Trial::default() };
        let trial = std::mem::replace(&mut self.trial, next);
        if trial.queue_sum / TRIAL_WINDOWS <= trial.queue_before / 2 {
            self.rise(trial.length);
            return None;
        }
        self.lift();
        self.retry_pause = (2 * self.retry_pause).clamp(PROBE_PERIOD, LIFETIME);
        self.retry_at = now + self.retry_pause;
        // One trial can mislead on a disk that delivers in bursts.
        let seemed_slower = std::mem::replace(&mut self.seems_slower, trial.shows_slower_disk());
        (seemed_slower && self.seems_slower).then_some(Finding::SlowerDisk)
    }

    fn on_no_queue(&mut self, window: Window, has_held: bool) {
        if window.is_measured {
            self.queue_windows = 0;
            self.seems_slower = false;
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
        self.risen_for += length;
        let acceleration = 1.0 + self.risen_for.div_duration_f64(PROBE_PERIOD).powi(4);
        let factor = 1.0 + (1.0 - DECREASE) * acceleration * length.div_duration_f64(PROBE_PERIOD);
        self.rate = self.rate.map(|rate| rate * factor);
    }

    fn lift(&mut self) {
        self.rate = None;
        self.holds_reads = false;
        self.queue_windows = 0;
    }
}
