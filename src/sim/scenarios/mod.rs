//! Simulator scenarios beyond the main run: a backup and its restore, exhausted memory and disks, a rolling
//! restart, large data, mirrors, caches, retried and invalid requests, and many cores or members.

pub(super) mod backup;
pub(super) mod caches;
pub(super) mod exhaustion;
pub(super) mod full_cluster;
pub(super) mod large_data;
pub(super) mod mirrors;
pub(super) mod mistakes;
pub(super) mod overload;
pub(super) mod restore;
pub(super) mod retries;
pub(super) mod rolling_restart;
pub mod scale;
pub(super) mod secret_rotation;
pub(super) mod selection;
