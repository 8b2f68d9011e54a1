//! The connections to other members: handshakes in both directions, and the requests that are sent over them.

pub(in crate::node) mod accept;
mod connect;
mod epoch_change;
pub(in crate::node) mod peers;
pub(in crate::node) mod state;
