//! Pure. Why a request for data has failed.

use crate::base::version::Version;
use crate::store::WriteRejected;
use crate::store::completions::WriteFailure;

/// Why a request for data failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A queue is full; nothing happened. The client may try again soon.
    Busy,
    /// The disk is full or failing, so there is no space for the write; nothing happened. Reads continue.
    Full(FreeSpace),
    /// The store is closing or its log has failed; nothing happened.
    Closed,
    /// The log failed during the write, which may or may not be present after a restart.
    Unknown,
    /// The log failed before a transaction could commit, so it has no effect. The shard may recover.
    LogFailed,
    /// Too few replicas are alive; the write was not even sent.
    NotApplied { alive: u16, needed: u16 },
    /// Too few replicas have confirmed the write in time; it may still appear.
    Uncertain { acks: u16, needed: u16 },
    /// Too few replicas can be read or, if `alive` is sufficient, too few of them can store the newest value.
    Unavailable { alive: u16, needed: u16 },
    /// Too few replicas answered the read in time.
    TimedOut { answered: u16, needed: u16 },
    /// The request needs a majority in this node's zone, which has no replica of the key. Nothing happened.
    NoLocalReplica,
    /// Like `NoLocalReplica`, while a membership change is bringing replicas into the zone.
    ZoneFilling,
    /// No readable replica has a version as new as the one that the client has seen.
    Stale,
    /// The history of too many replicas is complete only since this later time, which may be `NEVER`.
    NoHistory { since_ms: u64 },
    /// A read of the past has met a key whose version is beyond the clock's horizon.
    FutureVersion,
    /// A peer was lost in the middle of a scan.
    Lost,
    /// Data is corrupt or unreadable. This must never be reported as "not found".
    Unreadable,
    /// The shard is closed because the file named in the text is corrupt. Nothing happened.
    Damaged(&'static str),
    /// The request needs the record of a transaction, and too few of the members in this list are alive. Nothing
    /// happened.
    RecordUnreachable(&'static str),
    /// This member has not answered a step of a transaction, which may or may not take effect.
    Unanswered(&'static str),
    /// A transaction was aborted for that reason; nothing happened.
    MemberSilent(&'static str),
    /// Too many conditional writes compete for this key; nothing happened.
    Contended,
    /// Failures or competing conditional writes interrupted the write, so it is unknown whether it took effect.
    Undecided,
    /// The replica has promised this ballot, so the row that it holds or has just stored does not count. Never reported
    /// to clients.
    Preempted(Version),
}

/// The free space of a disk that rejects puts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FreeSpace {
    Bytes(u64),
    /// Not even deletions have room.
    Exhausted,
    /// Deletions have room, but receipts have used up their share of it.
    NoneForReceipts,
    /// There are free bytes, but no file can be created.
    NoInodes,
    /// The file system takes no writes, however much of it is free.
    ReadOnly,
    /// The free space is not known, for example because the disk is another member's.
    Unknown,
}

impl Failure {
    /// Whether a write that failed in this way may have been applied nevertheless.
    pub(crate) fn may_have_applied(self) -> bool {
        matches!(
            self,
            Failure::Unknown | Failure::Uncertain { .. } | Failure::Undecided | Failure::Unanswered(_) | Failure::Lost
        )
    }

    /// Whether some replica may have the row of a Paxos proposal that failed in this way.
    pub(crate) fn may_be_stored(self) -> bool {
        self.may_have_applied() || matches!(self, Failure::Preempted(_))
    }
}

impl From<WriteRejected> for Failure {
    fn from(refused: WriteRejected) -> Failure {
        match refused {
            WriteRejected::Busy => Failure::Busy,
            WriteRejected::Full => Failure::Full(FreeSpace::Unknown),
            WriteRejected::Closed => Failure::Closed,
        }
    }
}

impl From<WriteFailure> for Failure {
    fn from(failed: WriteFailure) -> Failure {
        match failed {
            WriteFailure::Unknown => Failure::Unknown,
            WriteFailure::Full => Failure::Full(FreeSpace::Unknown),
        }
    }
}
