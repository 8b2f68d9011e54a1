//! The Paxos acceptor of a shard, and the promises that it has made.

pub(super) mod acceptor;
pub(super) mod promises;
pub(super) mod queued_rows;
