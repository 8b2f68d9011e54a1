//! The responses to reads with `at=`, and to `/history`.

use super::call::{Call, Progress};
use super::mget::MultiGet;
use super::scan::ScanResponse;
use crate::base::history::read_time::show_read_time;
use crate::base::record::{OwnedEntry, is_reserved_key};
use crate::base::version::Version;
use crate::cluster::live_merge::Isolation;
use crate::http::client::put_query_value;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::{DataOp, PastRequest, ScanRequest};
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::{RowFormat, put_change, put_last_line};
use crate::node::api::response::scan_cursor;
use crate::node::coordinator::past::PastQuery;
use crate::node::coordinator::readers::{Readers, SkipReason};
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::{Outcome, PastFailure, PastRows};
use crate::node::shared::counters::Metric;

pub(crate) struct PastRead {
    request: Box<PastRequest>,
    readers: Readers,
    result: Option<Result<PastRows, PastFailure>>,
    pub scan: Option<ScanResponse>,
    /// The time of the read, from when it is known until the head of the response has been written.
    unsent_time: Option<Version>,
    /// For a scan, the first key of its range that has another window than the keys before, percent-encoded.
    next_window: Option<String>,
}

impl PastRead {
    pub(super) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        request: Box<PastRequest>,
    ) -> Result<PastRead, ApiError> {
        let (query, level) = match (&request.read, request.changes) {
            (DataOp::Get { key, level, .. }, Some(page)) => {
                (PastQuery::Changes { key: key.to_vec(), entries_max: page.entries_max }, level)
            }
            (DataOp::Get { key, level, .. }, None) => (PastQuery::Keys(vec![key.to_vec()]), level),
            (DataOp::MultiGet { keys, level, .. }, _) => (PastQuery::Keys(keys.iter().map(Vec::from).collect()), level),
            (DataOp::Scan(ScanRequest { from, to, level, .. }), _) => {
                (PastQuery::Range([from, to].map(|bound| bound.as_deref().map(Vec::from))), level)
            }
            _ => unreachable!("only these reads take a time"),
        };
        let needed = context.core.admission().past_quorum(*level)?;
        if let PastQuery::Keys(keys) = &query {
            context.encoder.counters.add(Metric::Reads, keys.len() as u64);
        }
        if let DataOp::MultiGet { keys, .. } = &request.read {
            context.encoder.counters.count(Metric::Mgets);
            context.encoder.counters.add(Metric::MgetKeys, keys.len() as u64);
        }
        let readers = if request.is_thorough { Readers::thorough(needed) } else { Readers::fewest(needed) };
        let next_window = next_window(context, &query);
        let refusal =
            context.coordinator.read_past(context.core, request_id, request.tenant, query, request.time, needed).err();
        Ok(PastRead { request, readers, result: refusal.map(Err), next_window, scan: None, unsent_time: None })
    }

    /// Appends what is ready of the response.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, outcome: Option<Outcome>) -> Progress {
        if let Some(Outcome::Past(result)) = outcome {
            self.result = Some(*result);
        }
        let response_start = context.out.bytes.len();
        if self.scan.is_none() {
            if let (Some(Ok(_)), DataOp::Scan(scan)) = (&self.result, &self.request.read)
                && !context.admit_scan(call.id.token, scan.tenant)
            {
                return Progress::Waiting;
            }
            let Some(result) = self.result.take() else {
                return Progress::Waiting;
            };
            if let Err(failure) = result.and_then(|found| self.answer(context, call, found)) {
                context.encoder.error(context.out, call.options, &failure.into());
            }
        }
        let progress = self.scan.as_mut().map(|scan| scan.advance(context, call));
        if let Some(at) = self.unsent_time.take_if(|_| context.out.bytes.len() > response_start) {
            insert_field(&mut context.out.bytes, response_start, "X-KV-At", &show_read_time(at));
            // A thorough scan has a limit, so it has ended before its head is written.
            if let Some(skipped) = list_skipped(context, &self.readers) {
                insert_field(&mut context.out.bytes, response_start, "X-KV-Skipped", &skipped);
            }
        }
        if let Some(key) = self.next_window.take_if(|_| context.out.bytes.len() > response_start)
            && context.out.status == Some(Status::Gone)
        {
            insert_field(&mut context.out.bytes, response_start, "X-KV-Next-Window", &key);
        }
        progress.unwrap_or(Progress::Done)
    }

    /// Writes the response, or starts the scan that will.
    fn answer(&mut self, context: &mut Context<'_>, call: Call, found: PastRows) -> Result<(), PastFailure> {
        let options = call.options;
        if let Some(page) = self.request.changes {
            put_changes(context, options, page.row_format, &found);
            return Ok(());
        }
        let PastRows { at, rows, .. } = found;
        self.unsent_time = Some(at);
        match &mut self.request.read {
            DataOp::Get { tags, .. } => {
                let entry = rows[0].as_ref().map(OwnedEntry::as_entry);
                let options = tags.as_ref().map_or(options, |tags| tags.select(options, entry));
                context.encoder.found_at(context.out, options, entry, at.wall_ms());
            }
            DataOp::MultiGet { keys, level, row_format } => {
                let mut mget = MultiGet::new(std::mem::take(keys), Vec::new(), *level, *row_format, context.now);
                for (index, row) in rows.iter().enumerate() {
                    mget.record(index, row.as_ref().map(OwnedEntry::as_entry));
                }
                mget.encode(context.encoder, context.out, options, at.wall_ms());
            }
            DataOp::Scan(scan) => {
                let readers = self.readers.clone();
                self.scan = Some(ScanResponse::start(context, call.id.token, scan, readers, Isolation::Snapshot(at))?);
            }
            _ => unreachable!("only these reads take a time"),
        }
        Ok(())
    }
}

