//! The connections to other members: how they are opened, and the requests that are sent over them.

pub(in crate::node) mod accept;
pub(in crate::node) mod cause;
mod connect;
mod epoch_change;
mod peer_status;
pub(in crate::node) mod peers;
pub(crate) mod releases;
mod secrets;
pub(in crate::node) mod state;
