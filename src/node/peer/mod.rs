//! This node's relation to the other members: outbound links to them, their identities, and whether this node may serve
//! clients.
//!
//! Start reading at `Membership`, which holds everything that one core knows about the cluster. It contains `Peers`,
//! the core's pool of links. Each request that is sent through the pool gets exactly one response, or `Lost`.
//!
//! - Links: `peer::peers` is the pool, `peer::dialling` opens links, `peer::greet` accepts the handshakes of other
//!   members, and `peer::regroup` adapts the links to a new epoch.
//! - Which node is a member: `peer::config` has the list from the settings, and `peer::roster` the list from the latest
//!   epoch, which `epoch_file` stores. `peer::known` checks the identity of each member's data directory, which
//!   `members_file` stores.
//! - Serving: `peer::standing` decides whether this node may serve clients, and `peer::catching_up` tracks which
//!   replicas are still bootstrapping.
//! - The file `CLOCK`: `peer::ceiling` keeps versions from going back after a restart, and `peer::pulse` detects a
//!   rolled-back data directory.
//! - Tombstones: `peer::purging` decides which may be purged, and `purge_file` stores the watermarks.
//! - Reporting: `peer::view` merges the views of all cores, and `peer::news` words the log messages.
//!
//! Other modules choose the requests and interpret the responses (`node::router`, `node::healing`), serve inbound links
//! (`node::replica`), and encode the messages (`crate::wire`). The state machines that decide when a member is down and
//! which clock is wrong are in `crate::cluster`; this module drives them.

mod catching_up;
pub(super) mod ceiling;
pub mod config;
mod dialling;
pub(crate) mod epoch_file;
pub(super) mod greet;
pub(super) mod known;
pub(super) mod links;
pub(crate) mod members_file;
pub(super) mod membership;
mod news;
pub(super) mod peers;
mod pulse;
pub(crate) mod purge_file;
pub(super) mod purging;
mod regroup;
pub(super) mod roster;
pub(super) mod small_file;
pub(super) mod standing;
mod view;

/// The names that these types had in the first release.
pub mod cluster {
    pub use super::config::{ClusterConfig as Cluster, Comparing};
    pub use crate::base::level::Level;
}
