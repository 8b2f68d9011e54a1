//! Pure. Counts the answers to a question that was put to the replicas of a key, until they have shown whatever is in
//! effect: an answered write, or what a read of a majority has returned.
//!
//! Half of the replicas hold such a row, so any majority of whole copies meets it. Copies that are still being sent
//! their rows prove nothing, unless no copy at all is left out.

use super::majority;

/// What one replica has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voice {
    Whole,
    Partial,
    /// It has refused, or cannot be reached.
    Missing,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    copies: u16,
    whole: u16,
    partial: u16,
    missing: u16,
}

impl Tally {
    #[must_use]
    pub fn new(copies: u16) -> Tally {
        Tally {
            copies,
            ..Tally::default()
        }
    }

    /// To be called at most once for each replica.
    pub fn add(&mut self, voice: Voice) {
        match voice {
            Voice::Whole => self.whole += 1,
            Voice::Partial => self.partial += 1,
            Voice::Missing => self.missing += 1,
        }
    }

    #[must_use]
    pub fn whole(&self) -> u16 {
        self.whole
    }

    #[must_use]
    pub fn any_is_partial(&self) -> bool {
        self.partial > 0
    }

    /// Of those that have answered so far.
    #[must_use]
    pub fn are_all_whole(&self) -> bool {
        self.partial + self.missing == 0
    }

    /// Whether enough have answered; `None`: that depends on those that are still silent.
    #[must_use]
    pub fn is_enough(&self) -> Option<bool> {
        let needed = majority(self.copies);
        if self.whole >= needed || self.whole + self.partial == self.copies {
            return Some(true);
        }
        (self.missing > 0 && self.missing + self.partial + needed > self.copies).then_some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::Voice::{Missing, Partial, Whole};
    use super::*;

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
            let mut tally = Tally::new(3);
            voices.iter().for_each(|voice| tally.add(*voice));
            assert_eq!(tally.is_enough(), enough, "{voices:?}");
        }
    }
}
