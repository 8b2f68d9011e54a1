//! The requests and replies about backups. Their files are in `data_dir::backup`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::data_dir::backup::BackupName;
use crate::data_dir::backup::archive::{Archive, BackupPart};
use crate::data_dir::backup::folder::{BackupError, BackupInfo};

/// A backup operation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BackupRequest {
    Create(BackupName),
    Remove(BackupName),
    List,
    /// Read the first chunk of a backup's archive.
    Download(BackupName, BackupPart),
    /// Read the next chunk of an archive.
    DownloadMore(Archive),
    /// From core 0, which is creating a backup: add checkpoints of this core's shards to this directory, which has this
    /// `node_uuid`.
    Checkpoint(PathBuf, u128),
    /// Take this step on all cores.
    Hold(Holder, HoldStep),
    /// Take this step on the receiving core.
    HoldOnCore(Holder, HoldStep),
    /// The run that downloads this backup is in this state.
    Report(BackupName, DownloadState),
    /// From core 0: look for damage in the tables of this core, which a damaged backup shares.
    VerifyTables,
}

/// What a run of `kvstore backup -to` or `-into` reports to the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DownloadState {
    Running,
    /// The backups of all members are stored and verified.
    Verified,
    Failed,
    /// The run has failed, because the backup of this node is damaged.
    Damaged,
}

/// The backup for which transactions are held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// A client's backup of all members. The client may die, so its hold is a lease.
    Client(BackupName),
    /// The backup that a node without other members is making of itself.
    Node,
}

/// A step in holding transactions, so that a backup has each wholly or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldStep {
    /// Stop committing transactions and releasing their records.
    Begin,
    /// Abort the pending transactions, whose commits may be under way. All members must have begun.
    Abort,
    Renew,
    /// End the hold, and confirm that it had no break.
    End,
}

/// The result of a successful backup operation.
#[derive(Debug)]
pub(crate) enum BackupReply {
    /// An intermediate step in the creation of a backup.
    Step,
    /// A core has added its checkpoints.
    Checkpointed,
    Created(BackupInfo),
    Removed,
    Reported,
    /// A step of a hold is done. These members have sent requests since it began.
    Held(BTreeSet<String>),
    Listed(Vec<BackupInfo>),
    /// A chunk of an archive, and the rest of the archive if there is more.
    Chunk(Vec<u8>, Option<Archive>),
}

pub(crate) type BackupResult = Result<BackupReply, BackupError>;

impl DownloadState {
    pub(crate) const RULE: &str = "state is running, verified, failed or damaged";

    pub(crate) fn new(name: &[u8]) -> Option<DownloadState> {
        [Self::Running, Self::Verified, Self::Failed, Self::Damaged]
            .into_iter()
            .find(|state| state.name().as_bytes() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            DownloadState::Running => "running",
            DownloadState::Verified => "verified",
            DownloadState::Failed => "failed",
            DownloadState::Damaged => "damaged",
        }
    }
}

impl HoldStep {
    pub(crate) const RULE: &str = "step is begin, abort, renew or end";

    pub(crate) fn new(name: &[u8]) -> Option<HoldStep> {
        let all = [Self::Begin, Self::Abort, Self::Renew, Self::End];
        all.into_iter().find(|step| step.name().as_bytes() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            HoldStep::Begin => "begin",
            HoldStep::Abort => "abort",
            HoldStep::Renew => "renew",
            HoldStep::End => "end",
        }
    }
}
