//! The commands that fit in one file each: `status` reports on running nodes, `verify` checks
//! a live cluster, `sim` runs simulated ones, and `completion` supports shells.

pub(super) mod completion;
pub mod sim;
pub mod status;
pub mod verify;
