//! Pure. Interprets the responses of the basic HTTP API as operations of a history.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use super::encoding::Encoding;
use super::encoding::value_in;
use super::history::{Outcome, ReadKind, ReadResult, RecordedOp};
use super::listing::listed_in_direction;
use super::request::Operation;
pub(crate) use super::request::Rows;
use crate::base::scan::Direction;
use crate::base::version::Version;
use crate::http::client::Answer;
use crate::remote::connection::{ClientError, Response};

/// The response to a request, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// An HTTP response.
    Answer { status: u16, version: Option<Version>, body: Vec<u8> },
    /// The request was written to the socket but not answered, so it may have been applied.
    Lost,
    /// No byte of the request was sent.
    Unasked,
    /// A response that no kvstore node gives, with the reason.
    Nonsense(String),
}

impl From<Result<Response, ClientError>> for Reply {
    fn from(result: Result<Response, ClientError>) -> Reply {
        match result {
            Ok(response) => Reply::Answer { status: response.status, version: response.version, body: response.body },
            Err(ClientError { error, .. }) if error.kind() == ErrorKind::InvalidData => {
                Reply::Nonsense(error.to_string())
            }
            Err(ClientError { sent: true, .. }) => Reply::Lost,
            Err(ClientError { sent: false, .. }) => Reply::Unasked,
        }
    }
}

impl From<&Answer<'_>> for Reply {
    fn from(answer: &Answer<'_>) -> Reply {
        match Response::of(answer) {
            Ok(response) => Ok(response).into(),
            Err(text) => Reply::Nonsense(text.to_owned()),
        }
    }
}

impl Reply {
    /// Returns the code of an error, which only its JSON form has.
    pub(crate) fn error_code(&self) -> Option<String> {
        match self {
            Reply::Answer { status: 400.., body, .. } => error_code_in(body),
            _ => None,
        }
    }

    /// Formats the reply for messages.
    #[must_use]
    pub(crate) fn show(&self) -> String {
        match self {
            Reply::Answer { status, body, .. } => {
                format!("{status} {}", String::from_utf8_lossy(body).trim_end())
            }
            other => format!("{other:?}"),
        }
    }
}

fn error_code_in(body: &[u8]) -> Option<String> {
    let error: serde_json::Value = serde_json::from_slice(body).ok()?;
    error["error"].as_str().map(str::to_owned)
}

/// Returns the operation that a reply implies for each key. Fails if no correct server can give this reply.
pub(super) fn recorded_ops(
    operation: &Operation,
    reply: &Reply,
    encoding: &Encoding,
) -> Result<Vec<(u16, RecordedOp)>, String> {
    match reply {
        Reply::Nonsense(text) => Err(text.clone()),
        Reply::Lost if operation.is_write() => Ok(write_ops(operation, Outcome::Unknown)),
        Reply::Lost | Reply::Unasked => Ok(Vec::new()),
        Reply::Answer { status, version, body } if operation.is_write() => {
            let outcome = write_outcome(operation.success(), *status, *version, body)?;
            Ok(write_ops(operation, outcome))
        }
        Reply::Answer { status, version, body } => read_ops(operation, (*status, *version, body), encoding),
    }
}

fn write_ops(operation: &Operation, outcome: Outcome) -> Vec<(u16, RecordedOp)> {
    let act = |(key, value, hidden)| {
        let outcome = if hidden {
            // A later item of the same batch has the same key, so this item is never visible.
            Outcome::NotApplied
        } else {
            outcome
        };
        (key, RecordedOp::Write { value, outcome })
    };
    operation.changes().into_iter().map(act).collect()
}

fn read_ops(
    operation: &Operation,
    (status, version, body): (u16, Option<Version>, &[u8]),
    encoding: &Encoding,
) -> Result<Vec<(u16, RecordedOp)>, String> {
    let read = |how, after, value, version| {
        let seen = ReadResult { value, version };
        RecordedOp::Read { how, after, seen }
    };
    match operation {
        Operation::Get { key, after, how } => {
            let value = value_got(status, body, encoding.value_bytes_max)?;
            let act = |value| (*key, read(*how, *after, value, version));
            Ok(value.map(act).into_iter().collect())
        }
        Operation::Scan(_) if status >= 500 => Ok(Vec::new()),
        Operation::Scan(rows) if status == 200 => {
            let name = |key| encoding.keys.name(key);
            let rows = rows_in(body, *rows, name, encoding.value_bytes_max)?;
            let act = |(key, value)| (key, read(ReadKind::Scan, Version::ZERO, value, None));
            Ok(rows.into_iter().map(act).collect())
        }
        _ => Err("an answer that no read gets".to_owned()),
    }
}

