//! The headers of every response, formatted once a second: `Date`, `Server`, `X-Content-Type-Options`, `Cache-Control`.
//!
//! Without `no-cache`, a cache between client and node may answer with what a key was before the last write (RFC 9111
//! 4.2.2).

use std::time::{Duration, UNIX_EPOCH};

/// Last second of the year 9999: the format has four digits for a year.
const SECOND_MAX: u64 = 253_402_300_799;

const BEFORE_DATE: &str = "Server: kvstore\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nDate: ";
const LINES_BYTES: usize = BEFORE_DATE.len() + "Thu, 01 Jan 1970 00:00:00 GMT\r\n".len();

/// The common response headers for the current second. Each core has one, and refreshes it in every loop iteration.
#[derive(Debug)]
pub struct Date {
    second: u64,
    lines: [u8; LINES_BYTES],
}

/// Parses the value of `Date` into milliseconds since 1970.
pub(crate) fn parse_ms(text: &[u8]) -> Option<u64> {
    let time = httpdate::parse_http_date(str::from_utf8(text).ok()?).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000)
}

impl Date {
    /// `wall_ms`: milliseconds since 1970.
    #[must_use]
    pub fn new(wall_ms: u64) -> Date {
        let mut date = Date { second: u64::MAX, lines: [0; LINES_BYTES] };
        date.refresh(wall_ms);
        date
    }

    /// Brings the date up to now; cheap unless the second has changed.
    pub(crate) fn refresh(&mut self, wall_ms: u64) {
        let second = (wall_ms / 1000).min(SECOND_MAX);
        if second != self.second {
            self.second = second;
            let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(second));
            self.lines.copy_from_slice([BEFORE_DATE, &date, "\r\n"].concat().as_bytes());
        }
    }

    #[inline]
    pub(crate) fn lines(&self) -> &[u8] {
        &self.lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(date: &Date) -> String {
        String::from_utf8(date.lines().to_vec()).expect("ascii")
    }

    #[test]
    fn the_second_decides_and_the_far_future_is_harmless() {
        let mut date = Date::new(784_111_777_000);
        assert_eq!(
            text(&date),
            "Server: kvstore\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n"
        );
        date.refresh(784_111_777_999);
        assert!(text(&date).contains("08:49:37"));
        date.refresh(784_111_778_000);
        assert!(text(&date).contains("08:49:38"));
        date.refresh(u64::MAX);
        assert!(text(&date).contains("31 Dec 9999"));
    }
}
