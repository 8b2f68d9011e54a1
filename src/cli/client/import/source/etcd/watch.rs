//! Receives the names of the keys that change in etcd, and checks by a read that none is missing.
//!
//! Silence on a watch proves nothing. Its events may be held up, and etcd 3.4 skips some without an error if it
//! compacts behind a slow watch. So the watch remembers the revision of each key that it knows to exist. A check lists
//! the keys that were written since the previous check, and counts all keys. If the count is right, no deletion was
//! missed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;

use super::gateway::{Connection, Gateway, Outcome};
use super::latest_revision;
use super::messages::{KeyValue, Range, WatchLine, key_range, keys_between};
use crate::base::time::Instant;
use crate::cli::client::import::source::SourceError;
use crate::rt::threaded::Clock;

/// How long a watch is listened to if nothing is expected. This notices a connection that was closed.
const GLANCE: Duration = Duration::from_millis(1);
/// How long a watch must be silent before a check begins. The newer revisions may be those of other keys.
const SILENCE: Duration = Duration::from_millis(100);
/// How long the event of a deletion that a read has shown may take.
const EVENT_DELAY_MAX: Duration = Duration::from_secs(5);
const CHECK_ATTEMPTS_MAX: usize = 5;
/// The number of keys that one request of a check covers. etcd loads all their values for it.
const CHECK_RANGE_KEYS: usize = 500;
/// A check that nobody asks for follows the previous one after this many times its duration, and after a second at
/// least. That bounds the load on etcd.
const CHECK_PAUSE_FACTOR: u32 = 100;
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);

pub(super) struct Watch {
    connection: Connection,
    /// The revision up to which events have arrived, or 0 until etcd has created the watch.
    revision: i64,
    /// The revision up to which all changes are known.
    checked: i64,
    /// The last known revision of each key. Only the event of a deletion removes a key.
    known: BTreeMap<Vec<u8>, i64>,
    /// The keys that have changed since they were read.
    pub(super) changed: BTreeSet<Vec<u8>>,
    clock: Clock,
    check_due_at: Instant,
}

impl Watch {
    /// Starts a watch at the present revision.
    pub(super) fn open(gateway: &Gateway) -> Result<Watch, SourceError> {
        let mut request = key_range(gateway.prefix(), gateway.prefix());
        request["fragment"] = true.into();
        let mut watch = Watch {
            connection: gateway.send_alone("watch", &json!({"create_request": request}))?,
            revision: 0,
            checked: 0,
            known: BTreeMap::new(),
            changed: BTreeSet::new(),
            clock: Clock::start(),
            check_due_at: Instant(0),
        };
        if !watch.receive(gateway, gateway.access.timeout)? {
            return Err(SourceError::Broken(format!("{} does not confirm the watch", gateway.access)));
        }
        Ok(watch)
    }

    /// Records that a key exists. Returns true if its revision is news.
    pub(super) fn note(&mut self, pair: &KeyValue) -> bool {
        let is_news = self.is_news(pair);
        if is_news {
            self.known.insert(pair.key.0.clone(), pair.mod_revision.0);
        }
        is_news
    }

    fn is_news(&self, pair: &KeyValue) -> bool {
        self.known.get(&pair.key.0).is_none_or(|known| *known < pair.mod_revision.0)
    }

    /// Waits for an event of a key that a read has not found. Without one, the answer may come from an etcd that has
    /// lost its data.
    pub(super) fn await_deletion(&mut self, gateway: &Gateway, key: &[u8]) -> Result<(), SourceError> {
        let Some(&before) = self.known.get(key) else { return Ok(()) };
        let deadline = self.clock.now() + EVENT_DELAY_MAX;
        while self.known.get(key) == Some(&before) {
            if self.clock.now() >= deadline || !self.receive(gateway, EVENT_DELAY_MAX)? {
                return Err(unreported(gateway));
            }
        }
        Ok(())
    }

    pub(super) fn is_check_due(&self) -> bool {
        self.clock.now() >= self.check_due_at
    }

    /// Receives the events that are waiting.
    pub(super) fn catch_up(&mut self, gateway: &mut Gateway) -> Result<(), SourceError> {
        self.receive_up_to_latest(gateway, GLANCE).map(drop)
    }

