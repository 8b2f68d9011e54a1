//! Tests of clusters of real processes on one host, run as a user runs them, with injected faults.
//!
//! `three_nodes` starts, kills, pauses and observes three nodes on loopback. `networks` gives each node its own network
//! namespace. No test waits for a fixed time: each polls until the expected state is reached, and gives up after a
//! minute.

mod alerts;
mod applications;
mod backup;
mod browser;
mod clients;
mod cluster_status;
mod conda;
mod corruption;
mod dev;
mod full_disks;
mod history_commands;
mod integrations;
mod load;
mod lock;
mod members;
mod namespaces;
mod networks;
mod opentofu;
mod page;
mod peer_auth;
mod proxies;
mod purge;
mod quorum;
mod recipes;
mod reconfig_faults;
mod refill;
mod repair;
mod reshard;
mod retries;
mod settings;
pub(crate) mod sharing;
mod six_nodes;
mod starts;
mod startup;
mod tls;
mod txn_commands;
mod updates;
mod verify;
mod watch;
mod write_order;
mod wrong_peers;
mod zones;
