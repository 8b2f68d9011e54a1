//! Downloads the backups of all members to standard output, one member after the other.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

use super::fetch::check_not_stopped;
use crate::base::limits::WRITE_TIMEOUT;
use crate::base::units::show_duration;
use crate::cli::StartError;
use crate::cli::client::progress::Progress;
use crate::data_dir::backup::set::BackupSet;
use crate::data_dir::backup::stream::write::StreamWriter;
use crate::remote::client::{Client, Options};
use crate::rt::stop::Stop;
use crate::rt::threaded::pipe::Output;
use crate::rt::threaded::{Clock, wall_ms};

/// How soon a signal is noticed while the output is blocked.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Writes the stream of `set`, which has about `bytes`.
pub(super) fn write_stream(options: &Options, set: &BackupSet, bytes: u64, stop: &Stop) -> Result<(), StartError> {
    let output = Output::new(io::stdout()).map_err(output_failure)?;
    // A short `-timeout` is meant for the nodes. The reader always gets the time that they give any client.
    let mut out = TimedOutput { output, stop, timeout: options.timeout.max(WRITE_TIMEOUT), blocked: Duration::ZERO };
    let Err(mut failure) = copy_members(options, set, bytes, stop, &mut out) else { return Ok(()) };
    check_not_stopped(stop)?;
    if out.blocked >= WRITE_TIMEOUT {
        failure.error +=
            &format!("; the reader of standard output had held up the download for {} s", out.blocked.as_secs());
        failure.hint = "proxies drop a slow download, so write to a file first".to_owned();
    }
    Err(failure)
}

fn copy_members(
    options: &Options,
    set: &BackupSet,
    bytes: u64,
    stop: &Stop,
    out: &mut dyn Write,
) -> Result<(), StartError> {
    let mut progress = Progress::start(options.quiet);
    let mut writer = StreamWriter::begin(out, set, wall_ms() / 1000).map_err(output_failure)?;
    for member in &set.members {
        let failure = |error: io::Error| match error.kind() {
            ErrorKind::InvalidData => StartError::new(format!("{}: {error}", member.url), "run it again"),
            _ => output_failure(error),
        };
        Client::for_node(options, &member.url)?.download(format!("/backup?name={}", member.backup), &mut |piece| {
            check_not_stopped(stop)?;
            progress.transfer("downloaded", piece.len() as u64, bytes);
            writer.feed(member, piece).map_err(failure)
        })?;
        writer.end_member().map_err(failure)?;
    }
    writer.finish().map_err(output_failure)
}

fn output_failure(error: io::Error) -> StartError {
    StartError::new(format!("cannot write to standard output: {error}"), "check the program or disk that receives it")
}

/// An output whose writes fail after a signal, or once its reader has taken nothing for `timeout`.
struct TimedOutput<'a> {
    output: Output,
    stop: &'a Stop,
    timeout: Duration,
    /// The time that the successful writes have taken.
    blocked: Duration,
}

impl Write for TimedOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let clock = Clock::start();
        let began = clock.now();
        while !self.stop.is_raised() {
            if let Some(written) = self.output.write_within(bytes, STOP_CHECK_INTERVAL)? {
                self.blocked += clock.now() - began;
                return Ok(written);
            }
            if clock.now() - began >= self.timeout {
                let why = format!("its reader has taken nothing for {} (-timeout)", show_duration(self.timeout));
                return Err(io::Error::new(ErrorKind::TimedOut, why));
            }
        }
        Err(io::Error::other("a signal has arrived"))
    }

    /// Syncs a file, because the nodes remove their backups next.
    fn flush(&mut self) -> io::Result<()> {
        self.output.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_takes_nothing_is_named_after_the_timeout() {
        let (_reader, writer) = io::pipe().unwrap();
        let output = Output::new(writer).unwrap();
        let mut out =
            TimedOutput { output, stop: &Stop::default(), timeout: Duration::from_millis(1), blocked: Duration::ZERO };
        let failure = output_failure(out.write_all(&vec![0; 2 << 20]).unwrap_err());
        assert!(failure.error.contains("standard output: its reader has taken nothing for 1ms"), "{failure:?}");
    }
}
