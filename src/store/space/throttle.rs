//! Pure. Write throttling: slows writers down as the backlog of compaction grows, before they have to stall.
//!
//! ```text
//! backlog in tables:   0 ............. 2 × MAX_L0_FILES ............ half-way ............ stall threshold
//! rate of writes:      unlimited     | twice the compaction rate   | the compaction rate | a thirtieth of it
//! ```
//!
//! The compaction rate is the rate of writes that compaction would keep up with in a large tree, at its measured speed.
//!
//! The rate falls linearly up to the half-way point, and from there by a constant factor per table. The last tables
//! before the stall must outlast a compaction that takes several times as long as the previous ones.
//!
//! A growing backlog thus settles at the length at which writes and compactions balance. Each write waits a little,
//! instead of a few writes waiting for a whole compaction. Frozen memtables count as tables. Writes are not throttled
//! while the backlog is short, or before the compaction rate has been measured.

use std::time::Duration;

use crate::base::time::Instant;
use crate::store::compaction::picker::tiers::MERGED_PER_FLUSHED_BYTE;

/// The write rate as a multiple of the compaction rate: where throttling starts, half-way, and at the stall threshold.
const RATES: [f64; 3] = [2.0, 1.0, 1.0 / 30.0];
/// The weight of a measurement relative to the one after it.
const DECAY: f64 = 0.5;
/// Shorter delays are accumulated, because timers are no more precise than this.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// Longer delays are split up, because the rate may change in the meantime.
const DELAY_MAX: Duration = Duration::from_millis(10);

/// An exponentially weighted mean of ratios, in which the latest counts most.
#[derive(Clone, Copy, Debug, Default)]
struct WeightedMean {
    sum: f64,
    per: f64,
}

impl WeightedMean {
    fn add(&mut self, sum: f64, per: f64) {
        self.sum = self.sum * DECAY + sum;
        self.per = self.per * DECAY + per;
    }

    fn get(&self) -> Option<f64> {
        (self.sum > 0.0 && self.per > 0.0).then(|| self.sum / self.per)
    }
}

/// The measurements from which a shard computes its write rate limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throttle {
    /// The uncompressed bytes that are merged per second, counting only the time during which a merge was due.
    merge_speed: WeightedMean,
    /// The WAL bytes for each byte of a memtable.
    wal_bytes_per_byte: WeightedMean,
    /// The time since which the next merge has been due.
    since: Option<Instant>,
    /// The time since which writes have been throttled, if they are.
    active_since: Option<Instant>,
    /// For how long writes were throttled before `active_since`.
    active_before: Duration,
}

impl Throttle {
    /// Records that filling a memtable with `bytes` took `log_bytes` of WAL.
    pub(crate) fn record_memtable(&mut self, log_bytes: u64, bytes: u64) {
        self.wal_bytes_per_byte.add(log_bytes as f64, bytes as f64);
    }

    /// Records whether writes are throttled from now on.
    pub(crate) fn set_active(&mut self, now: Instant, is_active: bool) {
        self.active_before = self.active_time(now);
        self.active_since = is_active.then_some(now);
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active_since.is_some()
    }

