//! kvstore is a distributed key-value store with one thread per core and no shared state.
//!
//! The supported interfaces are the command line and the HTTP API. The library is public for the tests and benchmarks.
//! Its released names keep working, through the aliases and frozen copies in `compat`.
//!
//! Read the modules in the order of this table. A module may use only those in its "may name" column. A pure module has
//! no `async` code and touches no clock, file, socket or thread. `tests/tidy` checks the code against this table.
//!
//! ```text
//! | module  | may name                    | pure | what it is
//! | base    |                             | yes  | shared types: versions, hashes, limits and byte codecs
//! | rt      | base                        |      | cores, clocks, files and sockets, real or simulated
//! | http    | base                        | yes  | the encoding of HTTP/1.1 requests and responses
//! | wire    | base                        | yes  | the encoding of messages between nodes
//! | store   | base rt                     |      | one LSM tree, owned by one core
//! | cluster | base wire                   | yes  | replication as state machines: ring, quorums, hints, Paxos
//! | node    | base rt http wire store cluster |  | the server: joins connections, state machines and stores
//! | remote  | base rt http                |      | an HTTP client for the commands
//! | checker | base rt http remote         |      | checks the responses that clients got against the guarantees
//! | load    | base rt http remote checker |      | the load generator, which knows a server only through HTTP
//! | sim     | base rt http wire store cluster node checker | | whole clusters in one thread, with seeded faults
//! | cli     | base rt http wire store cluster node remote checker load sim | | flags, settings and commands
//! | compat  | base rt http wire store cluster node remote checker load sim cli | | the released Rust API
//! ```
//!
//! Only `rt` uses glommio, `std::fs`, `std::net`, `std::thread` or a clock, and only `rt` shares memory between cores.
//! `store` knows nothing of HTTP, and `http` never asserts on its input.

pub mod base;
pub mod checker;
pub mod cli;
pub mod cluster;
mod compat;
pub mod http;
pub mod load;
pub mod node;
pub mod remote;
pub mod rt;
pub mod sim;
pub mod store;
pub mod wire;

#[doc(hidden)]
pub use crate::compat::aliases::checker::in_root::*;
