//! Tests that run complete nodes in the simulator: a standalone node in `single`, and several nodes in `cluster`.

pub(super) mod boot;
pub(crate) mod client;
pub(crate) mod cluster;
mod serialized;
mod single;
mod stored_rows;
