//! The released consistency level, which has no `local_quorum`.

use crate::base::consistency::ConsistencyLevel;

/// A consistency level that counts the replicas of all zones alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GlobalLevel {
    /// The W or R that is configured for the node.
    #[default]
    Default,
    One,
    Quorum,
    All,
    Exactly(u16),
}

impl GlobalLevel {
    /// Returns the number of replicas that this level requires, or `None` if that number is not between 1 and
    /// `replication_factor`.
    #[must_use]
    pub fn needed(self, default: u16, replication_factor: u16) -> Option<u16> {
        ConsistencyLevel::from(self).needed(default, replication_factor)
    }

    /// Returns `None` for a level that this type lacks.
    pub(super) fn of(level: ConsistencyLevel) -> Option<GlobalLevel> {
        Some(match level {
            ConsistencyLevel::Default => GlobalLevel::Default,
            ConsistencyLevel::One => GlobalLevel::One,
            ConsistencyLevel::Quorum => GlobalLevel::Quorum,
            ConsistencyLevel::All => GlobalLevel::All,
            ConsistencyLevel::Exactly(needed) => GlobalLevel::Exactly(needed),
            ConsistencyLevel::LocalQuorum => return None,
        })
    }
}

impl From<GlobalLevel> for ConsistencyLevel {
    fn from(level: GlobalLevel) -> ConsistencyLevel {
        match level {
            GlobalLevel::Default => ConsistencyLevel::Default,
            GlobalLevel::One => ConsistencyLevel::One,
            GlobalLevel::Quorum => ConsistencyLevel::Quorum,
            GlobalLevel::All => ConsistencyLevel::All,
            GlobalLevel::Exactly(needed) => ConsistencyLevel::Exactly(needed),
        }
    }
}
