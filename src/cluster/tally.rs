//! Pure. Counts the replies to a quorum query (for the newest version, or a Paxos prepare), until they are certain to
//! include every row that has taken effect: a write that a majority acknowledged, or a row that a majority read
//! returned.
//!
//! At least half of the replicas hold such a row, so any majority of complete replicas includes one that has it.
//! Replies of bootstrapping replicas prove nothing, unless all replicas have replied.

use super::majority;
use super::quorum::{Places, Quorum};

/// The kind of reply that one replica has given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voice {
    /// The replica has replied, and is complete.
    Whole,
    /// The replica has replied, but is still bootstrapping.
    Partial,
    /// The replica has refused the request, or cannot be reached.
    Missing,
}

/// The replies to one quorum query so far.
#[derive(Clone, Copy, Debug)]
pub struct Tally {
    majority: Quorum,
    whole: Places,
    partial: Places,
    missing: Places,
}

impl Tally {
    /// Returns a tracker for the replicas of the given quorum. It requires a majority, whatever that quorum requires.
    #[must_use]
    pub fn new(replicas: Quorum) -> Tally {
        Tally {
            majority: replicas.with(majority),
            whole: 0,
            partial: 0,
            missing: 0,
        }
    }

    /// Records the reply of the replica at index `place`. Must be called at most once for each replica.
    pub fn add(&mut self, place: usize, voice: Voice) {
        *match voice {
            Voice::Whole => &mut self.whole,
            Voice::Partial => &mut self.partial,
            Voice::Missing => &mut self.missing,
        } |= 1 << place;
    }

    /// Returns how many complete replicas have replied, and how many are required.
    #[must_use]
    pub fn whole(&self) -> (u16, u16) {
        self.majority.worst(self.whole)
    }

    /// True if the replica at index `place` is still needed for a majority, assuming that all replicas in `asked` reply
    /// and are complete.
    #[must_use]
    pub fn wants(&self, place: usize, asked: Places) -> bool {
        self.majority.helping(asked) >> place & 1 == 1
    }

    /// True if a bootstrapping replica has replied.
    #[must_use]
    pub fn any_is_partial(&self) -> bool {
        self.partial != 0
    }

    /// True if no replica has so far failed or been found to be bootstrapping.
    #[must_use]
    pub fn are_all_whole(&self) -> bool {
        self.partial | self.missing == 0
    }

    /// Returns whether enough replicas have replied, or `None` if that depends on replies that are still outstanding.
    #[must_use]
    pub fn is_enough(&self) -> Option<bool> {
        let all = self.majority.with(|copies| copies);
        if self.majority.is_met(self.whole) || all.is_met(self.whole | self.partial) {
            return Some(true);
        }
        let may_yet =
            all.is_met(!self.missing) || self.majority.is_met(!(self.missing | self.partial));
        (!may_yet).then_some(false)
    }
}
#[cfg(test)]
mod tests {
    use super::Voice::{Missing, Partial, Whole};
    use super::*;
    use crate::cluster::quorum::Need;

    #[test]
    fn a_majority_of_whole_copies_is_enough_and_so_are_all() {
        for (voices, enough) in [
            (&[Whole][..], None),
            (&[Whole, Whole], Some(true)),
            (&[Whole, Missing], None),
            (&[Missing, Missing], Some(false)),
            (&[Partial, Partial], None),
            (&[Partial, Partial, Whole], Some(true)),
            (&[Partial, Missing], Some(false)),
        ] {
            let mut tally = Tally::new(Quorum::calm(3, Need::majority(3)));
            (0..)
                .zip(voices)
                .for_each(|(at, voice)| tally.add(at, *voice));
            assert_eq!(tally.is_enough(), enough, "{voices:?}");
        }
    }
}
