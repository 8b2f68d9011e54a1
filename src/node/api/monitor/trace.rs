//! Pure. What is remembered of a request until it ends, and its descriptions for `node.log`.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::time::Duration;

use crate::base::hash::KeyHash;
use crate::base::history::read_time::show_ms;
use crate::base::quote::quoted;
use crate::base::time::Instant;
use crate::base::units::show_duration;
use crate::http::server::status::Status;
use crate::node::messages::waits::{Cause, Wait, Waits};

/// The most bytes of a key that the line of a slow request shows.
const KEY_BYTES_SHOWN: usize = 256;
/// A request without contention or paging has at most this many steps, so one of them takes this share of its time.
const STEPS_MAX: u32 = 4;

/// A request apart from its keys and its token.
#[derive(Clone, Copy)]
pub(in crate::node::api) struct Arrival {
    pub client: IpAddr,
    /// The method, or nothing if the request could not be read.
    pub method: &'static str,
    /// The path of the route, or nothing if there is none.
    pub route: &'static [u8],
    pub body_bytes: usize,
    /// True if the request may change something.
    pub writes: bool,
    /// True if its connection has earlier requests in progress.
    pub is_pipelined: bool,
}

impl Default for Arrival {
    fn default() -> Arrival {
        Arrival {
            client: Ipv4Addr::UNSPECIFIED.into(),
            method: "",
            route: b"",
            body_bytes: 0,
            writes: true,
            is_pipelined: false,
        }
    }
}

/// Identifies the trace of a request in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceId(pub(super) NonZeroU32);

impl TraceId {
    pub(super) fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// One request in progress. A trace is reused, so that its buffers need no allocation.
#[derive(Default)]
pub(super) struct Trace {
    pub arrival: Arrival,
    pub started: Instant,
    /// True until the response begins, if the request is of a kind that should be fast.
    pub is_timed: bool,
    /// The name of the token, or nothing.
    pub name: String,
    /// The only key of the request, the first one of a transaction, or nothing.
    pub key: Vec<u8>,
    /// The id from the request's header fields, or nothing. Behind some proxies, every request has one.
    pub request_id: Vec<u8>,
    /// The fields for `requests.log` that are known at the start, or nothing if the request gets no line there.
    pub fields: Vec<u8>,
    /// The status, once the response has begun.
    pub status: Option<Status>,
    pub response_bytes: u64,
    pub details: Option<Box<Details>>,
}

/// The parts of a trace that few requests need.
#[derive(Default)]
pub(super) struct Details {
    pub prefix: Option<Vec<u8>>,
    /// What the request does, if it is audited in `node.log`.
    pub action: Option<String>,
    pub downloads_file: bool,
    /// The number of keys that the deletion of a prefix has deleted so far.
    pub deleted: Option<u64>,
    /// The last time before the deletion of a prefix began, if the node keeps history.
    pub undo_ms: Option<u64>,
    pub is_transaction: bool,
    /// How long a read of the past waits for its time. That does not make it slow.
    pub clock_wait: Duration,
    longest_wait: Option<Wait>,
    /// True if conditional writes of its key or, for a transaction, blocked requests were seen while it waited.
    met_contention: bool,
}

impl Trace {
    pub(super) fn details(&mut self) -> &mut Details {
        self.details.get_or_insert_default()
    }

    pub(super) fn note_wait(&mut self, wait: Wait) {
        let longest = &mut self.details().longest_wait;
        if longest.as_ref().is_none_or(|longest| longest.age <= wait.age) {
            *longest = Some(wait);
        }
    }

    pub(super) fn note_waits(&mut self, now: Instant, waits: &Waits) {
        let age = now.since(self.started);
        let is_transaction = self.details().is_transaction;
        // A transaction also waits for keys that it does not name, such as that of its record.
        let key = (!self.key.is_empty() && !is_transaction).then(|| KeyHash::of(&self.key).fingerprint());
        if is_transaction && waits.holds_commits {
            self.note_wait(Wait { cause: Cause::Backup, age });
        } else if let Some(wait) = waits.longest(key, self.arrival.writes, age) {
            self.note_wait(wait);
        }
        self.details().met_contention |= match key {
            Some(key) => waits.proposals.contains(&key),
            None => is_transaction && waits.has_blocked,
        };
    }

