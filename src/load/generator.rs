//! Pure. Generates the requests of one thread, and validates their responses.

mod encoder;

use std::borrow::Cow;
use std::collections::BTreeMap;

use self::encoder::Encoder;
use super::plan::{KeySpace, LoadPlan, Workload, WorkloadOp};
use super::queue::Step;
use super::stats::{Failure, Op, ResponseResult};
use crate::checker::listing::listed;
use crate::http::client::Answer;

/// The details of a request that are needed to validate its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub op: Op,
    /// The number of the key or, for `/mget`, the sum of the numbers.
    key: u64,
    items: u64,
}

/// The request generator of one thread.
pub(crate) struct RequestGenerator<'a> {
    plan: Cow<'a, LoadPlan>,
    encoder: Encoder,
    /// Keys with lower numbers must exist, because all of them were loaded, and none is deleted or expires.
    must_exist_below: u64,
}

/// The position of a thread among the threads of a run, and its share of the work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thread {
    pub index: usize,
    pub count: usize,
    pub connections: usize,
    /// The number of measured requests the threads before it send, if that is known.
    pub first: Option<u64>,
}

impl<'a> RequestGenerator<'a> {
    pub(crate) fn for_thread(plan: Cow<'a, LoadPlan>, thread: Thread) -> RequestGenerator<'a> {
        // With the level `one` or `local_quorum`, a read may reach a replica that does not have the key yet.
        let may_lag = ["consistency=one", "consistency=local_quorum"].contains(&&*plan.query);
        let keeps_keys = match &plan.work {
            Workload::Mix { ops, .. } => ops.iter().all(|(op, _)| *op != WorkloadOp::Delete),
            Workload::MultiGet { .. } => true,
            Workload::Custom { .. } | Workload::Queue { .. } | Workload::Transfer { .. } => false,
        };
        let must_exist = plan.verify && plan.loaded && keeps_keys && !may_lag && plan.ttl.is_none();
        let must_exist_below = if must_exist { plan.work.space().keys.count() } else { 0 };
        RequestGenerator { encoder: Encoder::new(&plan, thread), plan, must_exist_below }
    }

    /// Starts again with the first number and key: the requests so far were for warming up.
    pub(crate) fn restart(&mut self) {
        self.encoder.restart();
    }

    /// Returns the exclusive upper bound of the key numbers that may have been written.
    #[must_use]
    pub(crate) fn keys_end(&self) -> u64 {
        self.encoder.keys_end()
    }

    /// Appends the next request to a target. `follow` belongs to the connection: the key of a get that is to be
    /// followed by a put of the same key.
    pub(crate) fn next(&mut self, target: usize, follow: &mut Option<u64>, out: &mut Vec<u8>) -> RequestInfo {
        let plan = &*self.plan;
        match &plan.work {
            Workload::Custom { .. } => self.encoder.custom_request(plan, target, out),
            Workload::Transfer { space } => self.encoder.transfer(target, space, out),
            Workload::Queue { .. } => unreachable!("the state of the queue chooses its requests"),
            Workload::MultiGet { reads, space } => self.encoder.mget_or_put(target, *reads, space, out),
            Workload::Mix { ops, space } => self.encoder.mixed_request(target, ops, space, follow, out),
        }
    }

    /// Appends a request of the workload `queue`.
    pub(super) fn queue_request(&mut self, target: usize, step: Step, out: &mut Vec<u8>) -> RequestInfo {
        let space = self.plan.work.space();
        self.encoder.queue_request(target, space, step, out)
    }

    /// Whether the request only reads, so that it may be sent twice. A repeated PUT or DELETE could undo a later write.
    #[must_use]
    pub(crate) fn may_repeat(&self, request: RequestInfo) -> bool {
        match &self.plan.work {
            Workload::Custom { method, .. } => matches!(method.as_str(), "GET" | "HEAD" | "OPTIONS" | "TRACE"),
            Workload::Transfer { .. } => false,
            Workload::Mix { .. } | Workload::MultiGet { .. } | Workload::Queue { .. } => {
                matches!(request.op, Op::Get | Op::Scan)
            }
        }
    }

    /// Validates the response to a request.
    #[must_use]
    pub(crate) fn validate(&self, request: RequestInfo, response: &Answer<'_>) -> ResponseResult {
        if let (Workload::MultiGet { space, .. }, Op::Get) = (&self.plan.work, request.op) {
            return self.validate_mget(space, request, response);
        }
        let absent = response.status == 404 && matches!(request.op, Op::Get | Op::Delete);
        let mut result =
            ResponseResult { status: response.status, failure: None, missing: absent, items: request.items };
        if response.status >= 400 && !absent {
            result.failure = Some(Failure::Status(response.status));
            result.items = 0;
        } else if absent {
            if request.key < self.must_exist_below {
                result.failure = Some(Failure::Vanished);
                result.missing = false;
            }
        } else if let Workload::Mix { space, .. } | Workload::Queue { space } = &self.plan.work {
            match request.op {
                Op::Get if self.plan.verify && !space.values.is_of(response.body, request.key) => {
                    result.failure = Some(Failure::WrongValue);
                }
                Op::Scan if self.plan.verify => {
                    // If values are large the server ends its response before the limit, and says so.
                    let cut = response.field("X-Kv-Next").is_some();
                    let rows = check_rows(space, request, self.must_exist_below, (response.body, cut));
                    result.items = rows.unwrap_or(0);
                    result.failure = rows.err();
                }
                Op::Scan => result.items = count_rows(response.body),
                _ => {}
            }
        }
        result
    }

    fn validate_mget(&self, space: &KeySpace, request: RequestInfo, response: &Answer<'_>) -> ResponseResult {
        let status = response.status;
        let rows = if status >= 400 {
            Err(Failure::Status(status))
        } else if self.plan.verify {
            check_mget_rows(space, request, response.body)
        } else {
            Ok(count_rows(response.body))
        };
        let failed = |failure| ResponseResult { status, failure: Some(failure), missing: false, items: 0 };
        match rows {
            Err(failure) => failed(failure),
            Ok(items) if items < request.items && self.must_exist_below > 0 => failed(Failure::Vanished),
            Ok(items) => ResponseResult { status, failure: None, missing: items < request.items, items },
        }
    }
}

/// Counts the members of a JSON object of strings without parsing it. Each has four quotes that are not escaped, and
/// our keys and values need no other escape than that of a quote.
fn count_rows(body: &[u8]) -> u64 {
    let count = |byte: u8| memchr::memchr_iter(byte, body).count() as u64;
    count(b'"').saturating_sub(count(b'\\')) / 4
}

/// Validates a response of `/mget`, and returns the number of its rows. Each value must belong to its key. If no key is
/// missing, their numbers must have the same sum as those of the request.
fn check_mget_rows(space: &KeySpace, request: RequestInfo, body: &[u8]) -> Result<u64, Failure> {
    let rows: BTreeMap<String, String> = serde_json::from_slice(body).map_err(|_| Failure::WrongValue)?;
    let mut sum = 0_u64;
    for (key, value) in &rows {
        let number = space.format.number(key).filter(|number| space.values.is_of(value.as_bytes(), *number));
        sum = sum.saturating_add(number.ok_or(Failure::WrongValue)?);
    }
    let count = rows.len() as u64;
    let is_as_requested = count < request.items || (count, sum) == (request.items, request.key);
    if is_as_requested { Ok(count) } else { Err(Failure::WrongValue) }
}

/// Validates a scan response, and returns the number of rows with benchmark keys. The rows must be in order, begin at
/// or after the start key and respect the limit. Benchmark values must belong to their keys, and no key below
/// `must_exist_below` may be missing. `cut` is true if the server has more rows.
fn check_rows(
    space: &KeySpace,
    request: RequestInfo,
    must_exist_below: u64,
    (body, cut): (&[u8], bool),
) -> Result<u64, Failure> {
    let mut start = Vec::new();
    space.format.put(&mut start, request.key);
    let rows = listed(body).map_err(|_| Failure::WrongValue)?;
    let first = rows.first().map(|(key, _)| key.as_bytes());
    let from_start = first.is_none_or(|key| key >= start.as_slice());
    let few = rows.len() as u64 <= request.items;
    // Rows written by others may lie in the range too; their values are not checked.
    let ours = rows.iter().filter_map(|(key, value)| Some((space.format.number(key)?, value)));
    let (numbers, values): (Vec<u64>, Vec<&String>) = ours.unzip();
    let own = numbers.iter().zip(values).all(|(number, value)| space.values.is_of(value.as_bytes(), *number));
    if !(from_start && few && own) {
        return Err(Failure::WrongValue);
    }
    // If keys do not sort in numeric order, only the start key is certain to be in the result.
    let end =
        if space.format.sorts(must_exist_below) { must_exist_below } else { must_exist_below.min(request.key + 1) };
    let end = end.min(space.format.group_end(request.key).unwrap_or(end));
    let mut met = numbers.iter().filter(|number| **number < must_exist_below);
    let absent = (request.key..end).find(|due| met.next() != Some(due));
    if let Some(absent) = absent {
        let mut name = Vec::new();
        space.format.put(&mut name, absent);
        let full = cut || rows.len() as u64 == request.items;
        let behind = rows.last().is_some_and(|(last, _)| last.as_bytes() < name.as_slice());
        if !(full && behind) {
            return Err(Failure::Vanished);
        }
    }
    Ok(numbers.len() as u64)
}

#[cfg(test)]
mod tests;
