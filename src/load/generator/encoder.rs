//! Pure. Draws the keys and values of requests, and encodes the requests.
//!
//! A request is written straight into the connection's buffer: the parts of the head that never change are made once
//! per target, keys and values are copied in. There is no formatting and no allocation per request.

use super::{RequestInfo, Thread};
use crate::http::server::response::put_decimal;
use crate::load::keys::Keys;
use crate::load::plan::{KeySpace, LoadPlan, Workload, WorkloadOp};
use crate::load::queue::Step;
use crate::load::stats::Op;
use crate::load::template::{PlaceholderValues, Template};
use crate::remote::client::format_ttl;
use crate::remote::split_scheme;

/// The request encoder of one thread.
pub(super) struct Encoder {
    /// The parameters that end the query of each request of a workload.
    query: String,
    /// The query of a put or batch with its `?`, or nothing.
    write_query: String,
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
    body: Vec<u8>,
    /// The keys of the `/mget` that is being encoded.
    drawn: Vec<u64>,
}

impl Encoder {
    pub(super) fn new(plan: &LoadPlan, thread: Thread) -> Encoder {
        let heads = plan.targets.iter().map(|target| {
            let connection = if plan.keep_alive { "" } else { "Connection: close\r\n" };
            let fields = &plan.fields;
            format!(" HTTP/1.1\r\nHost: {}\r\n{connection}{fields}", split_scheme(&target.host).1).into_bytes()
        });
        let space = plan.work.space();
        let (number, step) = match thread.first {
            Some(first) => (first, 1),
            None => (thread.index as u64, thread.count as u64),
        };
        let first_key = match (thread.first, &plan.work) {
            (Some(first), Workload::Mix { ops, .. }) if ops[0].0 == WorkloadOp::Batch => {
                first * space.batch_items as u64
            }
            (Some(first), Workload::MultiGet { .. }) => first * space.batch_items as u64,
            (Some(first), _) => first,
            (None, _) => space.keys.count() / thread.count as u64 * thread.index as u64,
        };
        let write_query = match (plan.ttl.map(format_ttl), plan.query.as_str()) {
            (None, "") => String::new(),
            (None, query) => format!("?{query}"),
            (Some(ttl), "") => format!("?ttl={ttl}"),
            (Some(ttl), query) => format!("?ttl={ttl}&{query}"),
        };
        Encoder {
            query: plan.query.clone(),
            write_query,
            heads: heads.collect(),
            rng: fastrand::Rng::with_seed(plan.seed.wrapping_add(thread.index as u64)),
            keys: space.keys.for_thread(thread.index, thread.count, first_key),
            number,
            step,
            first: (number, first_key),
            write: (thread.index as u64) << 48,
            in_flight: (thread.connections * plan.pipeline) as u64,
            body: Vec::new(),
            drawn: Vec::new(),
        }
    }

    pub(super) fn restart(&mut self) {
        let (number, key) = self.first;
        self.number = number;
        self.keys.seek(key);
    }

    pub(super) fn keys_end(&self) -> u64 {
        self.keys.end()
    }

