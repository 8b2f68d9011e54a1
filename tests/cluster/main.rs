//! Tests of clusters of real processes on one host, run as a user runs them, with injected faults.
//!
//! `trio` starts, kills, pauses and observes three nodes on loopback. `networks` gives each node its own network
//! namespace. No test waits for a fixed time: each polls until the expected state is reached, and gives up after a
//! minute.

#![expect(
    clippy::disallowed_methods,
    reason = "tests of the outside stand outside"
)]

#[path = "../node/authority.rs"]
mod authority;
#[path = "../node/client.rs"]
#[expect(
    dead_code,
    reason = "raw bytes and interim answers: tests/node looks at"
)]
mod client;
#[path = "../node/process.rs"]
#[expect(dead_code, reason = "starts that fail and stops: tests/node looks at")]
mod process;

mod alerts;
mod backup;
mod browser;
mod census;
mod damage;
mod fleet;
mod load;
mod members;
mod namespaces;
mod networks;
mod ordeal;
mod order;
mod page;
mod proxies;
mod purge;
mod quorum;
mod recipes;
mod relisted;
mod reshard;
mod retries;
mod strangers;
mod tls;
mod together;
mod trio;
mod verify;
mod watch;
