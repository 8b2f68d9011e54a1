//! The tests that start real processes. They mostly wait, so they are one program, in which they overlap.
//!
//! `process` runs commands and nodes. `client` speaks just enough HTTP to check answers byte by byte, and shares
//! no code with the server. Each node has a directory of its own below `target/tmp`, and a free port.

#![expect(clippy::disallowed_methods, reason = "these tests use real processes, files and sockets")]

#[path = "support/client.rs"]
mod client;
#[path = "support/deadline.rs"]
mod deadline;
#[path = "support/deadline_tests.rs"]
mod deadline_tests;
#[path = "support/nodes.rs"]
mod nodes;
#[path = "support/ports.rs"]
mod ports;
#[path = "support/process.rs"]
mod process;
#[path = "support/seccomp.rs"]
mod seccomp;
#[path = "support/test_ca.rs"]
mod test_ca;
#[path = "support/test_size.rs"]
#[expect(dead_code, reason = "only unit tests use all of it")]
mod test_size;
#[path = "support/three_nodes.rs"]
mod three_nodes;

mod cluster;
mod compat;
mod http;
mod node;
mod scripts;
