//! Pure. Estimates the rate that a disk sustains without a queue, and keeps it as a limit only if that helps.
//!
//! A queue sets the limit a little below what the disk delivers, and begins a trial. The first trial holds back only
//! background work, and the second reads too. If neither halves the queue, the limit is lifted, and the next try comes
//! later. A limit that has halved or removed the queue rises ever faster.

use std::time::Duration;

use super::latency::Window;
use super::order::Limit;
use crate::base::time::Instant;

/// The part of the delivered rate that a new limit allows.
const DECREASE: f64 = 0.9;
/// A queue must show in this many windows in a row to begin a trial.
const QUEUE_WINDOWS: u32 = 2;
/// A limit has this many windows to halve the queue. The delivered rate is averaged over as many.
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
    /// The disk has a queue, to which nothing may be added for this long.
    Queue(Duration),
    /// The latency does not depend on the rate, so the disk has become slower.
    SlowerDisk,
}

/// The estimate of one disk's limit.
#[derive(Debug, Default)]
pub(super) struct Estimator {
    /// The allowed units per second, or `None` for no limit.
    rate: Option<f64>,
    holds_reads: bool,
    /// True if the limit has shortened a queue since its last failed trial.
    has_helped: bool,
    /// For how long the limit has risen since it was set.
    risen_for: Duration,
    /// The recent units per second.
    delivered: f64,
    /// The most units per second that the disk has delivered under the limit since its last certain queue.
    sustained: f64,
    /// The number of windows in a row that have shown a queue, and their units per second.
    queue_windows: u32,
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
    began_at: Instant,
    /// The longest queue that the transfers from before the trial have met, and the units per second at that time.
    queue_before: Duration,
    rate_before: f64,
    /// The sums of the windows after those transfers.
    sums: WindowSums,
}

#[derive(Debug, Default)]
struct WindowSums {
    count: u32,
    queue: Duration,
    length: Duration,
    units: f64,
}

impl WindowSums {
    fn add(&mut self, window: Window, queue: Duration) {
        self.count += 1;
        self.queue += queue;
        self.length += window.length;
        self.units += window.delivered * window.length.as_secs_f64();
    }

    fn mean_queue(&self) -> Duration {
        self.queue / self.count
    }
}

impl Estimator {
    pub(super) fn limit(&self) -> Option<Limit> {
        self.rate.map(|rate| Limit::Estimated { rate, holds_reads: self.holds_reads })
    }

    /// Adds a window, in which the limit `has_held` transfers back or not.
    pub(super) fn observe(&mut self, now: Instant, window: Window, has_held: bool) -> Option<Finding> {
        self.delivered += (window.delivered - self.delivered) / f64::from(TRIAL_WINDOWS);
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
        if self.rate.is_some_and(|rate| rate > RATE_MAX || now - self.trial.began_at > LIFETIME) {
            self.lift();
        }
        finding
    }

    fn on_queue(&mut self, now: Instant, window: Window, queue: Duration, has_held: bool) -> Option<Finding> {
        self.queue_windows += 1;
        let age = self.queue_windows.checked_sub(QUEUE_WINDOWS)?;
        // A queue that is both short and new may be a pause of the disk, which ends whatever the limit is. It therefore
        // neither extends the limit to reads, nor lowers it far below what the disk has sustained.
        let is_certain = age >= TRIAL_WINDOWS || queue > window.length;
        if is_certain {
            self.sustained = 0.0;
        }
        let drain = Finding::Queue(queue.min(window.length));
        if age == 0 {
            // Earlier windows do not count, because a volume first spends the budget that it has saved. A queue also
            // shows that the disk cannot sustain the present limit, whatever one window has delivered.
            self.queue_rate = window.delivered.min(self.rate.unwrap_or(f64::INFINITY));
            self.begin_trial(now, queue);
            return Some(drain);
        }
        self.queue_rate += (window.delivered - self.queue_rate) / f64::from(TRIAL_WINDOWS.min(age + 1));
        if !has_held {
            // A limit that holds nothing back cannot be judged, so it follows the disk.
            self.begin_trial(now, queue);
            return (is_certain && self.extend_to_reads()).then_some(drain);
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
            return Some(Finding::Queue(queue - queue_before));
        }
        self.judge(now, window, queue)
    }

    /// Adds a window to the trial. At its end, a limit that has halved the queue rises.
    fn judge(&mut self, now: Instant, window: Window, queue: Duration) -> Option<Finding> {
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
            return Some(Finding::Queue(queue.min(window.length)));
        }
        self.fail_trial(now, &sums)
    }

    /// Sets the limit from the rate at which the disk serves its queue.
    fn begin_trial(&mut self, began_at: Instant, queue_before: Duration) {
        let rate_before = self.queue_rate.max(self.sustained);
        self.rate = Some(RATE_MIN.max(DECREASE * rate_before));
        self.risen_for = Duration::ZERO;
        self.trial = Trial { began_at, queue_before, rate_before, sums: WindowSums::default() };
    }

    /// Returns false if the limit has already held reads back.
    fn extend_to_reads(&mut self) -> bool {
        !std::mem::replace(&mut self.holds_reads, true)
    }

    fn fail_trial(&mut self, now: Instant, sums: &WindowSums) -> Option<Finding> {
        self.lift();
        self.retry_pause = (2 * self.retry_pause).clamp(PROBE_PERIOD, LIFETIME);
        self.retry_at = now + self.retry_pause;
        // The rate need not have fallen, because the logs may take what the others give up.
        let half_decrease = DECREASE.midpoint(1.0);
        let has_rate_fallen = sums.units / sums.length.as_secs_f64() < half_decrease * self.trial.rate_before;
        let seems_slower = has_rate_fallen && sums.mean_queue() > self.trial.queue_before.mul_f64(DECREASE);
        // One trial can mislead on a disk that delivers in bursts.
        let seemed_slower = std::mem::replace(&mut self.seems_slower, seems_slower);
        (seemed_slower && seems_slower).then_some(Finding::SlowerDisk)
    }

    fn on_no_queue(&mut self, window: Window, has_held: bool) {
        if window.is_measured {
            self.queue_windows = 0;
            self.seems_slower = false;
        }
        let Some(rate) = &mut self.rate else { return };
        self.sustained = self.sustained.max(self.delivered);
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
        self.sustained = 0.0;
        self.queue_windows = 0;
    }
}
