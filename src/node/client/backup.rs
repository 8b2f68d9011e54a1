//! The responses of `/backup`. An archive is streamed in pieces, as fast as the client reads it. If a piece cannot be
//! read, the connection is closed without the final chunk, so that the archive does not look complete.

use super::context::Context;
use super::encode::Form;
use super::refusal::Refusal;
use super::scan::Taken;
use crate::http::response::{Kind, Stream};
use crate::http::status::Status;
use crate::node::backups::{Done, Order, Report};
use crate::node::mailbox::Place;

/// The state of the response to a backup request.
pub(crate) struct BackupAnswer {
    place: Place,
    /// The result or archive piece that has arrived and has not been sent yet.
    pub report: Option<Box<Report>>,
    /// Set once the response head and the first piece have been written.
    stream: Option<Stream>,
}

impl BackupAnswer {
    pub(super) fn new(place: Place) -> BackupAnswer {
        BackupAnswer {
            place,
            report: None,
            stream: None,
        }
    }

    /// Appends the part of the response that is ready to the out buffer. It must be called only for the first request
    /// in a connection's pipeline.
    pub(super) fn take(&mut self, context: &mut Context<'_>, form: Form) -> Taken {
        let Some(report) = self.report.take() else {
            return Taken::Waiting;
        };
        let (out, date, frame) = (&mut *context.out, &context.encoder.date, form.frame);
        let (kind, body) = match *report {
            Ok(Done::Piece(piece, rest)) => {
                let start = || frame.start(out, date, Status::Ok, Kind::Bytes, &[]);
                let stream = *self.stream.get_or_insert_with(start);
                stream.piece(out, &piece);
                let Some(rest) = rest.filter(|_| !frame.head_only) else {
                    stream.end(out);
                    return Taken::Done;
                };
                let asked = context.router.backup(self.place, Order::SendMore(rest));
                return asked.map_or(Taken::Cut, |()| Taken::Waiting);
            }
            Ok(Done::Made(one)) => (Kind::Json, format!("{}\n", serde_json::json!(one))),
            Ok(Done::Listed(all)) => (Kind::Json, format!("{}\n", serde_json::json!(all))),
            Ok(Done::Removed | Done::Step) => (Kind::Text, "Deleted".to_owned()),
            Err(_) if self.stream.is_some() => return Taken::Cut,
            Err(trouble) => {
                context
                    .encoder
                    .refused(out, form, &Refusal::Backup(trouble));
                return Taken::Done;
            }
        };
        frame.answer(out, date, Status::Ok, kind, &[], body.as_bytes());
        Taken::Done
    }
}
