//! Pure. The decisions of transactions, which use two-phase commit with write intents
//! (docs/internals/transactions.md).
//!
//! - `step` is what the proposer of a key or record does for a transaction.
//! - `items` validates the rows that a transaction has read, and computes its new rows and its results.
//! - `group` does that for several transactions that commit together.
//! - `expiry` finds the expiries on which a transaction may not rely yet.
//!
//! The order of the steps is in `node::coordinator::transaction`.

pub(crate) mod expiry;
pub(crate) mod group;
pub(crate) mod items;
pub(crate) mod step;

#[cfg(test)]
mod tests;
