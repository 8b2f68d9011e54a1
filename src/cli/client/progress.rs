//! Reports the progress of a long command on standard error, once a second. On a terminal, one line is overwritten.

use std::io::IsTerminal;
use std::time::Duration;

use crate::base::quote::escape_invisible;
use crate::base::time::Instant;
use crate::cli::print_to;
use crate::rt::threaded::Clock;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of characters shown of a key. With more, the line would not fit a terminal.
const KEY_CHARS_SHOWN: usize = 28;

pub(in crate::cli) struct Progress {
    quiet: bool,
    clock: Clock,
    /// When progress was last printed.
    printed_at: Instant,
    /// True if the cursor is at the end of a progress line that will be overwritten.
    has_open_line: bool,
    /// True while progress is not worth a line in a log, because the command has no end that it could approach.
    pub(super) is_for_terminal_only: bool,
    pub(super) rows: u64,
    bytes: u64,
}

impl Progress {
    pub(in crate::cli) fn start(quiet: bool) -> Progress {
        Progress {
            quiet,
            clock: Clock::start(),
            printed_at: Instant(0),
            has_open_line: false,
            is_for_terminal_only: false,
            rows: 0,
            bytes: 0,
        }
    }

    /// Counts finished rows and their bytes. `key` is the key of the last row.
    pub(in crate::cli) fn add(&mut self, rows: u64, bytes: usize, key: &str) {
        self.rows += rows;
        self.bytes += bytes as u64;
        if self.is_due() {
            let key: String = escape_invisible(key).chars().take(KEY_CHARS_SHOWN).collect();
            self.step(&format!("{}, at {key}", self.totals()));
        }
    }

    /// Counts transferred bytes, out of about `total`. `verb` describes the transfer, such as "downloaded".
    pub(in crate::cli) fn transfer(&mut self, verb: &str, bytes: u64, total: u64) {
        let is_first = self.bytes == 0;
        self.bytes += bytes;
        if is_first || self.is_due() {
            let done = megabytes(self.bytes.min(total));
            self.step(&format!("{verb} {done} of {}", megabytes(total)));
        }
    }

    pub(super) fn is_due(&self) -> bool {
        let is_shown = !self.is_for_terminal_only || std::io::stderr().is_terminal();
        !self.quiet && is_shown && self.clock.now() >= self.printed_at + INTERVAL
    }

    /// Prints a progress line immediately.
    pub(super) fn step(&mut self, line: &str) {
        if !self.quiet {
            self.clear_line();
            self.printed_at = self.clock.now();
            self.has_open_line = std::io::stderr().is_terminal();
            let end = if self.has_open_line { "" } else { "\n" };
            print_to(&mut std::io::stderr(), &format!("{line}{end}"));
        }
    }

    /// Prints the final line: the verb `done`, the totals, and the suffix `more`.
    pub(in crate::cli) fn end(&mut self, done: &str, more: &str) {
        self.note(&format!("{done} {}{more}", self.totals()));
    }

    fn totals(&self) -> String {
        let rate = self.rows as f64 / self.clock.now().since(Instant(0)).as_secs_f64();
        let rows = if self.rows == 1 { "row" } else { "rows" };
        format!("{} {rows}, {}, {rate:.0} rows/s", self.rows, megabytes(self.bytes))
    }

    /// Prints a line that stays.
    pub(super) fn note(&mut self, line: &str) {
        self.clear_line();
        if !self.quiet {
            print_to(&mut std::io::stderr(), &format!("{line}\n"));
        }
    }

    pub(super) fn clear_line(&mut self) {
        if std::mem::take(&mut self.has_open_line) {
            erase_line();
        }
    }
}

/// Erases the line of the cursor, if standard error is a terminal.
pub(super) fn erase_line() {
    if std::io::stderr().is_terminal() {
        print_to(&mut std::io::stderr(), "\r\x1b[K");
    }
}

impl Drop for Progress {
    /// Clears the progress line, so that an error message starts on an empty line.
    fn drop(&mut self) {
        self.clear_line();
    }
}

pub(super) fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / f64::from(1 << 20))
}
