//! Pure. Finds the rate that a disk sustains without a queue, from the latency of small transfers.
//!
//! There is no limit at first. If even the fastest small transfer of a window is late, the disk has a queue. If that
//! lasts, the limit becomes a little less than what the disk has delivered. While the limit holds transfers back, it
//! rises, ever faster, until there is a queue again or it is lifted.

use std::time::Duration;

use crate::base::time::Instant;

/// A window ends once it has this length and `WINDOW_UNITS_MIN`.
const WINDOW_MIN: Duration = Duration::from_millis(20);
const WINDOW_UNITS_MIN: f64 = 40.0;
/// A longer window says nothing about a queue, because the disk was nearly idle.
const WINDOW_MAX: Duration = Duration::from_millis(200);
/// A transfer is late if it takes twice the usual latency, and at least this much more than that latency.
const LATE_MARGIN: Duration = Duration::from_millis(1);
/// A queue must last for this many windows to lower the limit, because other users of the disk cause short ones. One
/// window is enough if the limit is holding transfers back near the rate at which the last queue began.
const QUEUE_WINDOWS_MIN: u32 = 5;
/// A late window is forgotten if no small transfer follows it within this time.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(2);
/// The lowest limit, in units per second.
const RATE_MIN: f64 = 200.0;
/// A disk that delivers more than this empties its queue quickly, and gets no limit.
const RATE_MAX: f64 = 20_000.0;
/// The part of the delivered rate that is allowed after a queue was found.
const DECREASE: f64 = 0.9;
/// The relative difference up to which two delivered rates count as the same.
const CAPACITY_TOLERANCE: f64 = 0.05;
/// The relative rise of the limit per second, just after a decrease.
const RISE: f64 = 0.1;
/// If transfers are still late after this many decreases, the disk has become slower and has no queue.
const DECREASES_MAX: u32 = 8;
/// A limit is lifted if no transfer has been late for this long.
const LIMIT_LIFETIME: Duration = Duration::from_secs(600);
/// The time over which the delivered rate is averaged.
const RATE_PERIOD: Duration = Duration::from_millis(60);
/// The time over which the waiting of requests is averaged.
const WAITING_PERIOD: Duration = Duration::from_secs(2);
/// A disk whose small transfers all take this long is remote, and likely to have little bandwidth.
const REMOTE_LATENCY: Duration = Duration::from_micros(500);

/// The kinds of small transfer whose latency is measured.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sample {
    Read,
    Write,
}

/// What keeps a disk at its limit while requests wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Saturation {
    /// Cache misses take at least a third of the disk.
    Reads,
    Other,
}

/// What has been observed during some time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observations {
    /// The cost of the transfers that have ended.
    pub units: f64,
    /// The part of `units` that the reads of requests have cost.
    pub read_units: f64,
    /// The sum of their latencies.
    pub in_flight: Duration,
    /// The lowest latency of each kind of [`Sample`].
    fastest: [Option<Duration>; 2],
    /// The number of timers that have measured how late a core notices events, and the sum of their delays.
    pub timers: u32,
    pub timer_delay: Duration,
    /// True if the limit has held anything back.
    pub is_held: bool,
    /// The sum of the times for which the reads of requests were held back.
    pub read_wait: Duration,
}

impl Observations {
    pub(super) fn add_sample(&mut self, sample: Sample, latency: Duration) {
        let fastest = &mut self.fastest[sample as usize];
        *fastest = Some(fastest.map_or(latency, |fastest| fastest.min(latency)));
    }

    fn merge(&mut self, other: Observations) {
        for sample in [Sample::Read, Sample::Write] {
            if let Some(latency) = other.fastest[sample as usize] {
                self.add_sample(sample, latency);
            }
        }
        self.units += other.units;
        self.in_flight += other.in_flight;
        self.read_units += other.read_units;
        self.timers += other.timers;
        self.timer_delay += other.timer_delay;
        self.is_held |= other.is_held;
        self.read_wait += other.read_wait;
    }

