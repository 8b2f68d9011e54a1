//! Pure. Generates the requests of one thread, and validates their responses.
//!
//! A request is written straight into the connection's buffer: the parts of the head that never change are made once
//! per target, keys and values are copied in. There is no formatting and no allocation per request.

use super::keys::Keys;
use super::plan::{KeySpace, Plan, Work, WorkloadOp};
use super::queue::Step;
use super::stats::{Failure, Op, ResponseResult};
use super::template::PlaceholderValues;
use crate::checker::listing::listed;
use crate::http::client::Answer;
use crate::http::response::put_decimal;
use crate::remote::split_scheme;

/// The details of a request that are needed to validate its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestInfo {
    pub op: Op,
    key: u64,
    items: u64,
}

/// The request generator of one thread.
pub struct RequestGenerator<'a> {
    plan: &'a Plan,
    /// For each target, the constant part of the request head: ` HTTP/1.1`, `Host` and the other header fields.
    heads: Vec<Vec<u8>>,
    rng: fastrand::Rng,
    keys: Keys,
    /// The number of the next request, and the distance to the one after it.
    number: u64,
    step: u64,
    /// The number of the first request, and its key in the sequence.
    first: (u64, u64),
    /// The number of the next write; its upper 16 bits are those of the thread.
    write: u64,
    /// The most requests of this thread that may be in flight.
    in_flight: u64,
    /// Keys with lower numbers must exist, because all of them were loaded and the workload does not delete.
    must_exist_below: u64,
    body: Vec<u8>,
}

/// The position of a thread among the threads of a run, and its share of the work.
#[derive(Clone, Copy, Debug)]
pub struct Thread {
    pub index: usize,
    pub count: usize,
    pub connections: usize,
    /// The number of measured requests the threads before it send, if that is known.
    pub first: Option<u64>,
}

