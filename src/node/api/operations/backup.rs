//! The responses of `/backup`. An archive is streamed in pieces, as fast as the client reads it. If a piece cannot be
//! read, the connection is closed without the final chunk, so that the archive does not look complete.

use super::call::{Advanced, Call, Progress};
use crate::http::server::response::{ContentType, Stream};
use crate::http::server::status::Status;
use crate::node::admin;
use crate::node::api::conn::context::Context;
use crate::node::api::response::error::ApiError;
use crate::node::core::Core;
use crate::node::messages::address::RequestId;
use crate::node::messages::backup::{BackupReply, BackupRequest};
use crate::node::messages::outcome::Outcome;
use crate::node::shared::failure::Failure;

/// The state of the response to a backup request.
pub(crate) struct BackupResponse {
    /// Set once the response head and the first piece have been written.
    pub stream: Option<Stream>,
}

impl BackupResponse {
    /// Starts a backup request, whose result arrives later.
    pub(super) fn start(
        core: &mut Core,
        request_id: RequestId,
        request: BackupRequest,
    ) -> Result<BackupResponse, Failure> {
        admin::backup::start(core, request_id, request)?;
        Ok(BackupResponse { stream: None })
    }

    /// Appends the result or the piece of an archive that has arrived, and asks for the next piece.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, outcome: Outcome) -> Advanced {
        let Outcome::Backup(report) = outcome else { unreachable!("a backup request has no other outcome") };
        let out = &mut *context.out;
        let frame = call.options.frame;
        let (kind, body) = match *report {
            Ok(BackupReply::Chunk(piece, rest)) => {
                let start = || context.encoder.begin_stream(out, frame, ContentType::Bytes, &[]);
                let stream = *self.stream.get_or_insert_with(start);
                stream.piece(&mut out.bytes, &piece);
                let Some(rest) = rest.filter(|_| !frame.head_only) else {
                    stream.end(&mut out.bytes);
                    return Ok(Progress::Done);
                };
                let requested = admin::backup::start(context.core, call.id, BackupRequest::DownloadMore(rest));
                return Ok(requested.map_or(Progress::Aborted, |()| Progress::Waiting));
            }
            Ok(BackupReply::Created(one)) => (ContentType::Json, format!("{}\n", serde_json::json!(one))),
            Ok(BackupReply::Listed(all)) => (ContentType::Json, format!("{}\n", serde_json::json!(all))),
            Ok(BackupReply::Held(heard)) => (ContentType::Json, format!("{}\n", serde_json::json!({"heard": heard}))),
            Ok(BackupReply::Reported) => (ContentType::Text, "OK".to_owned()),
            Ok(BackupReply::Removed | BackupReply::Step | BackupReply::Checkpointed) => {
                (ContentType::Text, "Deleted".to_owned())
            }
            Err(error) if self.stream.is_some() => {
                let error = ApiError::Backup(error);
                context.encoder.report_failure(&error, &error.problem());
                return Ok(Progress::Aborted);
            }
            Err(error) => return Err(ApiError::Backup(error)),
        };
        context.encoder.answer(out, frame, Status::Ok, kind, &[], body.as_bytes());
        Ok(Progress::Done)
    }
}
