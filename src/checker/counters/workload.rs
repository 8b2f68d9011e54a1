//! Pure. The counter workload: mostly increments, mixed with changes of expiry, puts and reads of the same key, all
//! with majority quorums.

use serde::Deserialize;

use super::call::{CounterCall, CounterOp, CounterResult, NEVER_MS, PUT_STEP};
use crate::base::condition::proposal::parse_integer;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::checker::encoding::Keys;
use crate::checker::record::Outcome;
use crate::checker::response::{Reply, write_outcome};
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::remote::Request;

/// The number of the first key of this workload. Other workloads use only lower numbers.
pub(crate) const FIRST_KEY: u16 = 65_001;
/// How far ahead an expiry time is that no run reaches, even with wrong clocks.
const DISTANT_MS: u64 = 365 * 24 * 3600 * 1000;

/// One client of the counter workload.
pub(crate) struct CounterWorkload {
    pub rng: fastrand::Rng,
    keys: Keys,
    /// The last response that has named a version.
    last: Option<CounterCall>,
}

/// One request of the counter workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterRequest {
    pub key: u16,
    pub op: CounterOp,
    /// The client's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

/// The row that a read returns.
#[derive(Deserialize)]
struct ReadRow {
    value: String,
    version: String,
    ends: Option<u64>,
}

impl CounterWorkload {
    pub(crate) fn new(id: u16, seed: u64, keys: Keys) -> CounterWorkload {
        CounterWorkload { rng: fastrand::Rng::with_seed(seed.wrapping_mul(43) ^ u64::from(id)), keys, last: None }
    }

    /// Draws the next request for a key. `unique` must be a number above 0 that no other request uses.
    pub(crate) fn next(&mut self, key: u16, unique: u64, wall_ms: u64) -> CounterRequest {
        let last = self.last.filter(|call| call.key == key);
        let last_value = last.and_then(|call| match call.result {
            CounterResult::Applied { count: value, .. } | CounterResult::Saw { value, .. } => Some(value),
            _ => None,
        });
        let expiry_ms = match self.rng.u8(..8) {
            0 => wall_ms + self.rng.u64(1..400),
            1..4 => NEVER_MS,
            _ => wall_ms + DISTANT_MS + unique,
        };
        let value = unique.cast_signed() * PUT_STEP;
        let op = match self.rng.u8(..40) {
            0..22 => CounterOp::Increment { max: None, expiry_ms },
            22..26 => CounterOp::Increment { max: last_value.map(|value| value + self.rng.i64(1..4)), expiry_ms },
            roll @ 26..31 => {
                CounterOp::Expire { if_version: last.and_then(|call| call.version()).filter(|_| roll < 28), expiry_ms }
            }
            31 => CounterOp::Put { value, expiry_ms },
            32 => CounterOp::PutKeepingExpiry { value },
            _ => CounterOp::Get,
        };
        CounterRequest { key, op, wall_ms }
    }

    pub(crate) fn request(&self, request: &CounterRequest) -> Request {
        let name = self.keys.name(request.key);
        let ends = |expiry_ms| (expiry_ms != NEVER_MS).then(|| format!("&ends={expiry_ms}"));
        let (path, value, parameters) = match request.op {
            CounterOp::Increment { max, expiry_ms } => {
                ("/incr", None, [ends(expiry_ms), max.map(|max| format!("&max={max}"))])
            }
            CounterOp::Expire { if_version, expiry_ms } => {
                let expiry = ends(expiry_ms).or(Some("&ttl=none".to_owned()));
                let condition = if_version.map(|version| format!("&if=present,{version}"));
                ("/expire", None, [expiry, condition])
            }
            CounterOp::Put { value, expiry_ms } => ("/put", Some(value), [ends(expiry_ms), None]),
            CounterOp::PutKeepingExpiry { value } => ("/put", Some(value), [Some("&ttl=keep".to_owned()), None]),
            // Only this form of a read shows the exact expiry time.
            CounterOp::Get => ("/mget", None, [Some("&format=ndjson".to_owned()), None]),
        };
        let mut target = format!("{path}?consistency=quorum");
        target.extend(parameters.into_iter().flatten());
        if value.is_none() {
            target.push_str("&key=");
            put_query_value(&mut target, name.as_bytes());
        }
        let method = match request.op {
            CounterOp::Get => Method::Get,
            _ => Method::Post,
        };
        let body = value.map(|value| serde_json::json!({ "key": name, "value": value.to_string() }));
        Request { body: body.map(|body| body.to_string().into_bytes()), ..Request::new(method, target) }
    }

    /// Turns a reply into a history entry, or `None` if the reply says nothing about a version of the key. Fails if no
    /// correct server can give this reply.
    pub(crate) fn record_reply(
        &mut self,
        request: &CounterRequest,
        (invoke, complete): (Instant, Instant),
        reply: &Reply,
    ) -> Result<Option<CounterCall>, String> {
        let CounterRequest { key, op, wall_ms } = *request;
        let result = match reply {
            Reply::Nonsense(text) => return Err(text.clone()),
            Reply::Lost => (op != CounterOp::Get).then_some(CounterResult::Unknown),
            Reply::Unasked => None,
            Reply::Answer { status, body, .. } if op == CounterOp::Get => read_result(*status, body)?,
            Reply::Answer { status, version, body } => write_result(op, *status, *version, body)?,
        };
        let call = result.map(|result| CounterCall { key, invoke, complete, invoke_ms: wall_ms, op, result });
        self.last = call.filter(|call| call.version().is_some()).or(self.last);
        Ok(call)
    }
}

fn read_result(status: u16, body: &[u8]) -> Result<Option<CounterResult>, String> {
    let line = body.split(|byte| *byte == b'\n').next().unwrap_or_default();
    // The response names no version for a key without a value.
    if status >= 500 || status == 200 && (line.is_empty() || line.starts_with(b"{\"end\"")) {
        return Ok(None);
    }
    let row = serde_json::from_slice::<ReadRow>(line).ok();
    let seen = row.filter(|_| status == 200).and_then(|row| {
        Some(CounterResult::Saw {
            version: Version::parse(row.version.as_bytes())?,
            value: parse_integer(row.value.as_bytes())?,
            expiry_ms: row.ends.unwrap_or(NEVER_MS),
        })
    });
    seen.map(Some).ok_or_else(|| "an answer that no read gets".to_owned())
}

fn write_result(
    op: CounterOp,
    status: u16,
    version: Option<Version>,
    body: &[u8],
) -> Result<Option<CounterResult>, String> {
    let named = version.unwrap_or_default();
    let applied = |count| CounterResult::Applied { version: named, count };
    Ok(match (op, status, parse_integer(body)) {
        (CounterOp::Increment { .. }, 200, Some(count @ 1..)) => Some(applied(count)),
        (CounterOp::Increment { .. }, 200, _) => {
            return Err("a number that no increment gets".to_owned());
        }
        (CounterOp::Expire { .. }, 404, _) => Some(CounterResult::Absent(named)),
        (_, 412, _) => Some(CounterResult::Unmet(named)),
        _ => match write_outcome("OK", status, version, body)? {
            Outcome::Acked(_) => Some(applied(0)),
            Outcome::Unknown => Some(CounterResult::Unknown),
            Outcome::NotApplied => None,
        },
    })
}
