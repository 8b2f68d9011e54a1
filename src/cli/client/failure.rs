//! Pure. Turns the error of a request into a message, a hint and an exit code.

use super::{NOT_DONE, NOT_FOUND, UNKNOWN};
use crate::cli::StartError;
use crate::cli::config::tls;
use crate::remote::client::{Cause, Error, Kind};

pub(super) const NOT_FOUND_HINT: &str = "kvstore scan -keys lists the keys that have a value";
const LOCAL_QUORUM_HINT: &str = "this node's zone still serves -consistency local_quorum, at which the zones may \
    miss each other's latest writes";

impl From<Error> for StartError {
    fn from(error: Error) -> StartError {
        explain(error, "it may have been done or not; repeat it, unless another client has changed the key since")
    }
}

/// Converts an error. `if_unknown` is the hint for an unknown outcome.
pub(super) fn explain(error: Error, if_unknown: &str) -> StartError {
    let hint = match &error.cause {
        Cause::Malformed => "a proxy must pass on the body and the X-KV headers as they are",
        _ if error.kind == Kind::Unknown => if_unknown,
        Cause::Refused(status) => refusal_hint(&error, *status),
        Cause::NotANode(_) => "-url or KVSTORE_URL names a node",
        Cause::NoAnswer(why) => {
            tls::hint(why).unwrap_or("is a node running there? -url or KVSTORE_URL names another one")
        }
    };
    let exit = match error.kind {
        Kind::NotFound | Kind::ConditionFailed => NOT_FOUND,
        Kind::NotDone => NOT_DONE,
        Kind::Unknown => UNKNOWN,
    };
    let failure = StartError { exit, ..StartError::new(error.message, hint) };
    if error.would_local_quorum_serve { prepend_hint(LOCAL_QUORUM_HINT, failure) } else { failure }
}

fn refusal_hint(error: &Error, status: u16) -> &'static str {
    match (error.code(), status) {
        ("not_found", _) => NOT_FOUND_HINT,
        ("unmatched", _) => "kvstore get -version prints the current version",
        ("out_of_bounds" | "not_an_integer" | "overflow", _) => "kvstore get prints the current value",
        ("no_history", _) => "kvstore status shows how far back history reaches",
        ("quota_exceeded", _) => "kvstore du PREFIX shows what takes the space",
        ("rate_limited", _) => "raise -timeout to wait longer, or the rate of the token",
        ("no_such_backup" | "backup_conflict", _) => "kvstore backup -list shows the backups, and -rm NAME removes one",
        ("no_such_endpoint" | "unknown_parameter", _) => {
            "the node may be older than this program: kvstore status shows its version"
        }
        (_, 401 | 403) => "CLIENT_TOKEN or CLIENT_TOKEN_FILE holds the token to send",
        (_, 500..) => "kvstore status shows the state of the nodes",
        _ => "kvstore help COMMAND says how a command is used",
    }
}

pub(super) fn prepend_hint(text: &str, failure: StartError) -> StartError {
    StartError { hint: format!("{text}; {}", failure.hint), ..failure }
}
