//! Pure. Slows writers down before they have to stand still.
//!
//! ```text
//! tables in level 0:   0 ............. 2 × MAX_L0_FILES ............ half-way ............ L0_FILES_WAIT: nobody writes
//! rate of writes:      as they come  | twice what compactions take | the same            | a thirtieth
//! ```
//!
//! The rate falls evenly to half-way, and from there by the same factor with each table: the last tables must outlast
//! a compaction that takes several times as long as those before it.
//!
//! So a level 0 that grows finds the length at which as much comes as goes, and each write waits a little instead of a
//! few for a whole compaction. What waits in memory for its flush counts as tables. Without a measurement, and while level
//! 0 is short, nothing is slowed down.

use std::time::Duration;

use crate::base::time::Instant;

/// The part that half-way and the end have of what compactions take, and the start.
const RATES: [f64; 3] = [2.0, 1.0, 1.0 / 30.0];
/// How much an older measurement counts beside the one after it.
const MEMORY: f64 = 0.5;
/// Shorter pauses are saved up: timers are no more exact than this.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Longer ones are taken in parts, because the rate may change meanwhile.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// A mean of ratios in which the latest counts most.
#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    sum: f64,
    per: f64,
}

impl Mean {
    fn add(&mut self, sum: f64, per: f64) {
        self.sum = self.sum * MEMORY + sum;
        self.per = self.per * MEMORY + per;
    }

    fn get(&self) -> Option<f64> {
        (self.sum > 0.0 && self.per > 0.0).then(|| self.sum / self.per)
    }
}

/// What a shard has measured of its level 0.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throttle {
    /// Tables that left level 0, per second in which there were some to take.
    left: Mean,
    /// Bytes of log per table.
    log: Mean,
    /// Since when compactions could have taken tables.
    since: Option<Instant>,
}

impl Throttle {
    /// A memtable was filled with `log_bytes` of log.
    pub(crate) fn filled(&mut self, log_bytes: u64) {
        self.log.add(log_bytes as f64, 1.0);
    }

    /// A compaction of level 0 begins.
    pub(crate) fn begin(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// It has taken so many `tables`; `more` says whether there is another to do.
    pub(crate) fn end(&mut self, now: Instant, tables: usize, more: bool) {
        if let Some(since) = self.since.take() {
            self.left.add(tables as f64, now.since(since).as_secs_f64());
        }
        self.since = more.then_some(now);
    }

    /// Bytes of log per second that may be written with so many `tables`, if that is limited: between the numbers
    /// where slowing down begins and where nobody may write.
    pub(crate) fn rate(&self, tables: usize, (from, upto): (usize, usize)) -> Option<f64> {
        let along = tables.checked_sub(from)? as f64 / (upto.saturating_sub(from)).max(1) as f64;
        let [start, middle, end] = RATES;
        let part = if along < 0.5 {
            start + (middle - start) * along * 2.0
        } else {
            middle * (end / middle).powf(along.min(1.0) * 2.0 - 1.0)
        };
        Some(self.left.get()? * self.log.get()? * part)
    }
}

/// Keeps a log to a rate.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Brake {
    /// Bytes per second.
    rate: Option<f64>,
    /// Bytes that were written before their time, at `now`.
    ahead: f64,
    now: Instant,
}

impl Brake {
    pub(crate) fn set_rate(&mut self, rate: Option<f64>) {
        self.rate = rate;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.rate.is_some()
    }

    /// How long to wait before another write. Ask again then.
    pub(crate) fn pause(&mut self, now: Instant) -> Option<Duration> {
        let passed = now.since(std::mem::replace(&mut self.now, now));
        let rate = self.rate?;
        self.ahead = (self.ahead - rate * passed.as_secs_f64()).max(0.0);
        let pause = Duration::try_from_secs_f64(self.ahead / rate).unwrap_or(PAUSE_MAX);
        (pause >= PAUSE_MIN).then(|| pause.min(PAUSE_MAX))
    }

    pub(crate) fn wrote(&mut self, bytes: u64) {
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
        throttle.filled(1000);
        throttle.begin(Instant(0));
        // Ten tables a second.
        throttle.end(Instant(SECOND), 10, true);
        throttle
    }

    #[test]
    fn the_rate_falls_only_while_level_0_is_long() {
        let throttle = measured();
        let rate = |tables| throttle.rate(tables, (8, 20)).map(f64::round);
        let rates = [7, 8, 11, 14, 17, 20, 30].map(rate);
        let wanted = [20_000.0, 15_000.0, 10_000.0, 1826.0, 333.0, 333.0];
        assert_eq!(rates[0], None);
        assert_eq!(rates[1..], wanted.map(Some));
        assert_eq!(Throttle::default().rate(20, (8, 20)), None);
    }

    /// Level 0 stays at the length where as much comes as goes, until a compaction is late.
    #[test]
    fn the_last_tables_outlast_three_compactions() {
        let throttle = measured();
        let rates = (14..20).filter_map(|tables| throttle.rate(tables, (8, 20)));
        let seconds: f64 = rates.map(|rate| 1000.0 / rate).sum();
        assert!(seconds > 3.0, "{seconds}");
    }

    #[test]
    fn time_without_anything_to_take_does_not_count() {
        let mut throttle = measured();
        throttle.end(Instant(2 * SECOND), 10, false);
        throttle.begin(Instant(100 * SECOND));
        throttle.end(Instant(101 * SECOND), 10, false);
        assert_eq!(throttle.rate(14, (8, 20)).map(f64::round), Some(10_000.0));
    }

    #[test]
    fn a_brake_keeps_the_rate_and_holds_nobody_back_without_one() {
        let mut brake = Brake::default();
        let mut now = Instant(SECOND);
        brake.wrote(1 << 30);
        assert_eq!(brake.pause(now), None);
        brake.set_rate(Some(1e6));
        let mut written = 0;
        while now < Instant(2 * SECOND) {
            match brake.pause(now) {
                Some(pause) => now = now + pause,
                None => {
                    brake.wrote(1000);
                    written += 1000;
                }
            }
        }
        assert!((1_000_000..1_012_000).contains(&written), "{written}");
    }
}
