//! Pure. The timeline of a member's shard, from which another member learns whether the shard still has the rows that
//! it had earlier. A shard that was rolled back, replaced or damaged does not.

use serde::{Deserialize, Serialize};

/// The maximum number of runs in a timeline.
pub(crate) const RUNS_MAX: usize = 16;

/// The state of a shard at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// A random id for the time from the opening of the shard until it closes or loses rows.
    pub run: u64,
    /// The last WAL group that the shard had applied.
    pub seq: u64,
}

/// The last position that a shard has reported in each of its recent runs, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeline(pub Vec<Position>);

impl Timeline {
    /// True if the shard has passed through `position`, and has lost no row since.
    pub(crate) fn includes(&self, position: Position) -> bool {
        self.0.iter().any(|last| last.run == position.run && last.seq >= position.seq)
    }

    pub(crate) fn latest(&self) -> Option<Position> {
        self.0.last().copied()
    }

    pub(crate) fn advance(&mut self, position: Position) {
        self.0.retain(|last| last.run != position.run);
        self.0.push(position);
        self.0.drain(..self.0.len().saturating_sub(RUNS_MAX));
    }
}
