//! The keys of the pending compare-and-set requests, for the log of slow requests.

use super::Cas;
use crate::base::hash::KeyHash;

impl Cas {
    /// True if a request waits for the intent of a transaction.
    pub(in crate::node::coordinator) fn has_blocked(&self) -> bool {
        self.rounds.values().any(|round| round.has_timer)
    }

    /// The keys whose requests this core is deciding.
    pub(in crate::node::coordinator) fn proposed_keys(&self) -> impl Iterator<Item = KeyHash> {
        self.rounds.values().map(|round| round.hash.whole_key())
    }

    pub(in crate::node::coordinator) fn forwarded_key(&self, ticket: u64) -> Option<KeyHash> {
        Some(KeyHash::of(&self.forwarded.get(ticket)?.cas.key))
    }
}
