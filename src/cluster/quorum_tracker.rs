//! Pure. Counts the replies to a quorum query (for the newest version, or a Paxos prepare), until they are certain to
//! include every row that has taken effect: a write that a majority acknowledged, or a row that a majority read
//! returned.
//!
//! At least half of the replicas hold such a row, so any majority of complete replicas includes one that has it.
//! Replies of bootstrapping replicas prove nothing, unless all replicas have replied.

use super::majority;
use super::quorum::{Quorum, ReplicaMask};

/// The kind of reply that one replica has given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    /// The replica has replied, and is complete.
    Whole,
    /// The replica has replied, but is still bootstrapping.
    Partial,
    /// The replica has refused the request, or cannot be reached.
    Missing,
}

/// The replies to one quorum query so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumTracker {
    majority: Quorum,
    complete: ReplicaMask,
    bootstrapping: ReplicaMask,
    missing: ReplicaMask,
}

impl QuorumTracker {
    /// Returns a tracker for the replicas of the given quorum. It requires a majority, whatever that quorum requires.
    #[must_use]
    #[inline]
    pub(crate) fn new(replicas: Quorum) -> QuorumTracker {
        QuorumTracker { majority: replicas.with(majority), complete: 0, bootstrapping: 0, missing: 0 }
    }

    /// Records the reply of the replica at index `index`. Must be called at most once for each replica.
    #[inline]
    pub(crate) fn add(&mut self, index: usize, vote: Vote) {
        *match vote {
            Vote::Whole => &mut self.complete,
            Vote::Partial => &mut self.bootstrapping,
            Vote::Missing => &mut self.missing,
        } |= 1 << index;
    }

    /// Returns how many complete replicas have replied, and how many are required.
    #[must_use]
    pub(crate) fn complete_count(&self) -> (u16, u16) {
        self.majority.progress(self.complete)
    }

    /// True if the replica at index `index` is still needed for a majority, assuming that all replicas in `requested`
    /// reply and are complete.
    #[must_use]
    #[inline]
    pub(crate) fn needs(&self, index: usize, requested: ReplicaMask) -> bool {
        self.majority.useful_replicas(requested) >> index & 1 == 1
    }

    /// True if a bootstrapping replica has replied.
    #[must_use]
    pub(crate) fn any_is_bootstrapping(&self) -> bool {
        self.bootstrapping != 0
    }

    /// True if no replica has so far failed or been found to be bootstrapping.
    #[must_use]
    pub(crate) fn are_all_complete(&self) -> bool {
        self.bootstrapping | self.missing == 0
    }

    /// Returns whether enough replicas have replied, or `None` if that depends on replies that are still outstanding.
    #[must_use]
    pub(crate) fn is_enough(&self) -> Option<bool> {
        let all = self.majority.with(|n| n);
        if self.majority.is_met(self.complete) || all.is_met(self.complete | self.bootstrapping) {
            return Some(true);
        }
        let is_possible = all.is_met(!self.missing) || self.majority.is_met(!(self.missing | self.bootstrapping));
        (!is_possible).then_some(false)
    }
}
#[cfg(test)]
mod tests {
    use super::Vote::{Missing, Partial, Whole};
    use super::*;

    #[test]
    fn majority_of_complete_replicas_or_all_replicas_suffice() {
        for (votes, enough) in [
            (&[Whole][..], None),
            (&[Whole, Whole], Some(true)),
            (&[Whole, Missing], None),
            (&[Missing, Missing], Some(false)),
            (&[Partial, Partial], None),
            (&[Partial, Partial, Whole], Some(true)),
            (&[Partial, Missing], Some(false)),
        ] {
            let mut tracker = QuorumTracker::new(Quorum::stable(3, 2));
            (0..).zip(votes).for_each(|(at, vote)| tracker.add(at, *vote));
            assert_eq!(tracker.is_enough(), enough, "{votes:?}");
        }
    }
}
