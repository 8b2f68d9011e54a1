//! Runs a node: startup, the identity of the data directory, the banner, the log, and the reloading of credentials.

pub mod banner;
pub mod identity;
pub mod log;
mod monitoring;
mod reload;
mod retained;
pub mod serve;
