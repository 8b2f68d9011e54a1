//! Pure. Maps a response, or the lack of one, to an error, and decides whether another node may be tried.

use std::time::Duration;
use std::{fmt, io};

use serde::Deserialize;
use serde_json::Value;

use crate::http::BACKUP_BUSY_TEXT;
use crate::remote::connection::{ClientError, Response};

/// Whether a request can change data, which determines whether it is safe to send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Read,
    /// A write that is never sent again once it may have been applied, because that could undo a later write. This
    /// includes `if=absent`, which is true again after a deletion.
    Write,
    /// A write with an idempotency key. It is applied at most once, however often it is sent, and only within this
    /// time.
    RepeatableWrite(Duration),
}

/// The failure of a request.
#[derive(Debug)]
pub(crate) struct Error {
    pub kind: Kind,
    pub cause: Cause,
    /// The text for people, which names the node.
    pub message: String,
    /// The JSON body of the response, or null.
    pub body: Box<Value>,
    /// True if members are down, and the node's zone could serve the request with `local_quorum`.
    pub would_local_quorum_serve: bool,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// What a failed request has done. Of several failures, the greatest is the one to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    NotFound,
    /// A condition or a bound is false.
    ConditionFailed,
    /// The request was refused, or it got no answer and cannot have changed anything.
    NotDone,
    /// The write may or may not have been applied.
    Unknown,
}

#[derive(Debug)]
pub(crate) enum Cause {
    /// A node has answered with this status.
    Refused(u16),
    /// Another server, such as a proxy, has answered with this status.
    NotANode(u16),
    NoAnswer(io::Error),
    /// A successful response lacks something that a node sends.
    Malformed,
}

impl Error {
    pub(crate) fn new(kind: Kind, cause: Cause, message: String) -> Error {
        Error { kind, cause, message, body: Box::default(), would_local_quorum_serve: false }
    }

    /// Returns the error for a response of `node` that is no success.
    pub(crate) fn of_response(response: &Response, request: RequestKind, node: &str) -> Error {
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let status = response.status;
        let is_failed_write = status >= 500 && request != RequestKind::Read;
        // A gateway's error may have a field `error` too, which must not pass for a node's refusal of a write.
        let is_explained = body["outcome"].is_string() || is_refusal(response, &body);
        let is_node_error = body["error"].is_string() && (!is_failed_write || is_explained);
        if !is_node_error && !is_from_node(response) {
            // A proxy may have forwarded the write and then lost the response.
            let may_be_applied = request != RequestKind::Read && !(400..500).contains(&status);
            let kind = if may_be_applied { Kind::Unknown } else { Kind::NotDone };
            let message = format!("{node} answers {status}, not as a node of kvstore");
            return Error::new(kind, Cause::NotANode(status), message);
        }
        let text = String::from_utf8_lossy(&response.body);
        let message = body["message"].as_str().unwrap_or(text.trim());
        let (kind, message) = match body["error"].as_str() {
            Some("not_found" | "no_such_backup") => (Kind::NotFound, message),
            Some("unmatched" | "out_of_bounds") => (Kind::ConditionFailed, message),
            // The node's message lists all endpoints.
            Some("no_such_endpoint") => (Kind::NotDone, "no such endpoint"),
            // This attempt is not applied. Only the sender knows whether there are others.
            Some("too_late") if matches!(request, RequestKind::RepeatableWrite(_)) => (Kind::NotDone, message),
            _ if body["outcome"] == "unknown" => (Kind::Unknown, message),
            _ if is_failed_write && !is_refusal(response, &body) => (Kind::Unknown, message),
            // The outcome may describe only the failed items, while the others are stored.
            _ if is_failed_write && !body["failed_items"].is_null() => (Kind::Unknown, message),
            _ => (Kind::NotDone, message),
        };
        let message = format!("{node}: {message}");
        Error { body: Box::new(body), ..Error::new(kind, Cause::Refused(status), message) }
    }

