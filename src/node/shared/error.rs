//! The error with which a core ends.

use std::{fmt, io};

/// Why a core stopped serving. The process ends; the other cores have been asked to stop through `Rt::stop`.
#[derive(Debug)]
pub(crate) enum NodeError {
    /// A shard cannot be opened. `why` names the file and offset, and `kind` is the underlying I/O error, if known.
    Open { shard: u16, why: String, kind: Option<io::ErrorKind> },
    /// A metadata file of the data directory is unreadable or invalid. `kind` is the underlying I/O error, if known.
    File { why: String, kind: Option<io::ErrorKind> },
    /// The file `EPOCH` is missing or invalid, so the node does not know what it has voted for.
    LostVotes(String),
    /// The directory belongs to a member of a cluster of several, and the settings name no other node.
    MemberAlone(String),
    /// The node cannot listen on its addresses.
    Listen(io::Error),
    /// A core can no longer poll its sockets.
    Net(io::Error),
    /// A shard has failed, usually because its log did. A restart recovers.
    Log(String),
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open { shard, why, .. } => write!(f, "shard {shard} cannot be opened: {why}"),
            Self::File { why, .. } | Self::LostVotes(why) | Self::MemberAlone(why) => f.write_str(why),
            Self::Listen(why) => write!(f, "cannot listen: {why}"),
            Self::Net(why) => write!(f, "cannot wait for its sockets: {why}"),
            Self::Log(why) => {
                write!(f, "a shard cannot go on ({why}); writes without an answer may or may not be stored")
            }
        }
    }
}

impl std::error::Error for NodeError {}
