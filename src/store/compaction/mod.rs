//! The background work of a shard: choosing, pacing and running flushes, compactions and cleanup.

pub(super) mod backoff;
pub(super) mod cleanup;
pub(super) mod expiry;
mod flush;
pub(crate) mod in_flight;
pub(super) mod pace;
mod picker;
mod run;
pub(super) mod scheduler;
pub(super) mod tombstone_flush;
