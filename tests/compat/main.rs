//! Compatibility with releases: stored data opens in every later version, and a cluster upgrades node by node.
//!
//! `stored` opens data directories that released binaries have written. `rolling` replaces the nodes of a released
//! binary with the current one, under load. `api` compiles only while every public item of the released libraries is
//! intact, and `tests/scripts/released_tests.sh` checks that the tests of those releases still work.

#![expect(
    clippy::disallowed_methods,
    reason = "tests of the outside stand outside"
)]

#[path = "../node/client.rs"]
#[expect(dead_code, reason = "tests/node looks at raw bytes, and puts JSON")]
mod client;
#[path = "../node/process.rs"]
#[expect(dead_code, reason = "starts that fail and stops: tests/node looks at")]
mod process;
#[path = "../node/test_ca.rs"]
#[expect(dead_code, reason = "tests/node has clients of its own, and chains")]
mod test_ca;
#[path = "../cluster/three_nodes.rs"]
#[expect(dead_code, reason = "tests/cluster has more to ask of three nodes")]
mod three_nodes;

mod api;
mod rolling;
mod stored;
mod watch;
