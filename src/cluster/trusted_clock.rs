//! Pure. The trusted time, by which a node drops data. It follows the wall clock, but distrusts a step forward, because
//! a value that was dropped by a wrong clock does not come back when the clock is corrected.
//!
//! The trusted time advances with the monotonic clock. It follows a step back at once, and a step forward after a day
//! of running time, or as soon as other members confirm it. For example, if the wall clock steps from Monday 12:00 to
//! Wednesday 12:00, the trusted time is Monday 13:00 an hour later, and Thursday 12:00 a day later.
//!
//! The time for which a node was stopped or suspended counts as a step forward, because the node cannot tell the two
//! apart.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::clock::lead_ms;
use crate::base::limits::CLOCK_STEP_TRUSTED_AFTER;
use crate::base::time::{Instant, millis};

/// The least gain of the wall clock that is recorded as a step. Smaller ones add up until they reach it.
const STEP_MIN_MS: i64 = 1000;
/// The number of steps that wait separately. A further one is merged with the last, which then waits anew.
const STEPS_MAX: usize = 16;

/// The trusted time, and the steps of the wall clock that are not trusted yet.
#[derive(Clone, Debug)]
pub(crate) struct TrustedClock {
    /// The trusted time minus the monotonic clock.
    lead_ms: i64,
    /// The oldest step is first, and each has a greater lead than the one before.
    steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    /// The wall clock minus the monotonic clock, after the step.
    lead_ms: i64,
    trusted_at: Instant,
}

/// The state of a [`TrustedClock`] in a form that outlasts the process, and so its monotonic clock.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedClock {
    trusted_ms: u64,
    steps: Vec<SavedStep>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedStep {
    /// What the trusted time would be with this step.
    time_ms: u64,
    /// The running time until the step is trusted.
    left_ms: u64,
}

impl TrustedClock {
    /// Returns a clock whose trusted time is `trusted_ms` at `now`.
    pub(crate) fn new(now: Instant, trusted_ms: u64) -> TrustedClock {
        TrustedClock { lead_ms: lead_ms(now, trusted_ms), steps: Vec::new() }
    }

    /// Returns a clock that continues where `saved` has stopped.
    pub(crate) fn restore(now: Instant, saved: &SavedClock) -> TrustedClock {
        let restore_step = |step: &SavedStep| Step {
            lead_ms: lead_ms(now, step.time_ms),
            trusted_at: now + Duration::from_millis(step.left_ms).min(CLOCK_STEP_TRUSTED_AFTER),
        };
        TrustedClock { lead_ms: lead_ms(now, saved.trusted_ms), steps: saved.steps.iter().map(restore_step).collect() }
    }

    pub(crate) fn save(&self, now: Instant) -> SavedClock {
        let save_step = |step: &Step| SavedStep {
            time_ms: now.ms_with_lead(step.lead_ms),
            left_ms: millis(step.trusted_at.since(now)),
        };
        SavedClock { trusted_ms: now.ms_with_lead(self.lead_ms), steps: self.steps.iter().map(save_step).collect() }
    }

    /// Takes a reading of the wall clock. `is_confirmed` is true if most of three or more members agree with it.
    pub(crate) fn observe(&mut self, now: Instant, wall_ms: u64, is_confirmed: bool) {
        let wall_lead_ms = lead_ms(now, wall_ms);
        if is_confirmed || wall_lead_ms <= self.lead_ms {
            self.lead_ms = wall_lead_ms;
            self.steps.clear();
            return;
        }
        // A step back undoes the latest steps forward. If it undoes only a part of one, the rest keeps its wait.
        if let Some(undone) = self.steps.iter().position(|step| step.lead_ms >= wall_lead_ms) {
            self.steps.truncate(undone + 1);
            self.steps[undone].lead_ms = wall_lead_ms;
        }
        let last_lead_ms = self.steps.last().map_or(self.lead_ms, |step| step.lead_ms);
        if wall_lead_ms >= last_lead_ms.saturating_add(STEP_MIN_MS) {
            self.steps.truncate(STEPS_MAX - 1);
            self.steps.push(Step { lead_ms: wall_lead_ms, trusted_at: now + CLOCK_STEP_TRUSTED_AFTER });
        }
        for step in self.steps.extract_if(.., |step| step.trusted_at <= now) {
            self.lead_ms = step.lead_ms;
        }
    }

    /// Returns the trusted time minus the monotonic clock.
    pub(crate) fn lead_ms(&self) -> i64 {
        self.lead_ms
    }

