//! The operator's log: one line per event, written to `node.log` in the data directory and to the terminal.
//!
//! ```text
//! 2026-11-23T23:02:19.123Z WARN slow request: ...
//! ```
//!
//! A line may contain untrusted text, so control characters are escaped. A client therefore cannot forge a log line or
//! send escape sequences to a terminal.

use std::fmt::Write as _;

use crate::cli::StartError;
use crate::rt::log::{Echo, LOG_LINE_BYTES_MAX, LogSink};
use crate::rt::threaded::wall_ms;

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    Info,
    Warn,
    Error,
}

/// A handle to the log. It can be used from any thread, and never blocks.
#[derive(Clone)]
pub(crate) struct Log {
    sink: LogSink,
}

impl Log {
    #[must_use]
    pub(crate) fn new(sink: LogSink) -> Log {
        Log { sink }
    }

    /// Logs an informational event to the file only.
    pub(crate) fn info(&self, text: &str) {
        self.event(Level::Info, text);
    }

    /// Logs an informational event to the terminal as well as the file, such as the end of a problem or the start of a
    /// shutdown.
    pub(crate) fn notice(&self, text: &str) {
        let line = format_line(wall_ms(), Level::Info, text);
        self.sink.send(Echo::Stderr, line);
    }

    pub(crate) fn warn(&self, text: &str) {
        self.event(Level::Warn, text);
    }

    /// Logs the error that ends the process. It goes only to the file, because `main` prints it to the terminal.
    pub(crate) fn failure(&self, failure: &StartError) {
        for text in [&failure.error, &failure.hint] {
            self.sink.send(Echo::FileOnly, format_line(wall_ms(), Level::Error, text));
        }
    }

    /// Writes text without a timestamp or escaping to standard output and the file. This is used for the banner.
    pub(crate) fn plain(&self, lines: String) {
        self.sink.send(Echo::Stdout, lines);
    }

    /// Logs an event to the file. Warnings and errors also go to standard error; standard output is reserved for the
    /// banner.
    fn event(&self, level: Level, text: &str) {
        let echo = match level {
            Level::Info => Echo::FileOnly,
            Level::Warn | Level::Error => Echo::Stderr,
        };
        self.sink.send(echo, format_line(wall_ms(), level, text));
    }
}

/// Formats an event. A text that is too long for one line continues on further ones, after `...`.
fn format_line(wall_ms: u64, level: Level, text: &str) -> String {
    let level = match level {
        Level::Info => "INFO",
        Level::Warn => "WARN",
        Level::Error => "ERROR",
    };
    let time = format_time(wall_ms);
    let text = escape(text);
    let mut rest = text.as_str();
    let mut lines = String::new();
    loop {
        let start = format!("{time} {level} {}", if lines.is_empty() { "" } else { "..." });
        let end = (0..=rest.len().min(LOG_LINE_BYTES_MAX - start.len() - 1)).rfind(|at| rest.is_char_boundary(*at));
        let (part, later) = rest.split_at(end.unwrap_or(0));
        lines.extend([&start, part, "\n"]);
        if later.is_empty() {
            return lines;
        }
        rest = later;
    }
}

/// Formats a Unix time in milliseconds as an RFC 3339 timestamp.
pub(in crate::cli) fn format_time(wall_ms: u64) -> String {
    format!("{:.3}", crate::base::time::timestamp(wall_ms))
}

/// Returns `text` with all control characters and Unicode line separators escaped.
#[must_use]
pub(crate) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
            write!(out, "{}", c.escape_default()).expect("writing to a String cannot fail");
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_time_level_text() {
        assert_eq!(
            format_line(1_700_000_000_045, Level::Warn, "disk is slow"),
            "2023-11-14T22:13:20.045Z WARN disk is slow\n"
        );
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            format_line(0, Level::Info, "key a\n2023 ERROR x\u{1b}[2J\u{9b}"),
            "1970-01-01T00:00:00.000Z INFO key a\\n2023 ERROR x\\u{1b}[2J\\u{9b}\n"
        );
        assert_eq!(escape("grün \\ ok"), "grün \\ ok");
    }

    #[test]
    fn a_long_text_continues_on_further_lines() {
        let text = "é".repeat(LOG_LINE_BYTES_MAX);
        let lines = format_line(0, Level::Info, &text);
        assert!(lines.split_inclusive('\n').all(|line| line.len() <= LOG_LINE_BYTES_MAX));
        let start = "1970-01-01T00:00:00.000Z INFO ";
        assert_eq!(lines.replace(&format!("\n{start}..."), ""), format!("{start}{text}\n"));
    }
}
