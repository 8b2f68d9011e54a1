//! Receives the names of the keys that change in etcd.

use std::time::Duration;

use serde_json::json;

use super::gateway::{Connection, Gateway};
use super::messages::{WatchLine, key_range};
use crate::cli::client::import::source::{Changes, EVENTS_MAX, SourceError};

/// How long a watch of a prefix must be silent before the newer revisions are taken for those of other keys.
const SILENCE: Duration = Duration::from_millis(250);
/// How long a watch that has all revisions is listened to. This notices a connection that was closed.
const GLANCE: Duration = Duration::from_millis(1);

pub(super) struct Watch {
    connection: Connection,
    /// True if every revision has an event for this watch.
    has_all_keys: bool,
    /// The revision up to which the events have arrived, or `None` until etcd has created the watch.
    revision: Option<i64>,
    /// The keys of the events that have arrived with the confirmation of the watch.
    early: Changes,
}

impl Watch {
    /// Starts a watch at the present revision.
    pub(super) fn open(gateway: &Gateway, prefix: &[u8]) -> Result<Watch, SourceError> {
        let mut request = key_range(prefix, prefix);
        request["fragment"] = true.into();
        let connection = gateway.send_alone("watch", &json!({"create_request": request}))?;
        let mut watch =
            Watch { connection, has_all_keys: prefix.is_empty(), revision: None, early: Changes::default() };
        let mut early = Changes::default();
        if watch.receive(gateway, gateway.access.timeout, &mut early)?.is_none() {
            return Err(silent(gateway));
        }
        Ok(Watch { early, ..watch })
    }

    /// Returns the keys that have changed, up to the revision `latest` at least, unless they are too many.
    pub(super) fn changes(&mut self, gateway: &Gateway, latest: i64) -> Result<Changes, SourceError> {
        let mut changes = std::mem::take(&mut self.early);
        let mut events = 0;
        while events < EVENTS_MAX {
            let is_behind = self.revision < Some(latest);
            let patience = match (is_behind, self.has_all_keys) {
                (false, _) => GLANCE,
                (true, false) => SILENCE,
                (true, true) => gateway.access.timeout,
            };
            match self.receive(gateway, patience, &mut changes)? {
                None if is_behind && self.has_all_keys => return Err(silent(gateway)),
                None => {
                    self.revision = self.revision.max(Some(latest));
                    break;
                }
                Some(_) if is_behind && self.revision >= Some(latest) => break,
                Some(received) => events += received,
            }
        }
        changes.is_complete = self.revision >= Some(latest);
        Ok(changes)
    }

    /// Adds the keys of the next events to `changes`. Returns their number, or `None` if nothing has arrived in time.
    fn receive(
        &mut self,
        gateway: &Gateway,
        timeout: Duration,
        changes: &mut Changes,
    ) -> Result<Option<usize>, SourceError> {
        let address = &gateway.access.address;
        let lines = match self.connection.lines(timeout).map_err(|error| gateway.error(&error))? {
            Ok(lines) if lines.is_empty() => return Ok(None),
            Ok(lines) => lines,
            Err(response) => return Err(gateway.refusal(&response)),
        };
        let mut events = 0;
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
            let WatchLine { result, error } = gateway.parse(line)?;
            let result =
                result.ok_or_else(|| SourceError::Broken(format!("{address} has ended the watch: {error}")))?;
            if result.canceled {
                let reason = if result.cancel_reason.is_empty() { "compacted" } else { &result.cancel_reason };
                return Err(SourceError::Broken(format!("{address} has cancelled the watch: {reason}")));
            }
            if result.created {
                self.revision = Some(result.header.revision.0);
            }
            events += result.events.len();
            for event in result.events {
                self.revision = self.revision.max(Some(event.kv.mod_revision.0 - i64::from(result.fragment)));
                changes.keys.insert(event.kv.key.0);
            }
        }
        Ok(Some(events))
    }
}

fn silent(gateway: &Gateway) -> SourceError {
    SourceError::Broken(format!("the watch of {} has fallen silent", gateway.access.address))
}
