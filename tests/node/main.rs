//! Real processes over real sockets: the program as a user runs it.
//!
//! `process` starts, kills and stops nodes; `client` speaks just enough HTTP to check answers byte by byte, and shares
//! no code with the server. Each node has a directory of its own below `target/tmp` and a free port.

#![expect(clippy::disallowed_methods, reason = "these tests use real processes, files and sockets")]

#[path = "../support/client.rs"]
#[expect(dead_code, reason = "only tests/http splits TLS records and half-closes")]
mod client;
#[path = "../support/process.rs"]
mod process;
#[path = "../support/seccomp.rs"]
mod seccomp;
#[path = "../support/test_ca.rs"]
mod test_ca;
#[path = "../support/test_size.rs"]
#[expect(dead_code, reason = "only unit tests use all of it")]
mod test_size;
#[path = "../support/three_nodes.rs"]
#[expect(dead_code, reason = "only tests/cluster uses all of it")]
mod three_nodes;

mod backends;
mod bench;
mod certificates;
mod commands;
mod compact;
mod containers;
mod cores;
mod crash;
mod deploy;
mod edge_cases;
mod export_backup;
mod file_systems;
mod framing;
mod generated;
mod held_calls;
mod install;
mod key_groups;
mod large;
mod memory;
mod monitoring;
mod openapi;
mod ops;
mod power_cuts;
mod proxy;
mod readme;
mod real_clients;
mod reshard;
mod resource_limits;
mod salvage;
mod settings;
mod size;
mod start;
mod stop;
mod syncs;
mod tls;
mod tokens;
