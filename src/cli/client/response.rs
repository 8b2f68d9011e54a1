//! Pure. Maps a response, or the lack of one, to an error message and an exit code, and decides whether another node
//! may be tried.

use std::io::ErrorKind;

use serde_json::Value;

use super::{NOT_DONE, NOT_FOUND, UNKNOWN};
use crate::cli::StartError;
use crate::cli::config::tls;
use crate::remote::connection::{ClientError, Response};

/// Whether a request can change data, which determines whether it is safe to send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Read,
    Write,
    /// A write whose condition names a version. It is applied at most once, however often it is sent.
    IdempotentWrite,
}

pub(super) const UNKNOWN_OUTCOME_HINT: &str =
    "it may have been done or not; repeat it, unless another client has changed the key since";

const VALUE_HINT: &str = "kvstore get prints the current value";

const OLD_NODE_HINT: &str = "the node may be older than this program: kvstore status shows its version";

const BACKUPS_HINT: &str = "kvstore backup -list shows the backups, and -rm NAME removes one";

fn failed(exit: u8, error: String, hint: &str) -> StartError {
    StartError { exit, ..StartError::new(error, hint) }
}

/// True if an error is the one with which an older node refuses a new parameter, `ttl=keep`, a `ttl` below a second, or
/// `if=present,VERSION`.
fn refuses_new_option(code: &str, message: &str) -> bool {
    code == "unknown_parameter"
        || message.starts_with("ttl is from 1 second")
        || message.starts_with("if is absent, present, any, or a version as")
}

/// Returns a successful response unchanged, and turns any other into an error. `node` is the node that sent it.
pub(super) fn check_response(response: Response, kind: RequestKind, node: &str) -> Result<Response, StartError> {
    // A server that is not kvstore may answer 200 to any request.
    let ours = response.ours || response.version.is_some();
    if response.status == 200 && ours {
        return Ok(response);
    }
    let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let status = response.status;
    let Some(code) = json["error"].as_str().or(ours.then_some("")) else {
        // A proxy may have forwarded the write and then lost the response.
        return Err(match kind {
            RequestKind::Write | RequestKind::IdempotentWrite if !(400..500).contains(&status) => {
                failed(UNKNOWN, format!("{node} answers {status}, not as a node of kvstore"), UNKNOWN_OUTCOME_HINT)
            }
            _ => failed(
                NOT_DONE,
                format!("{node} answers {status}, not as a node of kvstore"),
                "-url or KVSTORE_URL names a node",
            ),
        });
    };
    let text = String::from_utf8_lossy(&response.body);
    let message = json["message"].as_str().unwrap_or(text.trim());
    let error = format!("{node}: {message}");
    Err(match (code, status) {
        ("not_found", _) => failed(NOT_FOUND, error, "kvstore scan -keys lists the keys that have a value"),
        ("unmatched", _) => failed(NOT_FOUND, error, "kvstore get -version prints the current version"),
        ("out_of_bounds", _) => failed(NOT_FOUND, error, VALUE_HINT),
        ("not_an_integer" | "overflow", _) => failed(NOT_DONE, error, VALUE_HINT),
        ("no_history", _) => failed(NOT_DONE, error, "kvstore status shows how far back history reaches"),
        ("quota_exceeded", _) => failed(NOT_DONE, error, "kvstore du PREFIX shows what takes the space"),
        ("rate_limited", _) => failed(NOT_DONE, error, "raise -timeout to wait longer, or the rate of the token"),
        ("no_such_backup", _) => failed(NOT_FOUND, error, BACKUPS_HINT),
        ("backup_conflict", _) => failed(NOT_DONE, error, BACKUPS_HINT),
        // The message lists all endpoints.
        ("no_such_endpoint", _) => failed(NOT_DONE, format!("{node}: no such endpoint"), OLD_NODE_HINT),
        _ if refuses_new_option(code, message) => failed(NOT_DONE, error, OLD_NODE_HINT),
        _ if json["outcome"] == "unknown" => failed(UNKNOWN, error, UNKNOWN_OUTCOME_HINT),
        (_, 401 | 403) => failed(NOT_DONE, error, "CLIENT_TOKEN or CLIENT_TOKEN_FILE holds the token to send"),
        (_, 500..) => failed(NOT_DONE, error, "kvstore status shows the state of the nodes"),
        _ => failed(NOT_DONE, error, "kvstore help lists the commands and how they are used"),
    })
}

/// Turns a failure into an unknown outcome, because an earlier attempt may have been applied. That attempt may even be
/// what made the condition false.
pub(super) fn after_unknown_outcome(failure: StartError) -> StartError {
    failed(UNKNOWN, format!("an attempt has an unknown outcome, and then: {}", failure.error), UNKNOWN_OUTCOME_HINT)
}

