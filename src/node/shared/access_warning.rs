//! Pure. What `/health` says about a file of tokens or cluster secrets that is not in force as it was meant.

use serde::Serialize;

/// An entry of `access_warnings`. Anybody may read it, so it has no path and nothing of the file's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct AccessWarning {
    /// The setting that names the file.
    pub setting: String,
    pub reason: Reason,
    /// Says what the node accepts meanwhile.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    BadLine,
    /// The file has no valid line.
    Empty,
    WrongMode,
    Missing,
    /// The node's user may not open the file.
    Forbidden,
    /// Reading the file fails for another reason.
    Unreadable,
}
