//! This node's relation to the other members: outbound links to them, their identities, and whether this node may serve
//! clients.
//!
//! Start reading at `Peers`, a core's pool of links. Each request that is sent through the pool gets exactly one
//! response, or `Lost`. `Membership` stands beside the pool, holds the replica placement, and reacts to the pool's
//! events.
//!
//! - Links: `link::peers` is the pool, `link::connect` opens links, `link::peer_status` says what they have revealed
//!   about each peer, and `link::epoch_change` adapts them to a new epoch. `membership::handshake` decides which
//!   handshakes are accepted, in both directions.
//! - Which node is a member: `config` has the list from the settings, and `membership::member_table` the list from the
//!   latest epoch, which `data_dir::epoch_file` stores.
//! - Serving: `membership::serving_state` decides whether this node may serve clients, and `membership::bootstrap`
//!   completes the moves that an earlier release has begun.
//! - Rollbacks: `rollback_guard` detects a rolled-back data directory, which `membership::rollback` then takes out of
//!   service.
//! - Reporting: `membership::view` merges the views of all cores, and `log_messages` words the log messages.
//!
//! Two types keep a file of their own, and borrow those two. `clock_bound::ClockWriter` keeps versions from
//! going back after a restart. `purging::Purging` decides which tombstones may be purged, and stores its watermarks in
//! the format of `data_dir::purge_file`.
//!
//! Other modules choose the requests and interpret the responses (`node::coordinator`, `node::repair`), serve inbound
//! links (`node::replica`), and encode the messages (`crate::wire`). The state machines that decide when a member is
//! down and which clock is wrong are in `crate::cluster`; this module drives them.

pub(super) mod clock_bound;
pub(crate) mod config;
pub(super) mod link;
mod log_messages;
pub(super) mod membership;
pub(super) mod purging;
mod rollback_guard;
mod skipped_generations;
pub(super) mod small_file;
