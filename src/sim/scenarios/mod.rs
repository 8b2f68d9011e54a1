//! Simulator scenarios beyond the main run: exhausted memory and disks, a rolling restart, and clusters with many cores
//! or members.

pub(super) mod exhaustion;
pub(super) mod rolling_restart;
pub mod scale;
