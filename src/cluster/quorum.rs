//! Pure. Which replicas are enough for a request: so many of one list or, while members change, of each of two.
//!
//! ```text
//!  place      0 1 2 3
//!  replica    a b c d       c hands over to d
//!  old list   x x x         two of these,
//!  new list   x x   x       and two of these: a and b are enough, and so are a, c and d
//! ```
//!
//! In a calm cluster both lists are the same, so there is one way of counting.

use super::{REPLICAS_MAX, majority};
use crate::base::planted::{self, Bug};

/// Some replicas of a request, a bit for each by its place among the targets.
pub type Places = u8;

const _: () = assert!(REPLICAS_MAX <= Places::BITS as usize);

/// What a request asks for: `count` out of `of` copies. It keeps its meaning if it meets another N on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    pub count: u16,
    pub of: u16,
}

impl Need {
    #[must_use]
    pub fn majority(of: u16) -> Need {
        Need {
            count: majority(of),
            of,
        }
    }

    #[must_use]
    pub fn is_majority(self) -> bool {
        2 * self.count > self.of
    }

    /// The same out of another number of copies: a majority stays one, half stays half, and who could spare so many
    /// replicas spares no more.
    #[must_use]
    pub fn among(self, copies: u16) -> u16 {
        let Need { count, of } = self;
        match count {
            _ if copies == of => count,
            _ if count == majority(of) && (count < of || of == 1) => majority(copies),
            _ if self.is_majority() => majority(copies).max(copies.saturating_sub(of - count)),
            2.. if 2 * count == of => copies.div_ceil(2),
            _ => count.min(copies),
        }
    }
}

/// W and R for keys with `copies` copies, from those that were set for `set_for` copies. What they promise stays: a
/// majority is still one, and if reads met writes, they still do.
#[must_use]
pub fn quorums((write, read): (u16, u16), set_for: u16, copies: u16) -> (u16, u16) {
    let kept = |count: u16| match 2 * count > set_for {
        true => count.max(majority(copies)).min(copies),
        false => count.min(copies),
    };
    let (w, r) = (kept(write), kept(read));
    match (copies + 1).saturating_sub(w + r) {
        short if write + read > set_for && w >= r => (w + short, r),
        short if write + read > set_for => (w, r + short),
        _ => (w, r),
    }
}

/// The replicas of a slice by one list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    pub places: Places,
    /// More than there are places if a replica is lost.
    pub copies: u16,
}

impl Counted {
    /// The first so many places.
    #[must_use]
    pub fn first(places: usize, copies: u16) -> Counted {
        let places = ((1u16 << places) - 1) as Places;
        Counted { places, copies }
    }

    fn of(self, places: Places) -> u16 {
        (self.places & places).count_ones() as u16
    }
}

/// How many of the old list and of the new one are enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum([(Counted, u16); 2]);

impl Quorum {
    #[must_use]
    pub fn new(lists: [Counted; 2], need: Need) -> Quorum {
        if planted::is(Bug::UnionQuorum) && lists[0] != lists[1] {
            let places = lists[0].places | lists[1].places;
            return Quorum([(Counted { places, ..lists[0] }, need.count); 2]);
        }
        Quorum(lists.map(|list| (list, need.among(list.copies))))
    }

    /// Of the first so many places, which are all of one list.
    #[must_use]
    pub fn calm(places: usize, need: Need) -> Quorum {
        Quorum([(Counted::first(places, need.of), need.count); 2])
    }

    /// The same replicas, of which `needed` of their number are enough.
    #[must_use]
    pub fn with(self, needed: impl Fn(u16) -> u16) -> Quorum {
        Quorum(self.0.map(|(list, _)| (list, needed(list.copies))))
    }

    /// Counts in the old list alone if a test has planted this bug.
    #[must_use]
    pub(super) fn unless(self, bug: Bug) -> Quorum {
        if planted::is(bug) {
            Quorum([self.0[0]; 2])
        } else {
            self
        }
    }

    #[must_use]
    #[inline]
    pub fn is_met(self, by: Places) -> bool {
        self.0.iter().all(|(list, needed)| list.of(by) >= *needed)
    }

    /// The places that bring these nearer to being enough.
    #[must_use]
    pub fn helping(self, those: Places) -> Places {
        let short = self
            .0
            .iter()
            .filter(|(list, needed)| list.of(those) < *needed);
        short.fold(0, |places, (list, _)| places | list.places) & !those
    }

    /// How many of these count, and how many are needed, in the list that lacks most.
    #[must_use]
    pub fn worst(self, of: Places) -> (u16, u16) {
        let [old, new] = self.0.map(|(list, needed)| (list.of(of), needed));
        if old.0 + new.1 <= new.0 + old.1 {
            old
        } else {
            new
        }
    }

    #[must_use]
    pub fn is_majority(self) -> bool {
        self.0.iter().all(|(list, needed)| 2 * needed > list.copies)
    }

    /// Whether one replica of each list is enough.
    #[must_use]
    pub fn is_one(self) -> bool {
        self.0.iter().all(|(_, needed)| *needed == 1)
    }

    /// Whether the lists differ.
    #[must_use]
    pub fn is_joint(self) -> bool {
        self.0[0] != self.0[1]
    }
}

/// The places of those for which `which` holds.
pub fn places<T>(all: impl IntoIterator<Item = T>, which: impl Fn(T) -> bool) -> Places {
    let all = all.into_iter().enumerate();
    all.fold(0, |places, (at, one)| {
        places | Places::from(which(one)) << at
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_lists_must_have_enough() {
        let list = |places| Counted { places, copies: 3 };
        let quorum = Quorum::new([list(0b0111), list(0b1011)], Need::majority(3));
        let enough: Vec<Places> = (0..16).filter(|by| quorum.is_met(*by)).collect();
        assert_eq!(enough, [0b0011, 0b0111, 0b1011, 0b1101, 0b1110, 0b1111]);
        assert_eq!(quorum.helping(0b0101), 0b1010);
        assert_eq!(quorum.worst(0b0101), (1, 2));
    }

    /// Requests of the calm epochs on either side, and of the move between them, meet in each list.
    #[test]
    fn reads_meet_writes_whatever_becomes_of_n() {
        let all = || 1..=REPLICAS_MAX as u16;
        for (set_for, w, r) in
            all().flat_map(|n| (1..=n).flat_map(move |w| (1..=n).map(move |r| (n, w, r))))
        {
            assert_eq!(quorums((w, r), set_for, set_for), (w, r));
            for (n, most) in
                all().flat_map(|n| (n..=REPLICAS_MAX as u16).map(move |most| (n, most)))
            {
                let (calm, moving) = (quorums((w, r), set_for, n), quorums((w, r), set_for, most));
                let among = |count| Need { count, of: most }.among(n);
                for (write, read) in [calm.0, among(moving.0)]
                    .into_iter()
                    .flat_map(|w| [(w, calm.1), (w, among(moving.1))])
                {
                    let case =
                        format!("W={w} R={r} of {set_for}, {n} beside {most}: {write} and {read}");
                    assert!(write <= n && read <= n, "{case}");
                    assert!(w + r <= set_for || write + read > n, "{case}");
                    assert!(2 * w <= set_for || 2 * write > n, "{case}");
                }
            }
        }
        assert_eq!(quorums((2, 2), 3, 5), (3, 3));
        assert_eq!(quorums((3, 1), 3, 5), (5, 1));
        assert_eq!(quorums((1, 1), 3, 5), (1, 1));
    }
}