/// Lists the replicas that a thorough scan has done without, if there are any.
fn list_skipped(context: &Context<'_>, readers: &Readers) -> Option<String> {
    let members = &context.core.cluster.as_ref()?.peers.member_table;
    let mut list = String::new();
    for (node, reason) in readers.skipped() {
        if !list.is_empty() {
            list.push_str(", ");
        }
        put_query_value(&mut list, members.name(node).as_bytes());
        list.push_str(match reason {
            SkipReason::Unavailable => "=unavailable",
            SkipReason::NoHistory => "=no_history",
        });
    }
    if list.is_empty() { None } else { Some(list) }
}

/// Adds a field after the status line of a response, so that the encoders of ordinary reads need not know it.
fn insert_field(out: &mut Vec<u8>, response_start: usize, name: &str, value: &str) {
    let status_line = out[response_start..].split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    let position = response_start + status_line.len();
    out.splice(position..position, format!("{name}: {value}\r\n").into_bytes());
}

/// Returns the key at which a client can split a refused range, to read the parts that have history.
fn next_window(context: &Context<'_>, query: &PastQuery) -> Option<String> {
    let PastQuery::Range([from, to]) = query else {
        return None;
    };
    let windows = context.core.shards.shared.history_windows();
    let (start, _) = windows.ms.of_range(from.as_deref(), to.as_deref()).nth(1)?;
    let mut encoded = String::new();
    put_query_value(&mut encoded, start);
    (!is_reserved_key(start)).then_some(encoded)
}

/// Writes a page of `/history`, as a JSON array or as NDJSON.
fn put_changes(context: &mut Context<'_>, options: ResponseOptions, format: RowFormat, page: &PastRows) {
    let changes = page.rows.iter().flatten().map(OwnedEntry::as_entry);
    let mut body = Vec::new();
    if format == RowFormat::Lines {
        for entry in changes {
            put_change(&mut body, entry);
            body.push(b'\n');
        }
        put_last_line(&mut body, page.rows.len() as u64, page.next.is_some());
    } else {
        body.push(b'[');
        for (index, entry) in changes.enumerate() {
            if index > 0 {
                body.push(b',');
            }
            put_change(&mut body, entry);
        }
        body.extend_from_slice(b"]\n");
    }
    let cursor = page.next.map(|at| scan_cursor::encode(b"", true, Some(at)));
    let extra = cursor.as_ref().map(|cursor| ("X-KV-Cursor", cursor.as_bytes()));
    context.encoder.answer(context.out, options.frame, Status::Ok, format.kind(), extra.as_slice(), &body);
}