    /// Returns true if a busy CPU could make a transfer this late: it delays both the start and the end.
    fn cpu_may_explain(&self, lateness: Duration) -> bool {
        self.timer_delay.checked_div(self.timers).is_none_or(|delay| lateness <= 2 * delay)
    }
}

/// The estimate of one disk's limit.
#[derive(Debug, Default)]
pub(super) struct DiskLimit {
    /// The allowed units per second, or `None` for no limit.
    rate: Option<f64>,
    window: Observations,
    window_start: Instant,
    observed_at: Instant,
    /// The longest time in the window without an observation.
    longest_gap: Duration,
    /// The latency of each kind of [`Sample`] without a queue.
    usual: [Option<Duration>; 2],
    /// The recent units per second.
    delivered: f64,
    /// The units per second that the disk delivered when a queue last began.
    capacity: f64,
    /// The end of the last window that had a [`Sample`].
    sampled_at: Instant,
    /// True if the previous window was late.
    was_late: bool,
    /// The number of windows in a row that have shown a queue.
    queue_windows: u32,
    /// The number of decreases since a window was on time.
    decreases: u32,
    /// The time at which the queue that caused the last decrease is gone.
    drained_at: Instant,
    /// For how long the limit has risen since the last decrease.
    risen_for: Duration,
    /// The recent share of the time in which requests have waited for the disk.
    waiting_share: f64,
    /// The recent share of the units that the reads of requests have cost.
    read_share: f64,
}

impl DiskLimit {
    pub(super) fn rate(&self) -> Option<f64> {
        self.rate
    }

    /// Returns the limit if most of it is in use.
    pub(super) fn rate_if_reached(&self, now: Instant) -> Option<f64> {
        self.rate.filter(|rate| self.delivered > 0.6 * rate && now - self.window_start <= WINDOW_MAX)
    }

    /// Returns true if the cores should measure their own delay, without which no window counts as late.
    pub(super) fn needs_timers(&self, now: Instant) -> bool {
        self.was_late || self.rate_if_reached(now).is_some()
    }

    /// Returns the cause if requests have lately waited for the disk most of the time.
    pub(super) fn saturation(&self, now: Instant) -> Option<Saturation> {
        let cause = if self.read_share > 1.0 / 3.0 { Saturation::Reads } else { Saturation::Other };
        (self.waiting_share > 0.5 && now - self.window_start < WAITING_PERIOD).then_some(cause)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.rate.is_some() || self.usual.into_iter().flatten().min() >= Some(REMOTE_LATENCY)
    }

