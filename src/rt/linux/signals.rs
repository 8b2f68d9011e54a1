//! Handles SIGTERM, SIGINT and SIGHUP. The first signal starts a graceful shutdown, and a later one exits immediately.
//!
//! A process often gets two signals at once: timeout(1) signals its child and then its group, and a terminal signals a
//! group whose shell forwards the signal. Signals that arrive close together therefore count as one request.

use std::io;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

use crate::rt::log::journald;
use crate::rt::notify::{ServiceState, notify};
use crate::rt::stop::Stop;

/// The exit code of a program ended from the keyboard.
const INTERRUPTED: i32 = 130;

/// A signal this soon after the first is part of the same request.
pub(crate) const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

/// Installs the signal handling. The first signal raises `stop` and calls `announce`, which must not block. A later
/// signal prints `exit_message` and exits immediately.
pub fn raise_on_signals(
    stop: &Stop,
    announce: impl Fn() + Send + 'static,
    exit_message: &'static str,
) -> io::Result<()> {
    handle_signals(stop, announce, exit_message, None::<fn(&str)>)
}

/// Like [`raise_on_signals`]. With `on_user_signal`, SIGUSR1 and SIGUSR2 do not end the process, and that function gets
/// their names.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
pub(crate) fn handle_signals(
    stop: &Stop,
    announce: impl Fn() + Send + 'static,
    exit_message: &'static str,
    on_user_signal: Option<impl Fn(&str) + Send + 'static>,
) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    if on_user_signal.is_some() {
        signals.add_signal(SIGUSR1)?;
        signals.add_signal(SIGUSR2)?;
    }
    if !is_hangup_ignored() {
        signals.add_signal(SIGHUP)?;
    }
    let stop = stop.clone();
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        // Remembered here and not read from `stop`, which a failed core may have raised before.
        let mut first_signal_at: Option<Instant> = None;
        for signal in &mut signals {
            if let (SIGUSR1 | SIGUSR2, Some(report)) = (signal, &on_user_signal) {
                report(signal_hook::low_level::signal_name(signal).unwrap_or_default());
                continue;
            }
            match first_signal_at {
                Some(first_signal_at) if first_signal_at.elapsed() > SIGNAL_DEBOUNCE => force_exit(exit_message),
                Some(_) => {}
                None => {
                    first_signal_at = Some(Instant::now());
                    announce();
                    notify(ServiceState::Stopping);
                    stop.raise();
                }
            }
        }
    })?;
    Ok(())
}

/// Whether the process is to outlive the terminal: `nohup` starts it with SIGHUP ignored.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut lines = status.lines();
    let ignored = lines.find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask >> (SIGHUP - 1) & 1 == 1)
}

fn force_exit(exit_message: &str) -> ! {
    journald::write_stderr(exit_message);
    std::process::exit(INTERRUPTED)
}
