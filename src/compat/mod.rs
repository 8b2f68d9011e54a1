//! The released Rust API, where it differs from the product's own types.
//!
//! A released type may not get new fields or variants. When the product needs one to grow, the type becomes
//! `pub(crate)`, and a frozen copy here takes over its public path through a one-line re-export. The released functions
//! that mention the type move here too: they convert their arguments and call the product.
//!
//! The product never uses this layer, which `tests/tidy` checks.

pub(crate) mod aliases;
pub(crate) mod bodies;
pub(crate) mod cas;
pub(crate) mod change;
pub(crate) mod checker;
pub(crate) mod cluster_config;
pub(crate) mod consistency;
pub(crate) mod http;
pub(crate) mod identity;
pub mod injected_bugs;
pub(crate) mod live;
pub(crate) mod load;
pub(crate) mod node;
#[cfg(not(test))]
mod placement;
pub(crate) mod private_file;
pub(crate) mod row_meta;
pub(crate) mod scans;
pub(crate) mod settings;
pub(crate) mod sim;
pub(crate) mod sim_command;
pub(crate) mod store;
pub mod uring;
pub(crate) mod wire;
