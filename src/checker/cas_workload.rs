//! Pure. The compare-and-set workload: a mix of conditional writes, plain writes, expiring values, reads and scans on
//! a few keys, all with majority quorums.

use std::collections::BTreeMap;
use std::time::Duration;

use super::client_request::ClientRequest;
use super::encoding::{Encoding, value_in};
use super::linearizability::{Call, CallResult, Change};
use super::record::{Outcome, ReadKind};
use super::request::{Operation, Rows};
use super::response::{Reply, value_got, write_outcome};
use crate::base::condition::Condition;
use crate::base::consistency::ConsistencyLevel;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::remote::Request;

/// The number of the first key of this workload. Other workloads use only lower numbers.
pub(crate) const FIRST_KEY: u16 = 60_000;

/// One client of the compare-and-set workload.
pub(crate) struct CasWorkload {
    pub rng: fastrand::Rng,
    /// True if some of the reads are scans of one key.
    pub has_scans: bool,
    encoding: Encoding,
    /// The version of each key that this client received last.
    known: BTreeMap<u16, Version>,
}

/// One request of the compare-and-set workload.
#[derive(Clone, Debug)]
pub(crate) struct CasOp {
    key: u16,
    operation: Operation,
    write: Option<Change>,
}

impl CasOp {
    #[must_use]
    pub(crate) fn get(key: u16) -> CasOp {
        CasOp { key, operation: Operation::get(key, ReadKind::Get), write: None }
    }

    fn scan(key: u16) -> CasOp {
        CasOp { key, operation: Operation::Scan(Rows { from: key, to: key, rows_max: None }), write: None }
    }

    fn is_scan(&self) -> bool {
        matches!(self.operation, Operation::Scan(_))
    }
}

/// A line of a scan with `format=ndjson`.
#[derive(serde::Deserialize)]
struct ScannedRow {
    value: String,
    version: String,
}

impl CasWorkload {
    #[must_use]
    pub(crate) fn new(id: u16, seed: u64, encoding: Encoding) -> CasWorkload {
        CasWorkload {
            rng: fastrand::Rng::with_seed(seed.wrapping_mul(41) ^ u64::from(id)),
            has_scans: true,
            encoding,
            known: BTreeMap::new(),
        }
    }

    /// Draws the next request for a key. `value` must be a unique number.
    pub(crate) fn next(&mut self, key: u16, value: u64) -> CasOp {
        let known = self.known.get(&key).filter(|version| **version > Version::ZERO);
        let condition = match self.rng.u8(..20) {
            0..2 if self.has_scans => return CasOp::scan(key),
            0..6 => return CasOp::get(key),
            6..10 => None,
            10..16 => Some(known.map_or(Condition::Absent, |version| Condition::Is(*version))),
            16 | 17 => Some(Condition::Absent),
            18 => Some(Condition::Present),
            _ => Some(Condition::Any),
        };
        let (operation, value, ttl) = match self.rng.u8(..10) {
            0 | 1 => (Operation::Delete { key }, None, None),
            2 if condition.is_none() => (Operation::Batch { items: vec![(key, value)] }, Some(value), None),
            roll => (Operation::Put { key, value }, Some(value), (roll < 5).then_some(Duration::from_secs(1))),
        };
        CasOp { key, operation, write: Some(Change { value, condition, ttl }) }
    }

    #[must_use]
    pub(crate) fn request(&self, op: &CasOp) -> Request {
        let operation = op.operation.clone();
        let level = ConsistencyLevel::Quorum;
        let mut request = ClientRequest { ask: operation, level }.request(&self.encoding);
        if let Some(Change { condition, ttl, .. }) = op.write {
            request.target.extend(condition.map(|condition| format!("&if={condition}")));
            request.target.extend(ttl.map(|ttl| format!("&ttl={}", ttl.as_secs())));
        }
        if op.is_scan() {
            request.target.push_str("&format=ndjson");
        }
        request
    }

    /// Turns a reply into a history entry, or `None` if the reply says nothing about the key. Fails if no correct
    /// server can give this reply.
    pub(crate) fn record_reply(
        &mut self,
        op: &CasOp,
        (invoke, complete): (Instant, Instant),
        reply: &Reply,
    ) -> Result<Option<Call>, String> {
        let CasOp { key, write, .. } = *op;
        let result = match reply {
            Reply::Nonsense(text) => return Err(text.clone()),
            Reply::Lost => write.map(|_| CallResult::Wrote(Outcome::Unknown)),
            Reply::Unasked => None,
            Reply::Answer { status: 200, body, .. } if op.is_scan() => self.scanned(body)?,
            Reply::Answer { status, version, body } => {
                self.known.extend(version.map(|version| (key, version)));
                let named = version.unwrap_or_default();
                match (write, *status) {
                    (Some(_), 412) => Some(CallResult::Unmet(named)),
                    (Some(_), _) => {
                        Some(CallResult::Wrote(write_outcome(op.operation.success(), *status, *version, body)?))
                    }
                    (None, _) => value_got(*status, body, self.encoding.value_bytes_max)?
                        .map(|value| CallResult::Saw(value, named)),
                }
            }
        };
        Ok(result.map(|result| Call { key, invoke, complete, write, told: result }))
    }

    /// Returns what a scan of one key has seen. An absent key has no version, and so has no place in the order.
    fn scanned(&self, body: &[u8]) -> Result<Option<CallResult>, String> {
        let text = str::from_utf8(body).map_err(|error| error.to_string())?;
        // The last line only marks the end.
        let [line, _] = text.lines().collect::<Vec<_>>()[..] else {
            return Ok(None);
        };
        let row: ScannedRow = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let value = value_in(row.value.as_bytes(), self.encoding.value_bytes_max)?;
        let version = Version::parse(row.version.as_bytes()).ok_or("an invalid version")?;
        Ok(Some(CallResult::Saw(Some(value), version)))
    }
}