    /// Returns the error for a request that no node has answered. `nodes` lists the nodes that were tried.
    pub(super) fn no_answer(failure: ClientError, request: RequestKind, nodes: &str) -> Error {
        let kind = if failure.sent && request != RequestKind::Read { Kind::Unknown } else { Kind::NotDone };
        let message = format!("no answer from {nodes}: {}", failure.error);
        Error::new(kind, Cause::NoAnswer(failure.error), message)
    }

    pub(crate) fn malformed(request: &str) -> Error {
        Error::new(Kind::NotDone, Cause::Malformed, format!("the response to {request} is malformed"))
    }

    /// Returns the node's error code (docs/errors.md), or an empty text if there is none.
    pub(crate) fn code(&self) -> &str {
        self.body["error"].as_str().unwrap_or_default()
    }

    pub(crate) fn status(&self) -> Option<u16> {
        match self.cause {
            Cause::Refused(status) | Cause::NotANode(status) => Some(status),
            Cause::NoAnswer(_) | Cause::Malformed => None,
        }
    }

    /// Returns the indexes of the items that a node has refused for the moment, if it has stored the rest of a batch of
    /// `count` items. If any item has an unknown outcome, the node reports that item's code, which is none of these.
    pub(super) fn refused_items(&self, count: usize) -> Option<Vec<usize>> {
        if !matches!(self.code(), "overloaded" | "stopping" | "unavailable" | "joining") {
            return None;
        }
        let indexes = Vec::<usize>::deserialize(&self.body["failed_items"]).ok()?;
        let is_valid = (1..count).contains(&indexes.len()) && indexes.iter().all(|index| *index < count);
        is_valid.then_some(indexes)
    }

    /// True for the errors that all attempts of a write with an idempotency key get alike.
    pub(super) fn is_in_receipt(&self) -> bool {
        matches!(self.code(), "unmatched" | "out_of_bounds" | "not_found" | "not_an_integer" | "overflow")
    }

    pub(crate) fn is_busy_with_backup(&self) -> bool {
        self.body["message"] == BACKUP_BUSY_TEXT
    }
}

/// A server that is not kvstore may answer 200 to any request, so a success must be known to come from a node.
pub(super) fn is_from_node(response: &Response) -> bool {
    response.ours || response.version.is_some()
}

/// True if the response is a `503` after which another node may be tried: the request is a read, or it was certainly
/// not applied.
pub(super) fn is_declined(response: &Response, kind: RequestKind) -> bool {
    if response.status != 503 {
        return false;
    }
    let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let is_partly_done = !json["failed_items"].is_null() || json["deleted"].as_u64() > Some(0);
    kind == RequestKind::Read || is_refusal(response, &json) && !is_partly_done
}

/// True if a `5xx` is a node's refusal, so that the write was not applied.
fn is_refusal(response: &Response, body: &Value) -> bool {
    if let Some(outcome) = body["outcome"].as_str() {
        return outcome == "not_applied";
    }
    // Every error is plain text if a proxy has removed the request's `Accept` header.
    let says_unknown = memchr::memmem::find(&response.body, b"outcome: unknown").is_some();
    let is_plain_503 = response.status == 503 && body.is_null() && !says_unknown;
    let is_failed_backup = body["error"] == "backup_failed" || body["error"] == "disk_full";
    response.ours && is_plain_503 || is_failed_backup
}

