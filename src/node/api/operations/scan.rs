//! The response of `/scan`. A small result is sent with a `Content-Length`, and a larger one is chunked.
//!
//! A failure before the first byte gets a 5xx response. After the first byte, the connection is closed without the
//! final chunk, so that a partial response never looks complete.

use super::call::{Call, Progress};
use crate::base::consistency::ConsistencyLevel;
use crate::base::scan::Direction;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::live_merge::Isolation;
use crate::http::client::put_query_value;
use crate::http::server::response::{ContentType, Frame, Stream};
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::ScanRequest;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::Encoder;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::RowFormat;
use crate::node::api::response::scan_cursor;
use crate::node::coordinator::readers::Readers;
use crate::node::coordinator::scan::ScanChunk;
use crate::node::coordinator::scan::merge::ScanQuery;
use crate::node::coordinator::scan::merge::listing::Listing;
use crate::node::messages::outcome::PastFailure;
use crate::node::shared::counters::{Metric, ReadKind};
use crate::node::shared::failure::Failure;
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

impl ScanResponse {
    /// Starts a scan of the present.
    pub(super) fn of_present(
        context: &mut Context<'_>,
        connection: Token,
        mut request: ScanRequest,
    ) -> Result<ScanResponse, ApiError> {
        let level = request.level;
        let needed = context.core.admission().read_quorum(level)?;
        // With N = 1, one replica is a majority, but a client that asks for one does not want to wait.
        let is_majority =
            needed.is_majority() && !matches!(level, ConsistencyLevel::One | ConsistencyLevel::Exactly(1));
        let isolation = Isolation::of_present(is_majority);
        Ok(ScanResponse::start(context, connection, &mut request, Readers::fewest(needed), isolation)?)
    }

    /// Starts the scan of a connection. It takes the bounds and the delimiter out of `request`.
    pub(super) fn start(
        context: &mut Context<'_>,
        connection: Token,
        request: &mut ScanRequest,
        readers: Readers,
        isolation: Isolation,
    ) -> Result<ScanResponse, Failure> {
        context.encoder.counters.count(Metric::Scans);
        let format = request.row_format;
        let direction = if request.reverse { Direction::Reverse } else { Direction::Forward };
        let (writer, listing) = match request.delimiter.take() {
            None => (format.writer(), None),
            Some(delimiter) => {
                let (rows, prefixes) = format.listing_writers();
                (rows, Some(Box::new(Listing::new(*delimiter, prefixes))))
            }
        };
        let (from, to) = (request.from.take(), request.to.take());
        let query = ScanQuery { from, to, direction, rows_max: request.rows_max, writer, listing, expired_by_ms: 0 };
        let ticket =
            context.coordinator.scans.start(context.core, connection, request.tenant, query, readers, isolation)?;
        Ok(ScanResponse { ticket, stream: None, format, direction, at: isolation.at(), started_at: Some(context.now) })
    }

    /// Appends the part of the response that is ready to the out buffer, until the buffer is full.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call) -> Progress {
        let frame = call.options.frame;
        let out = &mut *context.out;
        let encoder = context.encoder;
        let progress = loop {
            let chunk = context.coordinator.scans.next_chunk(context.core, self.ticket);
            if matches!(chunk, ScanChunk::Part(_) | ScanChunk::Last { .. })
                && let Some(started_at) = self.started_at.take()
            {
                encoder.counters.add_read(ReadKind::Scan, context.core.now().since(started_at));
            }
            match chunk {
                ScanChunk::Waiting => return Progress::Waiting,
                ScanChunk::Part(rows) => {
                    let stream =
                        *self.stream.get_or_insert_with(|| encoder.begin_stream(out, frame, self.format.kind(), &[]));
                    if frame.head_only {
                        break Progress::Done;
                    }
                    stream.piece(&mut out.bytes, rows);
                    if out.bytes.len() >= call.bytes_max {
                        return Progress::OutputFull;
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
                            put_unchunked(encoder, out, frame, self.format.kind(), rows, next);
                        }
                    }
                    break Progress::Done;
                }
                ScanChunk::Failed(failure) if self.stream.is_some() => {
                    let error = failure.into();
                    encoder.report_failure(&error, &error.problem());
                    encoder.counters.count(Metric::ReadsFailed);
                    break Progress::Aborted;
                }
                ScanChunk::Failed(failure) => {
                    let key = context.coordinator.scans.failed_key(self.ticket).unwrap_or_default();
                    encoder.error(out, call.options, &ApiError::from(PastFailure::of_key(failure, key)));
                    break Progress::Done;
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
    frame: Frame,
    kind: ContentType,
    body: &[u8],
    next: Option<(&[u8], String)>,
) {
    let Some((key, cursor)) = next else {
        return encoder.answer(out, frame, Status::Ok, kind, &[], body);
    };
    let mut encoded = String::new();
    put_query_value(&mut encoded, key);
    let extra = [("X-Kv-Next", encoded.as_bytes()), ("X-KV-Cursor", cursor.as_bytes())];
    encoder.answer(out, frame, Status::Ok, kind, &extra, body);
}
