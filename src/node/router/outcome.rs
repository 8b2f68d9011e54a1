//! Pure. What comes of a client's request, and why one is not begun. How clients are told is in `client`.

use super::survey::{NodeStatus, Purpose};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::node::backups::Report;
use crate::node::counters::Written;
use crate::node::mesh::{Changed, Failure};
use crate::node::peer::standing::NotServing;

/// The outcome of a request that had to wait.
#[derive(Debug)]
pub(crate) enum Outcome {
    Found(Option<OwnedEntry>),
    /// The write is durable; with its version if it is a single one.
    Written(Written, Option<Version>),
    Failed(Failure),
    /// Some parts of a batch are durable, others are not.
    Partly(Box<Partly>),
    Status(Purpose, Box<NodeStatus>),
    Backup(Box<Report>),
    Json(String),
    Changed(Box<Changed>),
}

/// A batch that was written in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Partly {
    /// Array positions of the failed items, in ascending order.
    pub failed: Vec<u32>,
    /// The number of items that were to be written, with each key counted once.
    pub items: usize,
    pub failure: Failure,
}

/// Why a request is not begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// A consistency that cannot be met with this number of copies.
    Level { copies: u16 },
    /// A conditional write to fewer replicas than this.
    Minority { least: u16 },
    /// This node may not answer from what it holds. `write`: the request was a write.
    NotServing { why: NotServing, write: bool },
}

impl Outcome {
    /// The length of the value it carries; 0 without one.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Outcome::Found(Some(entry)) => entry.as_entry().value().map_or(0, <[u8]>::len),
            Outcome::Found(None)
            | Outcome::Written(..)
            | Outcome::Failed(_)
            | Outcome::Partly(_)
            | Outcome::Backup(_)
            | Outcome::Json(_)
            | Outcome::Changed(_)
            | Outcome::Status(..) => 0,
        }
    }
}

/// An outcome must stay small enough to wait in a slot.
const _: () = assert!(size_of::<Outcome>() <= 64);
