//! Compare-and-set: forwards conditional writes to the proposer of their key, which decides them by Paxos.

pub(super) mod any_of;
mod choice;
pub(super) mod forward;
pub(super) mod proposer;
