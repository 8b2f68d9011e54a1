//! Pure. Judges the latency of transfers in short windows, and tells whether requests wait for the disk.

use std::time::Duration;

use super::IoClass;
use super::order::{UNIT_BYTES, units};
use crate::base::time::Instant;

/// A window ends once it has this length and `WINDOW_UNITS_MIN`, or has lasted for `SATURATION_PERIOD`.
pub(super) const WINDOW_MIN: Duration = Duration::from_millis(20);
const WINDOW_UNITS_MIN: f64 = 40.0;
/// A transfer is late if it takes twice the usual latency, and at least this much more than that latency.
const LATE_MARGIN: Duration = Duration::from_millis(1);
/// No latency above that of a hard disk counts as usual, not even on a disk that has had a queue since the start.
pub(super) const USUAL_MAX: Duration = Duration::from_millis(10);
/// The weights of a window in the usual latency. It rises slowly, so that a growing queue does not come to look usual.
const USUAL_FALL: f64 = 0.5;
const USUAL_RISE: f64 = 0.01;
/// A log whose syncs fill this part of the time keeps its writers waiting, although its transfers never overlap.
const LOG_BUSY_SHARE: f64 = 0.9;
/// The time over which the waiting of requests is averaged.
const SATURATION_PERIOD: Duration = Duration::from_secs(2);
/// A disk whose small transfers usually take this long is remote, and likely to have little bandwidth.
const REMOTE_LATENCY: Duration = Duration::from_micros(500);

/// What keeps a disk busy while requests wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Saturation {
    /// Cache misses take at least a third of the disk.
    Reads,
    Other,
}

/// The number and the sum of some durations.
#[derive(Clone, Copy, Debug, Default)]
struct Samples {
    count: u32,
    sum: Duration,
}

impl Samples {
    fn add(&mut self, count: u32, sum: Duration) {
        self.count += count;
        self.sum += sum;
    }

    fn mean(self) -> Option<Duration> {
        self.sum.checked_div(self.count)
    }
}

/// What has been observed during some time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observations {
    /// The cost of the transfers that have ended.
    units: f64,
    /// The part of `units` that the reads of requests have cost.
    read_units: f64,
    /// The latencies of all transfers.
    in_flight: Samples,
    /// The latencies of the small transfers of the log, and of the small reads of requests.
    latencies: [Samples; 2],
    /// The same for their large transfers, each divided by its units.
    large_latencies: [Samples; 2],
    /// The sum of the times for which the scheduler has held these transfers back.
    waited: Duration,
    /// How late the cores have noticed their timers.
    timer_delays: Samples,
}

impl Observations {
    /// Adds a transfer that has `waited` in the scheduler, and then spent `latency` in the disk.
    pub(super) fn add_transfer(&mut self, class: IoClass, bytes: usize, waited: Duration, latency: Duration) {
        self.units += units(bytes);
        self.in_flight.add(1, latency);
        if class == IoClass::Read {
            self.read_units += units(bytes);
        }
        if let Some(latencies) = self.latencies.get_mut(class as usize) {
            self.waited += waited;
            if bytes <= UNIT_BYTES {
                latencies.add(1, latency);
            } else {
                self.large_latencies[class as usize].add(1, latency.div_f64(units(bytes)));
            }
        }
    }

    pub(super) fn add_timer(&mut self, delay: Duration) {
        self.timer_delays.add(1, delay);
    }

    fn merge(&mut self, other: &Observations) {
        self.units += other.units;
        self.read_units += other.read_units;
        self.in_flight.add(other.in_flight.count, other.in_flight.sum);
        for (own, other) in self.latencies.iter_mut().zip(other.latencies) {
            own.add(other.count, other.sum);
        }
        for (own, other) in self.large_latencies.iter_mut().zip(other.large_latencies) {
            own.add(other.count, other.sum);
        }
        self.waited += other.waited;
        self.timer_delays.add(other.timer_delays.count, other.timer_delays.sum);
    }
}

/// What the disk has done in a short time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub length: Duration,
    /// The units per second.
    pub delivered: f64,
    /// By how much the small transfers have exceeded their usual latency, if they were late because of the disk.
    pub queue: Option<Duration>,
    /// False if the window had no small transfer, and thus cannot show a queue.
    pub is_measured: bool,
    /// The mean latency of all transfers, if those of requests were late because of the disk.
    pub late_latency: Option<Duration>,
}

/// The latency of one disk.
#[derive(Debug, Default)]
pub(super) struct DiskLatency {
    observed: Observations,
    window_start: Instant,
    /// The mean latencies of the log and of reads without a queue.
    usual: [Option<Duration>; 2],
    /// True if the last window was late, whether because of the disk or of the CPU.
    was_late: bool,
    /// The recent share of the time in which requests have waited for the disk.
    waiting_share: f64,
    /// The recent share of the units that the reads of requests have cost.
    read_share: f64,
}

