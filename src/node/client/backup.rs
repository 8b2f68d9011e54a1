//! The answers of `/backup`. An archive leaves piece by piece, as fast as the client reads; if a piece cannot be read,
//! the connection is cut without the last chunk.

use super::context::Context;
use super::encode::Form;
use super::refusal::Refusal;
use super::scan::Taken;
use crate::http::response::{Kind, Stream};
use crate::http::status::Status;
use crate::node::backups::{Done, Order, Report};
use crate::node::mailbox::Place;

/// The answer to an order, as far as it has left.
pub(crate) struct BackupAnswer {
    place: Place,
    /// What has come and not left.
    pub report: Option<Box<Report>>,
    /// Set once a first piece has left.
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

    /// Appends what is ready to the out buffer. Only for a connection's first unanswered request.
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
