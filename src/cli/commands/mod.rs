//! The commands that stand alone: `dev` runs a local cluster, `status` reports on running nodes, `verify` checks
//! a live cluster, `sim` runs simulated ones, and `completion` supports shells.

pub(super) mod completion;
pub(super) mod dev;
pub(crate) mod sim;
pub(crate) mod status;
pub(crate) mod verify;
