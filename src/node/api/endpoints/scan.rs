//! The response of `/scan`. A small result is sent with a `Content-Length`, and a larger one is chunked.
//!
//! A failure before the first byte gets a 5xx response. After the first byte, the connection is closed without the
//! final chunk, so that a partial response never looks complete.

use std::borrow::Cow;

use super::reverse_scan::{PROBE, ReverseScan};
use super::scan_cursor;
use crate::cluster::quorum::RequiredAcks;
use crate::http::client::put_query_value;
use crate::http::date::Date;
use crate::http::response::{ContentType, Stream};
use crate::http::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::scan::ScanChunk;
use crate::node::shared::counters::Metric;
use crate::node::shared::mailbox::RequestId;
use crate::node::shared::mesh::Failure;

/// The state of the response to a scan.
pub(crate) struct ScanResponse {
    /// The ticket of the scan in the coordinator, or of the current probe of a reverse scan.
    pub ticket: u64,
    /// Set once the response head and the first piece have been written.
    stream: Option<Stream>,
    kind: ContentType,
    /// Set for a reverse scan.
    probing: Option<Box<Probing>>,
}

/// A reverse scan, with what is needed to start its next probe.
struct Probing {
    reverse: ReverseScan,
    request_id: RequestId,
    needed: RequiredAcks,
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

impl ScanResponse {
    pub(in crate::node::api) fn new(ticket: u64, format: RowFormat) -> ScanResponse {
        ScanResponse {
            ticket,
            kind: format.kind(),
            stream: None,
            probing: None,
        }
    }

    /// Starts a scan that reads `needed` replicas.
    pub(in crate::node::api) fn start(
        coordinator: &mut Coordinator,
        (request_id, needed): (RequestId, RequiredAcks),
        bounds: [Option<Cow<'_, [u8]>>; 2],
        rows_max: Option<u64>,
        (format, reverse): (RowFormat, bool),
    ) -> Result<ScanResponse, Failure> {
        let Some(rows_max) = rows_max.filter(|_| reverse) else {
            let ticket =
                coordinator.start_scan(request_id, bounds, rows_max, needed, format.writer())?;
            return Ok(ScanResponse::new(ticket, format));
        };
        let reverse = ReverseScan::new(bounds.each_ref().map(Option::as_deref), rows_max, format);
        let probing = Probing {
            reverse,
            request_id,
            needed,
        };
        let mut response = ScanResponse::new(probing.start(coordinator)?, format);
        response.probing = Some(Box::new(probing));
        Ok(response)
    }

    /// Appends the part of the response that is ready to the out buffer, until the buffer holds `bytes_max` bytes. It
    /// must be called only for the first request in a connection's pipeline.
    pub(in crate::node::api) fn write_ready(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        bytes_max: usize,
    ) -> StreamProgress {
        if let Some(probing) = &mut self.probing {
            return probing.write_ready(context, &mut self.ticket, options, self.kind);
        }
        let (out, date) = (&mut *context.out, &context.encoder.date);
        let progress = loop {
            match context.coordinator.next_scan_chunk(self.ticket) {
                ScanChunk::Waiting => return StreamProgress::Waiting,
                ScanChunk::Part(rows) => {
                    let stream = *self.stream.get_or_insert_with(|| {
                        let frame = options.frame;
                        frame.start(out, date, Status::Ok, self.kind, &[])
                    });
                    if options.frame.head_only {
                        break StreamProgress::Done;
                    }
                    stream.piece(out, rows);
                    if out.len() >= bytes_max {
                        return StreamProgress::OutputFull;
                    }
                }
                ScanChunk::Last { rows, after } => {
                    match self.stream {
                        Some(stream) => {
                            stream.piece(out, rows);
                            stream.end(out);
                        }
                        None => {
                            // Appending a zero byte gives the smallest key that is greater than `key`.
                            let next = after.map(|key| [key, b"\0"].concat());
                            let next = next.as_deref().map(|key| (key, false));
                            put_unchunked(out, date, (options, self.kind), rows, next);
                        }
                    }
                    break StreamProgress::Done;
                }
                ScanChunk::Failed(_) if self.stream.is_some() => {
                    context.encoder.counters.count(Metric::ReadsFailed);
                    break StreamProgress::Aborted;
                }
                ScanChunk::Failed(failure) => {
                    context.encoder.error(out, options, &failure.into());
                    break StreamProgress::Done;
                }
            }
        };
        context.coordinator.end_scan(self.ticket);
        progress
    }
}

impl Probing {
    /// Starts the next probe, and returns its ticket.
    fn start(&self, coordinator: &mut Coordinator) -> Result<u64, Failure> {
        let (bounds, rows_max) = self.reverse.probe();
        let bounds = bounds.map(|bound| (!bound.is_empty()).then_some(bound.into()));
        coordinator.start_scan(self.request_id, bounds, Some(rows_max), self.needed, &PROBE)
    }

    /// Like [`ScanResponse::write_ready`], for a reverse scan. `ticket` identifies the current probe, and is updated
    /// when the next one starts.
    fn write_ready(
        &mut self,
        context: &mut Context<'_>,
        ticket: &mut u64,
        options: ResponseOptions,
        kind: ContentType,
    ) -> StreamProgress {
        loop {
            let is_complete = match context.coordinator.next_scan_chunk(*ticket) {
                ScanChunk::Waiting => return StreamProgress::Waiting,
                ScanChunk::Last { rows, after } => Ok(self.reverse.on_probe(rows, after)),
                ScanChunk::Failed(failure) => Err(failure),
                ScanChunk::Part(_) => unreachable!("a scan with a limit is one piece"),
            };
            context.coordinator.end_scan(*ticket);
            if is_complete == Ok(true) {
                let (body, next) = (&self.reverse.body, self.reverse.next.as_deref());
                let next = next.map(|key| (key, true));
                put_unchunked(
                    context.out,
                    &context.encoder.date,
                    (options, kind),
                    body,
                    next,
                );
                return StreamProgress::Done;
            }
            match is_complete.and_then(|_| self.start(context.coordinator)) {
                Ok(next) => *ticket = next,
                Err(failure) => {
                    context.encoder.error(context.out, options, &failure.into());
                    return StreamProgress::Done;
                }
            }
        }
    }
}

/// Writes a response in one piece. `next` is the key at which the next page begins, and whether the scan is reversed.
fn put_unchunked(
    out: &mut Vec<u8>,
    date: &Date,
    (options, kind): (ResponseOptions, ContentType),
    body: &[u8],
    next: Option<(&[u8], bool)>,
) {
    let Some((key, reverse)) = next else {
        return options.frame.answer(out, date, Status::Ok, kind, &[], body);
    };
    let (mut encoded, cursor) = (String::new(), scan_cursor::encode(key, reverse));
    put_query_value(&mut encoded, key);
    let extra = [
        ("X-Kv-Next", encoded.as_bytes()),
        ("X-KV-Cursor", cursor.as_bytes()),
    ];
    options
        .frame
        .answer(out, date, Status::Ok, kind, &extra, body);
}