    pub(super) fn mixed_request(
        &mut self,
        target: usize,
        ops: &[(WorkloadOp, u32)],
        space: &KeySpace,
        follow: &mut Option<u64>,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        if let Some(key) = follow.take() {
            return self.put(target, space, key, out);
        }
        match self.choose_op(ops) {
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

    pub(super) fn mget_or_put(
        &mut self,
        target: usize,
        reads: u32,
        space: &KeySpace,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        if self.rng.u32(..100) < reads {
            return self.mget(target, space, out);
        }
        let key = self.draw();
        self.put(target, space, key, out)
    }

    pub(super) fn queue_request(
        &mut self,
        target: usize,
        space: &KeySpace,
        step: Step,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        match step {
            Step::Append(job) => self.put(target, space, job, out),
            Step::Scan => self.scan(target, space, 0, Some(space.format.prefix()), out),
            Step::Delete(job) => self.delete(target, space, job, out),
        }
    }

    fn choose_op(&mut self, ops: &[(WorkloadOp, u32)]) -> WorkloadOp {
        if let [(only, _)] = ops {
            return *only;
        }
        let all: u32 = ops.iter().map(|(_, weight)| weight).sum();
        let mut left = self.rng.u32(..all);
        for (op, weight) in ops {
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

    pub(super) fn custom_request(&mut self, plan: &LoadPlan, target: usize, out: &mut Vec<u8>) -> RequestInfo {
        let Workload::Custom { method, fields, body, space } = &plan.work else {
            unreachable!("only called for custom requests")
        };
        let path = &plan.targets[target].path;
        let keyed = path.has_keys() || fields.has_keys() || body.as_ref().is_some_and(Template::has_keys);
        let mut values = PlaceholderValues {
            number: self.number,
            key: if keyed { self.keys.draw(&mut self.rng, self.in_flight) } else { 0 },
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
        RequestInfo { op: Op::Request, key: 0, items: 1 }
    }

    fn get(&mut self, target: usize, space: &KeySpace, out: &mut Vec<u8>) -> RequestInfo {
        let key = self.draw();
        out.extend_from_slice(b"GET /get?key=");
        space.format.put(out, key);
        self.end_query(b'&', out);
        self.finish_request(target, false, out);
        RequestInfo { op: Op::Get, key, items: 1 }
    }

    /// Draws a key that is not in `drawn`, and adds it there, because a node reads a repeated key only once. It takes
    /// the next free one, since drawing again might never end with a skewed distribution.
    fn draw_another(&mut self, keys: u64) -> u64 {
        let mut key = self.draw();
        let mut at = self.drawn.partition_point(|drawn| *drawn < key);
        while self.drawn.get(at) == Some(&key) {
            (key, at) = if key + 1 == keys { (0, 0) } else { (key + 1, at + 1) };
        }
        self.drawn.insert(at, key);
        key
    }

    fn mget(&mut self, target: usize, space: &KeySpace, out: &mut Vec<u8>) -> RequestInfo {
        self.drawn.clear();
        self.body.clear();
        self.body.extend_from_slice(b"{\"keys\":[");
        for at in 0..space.batch_items {
            let key = self.draw_another(space.keys.count());
            if at > 0 {
                self.body.push(b',');
            }
            self.body.push(b'"');
            space.format.put(&mut self.body, key);
            self.body.push(b'"');
        }
        self.body.extend_from_slice(b"]}");
        out.extend_from_slice(b"POST /mget");
        self.end_query(b'?', out);
        self.finish_request(target, true, out);
        RequestInfo { op: Op::Get, key: self.drawn.iter().sum(), items: space.batch_items as u64 }
    }

    fn put(&mut self, target: usize, space: &KeySpace, key: u64, out: &mut Vec<u8>) -> RequestInfo {
        self.body.clear();
        self.item(space, key);
        out.extend_from_slice(b"POST /put");
        out.extend_from_slice(self.write_query.as_bytes());
        self.finish_request(target, true, out);
        RequestInfo { op: Op::Put, key, items: 1 }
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
        out.extend_from_slice(self.write_query.as_bytes());
        self.finish_request(target, true, out);
        RequestInfo { op: Op::Batch, key: 0, items: space.batch_items as u64 }
    }

    pub(super) fn transfer(&mut self, target: usize, space: &KeySpace, out: &mut Vec<u8>) -> RequestInfo {
        let from = self.draw();
        let mut to = self.draw();
        let count = space.keys.count();
        if to == from {
            to = (from + self.rng.u64(1..count)) % count;
        }
        self.body.clear();
        self.body.extend_from_slice(br#"{"items":[{"key":""#);
        space.format.put(&mut self.body, from);
        self.body.extend_from_slice(br#"","by":-1},{"key":""#);
        space.format.put(&mut self.body, to);
        self.body.extend_from_slice(br#"","by":1}]}"#);
        out.extend_from_slice(b"POST /txn");
        self.end_query(b'?', out);
        self.finish_request(target, true, out);
        RequestInfo { op: Op::Request, key: from, items: 1 }
    }

    fn item(&mut self, space: &KeySpace, key: u64) {
        self.body.extend_from_slice(b"{\"key\":\"");
        space.format.put(&mut self.body, key);
        self.body.extend_from_slice(b"\",\"value\":\"");
        space.values.put_escaped(&mut self.body, &mut self.rng, key, self.write);
        self.write += 1;
        self.body.extend_from_slice(b"\"}");
    }

    fn delete(&mut self, target: usize, space: &KeySpace, key: u64, out: &mut Vec<u8>) -> RequestInfo {
        out.extend_from_slice(b"POST /delete?key=");
        space.format.put(out, key);
        self.end_query(b'&', out);
        self.body.clear();
        self.finish_request(target, true, out);
        RequestInfo { op: Op::Delete, key, items: 1 }
    }

    fn scan(
        &mut self,
        target: usize,
        space: &KeySpace,
        key: u64,
        prefix: Option<&str>,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        let rows = if space.scan_rows_vary { self.rng.usize(1..=space.scan_rows) } else { space.scan_rows };
        out.extend_from_slice(b"GET /scan?start=");
        space.format.put(out, key);
        if let Some(prefix) = prefix {
            out.extend_from_slice(b"&prefix=");
            out.extend_from_slice(prefix.as_bytes());
        } else if let Some(end) = space.format.group_end(key) {
            out.extend_from_slice(b"&end=");
            space.format.put(out, end - 1);
        }
        out.extend_from_slice(b"&limit=");
        put_decimal(out, rows as u64);
        self.end_query(b'&', out);
        self.finish_request(target, false, out);
        RequestInfo { op: Op::Scan, key, items: rows as u64 }
    }

    fn end_query(&self, separator: u8, out: &mut Vec<u8>) {
        if !self.query.is_empty() {
            out.push(separator);
            out.extend_from_slice(self.query.as_bytes());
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
}
