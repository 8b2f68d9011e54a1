//! Reverts one key, with a write that requires the version from the snapshot of the present.

use super::snapshot::{Row, Value};
use crate::base::condition::Condition;
use crate::base::version::Version;
use crate::remote::client::{Client, Error, Kind, Ttl, WriteOptions, key_target};

/// A key that differs between the two snapshots.
pub(super) struct Change {
    pub key: String,
    /// `None` if the key is to be deleted.
    pub wanted: Option<Value>,
    /// The version of the present value, if there is one.
    version: Option<Version>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Restore,
    Delete,
    /// The key was written after `-until`.
    Spare,
    /// The key has a write that the snapshot of the present lacks.
    Conflict,
}

impl Change {
    /// Returns `None` if the key needs no write. An earlier value that has expired by `now_ms` counts as absent.
    pub(super) fn between(key: String, past: Option<Row>, present: Option<&Row>, now_ms: u64) -> Option<Change> {
        let wanted = past.map(|row| row.value).filter(|value| value.ends_ms.is_none_or(|ends_ms| ends_ms > now_ms));
        let differs = wanted.as_ref() != present.map(|row| &row.value);
        differs.then(|| Change { key, wanted, version: present.map(|row| row.version) })
    }

    /// The reads of `nodes` must show the snapshot of the present.
    pub(super) fn apply(&self, nodes: &mut Client, until: Option<Version>, is_dry_run: bool) -> Result<Outcome, Error> {
        let is_spared = |version: Option<Version>| until.is_some() && version > until;
        let done = if self.wanted.is_some() { Outcome::Restore } else { Outcome::Delete };
        let mut seen = self.version;
        if seen.is_none() {
            // A scan shows no deletions, but they are writes too.
            if is_found(nodes.read(key_target("/get", self.key.as_bytes()), None))? {
                return Ok(Outcome::Conflict);
            }
            seen = nodes.last_fields().version;
        }
        if is_spared(seen) {
            return Ok(Outcome::Spare);
        }
        if is_dry_run || self.write(nodes, seen.map_or(Condition::Absent, Condition::Is))? {
            return Ok(done);
        }
        // A version only decreases when its tombstone is purged.
        if nodes.last_fields().version < seen && self.write(nodes, Condition::Absent)? {
            return Ok(done);
        }
        Ok(if is_spared(nodes.last_fields().version) { Outcome::Spare } else { Outcome::Conflict })
    }

    /// Returns false if the condition is false.
    fn write(&self, nodes: &mut Client, condition: Condition) -> Result<bool, Error> {
        let ttl = self.wanted.as_ref().map(|value| value.ends_ms.map_or(Ttl::Remove, Ttl::EndsAt));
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