impl DiskLatency {
    /// Returns true if the cores should measure their own delay, without which no window shows a queue.
    pub(super) fn needs_timers(&self) -> bool {
        self.was_late
    }

    /// Returns the cause if requests have lately waited for the disk most of the time.
    pub(super) fn saturation(&self, now: Instant) -> Option<Saturation> {
        let cause = if self.read_share > 1.0 / 3.0 { Saturation::Reads } else { Saturation::Other };
        (self.waiting_share > 0.5 && now - self.window_start < SATURATION_PERIOD).then_some(cause)
    }

    pub(super) fn is_remote(&self) -> bool {
        self.usual.into_iter().flatten().min() >= Some(REMOTE_LATENCY)
    }

    /// Returns true if a small transfer of the log, or a small read of a request, is late with this latency.
    pub(super) fn is_late(&self, class: IoClass, latency: Duration) -> bool {
        self.usual[class as usize].is_some_and(|usual| latency >= usual + usual.max(LATE_MARGIN))
    }

    pub(super) fn set_usual(&mut self, class: IoClass, latency: Duration) {
        self.usual[class as usize] = Some(latency.min(USUAL_MAX));
    }

    /// Adds what a core has observed, and returns the window that this has ended.
    pub(super) fn observe(&mut self, now: Instant, observations: &Observations) -> Option<Window> {
        self.observed.merge(observations);
        let length = now - self.window_start;
        if length < WINDOW_MIN || (length < SATURATION_PERIOD && self.observed.units < WINDOW_UNITS_MIN) {
            return None;
        }
        let observed = std::mem::take(&mut self.observed);
        self.window_start = now;

        // Transfers that hardly overlap cannot have waited for each other.
        let overlaps = observed.in_flight.sum >= 2 * length;
        let is_log_busy = observed.latencies[IoClass::Log as usize].sum >= length.mul_f64(LOG_BUSY_SHARE);
        let small = (overlaps || is_log_busy).then_some(observed.latencies);
        let large = overlaps.then_some(observed.large_latencies);
        let queues = |cpu_delay: Duration| [small, large].map(|latencies| self.queue(latencies?, cpu_delay));
        let [are_small_late, are_large_late] = queues(Duration::ZERO).map(|queue| queue.is_some());
        // A busy CPU delays both the start and the end of a transfer.
        let [small_queue, large_queue] = observed.timer_delays.mean().map_or([None; 2], |delay| queues(2 * delay));
        self.was_late = are_small_late || are_large_late;
        if !are_small_late {
            self.learn_usual(&observed);
        }

        let is_disk_late = small_queue.is_some() || large_queue.is_some();
        let have_requests_waited = is_disk_late || observed.waited > length;
        average(&mut self.waiting_share, have_requests_waited.into(), length, SATURATION_PERIOD);
        average(&mut self.read_share, observed.read_units / observed.units.max(1.0), length, SATURATION_PERIOD);
        let is_measured = observed.latencies.iter().any(|latencies| latencies.count > 0);
        let queue = small_queue.filter(|_| overlaps);
        let late_latency = observed.in_flight.mean().filter(|_| is_disk_late);
        Some(Window { length, delivered: observed.units / length.as_secs_f64(), queue, is_measured, late_latency })
    }

    /// Returns the greatest excess over the usual latency, if all that was measured is late even without `cpu_delay`.
    fn queue(&self, latencies: [Samples; 2], cpu_delay: Duration) -> Option<Duration> {
        let mut greatest = None;
        for (latencies, usual) in latencies.into_iter().zip(self.usual) {
            let Some((latency, usual)) = latencies.mean().zip(usual) else { continue };
            let excess = latency.saturating_sub(usual + cpu_delay);
            if excess < usual.max(LATE_MARGIN) {
                return None;
            }
            greatest = greatest.max(Some(excess));
        }
        greatest
    }

    fn learn_usual(&mut self, observed: &Observations) {
        // A saturated disk has some windows that are barely on time. Each would make the next one's latency look usual.
        let rise = USUAL_RISE * (1.0 - self.waiting_share);
        for (latencies, usual) in observed.latencies.into_iter().zip(&mut self.usual) {
            let Some(latency) = latencies.mean() else { continue };
            let latency = latency.min(USUAL_MAX);
            let usual = usual.get_or_insert(latency);
            let weight = if latency < *usual { USUAL_FALL } else { rise };
            *usual = usual.mul_f64(1.0 - weight) + latency.mul_f64(weight);
        }
    }
}

/// Updates a moving average over `period` with a value that has held for `length`.
pub(super) fn average(mean: &mut f64, value: f64, length: Duration, period: Duration) {
    *mean += (value - *mean) * length.div_duration_f64(period).min(1.0);
}