    /// Returns for how long writes have been throttled in all.
    pub(crate) fn active_time(&self, now: Instant) -> Duration {
        self.active_before + self.active_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Records the start of a compaction.
    pub(crate) fn compaction_started(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// Ends a measurement without a result, as after a move or a failure, which say nothing about the speed of merges.
    pub(crate) fn discard_measurement(&mut self) {
        self.since = None;
    }

    /// Records that a compaction has merged `bytes`. `more` is true if another compaction is due.
    pub(crate) fn compaction_finished(&mut self, now: Instant, bytes: u64, more: bool) {
        if let Some(since) = self.since.take() {
            self.merge_speed.add(bytes as f64, now.since(since).as_secs_f64());
        }
        self.since = more.then_some(now);
    }

    /// Returns the limit in WAL bytes per second for a backlog of this many `tables`, or `None` if there is no limit.
    /// Throttling starts at `from` tables, and writes stall at `upto`.
    pub(crate) fn rate(&self, tables: usize, from: usize, upto: usize) -> Option<f64> {
        let progress = tables.checked_sub(from)? as f64 / (upto.saturating_sub(from)).max(1) as f64;
        let [start, middle, end] = RATES;
        let factor = if progress < 0.5 {
            start + (middle - start) * progress * 2.0
        } else {
            middle * (end / middle).powf(progress.min(1.0) * 2.0 - 1.0)
        };
        let compaction_rate = self.merge_speed.get()? / MERGED_PER_FLUSHED_BYTE as f64;
        Some(compaction_rate * self.wal_bytes_per_byte.get()? * factor)
    }
}

/// Limits the rate at which the WAL is written.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateLimiter {
    /// Bytes per second.
    rate: Option<f64>,
    /// The number of bytes by which the writes were ahead of the rate at the time `now`.
    ahead: f64,
    now: Instant,
}

impl RateLimiter {
    pub(crate) fn set_rate(&mut self, rate: Option<f64>) {
        self.rate = rate;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.rate.is_some()
    }

    /// Returns how long to wait before the next write. The caller must call this again after waiting.
    pub(crate) fn delay(&mut self, now: Instant) -> Option<Duration> {
        let passed = now.since(std::mem::replace(&mut self.now, now));
        let rate = self.rate?;
        self.ahead = (self.ahead - rate * passed.as_secs_f64()).max(0.0);
        let delay = Duration::try_from_secs_f64(self.ahead / rate).unwrap_or(DELAY_MAX);
        (delay >= DELAY_MIN).then(|| delay.min(DELAY_MAX))
    }

    pub(crate) fn record_write(&mut self, bytes: u64) {
        self.ahead = match self.rate {
            Some(_) => self.ahead + bytes as f64,
            None => 0.0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn measured() -> Throttle {
        let mut throttle = Throttle::default();
        throttle.record_memtable(1000, 500);
        throttle.compaction_started(Instant(0));
        // This keeps up with ten memtables a second.
        throttle.compaction_finished(Instant(SECOND), 30_000, true);
        throttle
    }

    #[test]
    fn the_rate_falls_only_while_level_0_is_long() {
        let throttle = measured();
        let rate = |tables| throttle.rate(tables, 8, 20).map(f64::round);
        let rates = [7, 8, 11, 14, 17, 20, 30].map(rate);
        let expected = [20_000.0, 15_000.0, 10_000.0, 1826.0, 333.0, 333.0];
        assert_eq!(rates[0], None);
        assert_eq!(rates[1..], expected.map(Some));
        assert_eq!(Throttle::default().rate(20, 8, 20), None);
    }

    /// Level 0 stays at the length at which writes and compactions balance, until a compaction is late.
    #[test]
    fn the_last_tables_outlast_three_compactions() {
        let throttle = measured();
        let rates = (14..20).filter_map(|tables| throttle.rate(tables, 8, 20));
        let seconds: f64 = rates.map(|rate| 1000.0 / rate).sum();
        assert!(seconds > 3.0, "{seconds}");
    }

    #[test]
    fn idle_time_does_not_lower_the_measured_compaction_rate() {
        let mut throttle = measured();
        throttle.compaction_finished(Instant(2 * SECOND), 30_000, false);
        throttle.compaction_started(Instant(100 * SECOND));
        throttle.compaction_finished(Instant(101 * SECOND), 30_000, false);
        assert_eq!(throttle.rate(14, 8, 20).map(f64::round), Some(10_000.0));
    }

    #[test]
    fn the_limiter_enforces_its_rate_and_never_delays_without_one() {
        let mut limiter = RateLimiter::default();
        let mut now = Instant(SECOND);
        limiter.record_write(1 << 30);
        assert_eq!(limiter.delay(now), None);
        limiter.set_rate(Some(1e6));
        let mut written = 0;
        while now < Instant(2 * SECOND) {
            match limiter.delay(now) {
                Some(delay) => now = now + delay,
                None => {
                    limiter.record_write(1000);
                    written += 1000;
                }
            }
        }
        assert!((1_000_000..1_012_000).contains(&written), "{written}");
    }
}