    /// Makes sure that `changed` has every change so far. All keys must have been read once since the watch began.
    pub(super) fn check(&mut self, gateway: &mut Gateway) -> Result<(), SourceError> {
        for _ in 0..CHECK_ATTEMPTS_MAX {
            let revision = self.receive_up_to_latest(gateway, SILENCE)?.max(self.revision);
            let started_at = self.clock.now();
            if revision != self.checked {
                let Some(count) = self.read_changes(gateway, revision)? else { continue };
                if count != self.known.len() {
                    if self.receive(gateway, EVENT_DELAY_MAX)? {
                        continue;
                    }
                    break;
                }
            }
            self.checked = revision;
            let now = self.clock.now();
            self.check_due_at = now + CHECK_PAUSE_MIN.max((now - started_at) * CHECK_PAUSE_FACTOR);
            return Ok(());
        }
        Err(unreported(gateway))
    }

    /// Notes the keys that were written after the last check, as of `revision`. Returns the number of all keys, or
    /// `None` if that revision is compacted.
    fn read_changes(&mut self, gateway: &mut Gateway, revision: i64) -> Result<Option<usize>, SourceError> {
        let mut starts = vec![gateway.prefix().to_vec()];
        starts.extend(self.known.keys().step_by(CHECK_RANGE_KEYS).skip(1).cloned());
        let mut count = 0;
        for (at, start) in starts.iter().enumerate() {
            let mut request = match starts.get(at + 1) {
                Some(end) => keys_between(start, end),
                None => key_range(start, gateway.prefix()),
            };
            request["keys_only"] = true.into();
            request["revision"] = revision.to_string().into();
            request["min_mod_revision"] = (self.checked + 1).to_string().into();
            let range: Range = match gateway.try_call("kv/range", &request)? {
                Outcome::Answer(range, _) => range,
                Outcome::Compacted => return Ok(None),
                Outcome::TooLarge => return Err(unreported(gateway)),
            };
            // The count includes the keys that the filter has left out.
            count += range.count.0 as usize;
            for pair in range.kvs {
                if self.note(&pair) {
                    self.changed.insert(pair.key.0);
                }
            }
        }
        Ok(Some(count))
    }

    /// Receives events until they have reached the latest revision, or none comes within `patience`. Returns that
    /// revision.
    fn receive_up_to_latest(&mut self, gateway: &mut Gateway, patience: Duration) -> Result<i64, SourceError> {
        let latest = latest_revision(gateway)?;
        if latest < self.checked {
            return Err(SourceError::Broken(format!("{} has gone back to an older revision", gateway.access)));
        }
        let is_behind = |watch: &Watch| watch.revision.max(watch.checked) < latest;
        while self.receive(gateway, if is_behind(self) { patience } else { GLANCE })? && self.revision < latest {}
        Ok(latest)
    }

    /// Receives the next events. Returns false if nothing has arrived in time.
    fn receive(&mut self, gateway: &Gateway, timeout: Duration) -> Result<bool, SourceError> {
        let source = &gateway.access;
        let lines = match self.connection.lines(timeout).map_err(|error| gateway.error(&error))? {
            Ok(lines) => lines,
            Err(response) => return Err(gateway.refusal(&response)),
        };
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
            let WatchLine { result, error } = gateway.parse(line)?;
            let result = result.ok_or_else(|| SourceError::Broken(format!("{source} has ended the watch: {error}")))?;
            if result.canceled {
                let reason = if result.cancel_reason.is_empty() { "compacted" } else { &result.cancel_reason };
                return Err(SourceError::Broken(format!("{source} has cancelled the watch: {reason}")));
            }
            if result.created {
                self.revision = result.header.revision.0;
                self.checked = self.revision;
            }
            for event in result.events {
                self.revision = self.revision.max(event.kv.mod_revision.0 - i64::from(result.fragment));
                if event.kv.mod_revision.0 <= self.checked || !self.is_news(&event.kv) {
                    continue;
                }
                if event.is_deletion() {
                    self.known.remove(&event.kv.key.0);
                } else {
                    self.note(&event.kv);
                }
                self.changed.insert(event.kv.key.0);
            }
        }
        Ok(!lines.is_empty())
    }
}

fn unreported(gateway: &Gateway) -> SourceError {
    SourceError::Broken(format!("{} has changes that its watch has not reported", gateway.access))
}
