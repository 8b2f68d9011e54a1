//! Gives errors and warnings their priority in systemd's journal, so that `journalctl -p warning` finds them.
//!
//! The journal takes the priority of a line from a prefix such as `<3>` (sd-daemon(3)), and files other lines as
//! `info`.

use std::borrow::Cow;
use std::io::{self, Write};

/// Writes whole lines to standard error. A failure is ignored, because there is nowhere left to report it.
pub(crate) fn write_stderr(lines: &str) {
    io::stderr().write_all(for_stderr(lines).as_bytes()).unwrap_or_default();
}

/// Returns the lines with their priorities if standard error is the journal, and unchanged otherwise.
pub(crate) fn for_stderr(lines: &str) -> Cow<'_, str> {
    if !is_stderr_journald() {
        return Cow::Borrowed(lines);
    }
    let mut marked = String::new();
    for line in lines.split_inclusive('\n') {
        marked.push_str(priority(line));
        marked.push_str(line);
    }
    Cow::Owned(marked)
}

/// Returns the prefix for a command's message, such as `error: ...`, or for a line of the log, such as `TIME WARN ...`.
fn priority(line: &str) -> &'static str {
    let mut words = line.split(' ');
    match (words.next(), words.next()) {
        (Some("error:" | "hint:"), _) => "<3>",
        (Some("warning:"), _) | (_, Some("WARN")) => "<4>",
        _ => "",
    }
}

/// A process also inherits `JOURNAL_STREAM` if its output is redirected, so the device and inode in it are compared.
fn is_stderr_journald() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    rustix::fs::fstat(io::stderr()).is_ok_and(|found| stream == format!("{}:{}", found.st_dev, found.st_ino))
}
