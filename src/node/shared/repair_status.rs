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
        }
    }

    /// Returns each kind of pass with the Unix time in seconds at which it last ended, or 0.
    pub(crate) fn ended_at(&self) -> [(&'static str, u64); 2] {
        [("routine", self.routine_ended_ms), ("full", self.full_ended_ms)]
            .map(|(kind, ended_ms)| (kind, ended_ms.unwrap_or(0) / 1000))
    }
}
