//! Pure. Counts the answers to a question that was put to the replicas of a key, until they have shown whatever is in
//! effect: an answered write, or what a read of a majority has returned.
//!
//! Half of the replicas hold such a row, so any majority of whole copies meets it. Copies that are still being sent
//! their rows prove nothing, unless no copy at all is left out.

use super::majority;
use super::quorum::{Places, Quorum};

/// What one replica has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voice {
    Whole,
    Partial,
    /// It has refused, or cannot be reached.
    Missing,
}

#[derive(Clone, Copy, Debug)]
pub struct Tally {
    majority: Quorum,
    whole: Places,
    partial: Places,
    missing: Places,
}

impl Tally {
    /// Counts among the replicas of this quorum.
    #[must_use]
    pub fn new(replicas: Quorum) -> Tally {
        Tally {
            majority: replicas.with(majority),
            whole: 0,
            partial: 0,
            missing: 0,
        }
    }

    /// To be called at most once for each replica.
    pub fn add(&mut self, place: usize, voice: Voice) {
        *match voice {
            Voice::Whole => &mut self.whole,
            Voice::Partial => &mut self.partial,
            Voice::Missing => &mut self.missing,
        } |= 1 << place;
    }

    /// The whole copies that have answered, and how many must.
    #[must_use]
    pub fn whole(&self) -> (u16, u16) {
        self.majority.worst(self.whole)
    }

    /// Whether the replica at this place is of use if those that were `asked` answer well.
    #[must_use]
    pub fn wants(&self, place: usize, asked: Places) -> bool {
        self.majority.helping(asked) >> place & 1 == 1
    }

    #[must_use]
    pub fn any_is_partial(&self) -> bool {
        self.partial != 0
    }

    /// Of those that have answered so far.
    #[must_use]
    pub fn are_all_whole(&self) -> bool {
        self.partial | self.missing == 0
    }

    /// Whether enough have answered; `None`: that depends on those that are still silent.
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
