//! Reverts one key, with a write that requires the version from the snapshot of the present.

use serde::{Deserialize, Serialize};

use super::snapshot::{Row, Value};
use crate::base::condition::Condition;
use crate::base::version::Version;
use crate::http::Method;
use crate::remote::client::{Client, Error, Kind, Receipts, RequestKind, Ttl, WriteOptions, key_target, put_parameter};

/// A key that differs between the two snapshots.
pub(super) struct Change {
    pub key: String,
    /// `None` if the key is to be deleted.
    pub wanted: Option<Value>,
    pub present: Present,
}

/// The state of a key in the snapshot of the present.
#[derive(Clone, Copy, Deserialize, PartialEq, Eq, Serialize)]
pub(super) enum Present {
    /// A value with this version.
    Value {
        hlc: u64,
        origin: u32,
        expires: bool,
    },
    Absent,
    /// The key has no value, and its last write was after `-until`.
    Spared,
}

/// What all changes of a revert have in common.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// The time of the snapshot of the present.
    pub present_at: Version,
    pub until: Option<Version>,
    pub is_dry_run: bool,
}

impl Terms {
    fn spares(self, version: Option<Version>) -> bool {
        self.until.is_some() && version > self.until
    }
}

pub(super) enum Outcome {
    Restore,
    Delete,
    /// The key was written after `-until`.
    Spare,
    /// The key has a write that the snapshot of the present lacks.
    Conflict,
    /// A size limit has refused the write, which other changes may make room for.
    NoRoom(Error),
}

impl Change {
    /// Returns `None` if the key needs no write. An earlier value that has expired by `now_ms` counts as absent.
    pub(super) fn between(key: String, past: Option<Row>, present: Option<&Row>, now_ms: u64) -> Option<Change> {
        let wanted =
            past.map(|row| row.value).filter(|value| value.expiry_ms.is_none_or(|expiry_ms| expiry_ms > now_ms));
        let differs = wanted.as_ref() != present.map(|row| &row.value);
        let present = present.map_or(Present::Absent, |Row { version, value, .. }| Present::Value {
            hlc: version.hlc,
            origin: version.origin,
            expires: value.expiry_ms.is_some(),
        });
        differs.then_some(Change { key, wanted, present })
    }

    /// True if the key has no value, and was written or deleted after `-until`. Once its tombstone has been purged,
    /// only history knows that.
    pub(super) fn is_deleted_later(&self, nodes: &mut Client, terms: Terms) -> Result<bool, Error> {
        #[derive(Deserialize)]
        struct Listed {
            version: String,
        }
        if self.present != Present::Absent {
            return Ok(false);
        }
        // A page may be empty, if it has met only expiries and rounds that wrote nothing.
        let mut next = Some(Vec::new());
        while let Some(cursor) = next {
            let mut target = key_target("/history?limit=1", self.key.as_bytes());
            put_parameter(&mut target, "cursor", &cursor);
            let writes: Vec<Listed> = nodes.json(Method::Get, &target, RequestKind::Read)?;
            if let Some(last) = writes.first() {
                return Ok(terms.spares(Version::parse(last.version.as_bytes())));
            }
            next = nodes.last_fields().cursor.clone();
        }
        Ok(false)
    }

    /// Makes the change. This needs no history, so it works after both snapshots have left the window.
    pub(super) fn apply(&self, nodes: &mut Client, terms: Terms) -> Result<Outcome, Error> {
        let left_alone = |version| if terms.spares(version) { Outcome::Spare } else { Outcome::Conflict };
        let seen = match self.present {
            Present::Spared => return Ok(Outcome::Spare),
            Present::Value { hlc, origin, .. } => Some(Version { hlc, origin }),
            Present::Absent => {
                // A scan shows no deletions, but they are writes too.
                let has_value = is_found(nodes.read(key_target("/get", self.key.as_bytes()), None))?;
                let version = nodes.last_fields().version;
                // An earlier value means that only a minority has the deletion, which may have been after `-until`.
                if version > Some(terms.present_at) || has_value && terms.until.is_some() {
                    return Ok(left_alone(version));
                }
                version
            }
        };
        if terms.spares(seen) {
            return Ok(Outcome::Spare);
        }
        let written = if terms.is_dry_run { Ok(true) } else { self.replace(nodes, seen) };
        match written {
            Ok(true) if self.wanted.is_some() => Ok(Outcome::Restore),
            Ok(true) => Ok(Outcome::Delete),
            Ok(false) => Ok(left_alone(nodes.last_fields().version)),
            Err(error) if error.kind == Kind::NotDone && error.code() == "quota_exceeded" => Ok(Outcome::NoRoom(error)),
            Err(error) => Err(error),
        }
    }

    /// Writes the key, unless it has been written after the version `seen`. Returns false in that case.
    fn replace(&self, nodes: &mut Client, seen: Option<Version>) -> Result<bool, Error> {
        if self.write(nodes, seen.map_or(Condition::Absent, Condition::Is))? {
            return Ok(true);
        }
        let would_undo_deletion =
            self.wanted.is_some() && matches!(self.present, Present::Value { expires: false, .. });
        match nodes.last_fields().version.filter(|version| *version != Version::ZERO) {
            // The snapshot has found its version on a minority of the replicas.
            Some(older) if Some(older) < seen => self.write(nodes, Condition::Is(older)),
            // A tombstone has been purged. If the key had a permanent value, somebody has deleted that meanwhile.
            None if !would_undo_deletion => self.write(nodes, Condition::Absent),
            _ => Ok(false),
        }
    }

    /// Returns false if the condition is false.
    fn write(&self, nodes: &mut Client, condition: Condition) -> Result<bool, Error> {
        if condition == Condition::Absent {
            return self.send(nodes, condition, Receipts::RandomKeys);
        }
        // A receipt costs a transaction, and a write that requires a version takes effect only once without it.
        match self.send(nodes, condition, Receipts::Off) {
            Err(error) if error.kind == Kind::Unknown => {
                self.repeat(nodes, condition).map_err(|error| Error { kind: Kind::Unknown, ..error })
            }
            outcome => outcome,
        }
    }

    /// Repeats a write that is in doubt. The first attempt may be what has made its condition false.
    fn repeat(&self, nodes: &mut Client, condition: Condition) -> Result<bool, Error> {
        if self.send(nodes, condition, Receipts::RandomKeys)? {
            return Ok(true);
        }
        let current = match nodes.read(key_target("/get", self.key.as_bytes()), None) {
            Err(Error { kind: Kind::NotFound, .. }) => None,
            response => Some(response?.body),
        };
        Ok(current.as_ref() == self.wanted.as_ref().map(|value| &value.bytes))
    }

    fn send(&self, nodes: &mut Client, condition: Condition, receipts: Receipts) -> Result<bool, Error> {
        nodes.set_receipts(receipts);
        let ttl = self.wanted.as_ref().map(|value| value.expiry_ms.map_or(Ttl::Remove, Ttl::EndsAt));
        let options = WriteOptions { condition: Some(condition), if_present: false, ttl };
        is_found(match &self.wanted {
            Some(value) => nodes.put(self.key.as_bytes(), value.bytes.clone(), options),
            None => nodes.delete(self.key.as_bytes(), options),
        })
    }
}

/// Returns false if a request has found no value, or not the state that its condition names.
fn is_found<T>(result: Result<T, Error>) -> Result<bool, Error> {
    match result {
        Err(Error { kind: Kind::NotFound | Kind::ConditionFailed, .. }) => Ok(false),
        result => result.map(|_| true),
    }
}
