//! `kvstore watch`: prints the lines of `/watch`. Whenever the stream breaks, it resumes from the last `next` token.

use std::time::Duration;

use serde_json::Value;

use super::ndjson::escape_separators;
use super::{print, warn};
use crate::cli::StartError;
use crate::remote::client::{Client, Error, put_parameter};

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
    let mut received = Ok(nodes.open_stream(watch.target())?);
    loop {
        let why = loop {
            let lines = match received {
                Ok(lines) => lines,
                Err(why) => break why,
            };
            let (shown, error) = watch.read(&lines);
            if !print(&escape_separators(shown))? {
                return Ok(());
            }
            received = error.map_or_else(|| nodes.more_lines(), Err);
        };
        warn(quiet, &format!("the stream has ended: {why}; trying again"));
        let report = |failure: Error| {
            let StartError { error, hint, .. } = failure.into();
            warn(quiet, &format!("{error}; trying again ({hint})"));
        };
        received = Ok(nodes.reopen_stream(watch.target(), report)?);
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
        target
    }

    /// Records the last resume token in `lines`. Returns the lines before the first error line, and that error's
    /// message.
    fn read<'a>(&mut self, lines: &'a [u8]) -> (&'a [u8], Option<String>) {
        let mut shown = 0;
        for line in lines.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            if !line.starts_with(b"{\"key\":") {
                let json: Value = serde_json::from_slice(line).unwrap_or_default();
                if let Some(message) = json["message"].as_str() {
                    return (&lines[..shown], Some(message.to_owned()));
                }
                if let Some(next) = json["next"].as_str() {
                    self.after = next.into();
                }
            }
            shown += line.len();
        }
        (&lines[..shown], None)
    }
}
