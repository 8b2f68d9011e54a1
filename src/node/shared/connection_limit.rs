//! Pure. The limits beyond which a connection serves only members and health checks.

use std::fmt;

use crate::base::limits::CONNECTIONS_PER_CORE_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionLimit {
    PerCore,
    OpenFiles,
}

impl fmt::Display for ConnectionLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectionLimit::PerCore => write!(f, "the limit of {CONNECTIONS_PER_CORE_MAX} connections per core"),
            ConnectionLimit::OpenFiles => f.write_str("the limit of open files (ulimit -n, LimitNOFILE=)"),
        }
    }
}

impl ConnectionLimit {
    /// The text for the operator, in the log and in `/health`.
    pub(crate) fn warning(self) -> String {
        format!("new clients are refused, because this node has reached {self}; close idle connections")
    }

    /// The text for a refused client.
    pub(crate) fn refusal(self) -> String {
        format!("overloaded: this node has reached {self}; nothing was done, try again")
    }
}
