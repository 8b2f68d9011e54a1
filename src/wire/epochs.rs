//! Pure. The generation counter, which handshakes and links carry for rollback detection.

use serde::{Deserialize, Serialize};

/// The generation counter of a data directory, which reveals a rollback.
///
/// The lower 32 bits count. The upper 32 bits are chosen at random when the counter starts, and generations that differ
/// in them cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation(pub(super) u64);

impl Generation {
    /// Starts a new counter, whose upper half is taken from `entropy`.
    #[must_use]
    pub(crate) fn first(entropy: u64) -> Generation {
        Generation(entropy << 32)
    }

    #[must_use]
    pub(crate) fn next(self) -> Generation {
        self.advanced_by(1)
    }

    #[must_use]
    pub(crate) fn advanced_by(self, steps: u64) -> Generation {
        Generation(self.0.wrapping_add(steps))
    }

    #[must_use]
    pub(crate) fn is_of_same_counter(self, other: Generation) -> bool {
        self.0 >> 32 == other.0 >> 32
    }

    /// True if both generations are of the same counter, and this one is later.
    #[must_use]
    pub(crate) fn is_after(self, other: Generation) -> bool {
        self.is_of_same_counter(other) && self.0 > other.0
    }
}
