//! The responses of `/backup`. An archive is streamed in pieces, as fast as the client reads it. If a piece cannot be
//! read, the connection is closed without the final chunk, so that the archive does not look complete.

use std::time::Duration;

use super::scan::StreamProgress;
use crate::http::server::response::{ContentType, Stream};
use crate::http::server::status::Status;
use crate::node::admin;
use crate::node::api::conn::context::Context;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::messages::address::RequestId;
use crate::node::shared::backup_files::{BackupReply, BackupRequest, BackupResult};
use crate::node::shared::failure::Failure;

/// How long a connection that downloads a backup may make no progress. This is the longest `-timeout` of a command,
/// which waits that long for the program that reads its output.
pub(crate) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);

/// The state of the response to a backup request.
pub(crate) struct BackupResponse {
    request_id: RequestId,
    /// The result or archive piece that has arrived and has not been sent yet.
    pub report: Option<Box<BackupResult>>,
    /// Set once the response head and the first piece have been written.
    stream: Option<Stream>,
}

impl BackupResponse {
    /// Starts a backup request, whose result arrives later.
    pub(in crate::node::api) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        request: BackupRequest,
    ) -> Result<BackupResponse, ApiError> {
        let response = BackupResponse { request_id, report: None, stream: None };
        response.request(context, request)?;
        Ok(response)
    }

    /// True once the first piece of an archive has been written.
    pub(in crate::node::api) fn is_download(&self) -> bool {
        self.stream.is_some()
    }

    fn request(&self, context: &mut Context<'_>, request: BackupRequest) -> Result<(), Failure> {
        admin::backup::start(context.core, self.request_id, request)
    }

    /// Appends the part of the response that is ready to the out buffer. It must be called only for the first request
    /// in a connection's pipeline.
    pub(in crate::node::api) fn write_ready(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
    ) -> StreamProgress {
        let Some(report) = self.report.take() else {
            return StreamProgress::Waiting;
        };
        let out = &mut *context.out;
        let frame = options.frame;
        let (kind, body) = match *report {
            Ok(BackupReply::Chunk(piece, rest)) => {
                let start = || context.encoder.begin_stream(out, frame, ContentType::Bytes, &[]);
                let stream = *self.stream.get_or_insert_with(start);
                stream.piece(&mut out.bytes, &piece);
                let Some(rest) = rest.filter(|_| !frame.head_only) else {
                    stream.end(&mut out.bytes);
                    return StreamProgress::Done;
                };
                let requested = self.request(context, BackupRequest::DownloadMore(rest));
                return requested.map_or(StreamProgress::Aborted, |()| StreamProgress::Waiting);
            }
            Ok(BackupReply::Created(one)) => (ContentType::Json, format!("{}\n", serde_json::json!(one))),
            Ok(BackupReply::Listed(all)) => (ContentType::Json, format!("{}\n", serde_json::json!(all))),
            Ok(BackupReply::Held(heard)) => (ContentType::Json, format!("{}\n", serde_json::json!({"heard": heard}))),
            Ok(BackupReply::Reported) => (ContentType::Text, "OK".to_owned()),
            Ok(BackupReply::Removed | BackupReply::Step | BackupReply::Checkpointed(_)) => {
                (ContentType::Text, "Deleted".to_owned())
            }
            Err(error) if self.stream.is_some() => {
                let error = ApiError::Backup(error);
                context.encoder.report_failure(&error, &error.problem());
                return StreamProgress::Aborted;
            }
            Err(error) => {
                context.encoder.error(out, options, &ApiError::Backup(error));
                return StreamProgress::Done;
            }
        };
        context.encoder.answer(out, frame, Status::Ok, kind, &[], body.as_bytes());
        StreamProgress::Done
    }
}
