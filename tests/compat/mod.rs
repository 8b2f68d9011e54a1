//! Compatibility with releases: stored data opens in every later version, and a cluster upgrades node by node.
//!
//! `stored` opens data directories that released binaries have written. `rolling` replaces the nodes of a released
//! binary with the current one, under load. `api` compiles only while every public item of the released libraries is
//! intact, and `tests/scripts/released_tests.sh` checks that the tests of those releases still work.

mod api;
mod prefix_filters;
pub(crate) mod rolling;
mod stored;
mod watch;
