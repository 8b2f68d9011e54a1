//! Pure. The error for a request body that is invalid.

use crate::http::status::Status;

/// The error for an invalid body: the status and the message of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadBody {
    pub status: Status,
    pub text: String,
}

impl BadBody {
    pub(crate) fn new(text: impl Into<String>) -> BadBody {
        BadBody {
            status: Status::BadRequest,
            text: text.into(),
        }
    }
}
