//! Opening a shard after a restart, and recovering from corruption by scrubbing tables or resetting the shard.

pub(super) mod gaps;
pub(super) mod open;
mod repair;
pub(crate) mod reset;
pub(super) mod scrub;
mod writable;
