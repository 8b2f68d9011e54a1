//! The response of `/scan`. A small result is sent with a `Content-Length`, and a larger one is chunked.
//!
//! A failure before the first byte gets a 5xx response. After the first byte, the connection is closed without the
//! final chunk, so that a partial response never looks complete.

use std::borrow::Cow;

use super::scan_cursor;
use crate::base::scan::Direction;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::live_merge::Isolation;
use crate::http::client::put_query_value;
use crate::http::server::response::{ContentType, Stream};
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::{Encoder, ResponseOptions};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::readers::Readers;
use crate::node::coordinator::scan::ScanChunk;
use crate::node::coordinator::scan::merge::ScanQuery;
use crate::node::coordinator::scan::merge::listing::{Delimiter, Listing};
use crate::node::messages::outcome::PastFailure;
use crate::node::shared::counters::{Metric, ReadKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::quota::Tenant;
use crate::rt::net::Token;

/// The state of the response to a scan.
pub(crate) struct ScanResponse {
    /// The ticket of the scan in the coordinator.
    pub ticket: u64,
    /// Set once the response head and the first piece have been written.
    stream: Option<Stream>,
    format: RowFormat,
    direction: Direction,
    /// The time of a scan of the past.
    at: Option<Version>,
    /// When the scan started, until its latency has been recorded.
    started_at: Option<Instant>,
}

/// The state of a streamed response after a call such as [`ScanResponse::write_ready`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node::api) enum StreamProgress {
    /// More data is on its way. The connection is woken when it arrives.
    Waiting,
    /// The output limit is reached. Call again after the client has read.
    OutputFull,
    /// The response is complete.
    Done,
    /// A part of the response has been sent and the rest has failed, so the connection must be closed.
    Aborted,
}

/// Returns the query for the parameters of a request to `/scan`.
pub(in crate::node::api) fn scan_query(
    bounds: [Option<Cow<'_, [u8]>>; 2],
    rows_max: Option<u64>,
    format: RowFormat,
    reverse: bool,
    delimiter: Option<Box<Delimiter>>,
) -> ScanQuery {
    let [from, to] = bounds.map(|bound| bound.map(|key| key.into_owned().into()));
    let direction = if reverse { Direction::Reverse } else { Direction::Forward };
    let (writer, listing) = match delimiter {
        None => (format.writer(), None),
        Some(delimiter) => {
            let (rows, prefixes) = format.listing_writers();
            (rows, Some(Box::new(Listing::new(*delimiter, prefixes))))
        }
    };
    ScanQuery { from, to, direction, rows_max, writer, listing }
}

impl ScanResponse {
    pub(in crate::node::api) fn new(ticket: u64, format: RowFormat, direction: Direction) -> ScanResponse {
        ScanResponse { ticket, format, stream: None, direction, at: None, started_at: None }
    }

    /// Starts the scan of a connection.
    pub(in crate::node::api) fn start(
        context: &mut Context<'_>,
        (connection, tenant): (Token, Tenant),
        (query, format): (ScanQuery, RowFormat),
        readers: Readers,
        isolation: Isolation,
    ) -> Result<ScanResponse, Failure> {
        context.encoder.counters.count(Metric::Scans);
        let direction = query.direction;
        let ticket = context.coordinator.scans.start(context.core, connection, tenant, query, readers, isolation)?;
        let started_at = Some(context.now);
        Ok(ScanResponse { at: isolation.at(), started_at, ..ScanResponse::new(ticket, format, direction) })
    }

    /// Appends the part of the response that is ready to the out buffer, until the buffer holds `bytes_max` bytes. It
    /// must be called only for the first request in a connection's pipeline.
    pub(in crate::node::api) fn write_ready(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        bytes_max: usize,
    ) -> StreamProgress {
        let out = &mut *context.out;
        let encoder = context.encoder;
        let progress = loop {
            let chunk = context.coordinator.scans.next_chunk(context.core, self.ticket);
            if matches!(chunk, ScanChunk::Part(_) | ScanChunk::Last { .. })
                && let Some(started_at) = self.started_at.take()
            {
                context.encoder.counters.add_read(ReadKind::Scan, context.core.now().since(started_at));
            }
            match chunk {
                ScanChunk::Waiting => return StreamProgress::Waiting,
                ScanChunk::Part(rows) => {
                    let stream = *self
                        .stream
                        .get_or_insert_with(|| encoder.begin_stream(out, options.frame, self.format.kind(), &[]));
                    if options.frame.head_only {
                        break StreamProgress::Done;
                    }
                    stream.piece(&mut out.bytes, rows);
                    if out.bytes.len() >= bytes_max {
                        return StreamProgress::OutputFull;
                    }
                }
                ScanChunk::Last { rows, next } => {
                    match self.stream {
                        Some(stream) => {
                            stream.piece(&mut out.bytes, rows);
                            stream.end(&mut out.bytes);
                        }
                        None => {
                            let next = next.map(|key| {
                                (key, scan_cursor::encode(key, self.direction == Direction::Reverse, self.at))
                            });
                            put_unchunked(encoder, out, (options, self.format.kind()), rows, next);
                        }
                    }
                    break StreamProgress::Done;
                }
                ScanChunk::Failed(failure) if self.stream.is_some() => {
                    let error = failure.into();
                    context.encoder.report_failure(&error, &error.problem());
                    context.encoder.counters.count(Metric::ReadsFailed);
                    break StreamProgress::Aborted;
                }
                ScanChunk::Failed(failure) => {
                    let key = context.coordinator.scans.locked_key(self.ticket).unwrap_or_default();
                    context.encoder.error(out, options, &ApiError::from(PastFailure::of_key(failure, key)));
                    break StreamProgress::Done;
                }
            }
        };
        context.coordinator.scans.end(context.core, self.ticket);
        progress
    }
}

/// Writes a response in one piece. `next` is the key at which the next page begins, and its cursor.
pub(super) fn put_unchunked(
    encoder: &Encoder,
    out: &mut ResponseBuffer,
    (options, kind): (ResponseOptions, ContentType),
    body: &[u8],
    next: Option<(&[u8], String)>,
) {
    let Some((key, cursor)) = next else {
        return encoder.answer(out, options.frame, Status::Ok, kind, &[], body);
    };
    let mut encoded = String::new();
    put_query_value(&mut encoded, key);
    let extra = [("X-Kv-Next", encoded.as_bytes()), ("X-KV-Cursor", cursor.as_bytes())];
    encoder.answer(out, options.frame, Status::Ok, kind, &extra, body);
}
