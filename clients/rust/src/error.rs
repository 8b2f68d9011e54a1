//! The errors of the client, and which answer causes which.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::request::Answer;
use crate::transaction::{self, ItemResult};

/// Why a call has failed. Only after [`Error::UnknownOutcome`] is it unknown what a write has done.
///
/// ```no_run
/// # use kvstore_client::{Client, Condition, Error};
/// # async fn example(kv: Client) -> Result<(), Error> {
/// match kv.put("seats/12A", "ada").condition(Condition::Absent).await {
///     Ok(_) => println!("reserved"),
///     Err(Error::ConditionFailed { .. }) => println!("taken"),
///     Err(Error::UnknownOutcome { .. }) => println!("perhaps reserved"),
///     Err(error) => return Err(error),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// A condition or a bound is false, so nothing was applied.
    #[non_exhaustive]
    ConditionFailed {
        /// The node's error code.
        code: Option<String>,
        /// A description for people.
        message: String,
        /// After an increment, the time that the counter has left.
        ttl: Option<Duration>,
        /// After a transaction, each item that cannot be applied, with the row of its key. The list is empty if the
        /// node could not read them all, and it lacks the rows that exceed 1 MiB in all.
        items: Vec<ItemResult>,
    },
    /// The request was refused for a reason that a retry would not change, such as a wrong token.
    #[non_exhaustive]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The node's error code. A proxy gives none.
        code: Option<String>,
        /// A description for people.
        message: String,
        /// After a transaction that could not increment a value, its items as in [`Error::ConditionFailed`].
        items: Vec<ItemResult>,
    },
    /// No node could serve the request, or the client has too many calls. Nothing was written.
    #[non_exhaustive]
    Unavailable {
        /// The error code of the last attempt, if a node has answered it.
        code: Option<String>,
        /// A description for people.
        message: String,
        /// How long the node has asked the client to wait.
        retry_after: Option<Duration>,
    },
    /// The write, or a part of a batch, may have been applied, or may still be applied later.
    #[non_exhaustive]
    UnknownOutcome {
        /// The error code, if a node has answered.
        code: Option<String>,
        /// A description for people.
        message: String,
    },
    /// An address, an option or a value is invalid. Nothing was sent.
    #[non_exhaustive]
    InvalidArgument {
        /// A description for people.
        message: String,
    },
    /// A value, or the answer to a read, does not have the expected form.
    #[non_exhaustive]
    Decode {
        /// A description for people.
        message: String,
    },
    /// A [`Lease`](crate::Lease) was not renewed in time, or somebody else has written its key.
    #[non_exhaustive]
    LeaseLost {
        /// A description for people.
        message: String,
    },
}

#[derive(Default, Deserialize)]
struct ErrorBody {
    error: Option<String>,
    message: Option<String>,
    outcome: Option<String>,
    failed_items: Option<IgnoredAny>,
}

impl Error {
    /// Returns the code that a node has given, such as `wrong_token`. `docs/errors.md` in the repository lists them.
    pub fn code(&self) -> Option<&str> {
        match self {
            Error::ConditionFailed { code, .. }
            | Error::Refused { code, .. }
            | Error::Unavailable { code, .. }
            | Error::UnknownOutcome { code, .. } => code.as_deref(),
            Error::InvalidArgument { .. } | Error::Decode { .. } | Error::LeaseLost { .. } => None,
        }
    }

