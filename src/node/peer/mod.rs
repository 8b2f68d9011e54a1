//! This node's relation to the other members: outbound links to them, their identities, and whether this node may serve
//! clients.
//!
//! Start reading at `Membership`, which holds everything that one core knows about the cluster. It contains `Peers`,
//! the core's pool of links. Each request that is sent through the pool gets exactly one response, or `Lost`.
//!
//! - Links: `peer::link::peers` is the pool, `peer::link::connect` opens links, `peer::link::accept` accepts the handshakes of other
//!   members, and `peer::link::epoch_change` adapts the links to a new epoch.
//! - Which node is a member: `peer::config` has the list from the settings, and `peer::membership::member_table` the list from the latest
//!   epoch, which `membership::epoch_file` stores. `peer::membership::identities` checks the identity of each member's data directory, which
//!   `membership::members_file` stores.
//! - Serving: `peer::membership::serving_state` decides whether this node may serve clients, and `peer::membership::bootstrap` tracks which
//!   replicas are still bootstrapping.
//! - The file `CLOCK`: `peer::clock::clock_bound` keeps versions from going back after a restart, and `peer::clock::rollback_guard` detects a
//!   rolled-back data directory.
//! - Tombstones: `peer::purging` decides which may be purged, and `purge_file` stores the watermarks.
//! - Reporting: `peer::membership::view` merges the views of all cores, and `peer::log_messages` words the log messages.
//!
//! Other modules choose the requests and interpret the responses (`node::coordinator`, `node::repair`), serve inbound links
//! (`node::replica`), and encode the messages (`crate::wire`). The state machines that decide when a member is down and
//! which clock is wrong are in `crate::cluster`; this module drives them.

pub(super) mod clock;
pub mod config;
pub(super) mod link;
mod log_messages;
pub(crate) mod membership;
pub(crate) mod purge_file;
pub(super) mod purging;
pub(super) mod small_file;

#[doc(hidden)]
pub use crate::node::released::in_peer::*;
