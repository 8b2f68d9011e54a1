//! Measures time across a suspend of the machine.

use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep};

/// Timers stand still while the machine is suspended, so a wait looks at the clocks this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A reading of both clocks. The monotonic one misses a suspend, and the wall clock can be set back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    monotonic: Instant,
    wall: SystemTime,
}

impl Moment {
    pub(crate) fn now() -> Moment {
        Moment { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    /// Returns the time that has passed by the clock that says more.
    pub(crate) fn age(self) -> Duration {
        self.monotonic.elapsed().max(self.wall.elapsed().unwrap_or_default())
    }

    pub(crate) async fn reach_age(self, age: Duration) {
        while self.age() < age {
            sleep(age.saturating_sub(self.age()).min(CHECK_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspend_counts_and_a_clock_that_is_set_back_does_not() {
        let (now, hour) = (Moment::now(), Duration::from_secs(3600));
        assert!(Moment { wall: now.wall - hour, ..now }.age() >= hour);
        assert!(Moment { wall: now.wall + hour, ..now }.age() < hour);
    }
}