    /// Returns when all steps so far will be trusted, or `None` if they are.
    pub(crate) fn catches_up_at(&self) -> Option<Instant> {
        self.steps.last().map(|step| step.trusted_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const DAY_MS: i64 = 24 * HOUR_MS;

    /// A node that reads its wall clock once a minute.
    struct Node {
        clock: TrustedClock,
        now: Instant,
        wall_ms: u64,
    }

    impl Node {
        fn new() -> Node {
            let (now, wall_ms) = (Instant(0), 1_700_000_000_000);
            Node { clock: TrustedClock::new(now, wall_ms), now, wall_ms }
        }

        fn step(&mut self, by_ms: i64) {
            self.wall_ms = self.wall_ms.strict_add_signed(by_ms);
            self.clock.observe(self.now, self.wall_ms, false);
        }

        fn run_minutes(&mut self, minutes: u32) {
            for _ in 0..minutes {
                self.now = self.now + Duration::from_mins(1);
                self.step(60_000);
            }
        }

        fn restart_after(&mut self, off_ms: i64) {
            let saved = self.clock.save(self.now);
            self.now = Instant(0);
            self.clock = TrustedClock::restore(self.now, &saved);
            self.step(off_ms);
        }

        /// Returns by how much the trusted time is behind the wall clock.
        fn lag_ms(&self) -> i64 {
            lead_ms(self.now, self.wall_ms) - self.clock.lead_ms()
        }
    }

    #[test]
    fn each_step_forward_is_trusted_after_its_own_day() {
        let mut node = Node::new();
        node.step(HOUR_MS);
        node.run_minutes(24 * 60 - 1);
        node.step(2 * DAY_MS);
        assert_eq!(node.lag_ms(), HOUR_MS + 2 * DAY_MS);
        node.run_minutes(24 * 60 - 1);
        assert_eq!(node.lag_ms(), 2 * DAY_MS);
        node.run_minutes(1);
        assert_eq!((node.lag_ms(), node.clock.catches_up_at()), (0, None));
    }

    #[test]
    fn a_confirmed_step_is_trusted_at_once() {
        let mut node = Node::new();
        node.step(2 * DAY_MS);
        node.clock.observe(node.now, node.wall_ms, true);
        assert_eq!((node.lag_ms(), node.clock.catches_up_at()), (0, None));
    }

    #[test]
    fn a_step_that_was_undone_does_not_shorten_the_wait_of_the_next() {
        let mut node = Node::new();
        node.step(2 * DAY_MS);
        node.run_minutes(23 * 60);
        node.step(-2 * DAY_MS);
        node.step(2 * DAY_MS);
        node.run_minutes(23 * 60);
        assert_eq!(node.lag_ms(), 2 * DAY_MS);
    }

    #[test]
    fn the_rest_of_a_partly_undone_step_keeps_its_wait() {
        let mut node = Node::new();
        node.step(2 * DAY_MS);
        node.run_minutes(23 * 60);
        node.step(-DAY_MS);
        assert_eq!(node.lag_ms(), DAY_MS);
        node.run_minutes(60);
        assert_eq!(node.lag_ms(), 0);
    }

    #[test]
    fn a_step_back_is_followed_at_once_and_a_return_is_a_step_forward() {
        let mut node = Node::new();
        node.step(-HOUR_MS);
        assert_eq!(node.lag_ms(), 0);
        node.step(HOUR_MS);
        assert_eq!(node.lag_ms(), HOUR_MS);
    }

    #[test]
    fn a_node_that_is_off_every_night_lags_by_the_nights_of_its_last_day_of_running() {
        let mut node = Node::new();
        for night in 1..10 {
            node.restart_after(16 * HOUR_MS);
            assert_eq!(node.lag_ms(), night.min(3) * 16 * HOUR_MS);
            node.run_minutes(8 * 60);
        }
    }

    #[test]
    fn small_gains_add_up_to_steps_and_cause_a_bounded_lag() {
        // A drift of 500 ppm is the most that NTP corrects.
        let gain_ms_per_minute = 30;
        let mut node = Node::new();
        for _ in 0..10 * 24 * 60 {
            node.run_minutes(1);
            node.step(gain_ms_per_minute);
            assert!(node.lag_ms() <= 2 * 24 * 60 * gain_ms_per_minute && node.clock.steps.len() <= STEPS_MAX);
        }
    }
}
