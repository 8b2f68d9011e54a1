//! The released messages between nodes, which are those of protocol version 4. `wire::protocol` describes them.
//!
//! Each type has two conversions: `to_current`, and `from_current`, which returns `None` for what was added later.

pub(crate) mod epochs;
pub mod frame;
pub mod message;
pub mod paxos;
pub mod watch;