impl<'a> RequestGenerator<'a> {
    #[must_use]
    pub fn new(plan: &'a Plan, thread: Thread) -> RequestGenerator<'a> {
        let heads = plan.targets.iter().map(|target| {
            let connection = if plan.keep_alive {
                ""
            } else {
                "Connection: close\r\n"
            };
            let fields = &plan.fields;
            format!(
                " HTTP/1.1\r\nHost: {}\r\n{connection}{fields}",
                split_scheme(&target.host).1
            )
            .into_bytes()
        });
        let space = plan.work.space();
        let (number, step) = match thread.first {
            Some(first) => (first, 1),
            None => (thread.index as u64, thread.count as u64),
        };
        let first_key = match (thread.first, &plan.work) {
            (Some(first), Work::Mix { acts, .. }) if acts[0].0 == WorkloadOp::Batch => {
                first * space.batch_items as u64
            }
            (Some(first), _) => first,
            (None, _) => space.keys.count() / thread.count as u64 * thread.index as u64,
        };
        let must_exist_below = match &plan.work {
            // With the level `one` or `local_quorum`, a read may reach a replica that does not have the key yet.
            Work::Mix { .. }
                if ["consistency=one", "consistency=local_quorum"].contains(&&*plan.query) =>
            {
                0
            }
            Work::Mix { acts, .. } if plan.verify && plan.loaded => {
                let deletes = acts.iter().any(|(op, _)| *op == WorkloadOp::Delete);
                if deletes { 0 } else { space.keys.count() }
            }
            _ => 0,
        };
        RequestGenerator {
            plan,
            heads: heads.collect(),
            rng: fastrand::Rng::with_seed(plan.seed.wrapping_add(thread.index as u64)),
            keys: space.keys.for_thread(thread.index, thread.count, first_key),
            number,
            step,
            first: (number, first_key),
            write: (thread.index as u64) << 48,
            in_flight: (thread.connections * plan.pipeline) as u64,
            must_exist_below,
            body: Vec::new(),
        }
    }

    /// Starts again with the first number and key: the requests so far were for warming up.
    pub fn restart(&mut self) {
        let (number, key) = self.first;
        self.number = number;
        self.keys.seek(key);
    }

    /// Returns the exclusive upper bound of the key numbers that may have been written.
    #[must_use]
    pub fn keys_end(&self) -> u64 {
        self.keys.end()
    }

    /// Appends the next request to a target. `follow` belongs to the connection: the key of a get that is to be
    /// followed by a put of the same key.
    pub fn next(
        &mut self,
        target: usize,
        follow: &mut Option<u64>,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        let plan = self.plan;
        match &plan.work {
            Work::Spelt { .. } => self.custom_request(target, out),
            Work::Mix { acts, space } => {
                if let Some(key) = follow.take() {
                    return self.put(target, space, key, out);
                }
                match self.choose_op(acts) {
                    WorkloadOp::Get => self.get(target, space, out),
                    WorkloadOp::ReadModifyWrite => {
                        let request = self.get(target, space, out);
                        *follow = Some(request.key);
                        request
                    }
                    WorkloadOp::Put => {
                        let key = self.draw();
                        self.put(target, space, key, out)
                    }
                    WorkloadOp::Insert => {
                        let key = self.keys.add();
                        self.put(target, space, key, out)
                    }
                    WorkloadOp::Delete => {
                        let key = self.draw();
                        self.delete(target, space, key, out)
                    }
                    WorkloadOp::Scan => {
                        let key = self.draw();
                        self.scan(target, space, key, None, out)
                    }
                    WorkloadOp::Batch => self.batch(target, space, out),
                }
            }
        }
    }

    /// Appends a request of the workload `queue`.
    pub(super) fn queue_request(
        &mut self,
        target: usize,
        step: Step,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        let space = self.plan.work.space();
        match step {
            Step::Append(job) => self.put(target, space, job, out),
            Step::Scan => self.scan(target, space, 0, Some(space.format.prefix()), out),
            Step::Delete(job) => self.delete(target, space, job, out),
        }
    }

    fn choose_op(&mut self, acts: &[(WorkloadOp, u32)]) -> WorkloadOp {
        if let [(only, _)] = acts {
            return *only;
        }
        let all: u32 = acts.iter().map(|(_, weight)| weight).sum();
        let mut left = self.rng.u32(..all);
        for (op, weight) in acts {
            match left.checked_sub(*weight) {
                None => return *op,
                Some(more) => left = more,
            }
        }
        unreachable!("a number below the sum of the weights falls to one of them")
    }

    fn draw(&mut self) -> u64 {
        self.keys.draw(&mut self.rng, self.in_flight)
    }

    fn custom_request(&mut self, target: usize, out: &mut Vec<u8>) -> RequestInfo {
        let plan = self.plan;
        let Work::Spelt {
            method,
            fields,
            body,
            space,
        } = &plan.work
        else {
            unreachable!("only called for custom requests")
        };
        let path = &plan.targets[target].path;
        let keyed = path.has_keys()
            || fields.has_keys()
            || body
                .as_ref()
                .is_some_and(super::template::Template::has_keys);
        let mut values = PlaceholderValues {
            number: self.number,
            key: if keyed {
                self.keys.draw(&mut self.rng, self.in_flight)
            } else {
                0
            },
            keys: &space.format,
            rng: &mut self.rng,
        };
        self.number += self.step;
        out.extend_from_slice(method.as_bytes());
        out.push(b' ');
        path.put(out, &mut values);
        self.body.clear();
        if let Some(body) = body {
            body.put(&mut self.body, &mut values);
        }
        out.extend_from_slice(&self.heads[target]);
        fields.put(out, &mut values);
        self.end_fields(body.is_some(), out);
        RequestInfo {
            op: Op::Request,
            key: 0,
            items: 1,
        }
    }

    fn get(&mut self, target: usize, space: &KeySpace, out: &mut Vec<u8>) -> RequestInfo {
        let key = self.draw();
        out.extend_from_slice(b"GET /get?key=");
        space.format.put(out, key);
        self.end_query(b'&', out);
        self.finish_request(target, false, out);
        RequestInfo {
            op: Op::Get,
            key,
            items: 1,
        }
    }

    fn put(&mut self, target: usize, space: &KeySpace, key: u64, out: &mut Vec<u8>) -> RequestInfo {
        self.body.clear();
        self.item(space, key);
        out.extend_from_slice(b"POST /put");
        self.end_query(b'?', out);
        self.finish_request(target, true, out);
        RequestInfo {
            op: Op::Put,
            key,
            items: 1,
        }
    }

    fn batch(&mut self, target: usize, space: &KeySpace, out: &mut Vec<u8>) -> RequestInfo {
        self.body.clear();
        self.body.extend_from_slice(b"{\"items\":[");
        for at in 0..space.batch_items {
            if at > 0 {
                self.body.push(b',');
            }
            let key = self.draw();
            self.item(space, key);
        }
        self.body.extend_from_slice(b"]}");
        out.extend_from_slice(b"POST /batch");
        self.end_query(b'?', out);
        self.finish_request(target, true, out);
        RequestInfo {
            op: Op::Batch,
            key: 0,
            items: space.batch_items as u64,
        }
    }

    fn item(&mut self, space: &KeySpace, key: u64) {
        self.body.extend_from_slice(b"{\"key\":\"");
        space.format.put(&mut self.body, key);
        self.body.extend_from_slice(b"\",\"value\":\"");
        space
            .values
            .put(&mut self.body, &mut self.rng, key, self.write);
        self.write += 1;
        self.body.extend_from_slice(b"\"}");
    }

    fn delete(
        &mut self,
        target: usize,
        space: &KeySpace,
        key: u64,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        out.extend_from_slice(b"POST /delete?key=");
        space.format.put(out, key);
        self.end_query(b'&', out);
        self.body.clear();
        self.finish_request(target, true, out);
        RequestInfo {
            op: Op::Delete,
            key,
            items: 1,
        }
    }

    fn scan(
        &mut self,
        target: usize,
        space: &KeySpace,
        key: u64,
        prefix: Option<&str>,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        let rows = match space.scan_rows_vary {
            true => self.rng.usize(1..=space.scan_rows),
            false => space.scan_rows,
        };
        out.extend_from_slice(b"GET /scan?start=");
        space.format.put(out, key);
        if let Some(prefix) = prefix {
            out.extend_from_slice(b"&prefix=");
            out.extend_from_slice(prefix.as_bytes());
        }
        out.extend_from_slice(b"&limit=");
        put_decimal(out, rows as u64);
        self.end_query(b'&', out);
        self.finish_request(target, false, out);
        RequestInfo {
            op: Op::Scan,
            key,
            items: rows as u64,
        }
    }

    fn end_query(&self, separator: u8, out: &mut Vec<u8>) {
        if !self.plan.query.is_empty() {
            out.push(separator);
            out.extend_from_slice(self.plan.query.as_bytes());
        }
    }

    fn finish_request(&self, target: usize, body: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.heads[target]);
        self.end_fields(body, out);
    }