/// True if the request may be sent to another node after this connection error.
pub(super) fn may_fail_over(client_error: &ClientError, kind: RequestKind) -> bool {
    kind != RequestKind::Write || !client_error.sent
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    fn error(status: u16, ours: bool, body: &str, kind: RequestKind) -> Error {
        Error::of_response(&Response { status, version: None, ours, next: None, body: body.into() }, kind, "a:1")
    }

    #[test]
    fn a_write_is_reported_as_not_done_only_if_that_is_certain() {
        let error_body =
            |code: &str, outcome: &str| format!(r#"{{"error":"{code}","message":"m","outcome":"{outcome}"}}"#);
        let read = RequestKind::Read;
        let write = RequestKind::Write;
        for (status, ours, body, kind, want) in [
            (404, true, error_body("not_found", ""), read, Kind::NotFound),
            (503, true, error_body("unavailable", "not_applied"), write, Kind::NotDone),
            (503, true, error_body("uncertain", "unknown"), write, Kind::Unknown),
            // A proxy has removed the `Server` header.
            (503, false, error_body("uncertain", "unknown"), write, Kind::Unknown),
            (503, true, "too many connections".to_owned(), write, Kind::NotDone),
            (200, false, "<html>".to_owned(), write, Kind::Unknown),
            (200, false, "<html>".to_owned(), read, Kind::NotDone),
            (504, false, "<html>".to_owned(), write, Kind::Unknown),
            (504, false, r#"{"error":"Gateway Timeout"}"#.to_owned(), write, Kind::Unknown),
            (503, false, error_body("stopping", "not_applied"), write, Kind::NotDone),
            (503, true, "it may have been stored; outcome: unknown".to_owned(), write, Kind::Unknown),
            (503, true, r#"{"error":"Service Unavailable"}"#.to_owned(), write, Kind::Unknown),
            (503, true, r#"{"outcome":"not_applied","failed_items":[1]}"#.to_owned(), write, Kind::Unknown),
            (507, true, r#"{"error":"disk_full"}"#.to_owned(), write, Kind::NotDone),
            (404, false, "<html>".to_owned(), write, Kind::NotDone),
            (404, false, "<html>".to_owned(), read, Kind::NotDone),
        ] {
            assert_eq!(error(status, ours, &body, kind).kind, want, "{status} {body} {kind:?}");
        }
    }

    #[test]
    fn items_count_as_refused_only_if_none_is_in_doubt_and_the_list_fits_the_batch() {
        for (code, failed, want) in [
            ("overloaded", "[0,2]", Some(vec![0, 2])),
            ("uncertain", "[0,2]", None),
            ("overloaded", "null", None),
            ("overloaded", "[]", None),
            ("overloaded", "[3]", None),
            ("overloaded", "[0,1,2]", None),
        ] {
            let body = format!(r#"{{"error":"{code}","outcome":"unknown","failed_items":{failed}}}"#);
            assert_eq!(error(503, true, &body, RequestKind::Write).refused_items(3), want, "{body}");
        }
    }

    #[test]
    fn an_unknown_endpoint_gets_one_line() {
        let body =
            serde_json::json!({"error": "no_such_endpoint", "message": "no such endpoint; there are:\n  POST /put"});
        let error = error(404, true, &body.to_string(), RequestKind::Write);
        assert_eq!(error.kind, Kind::NotDone);
        assert!(!error.message.contains('\n'), "{error:?}");
    }

    #[test]
    fn a_write_fails_over_only_if_nothing_was_sent() {
        for (sent, cause, fails_over, kind) in [
            (false, ErrorKind::ConnectionRefused, true, Kind::NotDone),
            (false, ErrorKind::TimedOut, true, Kind::NotDone),
            (true, ErrorKind::ConnectionReset, false, Kind::Unknown),
            (false, ErrorKind::ConnectionReset, true, Kind::NotDone),
            (false, ErrorKind::BrokenPipe, true, Kind::NotDone),
            (false, ErrorKind::UnexpectedEof, true, Kind::NotDone),
        ] {
            let failure = || ClientError { sent, error: cause.into() };
            assert_eq!(may_fail_over(&failure(), RequestKind::Write), fails_over, "{cause:?}");
            assert_eq!(Error::no_answer(failure(), RequestKind::Write, "a").kind, kind, "{cause:?}");
            assert!(may_fail_over(&failure(), RequestKind::Read));
            assert_eq!(Error::no_answer(failure(), RequestKind::Read, "a").kind, Kind::NotDone);
        }
    }
}
