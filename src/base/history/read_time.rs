//! Pure. The time of a read of the past, as clients write it.

use std::fmt;
use std::time::Duration;

use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::time::{millis, timestamp};
use crate::base::units::parse_duration;
use crate::base::version::{Version, WALL_MS_MAX};

/// Says which forms a time can have.
pub(crate) const READ_TIME_FORMS: &str = "a time with its zone such as 2026-03-01T09:30:00Z, milliseconds since \
    1970, a version, a time ago such as -10m or -2d, or now";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadTime {
    /// A time that includes every write which a majority has acknowledged.
    Now,
    Ago(Duration),
    /// The moment just after this version.
    Fixed(Version),
}

impl ReadTime {
    pub(crate) fn parse(text: &[u8]) -> Option<ReadTime> {
        if let Some(version) = Version::parse(text) {
            return version.is_possible().then_some(ReadTime::Fixed(version));
        }
        let text = str::from_utf8(text).ok()?;
        if text.eq_ignore_ascii_case("now") {
            return Some(ReadTime::Now);
        }
        if let Some(age) = text.strip_prefix('-') {
            return parse_duration(age).map(ReadTime::Ago);
        }
        let wall_ms = if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { parse_date(text) };
        Some(ReadTime::Fixed(Version::end_of_ms(wall_ms?.min(WALL_MS_MAX))))
    }

    /// Returns the time, given the clock, unless it is `Now`.
    pub(crate) fn fixed(self, now_ms: u64) -> Option<Version> {
        match self {
            ReadTime::Now => None,
            ReadTime::Ago(age) => Some(Version::end_of_ms(now_ms.saturating_sub(millis(age)))),
            ReadTime::Fixed(at) => Some(at),
        }
    }

    /// Returns how long a read may have to wait until the time has passed on all clocks.
    pub(crate) fn wait_max(self, now_ms: u64) -> Duration {
        let time_ms = self.fixed(now_ms).map_or(now_ms + CLOCK_SPREAD_MS, |at| at.wall_ms());
        Duration::from_millis((time_ms + CLOCK_SPREAD_MS).saturating_sub(now_ms))
    }
}

impl fmt::Display for ReadTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            ReadTime::Now => out.write_str("now"),
            ReadTime::Ago(age) => write!(out, "-{}ms", millis(age)),
            ReadTime::Fixed(at) => out.write_str(&show_read_time(at)),
        }
    }
}

fn parse_date(text: &str) -> Option<u64> {
    // A query turns the plus sign of an offset into a space, unless the client has encoded it.
    let with_plus = || text.rsplit_once(' ').and_then(|(time, offset)| format!("{time}+{offset}").parse().ok());
    let time: jiff::Timestamp = text.parse().ok().or_else(with_plus)?;
    Some(time.as_millisecond().try_into().unwrap_or(0))
}

/// Formats a time so that [`ReadTime::parse`] returns exactly the same.
pub(crate) fn show_read_time(at: Version) -> String {
    let date = show_ms(at.wall_ms());
    if parse_date(&date).map(Version::end_of_ms) == Some(at) { date } else { at.to_string() }
}

/// Formats milliseconds since 1970 as a UTC time in the form of RFC 3339.
pub(crate) fn show_ms(wall_ms: u64) -> String {
    format!("{:.3}", timestamp(wall_ms))
}
