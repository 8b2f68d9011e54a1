//! The keys of the pending compare-and-set requests, for the log of slow requests.

use super::Cas;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::time::Instant;

impl Cas {
    /// True if a request waits for the intent of a transaction.
    pub(in crate::node::coordinator) fn has_blocked(&self) -> bool {
        self.rounds.values().any(|round| round.has_timer)
    }

    /// The keys whose requests this core is deciding.
    pub(in crate::node::coordinator) fn proposed_keys(&self) -> impl Iterator<Item = KeyHash> {
        self.rounds.values().map(|round| round.hash.whole_key())
    }

    /// The keys of the requests that are held back for a member, each with that member and the time since when.
    pub(in crate::node::coordinator) fn held_for_members(&self) -> impl Iterator<Item = (KeyHash, NodeId, Instant)> {
        self.held.requests.iter().filter_map(|held| {
            let cas = &held.request.cas;
            Some((KeyHash::of(&cas.key), held.awaited?, held.since.earlier_by(cas.held_for)))
        })
    }

    pub(in crate::node::coordinator) fn forwarded_key(&self, ticket: u64) -> Option<KeyHash> {
        Some(KeyHash::of(&self.forwarded.get(ticket)?.request.cas.key))
    }
}