    /// Adds what a core has observed. If that reveals a queue, returns the time that the disk needs to empty it.
    pub(super) fn observe(&mut self, now: Instant, observations: Observations) -> Option<Duration> {
        self.window.merge(observations);
        self.longest_gap = self.longest_gap.max(now - self.observed_at);
        self.observed_at = now;
        let length = now - self.window_start;
        if length < WINDOW_MIN || (length <= WINDOW_MAX && self.window.units < WINDOW_UNITS_MIN) {
            return None;
        }
        let window = std::mem::take(&mut self.window);
        let start = std::mem::replace(&mut self.window_start, now);
        let delivered = window.units / length.as_secs_f64();
        // A queue delivers steadily. What arrives after a stall says nothing about the rate of the disk.
        let is_steady = 2 * std::mem::take(&mut self.longest_gap) <= length && length <= WINDOW_MAX;
        // Transfers that hardly overlap cannot have waited for each other.
        let lateness = self.lateness(&window).filter(|_| is_steady && window.in_flight >= 2 * length);
        // Lateness at the rate of the last queue needs no further proof.
        let is_at_capacity = self.rate.is_some() && (delivered / self.capacity - 1.0).abs() < CAPACITY_TOLERANCE;
        let queue = lateness.filter(|lateness| is_at_capacity || !window.cpu_may_explain(*lateness));
        let have_requests_waited = queue.is_some() || window.read_wait > length;
        average(&mut self.delivered, delivered, length, RATE_PERIOD);
        average(&mut self.waiting_share, have_requests_waited.into(), length, WAITING_PERIOD);
        average(&mut self.read_share, window.read_units / window.units.max(1.0), length, WAITING_PERIOD);
        if start < self.drained_at {
            return None;
        }
        let has_sample = window.fastest.iter().any(Option::is_some);
        if has_sample {
            self.sampled_at = now;
        }
        // If the queue is long, some busy windows have no latency sample. They do not reset the count.
        if !is_steady || has_sample || now - self.sampled_at > SAMPLE_LIFETIME {
            self.was_late = lateness.is_some();
            self.queue_windows = if queue.is_some() { self.queue_windows + 1 } else { 0 };
        }
        // If every short queue lowered the limit, a disk of varying speed would be held to its worst moments.
        let is_credible = (is_at_capacity && window.is_held) || self.queue_windows >= QUEUE_WINDOWS_MIN;
        if let Some(queue) = queue.filter(|_| is_credible) {
            self.decrease(delivered.max(self.delivered), &window);
            self.drained_at = now + queue.min(WINDOW_MAX) + LATE_MARGIN;
            return Some(queue + LATE_MARGIN);
        }
        if lateness.is_none() {
            self.decreases = 0;
            self.learn_usual(&window, length);
        }
        if window.is_held {
            self.rise(length.min(WINDOW_MAX));
        }
        self.rate.take_if(|rate| *rate > RATE_MAX || now - self.drained_at > LIMIT_LIFETIME);
        None
    }

    /// Returns by how much all small transfers of the window were late, or `None` if one was not or there was none.
    fn lateness(&self, window: &Observations) -> Option<Duration> {
        let mut least: Option<Duration> = None;
        for (fastest, usual) in window.fastest.into_iter().zip(self.usual) {
            if let Some(fastest) = fastest {
                let lateness = fastest.checked_sub(usual? + usual?.max(LATE_MARGIN))?;
                least = Some(least.map_or(lateness, |least| least.min(lateness)));
            }
        }
        least
    }

    /// The usual latency falls quickly and rises slowly, so that a growing queue does not come to look usual.
    fn learn_usual(&mut self, window: &Observations, length: Duration) {
        for (fastest, usual) in window.fastest.into_iter().zip(&mut self.usual) {
            let Some(fastest) = fastest else { continue };
            let usual = usual.get_or_insert(fastest);
            if fastest < *usual {
                *usual = (*usual + fastest) / 2;
            } else {
                *usual += (fastest - *usual).min(LATE_MARGIN).mul_f64(length.min(WINDOW_MAX).as_secs_f64() / 2.0);
            }
        }
    }

    fn decrease(&mut self, delivered: f64, window: &Observations) {
        self.risen_for = Duration::ZERO;
        if self.decreases == 0 {
            self.capacity = delivered;
        }
        self.decreases += 1;
        if self.decreases > DECREASES_MAX {
            self.usual = window.fastest;
            self.rate = None;
            self.decreases = 0;
            return;
        }
        let rate = DECREASE * self.rate.map_or(delivered, |rate| delivered.clamp(rate / 2.0, rate));
        self.rate = (rate <= RATE_MAX).then_some(rate.max(RATE_MIN));
    }

    /// Raises the limit by a tenth in the first second, and over thirtyfold within five.
    fn rise(&mut self, length: Duration) {
        self.risen_for += length;
        let acceleration = 1.0 + self.risen_for.as_secs_f64().powi(4) / 20.0;
        if let Some(rate) = &mut self.rate {
            *rate *= 1.0 + RISE * acceleration * length.as_secs_f64();
        }
    }
}