/// True if the response is a `503` after which another node may be tried: the request is a read, or it was certainly
/// not applied.
pub(super) fn is_declined(response: &Response, kind: RequestKind) -> bool {
    if response.status != 503 {
        return false;
    }
    let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let is_from_node = response.ours || json["error"].is_string();
    let is_partly_done = !json["failed_items"].is_null() || json["deleted"].as_u64() > Some(0);
    kind == RequestKind::Read || is_from_node && json["outcome"] != "unknown" && !is_partly_done
}

/// True if the request may be sent to another node after this connection error.
pub(super) fn may_fail_over(client_error: &ClientError, kind: RequestKind) -> bool {
    // A node that ends resets the connections that it has not yet accepted, and closes those in a TLS handshake.
    let is_gone = matches!(
        client_error.error.kind(),
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof
    );
    kind != RequestKind::Write || !client_error.sent && is_gone
}

/// Returns the error for a request that no node has answered. `nodes` lists the nodes that were tried.
pub(super) fn no_response_error(client_error: &ClientError, kind: RequestKind, nodes: &str) -> StartError {
    let error = format!("no answer from {nodes}: {}", client_error.error);
    match kind {
        RequestKind::Write | RequestKind::IdempotentWrite if client_error.sent => {
            failed(UNKNOWN, error, UNKNOWN_OUTCOME_HINT)
        }
        _ => failed(
            NOT_DONE,
            error,
            tls::hint(&client_error.error).unwrap_or("is a node running there? -url or KVSTORE_URL names another one"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(status: u16, ours: bool, body: &str, kind: RequestKind) -> u8 {
        let response = Response { status, version: None, ours, next: None, body: body.as_bytes().to_vec() };
        check_response(response, kind, "a:1").map_or_else(|refused| refused.exit, |_| 0)
    }

    #[test]
    fn a_write_is_reported_as_not_done_only_if_that_is_certain() {
        let error_body =
            |code: &str, outcome: &str| format!(r#"{{"error":"{code}","message":"m","outcome":"{outcome}"}}"#);
        let read = RequestKind::Read;
        let write = RequestKind::Write;
        for (status, ours, body, kind, want) in [
            (200, true, "OK".to_owned(), write, 0),
            (404, true, error_body("not_found", ""), read, 1),
            (503, true, error_body("unavailable", "not_applied"), write, 3),
            (503, true, error_body("uncertain", "unknown"), write, 4),
            // A proxy has removed the `Server` header.
            (503, false, error_body("uncertain", "unknown"), write, 4),
            (503, true, "too many connections".to_owned(), write, 3),
            (200, false, "<html>".to_owned(), write, 4),
            (200, false, "<html>".to_owned(), read, 3),
            (504, false, "<html>".to_owned(), write, 4),
            (404, false, "<html>".to_owned(), write, 3),
            (404, false, "<html>".to_owned(), read, 3),
        ] {
            assert_eq!(exit(status, ours, &body, kind), want, "{status} {body} {kind:?}");
        }
    }

    #[test]
    fn a_request_that_an_older_node_does_not_know_gets_one_line_and_a_hint_at_its_version() {
        for (status, code, message) in [
            (404, "no_such_endpoint", "no such endpoint; there are:\n  POST /put"),
            (400, "bad_parameter", "ttl is from 1 second to 10 years"),
        ] {
            let body = serde_json::json!({"error": code, "message": message});
            let response =
                Response { status, version: None, ours: true, next: None, body: body.to_string().into_bytes() };
            let failure = check_response(response, RequestKind::Write, "a:1").err().unwrap();
            assert_eq!((failure.exit, &*failure.hint), (NOT_DONE, OLD_NODE_HINT));
            assert!(!failure.error.contains('\n'), "{failure:?}");
        }
    }

    #[test]
    fn a_write_fails_over_only_if_the_node_was_gone_before_it_was_sent() {
        let client_error = |sent, kind: ErrorKind| ClientError { sent, error: kind.into() };
        let refused = client_error(false, ErrorKind::ConnectionRefused);
        let late = client_error(false, ErrorKind::TimedOut);
        let broken = client_error(true, ErrorKind::ConnectionReset);
        for (client_error, fails_over, exit) in [
            (refused, true, 3),
            (late, false, 3),
            (broken, false, 4),
            (client_error(false, ErrorKind::ConnectionReset), true, 3),
            (client_error(false, ErrorKind::BrokenPipe), true, 3),
            (client_error(false, ErrorKind::UnexpectedEof), true, 3),
        ] {
            assert_eq!(may_fail_over(&client_error, RequestKind::Write), fails_over, "{client_error:?}");
            assert_eq!(no_response_error(&client_error, RequestKind::Write, "a").exit, exit, "{client_error:?}");
            assert!(may_fail_over(&client_error, RequestKind::Read));
            assert_eq!(no_response_error(&client_error, RequestKind::Read, "a").exit, 3);
        }
    }
}
