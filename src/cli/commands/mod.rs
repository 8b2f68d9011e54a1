//! Diagnostic commands: `status` reports on running nodes, `verify` checks a live cluster, and `sim` runs simulated
//! ones.

pub mod sim;
pub mod status;
pub mod verify;
