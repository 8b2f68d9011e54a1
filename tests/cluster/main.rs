//! Tests of clusters of real processes on one host, run as a user runs them, with injected faults.
//!
//! `trio` starts, kills, pauses and observes three nodes on loopback. `networks` gives each node its own network
//! namespace. No test waits for a fixed time: each polls until the expected state is reached, and gives up after a
//! minute.

#![expect(
    clippy::disallowed_methods,
    reason = "tests of the outside stand outside"
)]

#[path = "../node/client.rs"]
#[expect(
    dead_code,
    reason = "raw bytes and interim answers: tests/node looks at"
)]
mod client;
#[path = "../node/process.rs"]
#[expect(dead_code, reason = "starts that fail and stops: tests/node looks at")]
mod process;
#[path = "../node/test_ca.rs"]
mod test_ca;

mod alerts;
mod backup;
mod browser;
mod cluster_status;
mod corruption;
mod load;
mod members;
mod namespaces;
mod networks;
mod page;
mod peer_auth;
mod proxies;
mod purge;
mod quorum;
mod recipes;
mod reconfig_faults;
mod relisted;
mod reshard;
mod retries;
mod six_nodes;
mod startup;
mod three_nodes;
mod tls;
mod verify;
mod watch;
mod write_order;
