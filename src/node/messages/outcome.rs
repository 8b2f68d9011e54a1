//! Pure. The outcomes of client requests. `node::api` encodes them as HTTP responses.

use super::backup::BackupResult;
use super::mesh::{ChangeResult, Reply};
use super::status::{NodeStatus, StatusPurpose};
use crate::base::condition::proposal::Verdict;
use crate::base::condition::transaction::{Declined, TransactionResult};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::node::shared::counters::WriteKind;
use crate::node::shared::failure::Failure;

/// The outcome of a request that had to wait.
#[derive(Debug)]
pub(crate) enum Outcome {
    Found(Option<OwnedEntry>),
    /// A plain write is durable. The version is given for a single write, but not for a batch.
    Written(WriteKind, Option<Version>),
    /// The proposer has applied or rejected a conditional write.
    Verdict(WriteKind, Verdict),
    Transaction(TransactionResult),
    Past(Box<Result<PastRows, PastFailure>>),
    Failed(Failure),
    /// Some parts of a batch are durable, others are not.
    PartialBatch(Box<PartialBatch>),
    Status(StatusPurpose, Box<NodeStatus>),
    Backup(Box<BackupResult>),
    Json(String),
    Changed(Box<ChangeResult>),
}

/// The result of a read of the past.
#[derive(Debug)]
pub(crate) struct PastRows {
    pub at: Version,
    /// The row of each key in order, or the changes of one key from the newest on. The keys after those that exceed
    /// `MGET_BYTES_MAX` are left out.
    pub rows: Vec<Option<OwnedEntry>>,
    /// The time at which a list of changes continues.
    pub next: Option<Version>,
}

/// Why a read of the past has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PastFailure {
    Failed(Failure),
    /// The keys from this one on have no window on this node.
    NoWindow(Box<[u8]>),
    FutureVersion(Box<[u8]>),
    /// History is complete only since a time after `at_ms`.
    TooEarly {
        at_ms: u64,
        since_ms: u64,
    },
    TooFarAhead {
        at_ms: u64,
    },
}

impl PastFailure {
    /// Adds the key that was being read, where it is the cause.
    pub(crate) fn of_key(failure: Failure, key: &[u8]) -> PastFailure {
        if failure == Failure::FutureVersion { PastFailure::FutureVersion(key.into()) } else { failure.into() }
    }
}

impl From<Failure> for PastFailure {
    fn from(failure: Failure) -> PastFailure {
        PastFailure::Failed(failure)
    }
}

/// A batch that was written in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartialBatch {
    /// Array positions of the failed items, in ascending order.
    pub failed: Vec<u32>,
    /// The number of items that were to be written, with each key counted once.
    pub items: usize,
    pub failure: Failure,
}

impl Outcome {
    /// Converts the reply to an operator's request. Returns `None` for a reply of any other kind.
    pub(crate) fn for_operator(reply: Reply) -> Option<Outcome> {
        match reply {
            Reply::Json(json) => Some(Outcome::Json(json)),
            Reply::Top(top) => Some(top.map_or_else(Outcome::Failed, |top| Outcome::Json(top.to_json()))),
            Reply::Compaction(status) => Some(Outcome::Json(format!("{}\n", serde_json::json!(status)))),
            Reply::Backup(report) => Some(Outcome::Backup(report)),
            Reply::Changed(changed) => Some(Outcome::Changed(changed)),
            _ => None,
        }
    }

    /// The length of the values in this outcome.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Outcome::Found(Some(entry)) => entry.as_entry().value().map_or(0, <[u8]>::len),
            Outcome::Transaction(Ok(results)) => {
                let values = results.iter().filter_map(|result| result.value.as_deref());
                values.map(<[u8]>::len).sum()
            }
            Outcome::Transaction(Err(Declined::Rejected { all, .. })) => {
                all.iter().filter_map(|item| item.found.value.as_deref()).map(<[u8]>::len).sum()
            }
            Outcome::Found(None)
            | Outcome::Transaction(Err(_))
            | Outcome::Past(_)
            | Outcome::Written(..)
            | Outcome::Verdict(..)
            | Outcome::Failed(_)
            | Outcome::PartialBatch(_)
            | Outcome::Backup(_)
            | Outcome::Json(_)
            | Outcome::Changed(_)
            | Outcome::Status(..) => 0,
        }
    }
}

/// An outcome must stay small enough to wait in a slot.
const _: () = assert!(size_of::<Outcome>() <= 64);
