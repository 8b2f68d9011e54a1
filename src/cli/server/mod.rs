//! Runs a node: startup, the identity of the data directory, the banner, the log, and the reloading of credentials.

mod access;
mod access_file;
pub(crate) mod banner;
pub(crate) mod identity;
pub(crate) mod log;
mod monitoring;
mod reload;
mod retained;
pub(crate) mod serve;