/// Updates a moving average over `period` with a value that has held for `length`.
fn average(mean: &mut f64, value: f64, length: Duration, period: Duration) {
    *mean += (value - *mean) * length.div_duration_f64(period).min(1.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit after five reports that are on time and thirty with this latency. They come at this interval,
    /// each with these units and this delay of a timer.
    fn limit_after(interval_ms: u64, units: f64, latency_ms: u64, delay_ms: u64) -> Option<f64> {
        let mut limit = DiskLimit::default();
        let mut now = Instant(0);
        for report in 0..35 {
            let latency = Duration::from_millis(if report < 5 { 1 } else { latency_ms });
            let timer_delay = Duration::from_millis(delay_ms);
            let in_flight = latency.mul_f64(units);
            let mut observations = Observations { units, in_flight, timers: 1, timer_delay, ..Observations::default() };
            observations.add_sample(Sample::Read, latency);
            now = now + Duration::from_millis(interval_ms);
            limit.observe(now, observations);
        }
        limit.rate().map(f64::round)
    }

    #[test]
    fn only_a_queue_in_a_slow_disk_sets_a_limit() {
        assert_eq!(limit_after(4, 12.0, 10, 0), Some(2700.0));
        assert_eq!(limit_after(4, 12.0, 1, 0), None, "nothing is late");
        assert_eq!(limit_after(4, 12.0, 10, 5), None, "the CPU is busy");
        assert_eq!(limit_after(80, 64.0, 80, 0), None, "the disk or the process stalls");
        assert_eq!(limit_after(30, 9.0, 3, 0), None, "one transfer runs at a time");
        assert_eq!(limit_after(4, 400.0, 10, 0), None, "the disk is fast");
    }

    /// Returns the estimate after four late windows, this many with only large transfers, and a fifth late one.
    fn limit_after_large_transfers(windows: usize) -> DiskLimit {
        let mut limit = DiskLimit::default();
        let mut now = Instant(0);
        for (latency_ms, windows) in [(Some(1), 1), (Some(10), 4), (None, windows), (Some(10), 1)] {
            for _ in 0..5 * windows {
                let in_flight = Duration::from_millis(120);
                let mut observations = Observations { units: 12.0, in_flight, timers: 1, ..Observations::default() };
                if let Some(latency_ms) = latency_ms {
                    observations.add_sample(Sample::Read, Duration::from_millis(latency_ms));
                }
                now = now + WINDOW_MIN / 5;
                limit.observe(now, observations);
            }
        }
        limit
    }

    #[test]
    fn late_windows_that_lie_far_apart_are_not_one_queue() {
        assert!(limit_after_large_transfers(20).rate().is_some());
        assert_eq!(limit_after_large_transfers(200).rate(), None);
    }

    /// Offers a disk 15,000 reads a second for 20 s. While `is_slow` at that millisecond, it delivers at most 5,000,
    /// and all are late. Returns the share of the time in which the limit has held reads back.
    fn share_held(is_slow: impl Fn(u64) -> bool) -> f64 {
        const REPORTS: u32 = 5000;
        let mut limit = DiskLimit::default();
        let mut held = 0;
        for ms in (1..=REPORTS).map(|report| u64::from(report) * 4) {
            let allowed = limit.rate().unwrap_or(f64::MAX).min(15_000.0);
            let is_held = allowed < 15_000.0;
            let (rate, latency_ms) = if is_slow(ms) { (allowed.min(5000.0), 8) } else { (allowed, 1) };
            let latency = Duration::from_millis(latency_ms);
            let units = rate * 0.004;
            let in_flight = latency.mul_f64(units);
            let mut observations = Observations { units, in_flight, is_held, timers: 1, ..Observations::default() };
            observations.add_sample(Sample::Read, latency);
            limit.observe(Instant(0) + Duration::from_millis(ms), observations);
            held += u32::from(is_held);
        }
        f64::from(held) / f64::from(REPORTS)
    }

    #[test]
    fn short_slowdowns_neither_set_a_limit_nor_keep_one() {
        let is_briefly_slow = |ms| ms % 700 > 630;
        assert_eq!(share_held(is_briefly_slow), 0.0);
        let after_a_longer_one = share_held(|ms| is_briefly_slow(ms) || (200..330).contains(&ms));
        assert!((0.01..0.4).contains(&after_a_longer_one), "{after_a_longer_one}");
    }
}
