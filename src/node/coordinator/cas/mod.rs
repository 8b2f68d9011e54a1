//! Compare-and-set: forwards conditional writes to the proposer of their key, which decides them by Paxos.

pub(super) mod any_of;
pub(super) mod forward;
pub(super) mod proposer;
