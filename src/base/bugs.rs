//! Pure. Bugs that tests inject on purpose, to show that the tests would detect them.
//!
//! A debug build contains all of the bugs, switched off, and `inject` switches one on for the calling thread. In a
//! release build, [`is_active`] is the constant `false`. A Cargo feature or a `cfg` for each bug would need a separate
//! build for each, and those builds would not be run.

use std::cell::Cell;

/// A bug that a test can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A write is acknowledged before its WAL group is durable.
    AckBeforeSync,
    /// The body of a WAL group is accepted even if its checksum is wrong.
    GroupUnchecked,
    /// A table block is accepted even if its checksum is wrong.
    BlockUnchecked,
    /// WAL replay skips one operation.
    ReplaySkips,
    /// A merge takes the entry of the first source instead of the newest entry.
    FirstHitWins,
    /// A replica assigns its own version to a peer's write. Replicas then disagree about which of two writes is newer,
    /// and an old value that gets a new version in a repair hides an acknowledged write.
    ReplicaAssignsVersion,
    /// A hint is replayed with a new version, so its old value replaces a newer one.
    HintGetsNewVersion,
    /// The row that arrives last replaces the stored row regardless of versions, so a late write, hint or repair from a
    /// peer undoes an acknowledged write.
    LastArrivalWins,
    /// A replica for which a hint was stored counts as having acknowledged the write, so a quorum read can miss an
    /// acknowledged write.
    HintAcknowledges,
    /// Read repair skips tombstones, so a key that was reported as deleted is found again.
    TombstoneUnrepaired,
    /// A scan forgets that replicas omit their tombstones, and returns a deleted key that one replica still holds.
    TombstonesOmitted,
    /// A hint is dropped although the replica has not received it, so that replica stays stale permanently.
    HintForgotten,
    /// A slice that becomes dirty again while it is being sent counts as clean when that pass ends.
    DirtySliceOverlooked,
    /// Dirty slices count as clean as soon as the first page of their pass has been sent.
    DirtySliceClearedEarly,
    /// Puts use the disk space that is reserved for deletions, so a full disk cannot be freed.
    ReserveSpent,
    /// A majority read fails if full disks refuse its write-back.
    ReadNeedsSpace,
    /// A read whose write-back was refused for space answers with the oldest row instead of the median one.
    OldestRowRead,
    /// A replica promises a ballot below the fence of a read, so that round can skip the row that the read returned.
    BallotFenceIgnored,
    /// A read of the median row goes by the old replicas although some node may be in the next epoch.
    EpochUnchecked,
    /// A put is sent although too few replicas have room, so it fails but takes space on the others.
    PutSentWithoutRoom,
    /// Anti-entropy sends the rows that the other replica lacks, but not those of which it has an older version.
    OldCopyOverlooked,
    /// An unreadable table block is skipped without being reported.
    LossUnreported,
    /// A large request body is read without reserving memory, so many such bodies exceed the memory limit.
    BodyUncounted,
    /// Bytes count as sent once they are encrypted, so the end of a response is never sent.
    EncryptedCountsAsSent,
    /// Decrypted bytes that did not fit into the reader's buffer are not reported as readable, so the socket appears
    /// idle.
    DecryptedUnreported,
    /// A gap counts as filled as soon as one other replica has sent something for it.
    GapClosedEarly,
    /// Reads ignore gaps, so keys that were lost to corruption are reported as not found.
    GapForgotten,
    /// A corrupt shard is wiped although other replicas are corrupt too.
    WipedWithoutIntactReplica,
    /// A write to a majority takes its version from the local clock alone, so it may lose to a write that was
    /// acknowledged before it began.
    VersionWithoutQuery,
    /// A row counts as accepted although a higher ballot was promised, so a conditional write can skip it unnoticed.
    PromiseIgnored,
    /// A read returns a row although a higher ballot was promised.
    ReadIgnoresPromise,
    /// A restart forgets all Paxos promises.
    PromiseInMemory,
    /// A Paxos round that writes a value again changes the version that clients see.
    RewriteChangesVersion,
    /// A plain write that was preempted by a promise is written again although it has already taken effect.
    BaseIgnored,
    /// The condition of a preempted conditional write is evaluated again although the write may have taken effect.
    ReevaluatedAfterPreemption,
    /// A condition is reported as false on the basis of a row that no majority holds.
    ConditionFailsOnMinorityRow,
    /// A node without a cluster evaluates a condition while earlier writes are still on their way into its WAL.
    LogNotDrained,
    /// A watch reads a reported key without demanding the reported version.
    ReadWithoutReportedVersion,
    /// A watch reads its state before the replicas have been told to report its keys.
    StateBeforeConfirmation,
    /// A token has a position although keys before it have yet to be read.
    TokenAheadOfRead,
    /// A watch resumes although only a minority of the replicas knows its position.
    ResumedFromMinority,
    /// A resumed watch omits the first change after its resume token.
    ResumedLate,
    /// A watch drops the changes of one shard.
    ShardUnwatched,
    /// A shard does not remember a row that arrives below the floor of a watch's position.
    LateArrivalIgnored,
    /// A restart forgets the rows that have arrived below the floor of a watch's position.
    LateArrivalLostInCrash,
    /// A watch catches up although a tombstone that it has not seen was purged.
    PurgeIgnoredByWatch,
    /// A catch-up omits an expired value that a compaction has turned into a tombstone.
    CompactedExpirySkipped,
    /// An expired row is dropped without leaving a tombstone, so an older value reappears.
    ExpiredWithoutTombstone,
    /// The epoch fence is never raised, so requests that were routed by an older epoch are served indefinitely.
    FenceNeverRaised,
    /// A replica that gives up a slice starts streaming it before the fence, while it still accepts writes that only
    /// the old configuration receives.
    StreamsBeforeFence,
    /// In a joint epoch, a write needs a quorum of the old configuration only.
    OldQuorumWrites,
    /// In a joint epoch, a read needs a quorum of the old configuration only.
    OldQuorumReads,
    /// In a joint epoch, the row that a read returns needs to be held by replicas of the old configuration only.
    OldQuorumHolds,
    /// In a joint epoch, one quorum is counted over the union of both configurations.
    UnionQuorum,
    /// A new replica is filled from an arbitrary replica instead of the one that it replaces.
    AnySource,
    /// The successor of a lost replica is filled from only one of the remaining replicas.
    LostOneSource,
    /// A member cleans up the slices that it has given up while it still serves reads for them.
    CleanupWhileServing,
    /// A vote on the next epoch is not persisted.
    VoteForgotten,
    /// A new member assigns versions with the node number of another member.
    NumberReused,
    /// A replica that gives up a slice streams it although it still has open Paxos promises.
    PromisesLeft,
    /// A member with a rolled-back data directory serves requests, unless the membership has changed since the
    /// directory was copied.
    OldCopyServes,
    /// A tombstone is purged after `GC_GRACE`, whether or not all replicas have it.
    PurgedByAgeAlone,
    /// An anti-entropy pass counts although it has skipped rows that could not be read.
    PartialPassCounts,
    /// A row that arrives long after its version does not lower its shard's agreements.
    LateRowIgnored,
    /// An agreement is recorded before the rows have been compared.
    AgreedBeforeCompared,
    /// An agreement holds although the other replica has been rolled back.
    PeerTimelineIgnored,
    /// An agreement holds although the members have changed.
    AgreementOutlivesEpoch,
    /// A node serves requests although a peer has purged tombstones that the node lacks.
    OutdatedServes,
    /// The row of several increments holds the result of the first one.
    IncrementsLost,
    /// A preempted round forgets its proposal, so its increments may be applied on top of their own result.
    IncrementsAppliedTwice,
    /// All increments of a round are answered with the result of the last one.
    IncrementResultRepeated,
    /// An increment replaces the expiry of an existing value.
    ExpiryReplaced,
    /// A change of the expiry is acknowledged, but the old expiry stays.
    ExpiryUnchanged,
    /// One replica of the zone is enough for a request.
    OneLocalReplicaSuffices,
    /// A membership change keeps each row on enough replicas of the cluster, but not of each zone.
    StreamsIgnoreZones,
    /// A reader returns the value under an intent whose transaction is pending.
    PendingIntentIgnored,
    /// A reader returns the value that it has found under an intent whose record has since been released.
    ReleasedIntentIgnored,
    /// A transaction commits although a plain write has replaced one of its intents.
    LocksNotValidated,
    /// A transaction commits although another has an intent on a key that it has read.
    OtherIntentsNotValidated,
    /// A transaction's intents exist before its record does.
    RecordBesideLocks,
    /// A committed record is released before its intents are applied.
    RecordReleasedEarly,
    /// A coordinator that finds its record released after a commit runs the transaction again.
    ReleaseTakenForAbort,
    /// A committed value is stored although a later write has replaced its intent.
    ApplyIgnoresIntent,
    /// A transaction judges an expiry by the time before its read has waited for an intent.
    TimeTakenBeforeWait,
    /// A transaction relies on an expiry that slower clocks have not reached.
    ExpiryNotMadeFinal,
    /// A transaction is rejected on the writes of its group, although that has aborted.
    GroupRejectsBeforeCommit,
    /// A transaction is rejected on the writes of its group, although it is unknown whether that has committed.
    GroupRejectsAfterUnknownCommit,
    /// All transactions of a group get the same version.
    GroupSharesVersion,
    /// A transaction joins a group after its validation.
    GroupAdmitsLatecomers,
    /// A group evaluates a transaction although a plain write has replaced the intent on one of its keys.
    GroupIgnoresLostIntent,
    /// All writes of a group to an overwritten key are answered with the ballot of the lock.
    GroupSharesLockBallot,
    /// They are answered with their commit versions.
    GroupKeepsOverwrittenVersions,
    /// The record of a group has only the last write of each key.
    GroupOmitsReplacedWrites,
    /// Each key of a transaction keeps the ballot of its lock as its version.
    LockBallotAsVersion,
    /// A commit version comes from the clock alone.
    CommitVersionFromClock,
    /// A read of the past chooses rows by their stored version.
    PastByStoredVersion,
    /// A row that loses on arrival is left out of history.
    LateRowNotKept,
    /// A replica stores only the newest version of each key in a batch of hints.
    OlderHintsDropped,
    /// A read of the past ignores intents.
    PastIgnoresIntents,
    /// A read of the past ignores a commit whose ballot is later than its time.
    RecordReadAtTime,
    /// A read of the past believes any copy of a record that says that it has committed.
    AnyCommitCounts,
    /// A read of the past takes a pending record for an aborted one.
    PendingRecordUndecided,
    /// A read of the past does not wait until its time has passed on every clock.
    PastReadDoesNotWait,
    /// A row that is written during an ingestion is not flagged as late, so it hides a newer one that is ingested.
    WriteHidesIngestedRow,
    /// A key is ingested although the shard had a row of it before, which may hide the newer one.
    StoredKeyIngested,
    /// An older row that is written after an ingestion is not flagged as late.
    IngestedVersionsUnsealed,
    /// Tombstones are purged while the values that they hide are in a piece that is not installed yet.
    PurgeDuringIngestion,
    /// A piece is installed although its change has been cancelled.
    CancelledPieceInstalled,
    /// The install of a piece leaves the shard's cached rows.
    IngestionKeepsCachedRows,
    /// A read that is repeated after a preempted repair asks no more replicas than before.
    RepeatedReadAsksFew,
    /// The merge of pulled rows leaves out tombstones.
    MergeDropsTombstones,
    /// A member pulls its rows from only one of its senders.
    MergeSkipsSender,
    /// A sender repeats the first row of a pulled page at its end.
    PulledRowRepeated,
    /// The rows that lose the merge of pulled rows are left out of history.
    MergeLosersDropped,
    /// Streaming leaves out displaced rows.
    HistoryNotStreamed,
    /// A member that is started without `-peers` serves as a single node.
    MemberRunsAlone,
    /// Empty nodes found a cluster with a few restored members, without `-reform`.
    EmptyMembersCount,
    /// The members of a forced epoch serve before they have exchanged their rows.
    ForcedEpochServes,
    /// In a forced epoch, a member sends only the slices that it goes on replicating.
    OnlyReplicasSend,
    /// A member forgets at a restart which generations of the others it has seen.
    GenerationsForgotten,
    /// A start skips no generations, so an old copy can count past the one that a peer remembers.
    NoGenerationsSkipped,
    /// A member serves majorities before it has met half of the members.
    MinorityServes,
    /// A flush leaves the cached row of a key that it writes.
    FlushKeepsCachedRow,
    /// A flush leaves the cached row of a key whose new row is late, although that may be the newer one.
    LateFlushKeepsCachedRow,
    /// A cached row is returned although a memtable has a late row of its key.
    CachedRowHidesLateRow,
    /// A cached row that a compaction has dropped as expired is returned once the clock has gone back.
    CachedRowOutlivesExpiry,
    /// A step of a merge leaves out the tables that reach beyond its end, so newer rows move below older ones.
    StepPassesOlderRows,
    /// Every plan of the compaction picker fails its check, which the shard must survive.
    EveryPlanRefused,
    /// The copy of the rest of a table purges tombstones as if the step's other inputs lost their later rows too.
    RemainderPurgesEarly,
    /// The start of a cleanup leaves the shard's cached rows.
    CleanupKeepsCachedRows,
    /// A row is cached although a running cleanup may remove it.
    RowCachedDuringCleanup,
    /// The loss of a table's blocks leaves the shard's cached rows.
    GapKeepsCachedRows,
    /// A shard uses the cached rows of the one that it has replaced.
    ReplacedShardKeepsRows,
    /// The reference to a blob is cached in place of the value.
    ReferenceCachedAsRow,
    /// Every cached row has a wrong version, which shows whether a run uses any.
    CachedRowLosesVersion,
    /// A table's filter lacks the prefixes that only tombstones have, so a scan returns the values that they hide.
    TombstonePrefixesOmitted,
    /// The limits of an overloaded core admit every request.
    OverloadNeverRefused,
    /// A node suspects all other members at once, and so proposes every conditional write itself.
    EverybodySuspected,
    /// The coordinator of a fast write logs its own copy before a peer has confirmed the version.
    OwnCopyLoggedAtOnce,
    /// A peer declines the row of a fast write, but stores it.
    DeclinedRowStored,
    /// A fast write gets a new version when one peer has declined, although the other may have stored the first.
    RestartedAfterOneDecline,
    /// A fast write keeps the version that a peer has declined.
    DeclinedVersionKept,
    /// A fast write takes its version from the clock, whatever the coordinator's replica has.
    OwnReplicaIgnored,
    /// One peer confirms a fast write, however many replicas there are.
    OnePeerConfirmsForAll,
    /// A fast write asks a peer that has not been heard for a moment.
    QuietPeerAsked,
    /// The version of a fast commit is not the next one after that of its pending record.
    BallotFitsBelowFastCommit,
    /// A fast commit takes its version from the clock.
    FastCommitVersionFromClock,
    /// A fast commit counts although replicas have promised a higher ballot.
    FastCommitIgnoresPromises,
    /// A commit skips its prepare phase although the members have changed since its pending record.
    FastCommitInLaterEpoch,
    /// A fast round sends its row before its own promise is durable.
    OwnPromiseNotAwaited,
    /// A peer confirms the row of a fast round before its sync, so a crash can lose its promise.
    FastRoundConfirmedEarly,
    /// The acceptor of a fast round overlooks the rows that wait for their sync.
    QueuedRowsOverlooked,
    /// A peer stores the row of a fast round without promising its ballot.
    PeerMakesNoPromise,
    /// A fast round whose row a peer may have stored counts as declined.
    SilenceTakenForDecline,
    /// The commit of a fast attempt does not validate the keys that are only read.
    CommitOmitsReadKeys,
    /// The commit of a fast attempt does not validate the keys that it has locked.
    CommitOmitsLockedKeys,
    /// Only the peer validates it.
    OwnReplicaNotValidated,
    /// It is sent again without a validation if its outcome is unknown.
    LostCommitSentUnvalidated,
    /// The apply of a fast attempt takes its version from the clock.
    ApplyVersionFromClock,
    /// An intent is removed although its record may still arrive.
    MissingRecordIsReleased,
    /// A fast attempt commits with the version of its locks, however long those have taken.
    LateLocksKeepVersion,
    /// A majority scan shows a row that only some of its replicas have, without writing it back.
    ScanShowsMinorityRow,
    /// A multi-read returns the row of one replica, whatever versions the others have.
    MultiReadUncompared,
    /// A majority scan shows a row although a replica has promised a higher ballot.
    ScanIgnoresPromise,
    /// A request with an `Idempotency-Key` is applied after its `X-KV-Until`.
    UntilIgnored,
    /// That time is checked only when the request arrives, and not when it is evaluated.
    UntilCheckedOnArrival,
    /// A receipt expires at `X-KV-Until`, although a slower clock still allows an attempt.
    ReceiptHasNoMargin,
    /// A rejection leaves no receipt, so a later attempt can succeed.
    RejectionHasNoReceipt,
    /// A member of a group does not see the receipts of those before it.
    GroupIgnoresOwnReceipts,
    /// A transaction with a receipt commits without raising its locks, so a later plain write can lie below it.
    LocksNotRaised,
    /// A simulated client reports `too_late` as a write that was not applied.
    TooLateTakenForNotApplied,
    /// A simulated client repeats a write without an `Idempotency-Key`.
    RepeatedWithoutKey,
}

thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Switches one bug on for this thread, or all bugs off with `None`. It has no effect in a release build.
#[cfg(test)]
pub(crate) fn inject(bug: Option<Bug>) {
    INJECTED.set(bug);
}

/// Returns true if `bug` is switched on for this thread, in which case the caller must exhibit it.
#[must_use]
pub(crate) fn is_active(bug: Bug) -> bool {
    cfg!(debug_assertions) && INJECTED.get() == Some(bug)
}
