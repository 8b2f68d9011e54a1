//! The kinds of background job, their errors, and the context in which they run.

use std::time::Duration;
use std::{fmt, io};

use super::gc_picker::Collection;
use super::new_tables::NewTables;
use super::pace::Pace;
use super::picker::{Compaction, Goal};
use crate::store::Store;
use crate::store::error::FileError;

/// The reason why a background job did not finish. Except after `Manifest` and `Release`, nothing has changed and the
/// job may be retried.
#[derive(Debug)]
pub(crate) enum JobError {
    /// The disk is full or has failed. The job is retried later.
    Disk(io::Error),
    /// The flush succeeded, but WAL segments that are no longer needed could not be removed. The next flush tries
    /// again.
    Release(io::Error),
    /// An input is corrupt, or the plan is invalid. The job is retried later, and other work continues.
    Damaged(String),
    /// The manifest could not be written, which is fatal for the shard.
    Manifest(String),
    /// The disk was full, and the reserve has been released. The job is retried at once.
    Retry,
    /// The store is closing.
    Closing,
}

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) | Self::Release(error) => error.fmt(f),
            Self::Damaged(why) | Self::Manifest(why) => f.write_str(why),
            Self::Retry => f.write_str("the disk was full"),
            Self::Closing => f.write_str("the store is closing"),
        }
    }
}

impl std::error::Error for JobError {}

impl From<FileError> for JobError {
    fn from(error: FileError) -> JobError {
        let text = error.to_string();
        match error.io {
            Some(kind) => JobError::Disk(io::Error::new(kind, text)),
            None => JobError::Damaged(text),
        }
    }
}

/// A sequence of background jobs on a core. Jobs in different lanes do not wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Flush,
    Compact,
}

impl Lane {
    pub(crate) const ALL: [Lane; 2] = [Lane::Flush, Lane::Compact];

    /// The name that the operator sees.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Lane::Flush => "flushing memtables",
            Lane::Compact => "compaction",
        }
    }

    /// Returns the longest backoff after failures. A flush is retried soon, because writers may be waiting for it.
    pub(crate) fn backoff_max(self) -> Duration {
        match self {
            Lane::Flush => Duration::from_secs(2),
            Lane::Compact => Duration::from_secs(60),
        }
    }
}

/// A background job.
pub(crate) enum Work {
    Flush,
    /// Release the WAL segments up to this group.
    ReleaseLog(u64),
    /// A compaction of level 0 or a step of a merge of runs, which the sizes of the levels call for.
    Merge(Compaction),
    /// A compaction that has another goal, which is mostly to free space.
    Compact(Goal, Compaction),
    /// Find the blob files of this table that a manual compaction must convert.
    ExamineBlobs(u64),
    /// A step of a manual compaction, which covers the oldest run up to a key.
    Manual {
        plan: Compaction,
        upto: Vec<u8>,
    },
    /// Estimate how much of each table has been superseded.
    Survey,
    /// Scrub the table with this id.
    Scrub(u64),
    /// Read the table with this id and its blobs, to find corruption before a client does.
    Verify(u64),
    Collect(Collection),
    /// Install the piece that an ingestion has written.
    Ingest,
}

impl Work {
    /// Returns what the job is for, in words for the operator.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Work::Flush => "a flush",
            Work::ReleaseLog(_) => "releasing the log",
            Work::Merge(_) => "a merge of tables",
            Work::Compact(Goal::Tombstones, _) => "a compaction for deleted keys",
            Work::Compact(Goal::ExpiredValues, _) => "a compaction for expired values",
            Work::Compact(Goal::SupersededRows, _) => "a compaction for overwritten values",
            Work::Compact(Goal::Cleanup, _) => "a compaction for keys that have moved to other members",
            Work::Compact(Goal::BlobReferences, _) => "a compaction for values that are to leave their blob files",
            Work::Compact(Goal::Manual, _) | Work::Manual { .. } | Work::ExamineBlobs(_) => {
                "a step of a manual compaction"
            }
            Work::Survey => "a search for overwritten values",
            Work::Scrub(_) => "the scrub of a suspect table",
            Work::Verify(_) => "the verification of a table",
            Work::Collect(_) => "a garbage collection of blob files",
            Work::Ingest => "the install of tables with the rows of other members",
        }
    }

    /// Returns the size of the data that the job works on, including blobs.
    pub(super) fn input_bytes(&self, store: &Store) -> u64 {
        let state = store.state.borrow();
        let bytes_of = |id| state.levels.find(id).map_or(0, |(_, table)| table.meta_with_blobs().bytes);
        match self {
            Work::Flush => state.frozen.front().map_or(0, |memtable| memtable.borrow().bytes()),
            Work::Merge(plan) | Work::Compact(_, plan) | Work::Manual { plan, .. } => plan.inputs().map(bytes_of).sum(),
            Work::Scrub(table) | Work::Verify(table) | Work::ExamineBlobs(table) => bytes_of(*table),
            Work::Collect(plan) => plan.live_bytes,
            Work::ReleaseLog(_) | Work::Survey | Work::Ingest => 0,
        }
    }
}

/// The context of one running job.
pub(crate) struct Job<'a> {
    pub store: &'a Store,
    pub new_tables: NewTables<'a>,
    pub pace: &'a Pace,
}

impl<'a> Job<'a> {
    pub(in crate::store) fn new(store: &'a Store, pace: &'a Pace) -> Job<'a> {
        Job { store, new_tables: NewTables::new(store), pace }
    }

    /// Yields if the job has used up its time quantum. Returns `Closing` if the store is closing.
    pub(crate) async fn yield_if_due(&self) -> Result<(), JobError> {
        self.pace.yield_if_due(|| self.store.shared.has_stalled_writers()).await;
        if self.store.closing.get() { Err(JobError::Closing) } else { Ok(()) }
    }

    /// Accounts for bytes that a job of the compaction lane has written. Fails if the job endangers flushes.
    pub(super) fn on_output_written(&self, bytes: u64) -> Result<(), JobError> {
        let pending = &self.store.admission.compaction_pending_bytes;
        pending.update(|left| left.saturating_sub(bytes));
        if bytes == 0 || self.store.admission.has_space_for_flushes(&self.store.state.borrow()) {
            Ok(())
        } else {
            Err(JobError::Disk(io::ErrorKind::StorageFull.into()))
        }
    }
}
