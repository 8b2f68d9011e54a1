//! `kvstore watch`: prints the lines of `/watch`. Whenever the stream breaks, it resumes from the last `next` token.

use std::time::Duration;

use serde_json::Value;

use super::{print, warn};
use crate::base::limits::{WATCH_HEARTBEAT, WATCH_HEARTBEAT_MIN};
use crate::base::time::Instant;
use crate::cli::StartError;
use crate::remote::client::{Client, Error, put_parameter};
use crate::rt::threaded::Clock;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Watch {
    pub(super) prefix: Vec<u8>,
    /// Watch only the key that equals the prefix.
    pub(super) exact: bool,
    /// Print the current keys before the changes.
    pub(super) with_state: bool,
    /// The resume token, or empty if there is none.
    pub(super) after: Vec<u8>,
    /// How long the stream waits for a replica that is down.
    pub(super) failover: Option<Duration>,
}

/// Runs until standard output is closed, or a node refuses the watch for a reason that is not transient.
pub(super) fn watch(mut watch: Watch, nodes: &mut Client, quiet: bool) -> Result<(), StartError> {
    let clock = Clock::start();
    let mut lines = nodes.open_stream(watch.target())?;
    loop {
        let mut heartbeats = HeartbeatFilter::default();
        let why = loop {
            let (shown, error) = watch.read(&lines, |line| heartbeats.admits(line, clock.now()));
            if !print(&shown)? {
                return Ok(());
            }
            match error.map_or_else(|| nodes.more_lines(WATCH_HEARTBEAT_MIN), Err) {
                Ok(more) => lines = more,
                Err(why) => break why,
            }
        };
        warn(quiet, &format!("the stream has ended: {why}; trying again"));
        let report = |failure: Error| {
            let StartError { error, hint, .. } = failure.into();
            warn(quiet, &format!("{error}; trying again ({hint})"));
        };
        lines = nodes.reopen_stream(watch.target(), report)?;
    }
}

impl Watch {
    fn target(&self) -> String {
        let mut target = "/watch".to_owned();
        put_parameter(&mut target, if self.exact { "key" } else { "prefix" }, &self.prefix);
        put_parameter(&mut target, "state", if self.with_state { b"yes" } else { b"no" });
        put_parameter(&mut target, "after", &self.after);
        if let Some(failover) = self.failover {
            put_parameter(&mut target, "failover", format!("{}ms", failover.as_millis()).as_bytes());
        }
        put_parameter(&mut target, "heartbeat", format!("{}ms", WATCH_HEARTBEAT_MIN.as_millis()).as_bytes());
        target
    }

    /// Records the last resume token in `lines`. Returns those before the first error line that are to be shown, and
    /// that error's message.
    fn read(&mut self, lines: &[u8], mut is_shown: impl FnMut(&[u8]) -> bool) -> (Vec<u8>, Option<String>) {
        let mut shown = Vec::new();
        for line in lines.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            if !line.starts_with(b"{\"key\":") {
                let json: Value = serde_json::from_slice(line).unwrap_or_default();
                if let Some(message) = json["message"].as_str() {
                    return (shown, Some(message.to_owned()));
                }
                if let Some(next) = json["next"].as_str() {
                    self.after = next.into();
                }
            }
            if is_shown(line) {
                shown.extend_from_slice(line);
            }
        }
        (shown, None)
    }
}

/// Leaves out the extra heartbeats for which the command asks, so that they do not fill the terminal.
#[derive(Default)]
struct HeartbeatFilter {
    /// If the last line shown was a heartbeat: its text before the token, and when such a line is due again.
    last: Option<(Vec<u8>, Instant)>,
}

impl HeartbeatFilter {
    fn admits(&mut self, line: &[u8], now: Instant) -> bool {
        if !line.starts_with(b"{\"next\":") && !line.starts_with(b"{\"waiting_for\":") {
            self.last = None;
            return true;
        }
        let text = &line[..memchr::memmem::find(line, b"\"next\":").unwrap_or(line.len())];
        if self.last.as_ref().is_some_and(|(last, due_at)| last == text && now < *due_at) {
            return false;
        }
        self.last = Some((text.to_vec(), now + (WATCH_HEARTBEAT - WATCH_HEARTBEAT_MIN)));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_shown_after_a_change_and_at_the_usual_interval() {
        let mut filter = HeartbeatFilter::default();
        for (second, line, is_shown) in [
            (0, r#"{"next":"a"}"#, true),
            (1, r#"{"next":"b"}"#, false),
            (15, r#"{"next":"b"}"#, true),
            (15, r#"{"key":"k","value":""}"#, true),
            (16, r#"{"next":"c"}"#, true),
            (17, r#"{"waiting_for":"db2","next":"c"}"#, true),
            (18, r#"{"waiting_for":"db2","next":"c"}"#, false),
        ] {
            assert_eq!(filter.admits(line.as_bytes(), Instant(0) + Duration::from_secs(second)), is_shown, "{second}");
        }
    }
}
