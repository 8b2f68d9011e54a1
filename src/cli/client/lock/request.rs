//! Pure. The requests of `kvstore lock`, and the meaning of their responses.

use std::time::Duration;

use crate::base::version::Version;
use crate::cli::StartError;
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::remote::Request;
use crate::remote::client::{Error, Kind, RequestKind, format_ttl, put_parameter};
use crate::remote::connection::Response;

/// The `wait` of the long poll for the lock. Most proxies allow a request to be idle for this long.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(30);

/// What a request does with the lock's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Write the key if it has no value.
    Acquire,
    /// Wait until the key has no value.
    Wait,
    /// Write the key again if it still has this version.
    Renew(Version),
    /// Delete the key if it still has this version.
    Release(Version),
}

/// One attempt of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) operation: Operation,
    /// The number of the operation. All its attempts have the same idempotency key, so a retry learns the outcome of an
    /// earlier attempt.
    pub(super) sequence: u64,
    /// The number of earlier attempts of the operation.
    pub(super) retries: usize,
    /// The index of the node that gets the request.
    pub(super) node: usize,
}

/// The result of an attempt.
#[derive(Debug)]
pub(super) enum Reply {
    /// This attempt or an earlier one has written the key, with this version.
    Applied(Version),
    /// The condition is false for the key's current version.
    Unmet(Option<Version>),
    /// The long poll has ended.
    WaitOver,
    /// The attempt has not decided the operation.
    Failed(Cause, StartError),
}

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The request is not known to have reached the node.
    Unreachable,
    /// The node cannot serve the request at present.
    Unavailable,
    /// The write may have been applied.
    Unknown,
    /// The node will refuse the request again, for example because of its token.
    Refused,
}

/// What all requests of one `kvstore lock` have in common.
pub(super) struct Requests {
    pub(super) key: Vec<u8>,
    pub(super) ttl: Duration,
    /// The value of the key, which tells people who holds the lock. It ends in 32 random digits, as in our clients, so
    /// that no two acquisitions have the same value.
    pub(super) holder: String,
    /// A random number that makes the idempotency keys unique.
    pub(super) id: u128,
    /// The values of `-w` and `-consistency`, which can only raise the majority that a write needs.
    pub(super) w: Option<u8>,
    pub(super) consistency: Option<String>,
}

impl Requests {
    /// Returns the JSON of a transaction's item that is true for as long as this process holds the lock.
    pub(super) fn guard(&self) -> String {
        serde_json::json!({ "key": String::from_utf8_lossy(&self.key), "if_value": self.holder }).to_string()
    }

    pub(super) fn build(&self, attempt: Attempt) -> Request {
        let mut target = "/kv/".to_owned();
        put_query_value(&mut target, &self.key);
        let (method, condition) = match attempt.operation {
            Operation::Wait => {
                put_parameter(&mut target, "wait", format_ttl(POLL_WAIT).as_bytes());
                return Request::new(Method::Get, target).with("If-None-Match", Some("*"));
            }
            Operation::Acquire => (Method::Put, "absent".to_owned()),
            Operation::Renew(version) => (Method::Put, version.to_string()),
            Operation::Release(version) => (Method::Delete, version.to_string()),
        };
        put_parameter(&mut target, "if", condition.as_bytes());
        if let Some(replicas) = self.w {
            put_parameter(&mut target, "w", replicas.to_string().as_bytes());
        }
        if let Some(level) = &self.consistency {
            put_parameter(&mut target, "consistency", level.as_bytes());
        }
        let mut request = Request::new(method, target);
        if method == Method::Put {
            put_parameter(&mut request.target, "ttl", format_ttl(self.ttl).as_bytes());
            request.body = Some(self.holder.clone().into_bytes());
        }
        let idempotency_key = format!("{:032x}-{}", self.id, attempt.sequence);
        request.with("Idempotency-Key", Some(&idempotency_key))
    }
}

impl Reply {
    /// Interprets the response of `node` to an attempt of `operation`.
    pub(super) fn of(operation: Operation, response: &Response, node: &str) -> Reply {
        let status = response.status;
        match (operation, status, response.version) {
            (Operation::Wait, 200 | 304 | 404, _) => return Reply::WaitOver,
            (_, 200, Some(version)) => return Reply::Applied(version),
            (_, 412, version) => return Reply::Unmet(version),
            _ => {}
        }
        let cause = match status {
            500.. if Error::of_response(response, RequestKind::Write, node).kind == Kind::Unknown => Cause::Unknown,
            408 | 429 | 500 | 502.. => Cause::Unavailable,
            _ => Cause::Refused,
        };
        let failure = match Error::of_response(response, RequestKind::Read, node) {
            error if error.code() == "rate_limited" => {
                // The rest of the message says that nothing was done, which is not true of the command.
                let rate = error.message.split(';').next().unwrap_or_default();
                StartError::new(format!("{rate} (-token-file gives the lock its own)"), "raise the token's rate")
            }
            error => error.into(),
        };
        Reply::Failed(cause, failure)
    }
}
