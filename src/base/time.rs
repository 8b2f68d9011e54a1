//! Monotonic time as a plain value, so that pure code can work with time without reading a clock.

use std::ops::{Add, Sub};
use std::time::Duration;

/// Converts a duration to nanoseconds, saturating at [`u64::MAX`].
#[must_use]
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts a duration to milliseconds, saturating at [`u64::MAX`].
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since 1970 as a UTC time in the form of RFC 3339, to the second.
pub(crate) fn show_time(wall_ms: u64) -> String {
    format!("{:.0}", timestamp(wall_ms))
}

/// Converts milliseconds since 1970 to a timestamp. A time beyond the year 9999 becomes 1970.
pub(crate) fn timestamp(wall_ms: u64) -> jiff::Timestamp {
    let ms = i64::try_from(wall_ms).ok();
    let time = ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or_default()
}

/// A monotonic time, in nanoseconds since the start of the process or of the simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the time that has passed since `earlier`, or zero if `earlier` is in fact later.
    #[must_use]
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time that lies `span` before this one, but not before the start.
    pub(crate) fn earlier_by(self, span: Duration) -> Instant {
        Instant(self.0.saturating_sub(nanos(span)))
    }

    /// Returns what a clock shows at this instant if it is `lead_ms` ahead of the monotonic one.
    pub(crate) fn ms_with_lead(self, lead_ms: i64) -> u64 {
        (self.0 / 1_000_000).saturating_add_signed(lead_ms)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;
    /// Saturates at about 584 years, which stands for "never".
    fn add(self, duration: Duration) -> Instant {
        Instant(self.0.saturating_add(nanos(duration)))
    }
}

impl Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Instant) -> Duration {
        self.since(earlier)
    }
}

/// Limits the share of a core that background work takes, by a pause after each step.
#[derive(Clone, Copy)]
pub(crate) struct DutyCycle {
    /// The ratio of a pause to the time that the step before it took.
    pub pause_per_work: u32,
    pub pause_min: Duration,
    pub pause_max: Duration,
}

impl DutyCycle {
    pub(crate) fn pause_after(self, work: Duration) -> Duration {
        (self.pause_per_work * work).clamp(self.pause_min, self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_saturates_instead_of_panicking() {
        let early = Instant(5);
        let late = early + Duration::from_nanos(7);
        assert_eq!(late - early, Duration::from_nanos(7));
        assert_eq!(early - late, Duration::ZERO);
        assert_eq!(Instant(1) + Duration::MAX, Instant(u64::MAX));
    }
}
