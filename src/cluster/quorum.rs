//! Pure. Quorums: which sets of replicas are enough for a request.
//!
//! A request needs a number of replicas from the configuration or, in a joint epoch, from each of the two
//! configurations. In this example, d replaces c:
//!
//! ```text
//!  index      0 1 2 3
//!  replica    a b c d
//!  old        x x x         two of these are needed,
//!  new        x x   x       and two of these: a and b are enough, and so are a, c and d
//! ```
//!
//! A stable epoch is represented by two equal configurations, so the same code counts in both cases.

use super::{REPLICAS_MAX, majority};
use crate::base::planted::{self, Bug};

/// A set of a request's replicas, as a bit mask. Bit i stands for the target at index i.
pub type Places = u8;

const _: () = assert!(REPLICAS_MAX <= Places::BITS as usize);

/// The acknowledgements that a request requires: `count` out of `of` replicas. Recording N lets the requirement keep
/// its meaning if the request meets a different replication factor.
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

    /// Scales the requirement to another replication factor. A majority stays a majority, and half stays half. A
    /// requirement above a bare majority tolerates no more failed replicas than before.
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

/// Returns W and R for the replication factor `copies`, given the values that were configured for the factor `set_for`.
/// Their guarantees are preserved: a majority stays a majority, and if W + R > N held before, it still holds.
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

/// The replicas of a slice in one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    /// The targets that belong to this configuration.
    pub places: Places,
    /// The configuration's replication factor. It exceeds the number of bits in the mask if a replica is lost.
    pub copies: u16,
}

impl Counted {
    /// Returns the group that consists of the first `places` targets.
    #[must_use]
    pub fn first(places: usize, copies: u16) -> Counted {
        let places = ((1u16 << places) - 1) as Places;
        Counted { places, copies }
    }

    /// Returns how many of the given replicas belong to this group.
    fn of(self, places: Places) -> u16 {
        (self.places & places).count_ones() as u16
    }
}

/// A quorum rule: the replicas of the old and of the new configuration, each with the number of them that is required.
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

    /// Returns the quorum of a stable epoch, whose replicas are the first `places` targets.
    #[must_use]
    pub fn calm(places: usize, need: Need) -> Quorum {
        Quorum([(Counted::first(places, need.of), need.count); 2])
    }

    /// Returns a quorum over the same replicas, in which `needed` maps each configuration's replication factor to the
    /// number required.
    #[must_use]
    pub fn with(self, needed: impl Fn(u16) -> u16) -> Quorum {
        Quorum(self.0.map(|(list, _)| (list, needed(list.copies))))
    }

    /// Returns this quorum unchanged, unless a test has injected `bug`. In that case only the old configuration counts.
    #[must_use]
    pub(super) fn unless(self, bug: Bug) -> Quorum {
        if planted::is(bug) {
            Quorum([self.0[0]; 2])
        } else {
            self
        }
    }

    /// True if the given replicas are enough in both configurations.
    #[must_use]
    #[inline]
    pub fn is_met(self, by: Places) -> bool {
        self.0.iter().all(|(list, needed)| list.of(by) >= *needed)
    }

    /// Returns the other replicas that would bring the given set closer to a quorum.
    #[must_use]
    pub fn helping(self, those: Places) -> Places {
        let short = self
            .0
            .iter()
            .filter(|(list, needed)| list.of(those) < *needed);
        short.fold(0, |places, (list, _)| places | list.places) & !those
    }

    /// Returns how many of the given replicas count and how many are required, for the configuration with the larger
    /// shortfall.
    #[must_use]
    pub fn worst(self, of: Places) -> (u16, u16) {
        let [old, new] = self.0.map(|(list, needed)| (list.of(of), needed));
        if old.0 + new.1 <= new.0 + old.1 {
            old
        } else {
            new
        }
    }

    /// True if the quorum is a majority in both configurations.
    #[must_use]
    pub fn is_majority(self) -> bool {
        self.0.iter().all(|(list, needed)| 2 * needed > list.copies)
    }

    /// True if one replica of each configuration is enough.
    #[must_use]
    pub fn is_one(self) -> bool {
        self.0.iter().all(|(_, needed)| *needed == 1)
    }

    /// True if the two configurations differ for these replicas.
    #[must_use]
    pub fn is_joint(self) -> bool {
        self.0[0] != self.0[1]
    }
}

/// Returns the mask of the items for which the predicate holds.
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

    /// The quorums of a joint epoch and of the stable epochs before and after it intersect in each configuration.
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
