//! Tests that run complete nodes in the simulator: a standalone node in `single`, and several nodes in `cluster`.

mod boot;
mod client;
mod cluster;
mod serialized;
pub(super) mod single;
