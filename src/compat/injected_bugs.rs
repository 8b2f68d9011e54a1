//! The released list of injectable bugs. `bugs::Bug` describes each of them.

use crate::base::bugs;

macro_rules! released_bugs {
    ($($released:ident => $current:ident,)*) => {
        /// A bug that a test can inject.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($released,)*
        }

        impl From<Bug> for bugs::Bug {
            fn from(bug: Bug) -> bugs::Bug {
                match bug {
                    $(Bug::$released => bugs::Bug::$current,)*
                }
            }
        }
    };
}

released_bugs! {
    AckBeforeSync => AckBeforeSync,
    GroupUnchecked => GroupUnchecked,
    BlockUnchecked => BlockUnchecked,
    ReplaySkips => ReplaySkips,
    FirstHitWins => FirstHitWins,
    ReplicaStamps => ReplicaAssignsVersion,
    HintStamped => HintGetsNewVersion,
    LastArrivalWins => LastArrivalWins,
    HintAcknowledges => HintAcknowledges,
    GraveUnrepaired => TombstoneUnrepaired,
    GravesStripped => TombstonesOmitted,
    HintForgotten => HintForgotten,
    MarkOverlooked => DirtySliceOverlooked,
    MarkClearedEarly => DirtySliceClearedEarly,
    PartialAnswers => ReadsWhileBootstrapping,
    ReserveSpent => ReserveSpent,
    OldCopyOverlooked => OldCopyOverlooked,
    LossUnnamed => LossUnreported,
    BodyUncounted => BodyUncounted,
    EncryptedCountsAsSent => EncryptedCountsAsSent,
    DecryptedUnreported => DecryptedUnreported,
    GapClosedEarly => GapClosedEarly,
    GapForgotten => GapForgotten,
    EmptiedUnasked => WipedWithoutIntactReplica,
    StampedUnasked => VersionWithoutQuery,
    PromiseIgnored => PromiseIgnored,
    ShownUnderPromise => ReadIgnoresPromise,
    PromiseInMemory => PromiseInMemory,
    FirstLost => RewriteChangesVersion,
    BaseIgnored => BaseIgnored,
    OvertakenAgain => ReevaluatedAfterPreemption,
    FalseUnheld => ConditionFailsOnMinorityRow,
    LogNotDrained => LogNotDrained,
    LateRowShown => LateRowShown,
    ResumedLate => ResumedLate,
    ShardUnwatched => ShardUnwatched,
    EndedDropped => ExpiredWithoutTombstone,
    DoorOpen => FenceNeverRaised,
    PassBeforeDoor => StreamsBeforeFence,
    OneListWrites => OldQuorumWrites,
    OneListReads => OldQuorumReads,
    OneListHolds => OldQuorumHolds,
    UnionQuorum => UnionQuorum,
    AnySource => AnySource,
    LostOneSource => LostOneSource,
    EmptyAnswers => CleanupWhileServing,
    VoteForgotten => VoteForgotten,
    FlagsWin => FlagsWin,
    NumberReused => NumberReused,
    PromisesLeft => PromisesLeft,
    OldCopyServes => OldCopyServes,
}

/// The bugs that can be observed on a single node.
pub const BUGS: [Bug; 5] =
    [Bug::AckBeforeSync, Bug::GroupUnchecked, Bug::BlockUnchecked, Bug::ReplaySkips, Bug::FirstHitWins];

/// The bugs that can be observed only in a cluster. All but the last two existed in the program that kvstore replaces.
pub const CLUSTER_BUGS: [Bug; 9] = [
    Bug::ReplicaStamps,
    Bug::HintStamped,
    Bug::LastArrivalWins,
    Bug::HintAcknowledges,
    Bug::GraveUnrepaired,
    Bug::GravesStripped,
    Bug::HintForgotten,
    Bug::PartialAnswers,
    Bug::OldCopyOverlooked,
];

/// The bugs in tracking the dirty slices of a member that was unavailable.
pub const HANDOFF_BUGS: [Bug; 2] = [Bug::MarkOverlooked, Bug::MarkClearedEarly];

/// The bugs that can be observed when clients use conditional writes.
pub const CAS_BUGS: [Bug; 8] = [
    Bug::StampedUnasked,
    Bug::PromiseIgnored,
    Bug::ShownUnderPromise,
    Bug::FirstLost,
    Bug::BaseIgnored,
    Bug::OvertakenAgain,
    Bug::FalseUnheld,
    Bug::LogNotDrained,
];

/// The bugs that only watchers can observe.
pub const WATCH_BUGS: [Bug; 3] = [Bug::LateRowShown, Bug::ResumedLate, Bug::ShardUnwatched];

/// The bugs that can be observed when a disk fills up.
pub const DISK_SPACE_BUGS: [Bug; 1] = [Bug::ReserveSpent];

/// Switches one bug on for this thread, or all bugs off with `None`. It has no effect in a release build.
pub fn inject(bug: Option<Bug>) {
    bugs::inject(bug.map(Into::into));
}

/// Returns true if `bug` is switched on for this thread.
#[must_use]
pub fn is_active(bug: Bug) -> bool {
    bugs::is_active(bug.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_injected_bug_is_active() {
        assert!(!BUGS.into_iter().any(is_active));
        inject(Some(Bug::ReplaySkips));
        assert!(BUGS.into_iter().filter(|bug| is_active(*bug)).eq([Bug::ReplaySkips]));
        inject(None);
        assert!(!BUGS.into_iter().any(is_active));
    }
}
