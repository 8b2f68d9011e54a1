//! Encodes the lines of `requests.log`, and passes them to its thread in chunks.

use std::net::IpAddr;

use super::subject::{Subject, access_at, deletes_at};
use super::trace::Trace;
use crate::base::time::{Instant, timestamp};
use crate::http::server::response::put_decimal;
use crate::node::api::request::op::Op;
use crate::node::api::response::json::put_line_string;
use crate::rt::log::LOG_LINE_BYTES_MAX;
use crate::rt::log::rotating::RotatingLog;

/// A chunk is sent once it has this length.
const CHUNK_BYTES: usize = 60 << 10;
/// The list of a request's keys ends once it has this length.
const KEY_LIST_BYTES_MAX: usize = 64 << 10;
/// The length up to which keys are added to the fields of a line. The rest is for the time, the client and the result.
const FIELD_BYTES_MAX: usize = LOG_LINE_BYTES_MAX - 512;

/// One core's end of the request log.
pub(super) struct RequestLog {
    pub file: RotatingLog,
    chunk: Vec<u8>,
    /// The last time and client with their fields, because formatting them costs more than the rest of a line.
    time: (Option<u64>, String),
    client: (Option<IpAddr>, String),
}

impl RequestLog {
    pub(super) fn new(file: RotatingLog) -> RequestLog {
        RequestLog { file, chunk: Vec::new(), time: (None, String::new()), client: (None, String::new()) }
    }

    /// Appends the lines of a request that has ended.
    pub(super) fn append(&mut self, trace: &Trace, (now, wall_ms): (Instant, u64), is_complete: bool) {
        let out = &mut self.chunk;
        let client = trace.arrival.client;
        if self.time.0 != Some(wall_ms) {
            self.time = (Some(wall_ms), format!("{{\"time\":\"{:.3}\"", timestamp(wall_ms)));
        }
        if self.client.0 != Some(client) {
            self.client = (Some(client), format!(",\"client\":\"{client}\""));
        }
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &trace.fields).chain([trace.fields.len()]) {
            out.extend_from_slice(self.time.1.as_bytes());
            out.extend_from_slice(self.client.1.as_bytes());
            out.extend_from_slice(&trace.fields[start..end]);
            end_line(out, trace, now, is_complete);
            start = end + 1;
        }
        if out.len() >= CHUNK_BYTES {
            self.flush();
            self.chunk.reserve(CHUNK_BYTES.next_power_of_two());
        }
    }

    pub(super) fn flush(&mut self) {
        if !self.chunk.is_empty() {
            self.file.send(std::mem::take(&mut self.chunk));
        }
    }
}

/// Encodes the fields that are known when a request starts, with a line feed before those of each further line. `op` is
/// `None` if the request could not be decoded.
pub(super) fn put_fields(trace: &mut Trace, op: Option<&Op<'_>>) {
    let out = &mut trace.fields;
    let arrival = &trace.arrival;
    match &*trace.name {
        "" => out.extend_from_slice(b",\"name\":null"),
        name => put_text(out, b",\"name\":", name.as_bytes()),
    }
    if !trace.request_id.is_empty() {
        put_text(out, b",\"id\":", &trace.request_id);
    }
    // Methods and routes are constants, which need no escapes.
    out.extend_from_slice(b",\"method\":\"");
    out.extend_from_slice(arrival.method.as_bytes());
    out.extend_from_slice(b"\",\"route\":\"");
    out.extend_from_slice(arrival.route);
    out.push(b'"');
    match op.map(|op| (op, Subject::of(op))) {
        None if !trace.key.is_empty() => put_text(out, b",\"key\":", &trace.key),
        None => {
            if let Some(prefix) = trace.details.as_ref().and_then(|details| details.prefix.as_ref()) {
                put_text(out, b",\"prefix\":", prefix);
            }
        }
        Some((_, Subject::None)) => {}
        Some((_, Subject::Key(key))) => put_text(out, b",\"key\":", key),
        Some((_, Subject::Prefix(prefix))) => put_text(out, b",\"prefix\":", prefix),
        Some((_, Subject::Range(start, end))) => {
            put_text(out, b",\"start\":", start);
            put_text(out, b",\"end\":", end);
        }
        Some((op, Subject::Keys(count))) => {
            put_number(out, b",\"count\":", count as u64);
            let mut lists = KeyLists { common_bytes: out.len(), out, line_start: 0, has_keys: false };
            lists.put(br#","keys":["#, br#","continued":true,"keys":["#, op, 0..count);
            let mut deletions = (0..count).filter(|at| deletes_at(op, *at)).peekable();
            if deletions.peek().is_some() {
                lists.put(br#","deletes":["#, br#","continued":true,"keys":[],"deletes":["#, op, deletions);
            }
        }
    }
}

/// Encodes the fields that follow those of [`put_fields`].
fn end_line(out: &mut Vec<u8>, trace: &Trace, now: Instant, is_complete: bool) {
    if trace.arrival.body_bytes > 0 {
        put_number(out, b",\"body_bytes\":", trace.arrival.body_bytes as u64);
    }
    out.extend_from_slice(b",\"status\":");
    match trace.status {
        Some(status) => put_decimal(out, status.code().into()),
        None => out.extend_from_slice(b"null"),
    }
    put_number(out, b",\"bytes\":", trace.response_bytes);
    put_number(out, b",\"duration_us\":", now.0.saturating_sub(trace.started.0) / 1000);
    if let Some(count) = trace.details.as_ref().and_then(|details| details.deleted) {
        put_number(out, b",\"deleted\":", count);
    }
    if !is_complete {
        out.extend_from_slice(b",\"interrupted\":true");
    }
    out.extend_from_slice(b"}\n");
}

/// Encodes the lists of a request's keys, on as many lines as they need.
struct KeyLists<'o> {
    out: &'o mut Vec<u8>,
    /// The length of the fields at the start of `out`, which each line repeats.
    common_bytes: usize,
    line_start: usize,
    /// False until the first key, which begins no further line however long it is.
    has_keys: bool,
}

impl KeyLists<'_> {
    /// Encodes the keys of these items as an array, which `opening` begins, or `reopening` on a further line.
    fn put(&mut self, opening: &[u8], reopening: &[u8], op: &Op<'_>, items: impl Iterator<Item = usize>) {
        self.out.extend_from_slice(opening);
        let mut list_bytes = 0;
        let mut key = Vec::new();
        for at in items {
            key.clear();
            put_line_string(&mut key, access_at(op, at).0.unwrap_or_default());
            if self.has_keys && self.out.len() - self.line_start + key.len() > FIELD_BYTES_MAX {
                self.out.extend_from_slice(b"]\n");
                self.line_start = self.out.len();
                self.out.extend_from_within(..self.common_bytes);
                self.out.extend_from_slice(reopening);
            } else if list_bytes > 0 {
                self.out.push(b',');
            }
            self.out.extend_from_slice(&key);
            self.has_keys = true;
            list_bytes += key.len() + 1;
            if list_bytes > KEY_LIST_BYTES_MAX {
                break;
            }
        }
        self.out.push(b']');
    }
}

#[inline]
fn put_text(out: &mut Vec<u8>, label: &[u8], text: &[u8]) {
    out.extend_from_slice(label);
    put_line_string(out, text);
}

#[inline]
fn put_number(out: &mut Vec<u8>, label: &[u8], number: u64) {
    out.extend_from_slice(label);
    put_decimal(out, number);
}
