//! Pure. The state of anti-entropy, as `GET /repair` and the metrics report it.

use serde::{Deserialize, Serialize};

/// The passes of a shard, a core or a node. A time is that of the earliest shard, or `None` if any shard has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepairStatus {
    /// True while a full pass is in progress.
    pub running: bool,
    /// An estimate of the bytes that the full pass has yet to compare.
    pub remaining_bytes: u64,
    /// Why the full pass has stopped before its end.
    pub failure: Option<String>,
    pub full_began_ms: Option<u64>,
    pub full_ended_ms: Option<u64>,
    pub routine_ended_ms: Option<u64>,
    /// How long the current routine pass has taken so far, or `None` between passes.
    pub routine_running_ms: Option<u64>,
    /// An estimate of the bytes that the routine pass has yet to compare.
    pub routine_remaining_bytes: u64,
    /// The description of a [`PassProblem`].
    pub routine_problem: Option<String>,
}

/// Why routine passes delay the purging of tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PassProblem {
    NoneEnded,
    Slow,
    MemberMissing,
    RowsMoving,
    Clock,
    Unreadable,
    RequestsFailed,
}

impl PassProblem {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            PassProblem::NoneEnded => "no pass has ended since the node started",
            PassProblem::Slow => "a pass takes longer than REPAIR_INTERVAL, so check the load of the CPUs and disks",
            PassProblem::MemberMissing => "a pass could not reach all members, so check the network",
            PassProblem::RowsMoving => "a pass does not count while rows move between members",
            PassProblem::Clock => "no majority confirmed the clock during a pass, so check NTP if that recurs",
            PassProblem::Unreadable => "a pass has met rows that a replica cannot read, so look for damaged files",
            PassProblem::RequestsFailed => "requests to a replica have failed, so look for a full disk or overload",
        }
    }
}

impl RepairStatus {
    pub(crate) fn merge(self, other: RepairStatus) -> RepairStatus {
        RepairStatus {
            running: self.running || other.running,
            remaining_bytes: self.remaining_bytes + other.remaining_bytes,
            failure: self.failure.or(other.failure),
            full_began_ms: self.full_began_ms.min(other.full_began_ms),
            full_ended_ms: self.full_ended_ms.min(other.full_ended_ms),
            routine_ended_ms: self.routine_ended_ms.min(other.routine_ended_ms),
            routine_running_ms: self.routine_running_ms.max(other.routine_running_ms),
            routine_remaining_bytes: self.routine_remaining_bytes + other.routine_remaining_bytes,
            routine_problem: self.routine_problem.or(other.routine_problem),
        }
    }

    /// Returns each kind of pass with the Unix time in seconds at which it last ended, or 0.
    pub(crate) fn ended_at(&self) -> [(&'static str, u64); 2] {
        [("routine", self.routine_ended_ms), ("full", self.full_ended_ms)]
            .map(|(kind, ended_ms)| (kind, ended_ms.unwrap_or(0) / 1000))
    }
}
