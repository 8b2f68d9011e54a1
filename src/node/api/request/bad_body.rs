//! Pure. The error for a request body that is invalid.

use std::fmt;

use crate::http::server::status::Status;

/// The error for an invalid body: the status and the message of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyError {
    pub status: Status,
    pub text: String,
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for BodyError {}

impl BodyError {
    pub(crate) fn new(text: impl Into<String>) -> BodyError {
        BodyError { status: Status::BadRequest, text: text.into() }
    }
}
