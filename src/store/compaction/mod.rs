//! The background work of a shard: choosing, pacing and running flushes, compactions and cleanup.

mod backoff;
pub(super) mod cleanup;
mod conversion;
pub(super) mod dispatch;
pub(super) mod expiry;
mod flush;
mod futile;
mod gc;
pub(super) mod gc_picker;
pub(crate) mod in_flight;
pub(crate) mod ingestion;
mod install;
pub(crate) mod job;
pub(crate) mod manual;
pub(super) mod new_tables;
mod numbering;
mod outputs;
pub(crate) mod pace;
pub(super) mod picker;
pub(super) mod reclaim;
mod retention;
mod run;
pub(super) mod scheduler;
pub(crate) mod stats;
mod tombstone_flush;
