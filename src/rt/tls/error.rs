//! The error for a failure of TLS itself, as opposed to one of the socket below it.

use std::{fmt, io};

/// Why a handshake or a record was rejected. It reaches callers inside an `io::Error`.
#[derive(Clone, Debug)]
pub(crate) struct TlsError(pub(super) String);

impl TlsError {
    pub(crate) fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<TlsError>())
    }
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TLS: {}", self.0)
    }
}

impl std::error::Error for TlsError {}
