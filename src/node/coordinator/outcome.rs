//! Pure. The outcomes of client requests, and the reasons for rejecting one before it starts. `node::api` encodes them
//! as HTTP responses.

use crate::base::condition::proposal::Verdict;
use crate::base::condition::transaction::{Declined, TransactionResult};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::node::admin::status::{NodeStatus, StatusPurpose};
use crate::node::peer::membership::serving_state::NotServing;
use crate::node::shared::backup_files::BackupResult;
use crate::node::shared::counters::WriteKind;
use crate::node::shared::mesh::{ChangeResult, Failure};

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

/// The reason for rejecting a request before it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// The consistency level cannot be met with this replication factor.
    Level { replication_factor: u16 },
    /// A conditional write asked for fewer replicas than `least`, which is a majority.
    Minority { least: u16 },
    /// A conditional write asked for `local_quorum`.
    LocalCondition,
    /// The request asked for `local_quorum`, and this node has no zone.
    NoZone,
    /// This node may not serve requests at present. `write` is true if the request was a write.
    NotServing { why: NotServing, write: bool },
}

impl Outcome {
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