    /// Describes the request and its client, as in `GET /get key "k" from 10.0.0.7 (billing)`.
    pub(super) fn describe(&self) -> String {
        let route = String::from_utf8_lossy(self.arrival.route);
        let mut text = match (self.arrival.method, &*route) {
            ("", _) => "an unread request".to_owned(),
            (method, "") => format!("{method} of an unknown path"),
            (method, route) => format!("{method} {route}"),
        };
        let prefix = self.details.as_ref().and_then(|details| details.prefix.as_ref());
        let (label, key) = prefix.map_or(("key", &self.key), |prefix| ("prefix", prefix));
        match key.len() {
            0 => {}
            1..=KEY_BYTES_SHOWN => text += &format!(" {label} {}", quoted(key)),
            _ => text += &format!(" {label} {}...", quoted(&key[..KEY_BYTES_SHOWN])),
        }
        if !self.request_id.is_empty() {
            text += &format!(" id {}", quoted(&self.request_id));
        }
        format!("{text} from {}", self.client())
    }

    /// Returns the line of a slow request. Its waits were sampled once per `interval`.
    pub(super) fn slow_line(&self, now: Instant, interval: Duration) -> String {
        let took = now.since(self.started);
        let details = self.details.as_deref();
        let cause = match details.and_then(|details| details.longest_wait.as_ref()) {
            Some(wait) if (wait.age + interval) * STEPS_MAX >= took => wait.cause.to_string(),
            _ if details.is_some_and(|details| details.met_contention) => Cause::ContendedKey.to_string(),
            _ if self.arrival.is_pipelined => Cause::EarlierRequests.to_string(),
            Some(wait) => format!("many short steps, the longest for {}", wait.cause),
            None => "this node's CPU or disk".to_owned(),
        };
        let request = self.describe();
        let took = show_duration(took);
        let result = self.result();
        format!("slow request: {request}: {result} after {took}, waited for {cause}")
    }

    /// True if the request has ended with a 4xx status, and has deleted nothing.
    pub(super) fn is_rejected(&self) -> bool {
        let deleted = self.details.as_ref().and_then(|details| details.deleted);
        matches!(self.status.map(Status::code), Some(400..500)) && deleted.unwrap_or(0) == 0
    }

    /// Returns the line of an audited request.
    pub(super) fn audit_line(&self, is_complete: bool) -> Option<String> {
        let details = self.details.as_ref()?;
        let mut line = format!("{} asked to {}: {}", self.client(), details.action.as_ref()?, self.result());
        if !is_complete {
            line += ", interrupted";
        }
        if let Some(count) = details.deleted {
            let bound = if self.status == Some(Status::Ok) { "" } else { "at least " };
            line += &format!(", {bound}{count} keys deleted");
        }
        if let Some(undo_ms) = details.undo_ms.filter(|_| !self.is_rejected()) {
            line += &format!("; to undo this request, revert with -to {}", show_ms(undo_ms));
        }
        Some(line)
    }

    fn client(&self) -> String {
        match &*self.name {
            "" => self.arrival.client.to_string(),
            name => format!("{} ({name})", self.arrival.client),
        }
    }

    fn result(&self) -> String {
        match self.status {
            Some(status) => format!("status {}", status.code()),
            None => "no response".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_waits_for_intents_and_backups() {
        for (holds_commits, cause) in [(false, "a contended key"), (true, "a backup")] {
            let mut waits = Waits::default();
            let mut trace = Trace::default();
            let now = Instant(9);
            waits.has_blocked = true;
            waits.holds_commits = holds_commits;
            trace.details().is_transaction = true;
            trace.note_waits(now, &waits);
            assert!(trace.slow_line(now, Duration::ZERO).ends_with(cause));
        }
    }

    #[test]
    fn a_key_is_called_contended_only_if_no_single_step_explains_the_time() {
        for (proposed, disk_ms, cause) in [
            ("k", 400, "the disk"),
            ("k", 5, "a contended key"),
            ("other", 5, "many short steps, the longest for the disk"),
        ] {
            let mut waits = Waits::default();
            let now = Instant(1_000_000_000);
            waits.oldest_log_write = Some(Duration::from_millis(disk_ms));
            waits.proposals.insert(KeyHash::of(proposed.as_bytes()).fingerprint());
            let mut trace = Trace { key: b"k".to_vec(), ..Trace::default() };
            trace.note_waits(now, &waits);
            let line = trace.slow_line(now, Duration::from_millis(125));
            assert!(line.ends_with(&format!("waited for {cause}")), "{line}");
        }
    }
}