    /// Classifies the answer to a failed request. Those of a proxy, and a few of a node, are not JSON.
    pub(crate) fn from_answer(answer: &Answer, is_write: bool) -> Error {
        let status = answer.status;
        let body: ErrorBody = serde_json::from_slice(&answer.body).unwrap_or_default();
        let code = body.error;
        let text = body.message.unwrap_or_else(|| String::from_utf8_lossy(&answer.body).into_owned());
        let message = format!("{status}: {}", text.trim());
        let items = transaction::decode(answer).unwrap_or_default();
        if is_write && body.outcome.as_deref() == Some("unknown") {
            return Error::UnknownOutcome { code, message };
        }
        if status == 412 {
            return Error::ConditionFailed { code, message, ttl: answer.seconds("x-kv-ttl"), items };
        }
        // A gateway's error may be JSON too, so a node's refusal must have an outcome, or be its plain 503.
        let is_plain_503 =
            status == 503 && answer.header("server") == Some("kvstore") && !answer.body.starts_with(b"{");
        let is_refusal = match body.outcome.as_deref() {
            Some(outcome) => outcome == "not_applied" && body.failed_items.is_none(),
            None => is_plain_503 && !text.contains("outcome: unknown"),
        };
        if is_write && status >= 500 && !is_refusal {
            return Error::UnknownOutcome { code, message };
        }
        if matches!(status, 429 | 502 | 503 | 504) {
            return Error::Unavailable { code, message, retry_after: answer.seconds("retry-after") };
        }
        Error::Refused { status, code, message, items }
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, Error::Unavailable { .. })
    }

    /// Returns true for the errors that all attempts get alike. Only these say anything about the other attempts.
    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.code(), Some("unmatched" | "out_of_bounds" | "not_found" | "not_an_integer" | "overflow"))
    }

    /// Returns true if the next request should go to another node.
    pub(crate) fn is_node_failure(&self) -> bool {
        matches!(self, Error::Unavailable { .. } | Error::UnknownOutcome { .. })
    }
}

/// Constructors, with which a fake in your tests can fail as the client does.
impl Error {
    /// Returns an [`Error::ConditionFailed`]. Only that of a transaction has `items`.
    pub fn condition_failed(message: impl ToString, items: Vec<ItemResult>) -> Error {
        Error::ConditionFailed { code: None, message: message.to_string(), ttl: None, items }
    }

    /// Returns an [`Error::Refused`].
    pub fn refused(status: u16, message: impl ToString) -> Error {
        Error::Refused { status, code: None, message: message.to_string(), items: Vec::new() }
    }

    /// Returns an [`Error::Unavailable`].
    pub fn unavailable(message: impl ToString) -> Error {
        Error::Unavailable { code: None, message: message.to_string(), retry_after: None }
    }

    /// Returns an [`Error::UnknownOutcome`].
    pub fn unknown_outcome(message: impl ToString) -> Error {
        Error::UnknownOutcome { code: None, message: message.to_string() }
    }

    /// Returns an [`Error::InvalidArgument`].
    pub fn invalid_argument(message: impl ToString) -> Error {
        Error::InvalidArgument { message: message.to_string() }
    }

    /// Returns an [`Error::Decode`].
    pub fn decode(message: impl ToString) -> Error {
        Error::Decode { message: message.to_string() }
    }

    /// Returns an [`Error::LeaseLost`].
    pub fn lease_lost(message: impl ToString) -> Error {
        Error::LeaseLost { message: message.to_string() }
    }

    /// Sets the [`code`](Error::code), if this kind of error has one.
    #[must_use]
    pub fn with_code(mut self, new_code: impl Into<String>) -> Error {
        match &mut self {
            Error::ConditionFailed { code, .. }
            | Error::Refused { code, .. }
            | Error::Unavailable { code, .. }
            | Error::UnknownOutcome { code, .. } => *code = Some(new_code.into()),
            Error::InvalidArgument { .. } | Error::Decode { .. } | Error::LeaseLost { .. } => {}
        }
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::ConditionFailed { message, .. } => write!(f, "condition failed: {message}"),
            Error::Refused { message, .. } => write!(f, "refused: {message}"),
            Error::Unavailable { message, .. } => write!(f, "unavailable: {message}"),
            Error::UnknownOutcome { message, .. } => write!(f, "unknown outcome: {message}"),
            Error::InvalidArgument { message } => write!(f, "invalid argument: {message}"),
            Error::Decode { message } => write!(f, "cannot decode: {message}"),
            Error::LeaseLost { message } => write!(f, "lease lost: {message}"),
        }
    }
}

impl std::error::Error for Error {}
