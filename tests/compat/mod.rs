//! Compatibility with releases: stored data opens in every later version, and a cluster upgrades node by node.
//!
//! `stored` opens data directories that released binaries have written. `rolling` replaces the nodes of the previous
//! release with the current one, under load.

mod prefix_filters;
pub(crate) mod rolling;
mod stored;
mod watch;