    fn end_fields(&self, body: bool, out: &mut Vec<u8>) {
        if body {
            out.extend_from_slice(b"Content-Length: ");
            put_decimal(out, self.body.len() as u64);
            out.extend_from_slice(b"\r\n\r\n");
            out.extend_from_slice(&self.body);
        } else {
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Whether the request may be sent twice without harm (RFC 9110 9.2.2).
    #[must_use]
    pub fn may_repeat(&self, request: RequestInfo) -> bool {
        match &self.plan.work {
            Work::Spelt { method, .. } => matches!(
                method.as_str(),
                "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE"
            ),
            Work::Mix { .. } => matches!(request.op, Op::Get | Op::Scan),
        }
    }

    /// Validates the response to a request.
    #[must_use]
    pub fn validate(&self, request: RequestInfo, response: &Answer<'_>) -> ResponseResult {
        let absent = response.status == 404 && matches!(request.op, Op::Get | Op::Delete);
        let mut result = ResponseResult {
            status: response.status,
            failure: None,
            missing: absent,
            items: request.items,
        };
        if response.status >= 400 && !absent {
            result.failure = Some(Failure::Status(response.status));
            result.items = 0;
        } else if absent {
            if request.key < self.must_exist_below {
                result.failure = Some(Failure::Vanished);
                result.missing = false;
            }
        } else if let Work::Mix { space, .. } = &self.plan.work {
            match request.op {
                Op::Get if self.plan.verify && !space.values.is_of(response.body, request.key) => {
                    result.failure = Some(Failure::WrongValue);
                }
                Op::Scan if self.plan.verify => {
                    // If values are large the server ends its response before the limit, and says so.
                    let cut = response.field("X-Kv-Next").is_some();
                    let rows =
                        check_rows(space, request, self.must_exist_below, (response.body, cut));
                    result.items = rows.unwrap_or(0);
                    result.failure = rows.err();
                }
                Op::Scan => {
                    // Our keys and values hold no quotes, so a row has four.
                    result.items = memchr::memchr_iter(b'"', response.body).count() as u64 / 4;
                }
                _ => {}
            }
        }
        result
    }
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
    let ours = rows
        .iter()
        .filter_map(|(key, value)| Some((space.format.number(key)?, value)));
    let (numbers, values): (Vec<u64>, Vec<&String>) = ours.unzip();
    let own = numbers
        .iter()
        .zip(values)
        .all(|(number, value)| space.values.is_of(value.as_bytes(), *number));
    if !(from_start && few && own) {
        return Err(Failure::WrongValue);
    }
    // If keys do not sort in numeric order, only the start key is certain to be in the result.
    let end = match space.format.sorts(must_exist_below) {
        true => must_exist_below,
        false => must_exist_below.min(request.key + 1),
    };
    let mut met = numbers.iter().filter(|number| **number < must_exist_below);
    let absent = (request.key..end).find(|due| met.next() != Some(due));
    if let Some(absent) = absent {
        let mut name = Vec::new();
        space.format.put(&mut name, absent);
        let full = cut || rows.len() as u64 == request.items;
        let behind = rows
            .last()
            .is_some_and(|(last, _)| last.as_bytes() < name.as_slice());
        if !(full && behind) {
            return Err(Failure::Vanished);
        }
    }
    Ok(numbers.len() as u64)
}

#[cfg(test)]
mod tests;