/// Returns each key that a scan response covers, with its value, or `None` if the key is absent.
pub(crate) fn rows_in(
    body: &[u8],
    range: Rows,
    key_name: impl Fn(u16) -> String,
    value_bytes_max: usize,
) -> Result<Vec<(u16, Option<u64>)>, String> {
    let Rows { from, to, rows_max } = range;
    let mut found = BTreeMap::new();
    let direction = if from > to { Direction::Reverse } else { Direction::Forward };
    let mut last = None;
    for (name, text) in &listed_in_direction(body, direction)? {
        let key = (from.min(to)..=from.max(to)).find(|key| key_name(*key) == *name);
        let key = key.ok_or_else(|| format!("{name} was not asked for"))?;
        last = Some(key);
        found.insert(key, value_in(text.as_bytes(), value_bytes_max)?);
    }
    let full = rows_max.is_some_and(|rows_max| found.len() >= rows_max);
    if rows_max.is_some_and(|rows_max| found.len() > rows_max) {
        return Err("more rows than asked for".to_owned());
    }
    // A full page says nothing about keys after its last row.
    let end = last.filter(|_| full).unwrap_or(to);
    Ok((from.min(end)..=from.max(end)).map(|key| (key, found.get(&key).copied())).collect())
}

/// Returns the outcome of a write according to its response. `success` is the body of a successful response.
pub(crate) fn write_outcome(
    success: &str,
    status: u16,
    version: Option<Version>,
    body: &[u8],
) -> Result<Outcome, String> {
    let text = String::from_utf8_lossy(body);
    match status {
        200 if text == success => Ok(Outcome::Acked(version)),
        500.. => {
            // If only some items of a batch have failed, this form of the response does not say which.
            let covers_all_items = !text.contains("items failed");
            let nothing = text.contains("outcome: not_applied") || text.contains("nothing was done");
            Ok(if covers_all_items && nothing { Outcome::NotApplied } else { Outcome::Unknown })
        }
        _ => Err("an answer that no write gets".to_owned()),
    }
}

/// Returns the value in the response to a get. `Some(None)` means that the key is absent, and `None` that the read
/// failed.
pub(crate) fn value_got(status: u16, body: &[u8], value_bytes_max: usize) -> Result<Option<Option<u64>>, String> {
    match status {
        200 => Ok(Some(Some(value_in(body, value_bytes_max)?))),
        404 if body == b"Not Found\n" || error_code_in(body).as_deref() == Some("not_found") => Ok(Some(None)),
        404 => Err("an unknown 404".to_owned()),
        500.. => Ok(None),
        _ => Err("an answer that no read gets".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_also_covers_absent_keys() {
        let rows = |rows_max, body: &[u8]| {
            let range = Rows { from: 0, to: 3, rows_max };
            rows_in(body, range, |key| format!("k{key}"), 0)
        };
        let body = br#"{"k0":"5.","k3":"6."}"#;
        let all_keys = vec![(0, Some(5)), (1, None), (2, None), (3, Some(6))];
        assert_eq!(rows(None, body), Ok(all_keys.clone()));
        assert_eq!(rows(Some(2), body), Ok(all_keys.clone()));
        assert!(rows(Some(1), body).is_err());
        assert_eq!(rows(Some(1), br#"{"k0":"5."}"#), Ok(all_keys[..1].to_vec()));
        assert!(rows(None, br#"{"k6":"5."}"#).is_err());
        assert!(rows(None, b"[]").is_err());
    }

    #[test]
    fn a_write_is_not_applied_only_if_that_is_certain() {
        let outcome = |status, text: &str| write_outcome("OK", status, None, text.as_bytes());
        assert_eq!(outcome(200, "OK"), Ok(Outcome::Acked(None)));
        assert!(outcome(200, "Deleted").is_err());
        assert!(outcome(404, "Not Found\n").is_err());
        assert_eq!(outcome(503, "overloaded; nothing was done, try again\n"), Ok(Outcome::NotApplied));
        assert_eq!(outcome(503, "too few; outcome: not_applied\n"), Ok(Outcome::NotApplied));
        for text in [
            "late; outcome: unknown\n",
            "1 of 3 items failed (the others are stored): overloaded; nothing was done, try again\n",
            "stored data cannot be read; see the node's log\n",
        ] {
            assert_eq!(outcome(503, text), Ok(Outcome::Unknown), "{text}");
        }
    }

    #[test]
    fn get_responses_are_values_failures_or_invalid() {
        assert_eq!(value_got(200, b"7.", 0), Ok(Some(Some(7))));
        assert_eq!(value_got(404, b"Not Found\n", 0), Ok(Some(None)));
        assert_eq!(value_got(503, b"", 0), Ok(None));
        assert!(value_got(404, b"no such page\n", 0).is_err());
        assert!(value_got(200, b"7.x", 0).is_err());
        assert!(value_got(400, b"", 0).is_err());
    }
}
