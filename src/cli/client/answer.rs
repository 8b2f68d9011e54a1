//! Pure. Maps a response, or the lack of one, to an error message and an exit code, and decides whether another node
//! may be tried.

use std::io::ErrorKind;

use serde_json::Value;

use super::{NOT_DONE, NOT_FOUND, UNKNOWN};
use crate::cli::{StartError, tls};
use crate::remote::line::{Answered, Trouble};

/// Whether a request can change data, which determines whether it is safe to send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
    /// A write whose condition names a version. It is applied at most once, however often it is sent.
    WriteOnce,
}

const AGAIN: &str =
    "it may have been done or not; do it again, unless somebody else has changed the key since";

const BACKUPS: &str = "kvstore backup -list shows which there are, and -rm NAME removes one";

fn failed(exit: u8, error: String, hint: &str) -> StartError {
    StartError {
        exit,
        ..StartError::new(error, hint)
    }
}

/// Returns a successful response unchanged, and turns any other into an error. `node` is the node that sent it.
pub(super) fn judge(answered: Answered, kind: Kind, node: &str) -> Result<Answered, StartError> {
    // A server that is not kvstore may answer 200 to any request.
    let ours = answered.ours || answered.version.is_some();
    if answered.status == 200 && ours {
        return Ok(answered);
    }
    let told: Value = serde_json::from_slice(&answered.body).unwrap_or_default();
    let status = answered.status;
    let Some(code) = told["error"].as_str().or(ours.then_some("")) else {
        // A proxy may have forwarded the write and then lost the response.
        return Err(match kind {
            Kind::Write | Kind::WriteOnce if !(400..500).contains(&status) => failed(
                UNKNOWN,
                format!("{node} answers {status}, not as a node of kvstore"),
                AGAIN,
            ),
            _ => failed(
                NOT_DONE,
                format!("{node} answers {status}, not as a node of kvstore"),
                "-url or KVSTORE_URL names a node",
            ),
        });
    };
    let text = String::from_utf8_lossy(&answered.body);
    let message = told["message"].as_str().unwrap_or(text.trim());
    let error = format!("{node}: {message}");
    Err(match (code, status) {
        ("not_found", _) => failed(
            NOT_FOUND,
            error,
            "kvstore scan -keys lists the keys that have a value",
        ),
        ("unmatched", _) => failed(
            NOT_FOUND,
            error,
            "kvstore get -version prints the current version",
        ),
        ("no_such_backup", _) => failed(NOT_FOUND, error, BACKUPS),
        ("backup_conflict", _) => failed(NOT_DONE, error, BACKUPS),
        ("unknown_parameter" | "no_such_endpoint", _) => failed(
            NOT_DONE,
            error,
            "the node may be older than this program: kvstore status shows its version",
        ),
        _ if told["outcome"] == "unknown" => failed(UNKNOWN, error, AGAIN),
        (_, 401 | 403) => failed(
            NOT_DONE,
            error,
            "CLIENT_TOKEN or CLIENT_TOKEN_FILE holds the token to send",
        ),
        (_, 500..) => failed(NOT_DONE, error, "kvstore status shows how the nodes are"),
        _ => failed(
            NOT_DONE,
            error,
            "kvstore help lists the commands and how they are used",
        ),
    })
}

/// Turns a failure into an unknown outcome, because an earlier attempt may have been applied. That attempt may even be
/// what made the condition false.
pub(super) fn after_doubt(failure: StartError) -> StartError {
    failed(
        UNKNOWN,
        format!(
            "an attempt has an unknown outcome, and then: {}",
            failure.error
        ),
        AGAIN,
    )
}

/// True if the response is a `503` after which another node may be tried: the request is a read, or it was certainly
/// not applied.
pub(super) fn is_declined(answered: &Answered, kind: Kind) -> bool {
    if answered.status != 503 {
        return false;
    }
    let told: Value = serde_json::from_slice(&answered.body).unwrap_or_default();
    let is_from_node = answered.ours || told["error"].is_string();
    let is_partly_done = !told["failed_items"].is_null();
    kind == Kind::Read || is_from_node && told["outcome"] != "unknown" && !is_partly_done
}

/// True if the request may be sent to another node after this connection error.
pub(super) fn may_go_on(trouble: &Trouble, kind: Kind) -> bool {
    kind != Kind::Write || !trouble.sent && trouble.error.kind() == ErrorKind::ConnectionRefused
}

/// Returns the error for a request that no node has answered. `nodes` lists the nodes that were tried.
pub(super) fn silence(trouble: &Trouble, kind: Kind, nodes: &str) -> StartError {
    let error = format!("no answer from {nodes}: {}", trouble.error);
    match kind {
        Kind::Write | Kind::WriteOnce if trouble.sent => failed(UNKNOWN, error, AGAIN),
        _ => failed(
            NOT_DONE,
            error,
            tls::hint(&trouble.error)
                .unwrap_or("is a node running there? -url or KVSTORE_URL names another one"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(status: u16, ours: bool, body: &str, kind: Kind) -> u8 {
        let answered = Answered {
            status,
            version: None,
            ours,
            next: None,
            body: body.as_bytes().to_vec(),
        };
        judge(answered, kind, "a:1").map_or_else(|refused| refused.exit, |_| 0)
    }

    #[test]
    fn a_write_is_not_done_only_if_that_is_certain() {
        let told = |code: &str, outcome: &str| {
            format!(r#"{{"error":"{code}","message":"m","outcome":"{outcome}"}}"#)
        };
        let (read, write) = (Kind::Read, Kind::Write);
        for (status, ours, body, kind, want) in [
            (200, true, "OK".to_owned(), write, 0),
            (404, true, told("not_found", ""), read, 1),
            (503, true, told("unavailable", "not_applied"), write, 3),
            (503, true, told("uncertain", "unknown"), write, 4),
            // A proxy has removed the `Server` header.
            (503, false, told("uncertain", "unknown"), write, 4),
            (503, true, "too many connections".to_owned(), write, 3),
            (200, false, "<html>".to_owned(), write, 4),
            (200, false, "<html>".to_owned(), read, 3),
            (504, false, "<html>".to_owned(), write, 4),
            (404, false, "<html>".to_owned(), write, 3),
            (404, false, "<html>".to_owned(), read, 3),
        ] {
            assert_eq!(
                exit(status, ours, &body, kind),
                want,
                "{status} {body} {kind:?}"
            );
        }
    }

    #[test]
    fn a_write_goes_to_the_next_node_only_if_this_one_refused_the_connection() {
        let trouble = |sent, kind: ErrorKind| Trouble {
            sent,
            error: kind.into(),
        };
        let refused = trouble(false, ErrorKind::ConnectionRefused);
        let late = trouble(false, ErrorKind::TimedOut);
        let broken = trouble(true, ErrorKind::ConnectionReset);
        for (trouble, goes_on, exit) in [(refused, true, 3), (late, false, 3), (broken, false, 4)] {
            assert_eq!(may_go_on(&trouble, Kind::Write), goes_on, "{trouble:?}");
            assert_eq!(
                silence(&trouble, Kind::Write, "a").exit,
                exit,
                "{trouble:?}"
            );
            assert!(may_go_on(&trouble, Kind::Read));
            assert_eq!(silence(&trouble, Kind::Read, "a").exit, 3);
        }
    }
}
