//! Pure. The pause after each page of an anti-entropy pass: the usual one, or the longest with which the pass still
//! ends by its deadline. The pages so far predict how long the remaining bytes will take.

use std::time::Duration;

use super::{PAUSE_MAX, PAUSE_PER_WORK};
use crate::base::time::{DutyCycle, Instant};

const ON_TIME: DutyCycle =
    DutyCycle { pause_per_work: PAUSE_PER_WORK, pause_min: Duration::ZERO, pause_max: PAUSE_MAX };
/// The remaining bytes change with writes and compactions, but estimating them visits every table.
const ESTIMATE_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of one pass.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// When the pass should end, or `None` before the first estimate.
    deadline: Option<Instant>,
    next_estimate: Instant,
    remaining_bytes: u64,
    scanned_bytes: u64,
    /// The time that the pages so far have taken, without `round_trips`.
    work: Duration,
    round_trips: Duration,
}

impl Pace {
    pub(crate) fn needs_estimate(&self, now: Instant) -> bool {
        now >= self.next_estimate
    }

    /// Sets how many bytes of tables the pass has yet to scan, and how long that may take.
    pub(crate) fn set_estimate(&mut self, now: Instant, remaining_bytes: u64, time_left: Duration) {
        self.deadline = Some(now + time_left);
        self.next_estimate = now + ESTIMATE_INTERVAL;
        self.remaining_bytes = remaining_bytes;
    }

    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.remaining_bytes
    }

    pub(crate) fn on_scanned(&mut self, bytes: u64) {
        self.scanned_bytes += bytes;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
    }

    pub(super) fn on_round_trip(&mut self, round_trip: Duration) {
        self.round_trips += round_trip;
    }

    /// Accounts for a page that took `work`, and returns the pause after it, which is zero if the pass is late.
    pub(super) fn pause_after(&mut self, now: Instant, work: Duration) -> Duration {
        self.work += work;
        let usual = ON_TIME.pause_after(work);
        let Some(deadline) = self.deadline else {
            return usual;
        };
        let work_left = self.extrapolate(self.work);
        let spare = deadline.since(now).saturating_sub(work_left).saturating_sub(self.extrapolate(self.round_trips));
        let share = if work < work_left { work.div_duration_f64(work_left) } else { 1.0 };
        usual.min(spare.mul_f64(share))
    }

    /// Scales a time that the scanned bytes have taken to the remaining ones.
    fn extrapolate(&self, taken: Duration) -> Duration {
        let nanos = (taken.as_nanos() * u128::from(self.remaining_bytes)).checked_div(self.scanned_bytes.into());
        Duration::from_nanos(u64::try_from(nanos.unwrap_or(0)).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds that 1,000 pages of 10 ms take, and the shortest and longest pause in milliseconds.
    fn run(allowed_seconds: u64, page_bytes: u64, round_trip_ms: u64) -> (u64, u128, u128) {
        let work = Duration::from_millis(10);
        let round_trip = Duration::from_millis(round_trip_ms);
        let mut now = Instant(0);
        let mut pace = Pace::default();
        pace.set_estimate(now, 1000 * page_bytes, Duration::from_secs(allowed_seconds));
        let mut pauses = Vec::new();
        for _ in 1..1000 {
            now = now + work + round_trip;
            pace.on_scanned(page_bytes);
            pace.on_round_trip(round_trip);
            let pause = pace.pause_after(now, work);
            pauses.push(pause.as_millis());
            now = now + pause;
        }
        pauses.sort_unstable();
        (now.since(Instant(0)).as_secs_f64().round() as u64, pauses[0], pauses[998])
    }

    #[test]
    fn pauses_shrink_evenly_and_only_as_far_as_the_deadline_requires() {
        assert_eq!(run(201, 4096, 0), (200, 190, 190));
        assert_eq!(run(60, 4096, 0), (60, 50, 50));
        assert_eq!(run(60, 4096, 30), (60, 20, 20));
        assert_eq!(run(5, 4096, 0), (10, 0, 0));
    }

    #[test]
    fn a_pass_over_memtables_speeds_up_at_its_deadline() {
        assert_eq!(run(60, 0, 0), (67, 0, 190));
    }
}
