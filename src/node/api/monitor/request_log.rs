//! Encodes the lines of `requests.log`, and passes them to its thread in chunks.

use std::net::IpAddr;

use super::subject::{Subject, access_at, deletes_at};
use super::trace::Trace;
use crate::base::time::{Instant, timestamp};
use crate::http::server::response::put_decimal;
use crate::node::api::request::op::Op;
use crate::node::api::response::json::put_line_string;
use crate::rt::log::rotating::RotatingLog;

/// A chunk is sent once it has this length.
const CHUNK_BYTES: usize = 60 << 10;
/// The list of a request's keys ends once it has this length.
const KEY_LIST_BYTES_MAX: usize = 64 << 10;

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

    /// Appends the line of a request that has ended.
    pub(super) fn append(&mut self, trace: &Trace, (now, wall_ms): (Instant, u64), is_complete: bool) {
        let out = &mut self.chunk;
        let client = trace.arrival.client;
        if self.time.0 != Some(wall_ms) {
            self.time = (Some(wall_ms), format!("{{\"time\":\"{:.3}\"", timestamp(wall_ms)));
        }
        if self.client.0 != Some(client) {
            self.client = (Some(client), format!(",\"client\":\"{client}\""));
        }
        out.extend_from_slice(self.time.1.as_bytes());
        out.extend_from_slice(self.client.1.as_bytes());
        out.extend_from_slice(&trace.fields);
        out.extend_from_slice(b",\"status\":");
        match &trace.status {
            Some(digits) => out.extend_from_slice(digits),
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

/// Encodes the fields that are known when a request starts. `op` is `None` if it could not be decoded.
pub(super) fn put_fields(trace: &mut Trace, op: Option<&Op<'_>>) {
    let out = &mut trace.fields;
    let arrival = &trace.arrival;
    match &*trace.name {
        "" => out.extend_from_slice(b",\"name\":null"),
        name => put_text(out, b",\"name\":", name.as_bytes()),
    }
    // Methods and routes are constants, which need no escapes.
    out.extend_from_slice(b",\"method\":\"");
    out.extend_from_slice(arrival.method.as_bytes());
    out.extend_from_slice(b"\",\"route\":\"");
    out.extend_from_slice(arrival.route);
    out.push(b'"');
    match op.map(|op| (op, Subject::of(op))) {
        None | Some((_, Subject::None)) => {}
        Some((_, Subject::Key(key))) => put_text(out, b",\"key\":", key),
        Some((_, Subject::Prefix(prefix))) => put_text(out, b",\"prefix\":", prefix),
        Some((_, Subject::Range(start, end))) => {
            put_text(out, b",\"start\":", start);
            put_text(out, b",\"end\":", end);
        }
        Some((op, Subject::Keys(count))) => {
            put_number(out, b",\"count\":", count as u64);
            put_keys(out, b",\"keys\":[", op, 0..count);
            let mut deletions = (0..count).filter(|at| deletes_at(op, *at)).peekable();
            if deletions.peek().is_some() {
                put_keys(out, b",\"deletes\":[", op, deletions);
            }
        }
    }
    if arrival.body_bytes > 0 {
        put_number(out, b",\"body_bytes\":", arrival.body_bytes as u64);
    }
}

/// Encodes the keys of these items as an array, which `opening` begins.
fn put_keys(out: &mut Vec<u8>, opening: &[u8], op: &Op<'_>, items: impl Iterator<Item = usize>) {
    out.extend_from_slice(opening);
    let start = out.len();
    for at in items {
        if out.len() > start {
            out.push(b',');
        }
        put_line_string(out, access_at(op, at).0.unwrap_or_default());
        if out.len() - start >= KEY_LIST_BYTES_MAX {
            break;
        }
    }
    out.push(b']');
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
