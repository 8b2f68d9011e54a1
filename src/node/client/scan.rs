//! The response of `/scan`. A small result is sent with a `Content-Length`, and a larger one is chunked.
//!
//! A failure before the first byte gets a 5xx response. After the first byte, the connection is closed without the
//! final chunk, so that a partial response never looks complete.

use std::borrow::Cow;

use super::context::Context;
use super::cursor;
use super::encode::Form;
use super::reverse::{PROBE, Reverse};
use super::rows::Shown;
use crate::cluster::quorum::Need;
use crate::http::client::put_query_value;
use crate::http::date::Date;
use crate::http::response::{Kind, Stream};
use crate::http::status::Status;
use crate::node::counters::Metric;
use crate::node::mailbox::Place;
use crate::node::mesh::Failure;
use crate::node::router::Router;
use crate::node::router::scan::Piece;

/// The state of the response to a scan.
pub(crate) struct ScanAnswer {
    /// The ticket of the scan in the coordinator, or of the current probe of a reverse scan.
    pub ticket: u64,
    /// Set once the response head and the first piece have been written.
    stream: Option<Stream>,
    kind: Kind,
    /// Set for a reverse scan.
    probing: Option<Box<Probing>>,
}

/// A reverse scan, with what is needed to start its next probe.
struct Probing {
    reverse: Reverse,
    place: Place,
    needed: Need,
}

/// The state of a streamed response after a call such as [`ScanAnswer::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// More data is on its way. The connection is woken when it arrives.
    Waiting,
    /// The output limit is reached. Call again after the client has read.
    NoRoom,
    /// The response is complete.
    Done,
    /// A part of the response has been sent and the rest has failed, so the connection must be closed.
    Cut,
}

impl ScanAnswer {
    pub(super) fn new(ticket: u64, shown: Shown) -> ScanAnswer {
        ScanAnswer {
            ticket,
            kind: shown.kind(),
            stream: None,
            probing: None,
        }
    }

    /// Starts a scan that reads `needed` replicas.
    pub(super) fn start(
        router: &mut Router,
        (place, needed): (Place, Need),
        ends: [Option<Cow<'_, [u8]>>; 2],
        rows_max: Option<u64>,
        (shown, reverse): (Shown, bool),
    ) -> Result<ScanAnswer, Failure> {
        let Some(rows_max) = rows_max.filter(|_| reverse) else {
            let ticket = router.start_scan(place, ends, rows_max, needed, shown.writer())?;
            return Ok(ScanAnswer::new(ticket, shown));
        };
        let reverse = Reverse::new(ends.each_ref().map(Option::as_deref), rows_max, shown);
        let probing = Probing {
            reverse,
            place,
            needed,
        };
        let mut answer = ScanAnswer::new(probing.start(router)?, shown);
        answer.probing = Some(Box::new(probing));
        Ok(answer)
    }

    /// Appends the part of the response that is ready to the out buffer, until the buffer holds `bytes_max` bytes. It
    /// must be called only for the first request in a connection's pipeline.
    pub(super) fn take(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        bytes_max: usize,
    ) -> Taken {
        if let Some(probing) = &mut self.probing {
            return probing.take(context, &mut self.ticket, form, self.kind);
        }
        let (out, date) = (&mut *context.out, &context.encoder.date);
        let taken = loop {
            match context.router.next_piece(self.ticket) {
                Piece::Waiting => return Taken::Waiting,
                Piece::Part(rows) => {
                    let stream = *self.stream.get_or_insert_with(|| {
                        let frame = form.frame;
                        frame.start(out, date, Status::Ok, self.kind, &[])
                    });
                    if form.frame.head_only {
                        break Taken::Done;
                    }
                    stream.piece(out, rows);
                    if out.len() >= bytes_max {
                        return Taken::NoRoom;
                    }
                }
                Piece::Last { rows, after } => {
                    match self.stream {
                        Some(stream) => {
                            stream.piece(out, rows);
                            stream.end(out);
                        }
                        None => {
                            // Appending a zero byte gives the smallest key that is greater than `key`.
                            let next = after.map(|key| [key, b"\0"].concat());
                            let next = next.as_deref().map(|key| (key, false));
                            put_whole(out, date, (form, self.kind), rows, next);
                        }
                    }
                    break Taken::Done;
                }
                Piece::Failed(_) if self.stream.is_some() => {
                    context.encoder.counters.count(Metric::ReadsFailed);
                    break Taken::Cut;
                }
                Piece::Failed(failure) => {
                    context.encoder.refused(out, form, &failure.into());
                    break Taken::Done;
                }
            }
        };
        context.router.end_scan(self.ticket);
        taken
    }
}

impl Probing {
    /// Starts the next probe, and returns its ticket.
    fn start(&self, router: &mut Router) -> Result<u64, Failure> {
        let (ends, rows_max) = self.reverse.probe();
        let ends = ends.map(|end| (!end.is_empty()).then_some(end.into()));
        router.start_scan(self.place, ends, Some(rows_max), self.needed, &PROBE)
    }

    /// Like [`ScanAnswer::take`], for a reverse scan. `ticket` identifies the current probe, and is updated when the
    /// next one starts.
    fn take(
        &mut self,
        context: &mut Context<'_>,
        ticket: &mut u64,
        form: Form,
        kind: Kind,
    ) -> Taken {
        loop {
            let is_whole = match context.router.next_piece(*ticket) {
                Piece::Waiting => return Taken::Waiting,
                Piece::Last { rows, after } => Ok(self.reverse.take(rows, after)),
                Piece::Failed(failure) => Err(failure),
                Piece::Part(_) => unreachable!("a scan with a limit is one piece"),
            };
            context.router.end_scan(*ticket);
            if is_whole == Ok(true) {
                let (body, next) = (&self.reverse.body, self.reverse.next.as_deref());
                let next = next.map(|key| (key, true));
                put_whole(context.out, &context.encoder.date, (form, kind), body, next);
                return Taken::Done;
            }
            match is_whole.and_then(|_| self.start(context.router)) {
                Ok(next) => *ticket = next,
                Err(failure) => {
                    context.encoder.refused(context.out, form, &failure.into());
                    return Taken::Done;
                }
            }
        }
    }
}

/// Writes a response in one piece. `next` is the key at which the next page begins, and whether the scan is reversed.
fn put_whole(
    out: &mut Vec<u8>,
    date: &Date,
    (form, kind): (Form, Kind),
    body: &[u8],
    next: Option<(&[u8], bool)>,
) {
    let Some((key, reverse)) = next else {
        return form.frame.answer(out, date, Status::Ok, kind, &[], body);
    };
    let (mut encoded, cursor) = (String::new(), cursor::encode(key, reverse));
    put_query_value(&mut encoded, key);
    let extra = [
        ("X-Kv-Next", encoded.as_bytes()),
        ("X-KV-Cursor", cursor.as_bytes()),
    ];
    form.frame.answer(out, date, Status::Ok, kind, &extra, body);
}
