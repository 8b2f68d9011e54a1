//! Compatibility with releases: stored data opens in every later version, and a cluster upgrades node by node.
//!
//! `stored` opens data directories that released binaries have written. `rolling` replaces the nodes of a released
//! binary with the current one, under load. `api` compiles only while every public item of the released libraries is
//! intact, and `tests/scripts/released_tests.sh` checks that the tests of those releases still work.

#![expect(clippy::disallowed_methods, reason = "these tests use real processes, files and sockets")]

#[path = "../support/client.rs"]
#[expect(dead_code, reason = "only tests/node sends raw bytes and JSON")]
mod client;
#[path = "../support/process.rs"]
#[expect(dead_code, reason = "only tests/node checks failed starts and shutdowns")]
mod process;
#[path = "../support/test_ca.rs"]
#[expect(dead_code, reason = "only tests/node uses TLS clients and certificate chains")]
mod test_ca;
#[path = "../support/three_nodes.rs"]
#[expect(dead_code, reason = "only tests/cluster uses all of it")]
mod three_nodes;

mod api;
mod rolling;
mod stored;
mod watch;
