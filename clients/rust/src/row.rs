//! Rows, and the lines of JSON in which they arrive.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Error;
use crate::request::Answer;

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row {
    /// The key.
    pub key: String,
    /// The exact bytes of the value.
    pub value: Vec<u8>,
    /// The version of the value, for a [`Condition`](crate::Condition).
    pub version: String,
    /// The time that was left when the row was read, rounded up to seconds, or `None` if it does not expire.
    pub ttl: Option<Duration>,
}

impl Row {
    /// Returns a row that does not expire, for a fake in your tests.
    pub fn new(key: impl Into<String>, value: impl Into<Vec<u8>>, version: impl Into<String>) -> Row {
        Row { key: key.into(), value: value.into(), version: version.into(), ttl: None }
    }

    /// Returns the value as text, or [`Error::Decode`] if it is not UTF-8.
    pub fn text(&self) -> Result<&str, Error> {
        str::from_utf8(&self.value).map_err(|error| Error::decode(format!("the value of {:?}: {error}", self.key)))
    }

    /// Parses the value as JSON, or returns [`Error::Decode`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let parsed = serde_json::from_slice(&self.value);
        parsed.map_err(|error| Error::decode(format!("the value of {:?}: {error}", self.key)))
    }
}

/// The fields that describe a key in a scan, a watch or the result of a transaction.
#[derive(Deserialize)]
pub(crate) struct RowFields {
    pub(crate) key: Option<String>,
    pub(crate) version: Option<String>,
    value: Option<String>,
    base64: Option<String>,
    ends: Option<u64>,
    /// Replaces a value that was too large to be included.
    pub(crate) bytes: Option<u64>,
}

impl RowFields {
    /// Returns `None` if there is no value.
    pub(crate) fn into_row(self, now: SystemTime) -> Result<Option<Row>, Error> {
        let value = match (self.value, self.base64) {
            (Some(text), _) => text.into_bytes(),
            (None, Some(encoded)) => BASE64_STANDARD.decode(encoded).map_err(Error::decode)?,
            (None, None) => return Ok(None),
        };
        let (Some(key), Some(version)) = (self.key, self.version) else {
            return Err(Error::decode("a value has no key or no version"));
        };
        let now_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let ttl = self.ends.map(|ends| Duration::from_secs(ends.saturating_sub(now_ms).div_ceil(1000)));
        Ok(Some(Row { key, value, version, ttl }))
    }
}

/// Decodes the result of a request to `/get`.
pub(crate) fn row_of(key: &str, result: Result<Answer, Error>) -> Result<Option<Row>, Error> {
    let answer = match result {
        Err(error) if error.code() == Some("not_found") => return Ok(None),
        result => result?,
    };
    let (version, ttl) = (answer.version()?, answer.seconds("x-kv-ttl"));
    Ok(Some(Row { key: key.to_owned(), value: answer.body, version, ttl }))
}

/// Decodes an answer with one line for each row.
pub(crate) fn rows_of(answer: &Answer) -> Result<Vec<Row>, Error> {
    let now = node_time(answer);
    let mut rows = Vec::new();
    for line in serde_json::Deserializer::from_slice(&answer.body).into_iter::<RowFields>() {
        rows.extend(line.map_err(Error::decode)?.into_row(now)?);
    }
    Ok(rows)
}

/// Estimates the node's clock, on which expiries are measured. The header `Date` gives it to the second.
pub(crate) fn node_time(answer: &Answer) -> SystemTime {
    let now = SystemTime::now();
    match answer.header("date").map(httpdate::parse_http_date) {
        Some(Ok(date)) => now.clamp(date, date + Duration::from_secs(1)),
        _ => now,
    }
}
