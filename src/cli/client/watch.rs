//! `kvstore watch`: prints the lines of `/watch`. Whenever the stream breaks, it resumes from the last `next` token.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::Value;

use super::shared_flags::{
    Bytes, Connection, DASH_HINT, Prefix, TOKEN_NOTE, bytes, explain_prefix_switch, key, quiet, timeout,
};
use super::{print, warn};
use crate::base::limits::{WATCH_HEARTBEAT, WATCH_HEARTBEAT_MIN};
use crate::base::time::Instant;
use crate::cli::StartError;
use crate::cli::args::{ArgError, Command, Help, SINGLE_VALUED, usage_error};
use crate::node::api::request::watch_query::parse_failover;
use crate::remote::client::{Client, Error, put_parameter};
use crate::rt::threaded::Clock;

#[derive(clap::Args)]
pub(in crate::cli) struct Watch {
    #[command(flatten)]
    prefix: Prefix,
    /// watch only this key, instead of a PREFIX
    #[arg(long, value_name = "key", group = SINGLE_VALUED, conflicts_with = "Prefix", value_parser = key())]
    key: Option<Bytes>,
    /// whether to print the current keys first
    #[arg(long, value_name = "yes|no", default_value = "yes", action = clap::ArgAction::Set, value_parser = yes_or_no)]
    state: bool,
    /// resume from the last "next" token that an earlier run printed
    #[arg(long, value_name = "token", group = SINGLE_VALUED, value_parser = bytes())]
    after: Option<Bytes>,
    /// how long to stay with a node that reaches too few replicas, before trying another
    #[arg(long, value_name = "duration", value_parser = failover)]
    failover: Option<Duration>,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Watch {
    const HELP: Help = Help {
        usage: &[("kvstore watch [flags] [PREFIX]", "")],
        about: "Prints the current keys between {\"state\":\"begin\"} and {\"state\":\"end\"}, then every change, one \
                line of JSON each. If the stream breaks, it reconnects until a node answers, and then resumes or \
                prints the current keys again.",
        shared_flags: &[
            timeout("5s", "how long to wait for an overdue line before reconnecting"),
            quiet("print no warnings, errors or hints"),
        ],
        notes: &[TOKEN_NOTE, "Exit codes: 0 the output was closed, 2 usage, 3 refused, or no answer at the start"],
        wrong_operands: "watch takes one PREFIX, or -key",
        hint: DASH_HINT,
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let Connection { r, w, consistency, .. } = &self.connection;
        if r.is_some() || w.is_some() || consistency.is_some() {
            let error = "watch reads at the node's default level: it takes neither -r nor -w, and no -consistency";
            return Err(usage_error(error));
        }
        let mut nodes = self.connection.client()?;
        self.connection.hint_at_wildcard(self.key.as_deref().unwrap_or(self.prefix.bytes()));
        watch(self, &mut nodes)?;
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        explain_prefix_switch::<Self>(error, "the prefix follows its flag: kvstore watch -prefix PREFIX")
    }
}

fn yes_or_no(text: &str) -> Result<bool, &'static str> {
    match text {
        "yes" | "true" => Ok(true),
        "no" | "false" => Ok(false),
        _ => Err("yes or no"),
    }
}

fn failover(text: &str) -> Result<Duration, &'static str> {
    parse_failover(text.as_bytes()).ok_or("a duration up to 24h, such as 5m")
}

/// Runs until standard output is closed, or a node refuses the watch for a reason that is not transient.
fn watch(mut watch: Watch, nodes: &mut Client) -> Result<(), StartError> {
    let quiet = watch.connection.quiet;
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
        match &self.key {
            Some(key) => put_parameter(&mut target, "key", key),
            None => put_parameter(&mut target, "prefix", self.prefix.bytes()),
        }
        put_parameter(&mut target, "state", if self.state { b"yes" } else { b"no" });
        put_parameter(&mut target, "after", self.after.as_deref().unwrap_or_default());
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
                    self.after = Some(next.into());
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
