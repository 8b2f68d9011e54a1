//! The Paxos acceptor of a shard, and the promises that it has made.

mod acceptor;
pub(super) mod promises;
