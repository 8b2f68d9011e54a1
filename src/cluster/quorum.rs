//! Pure. Quorums: which sets of replicas are enough for a request.
//!
//! A request needs a number of replicas from the configuration or, in a joint epoch, from each of the two
//! configurations, which is a joint quorum. In this example, d replaces c:
//!
//! ```text
//!  index      0 1 2 3
//!  replica    a b c d
//!  old        x x x         two of these are needed,
//!  new        x x   x       and two of these: a and b are enough, and so are a, c and d
//! ```
//!
//! A stable epoch is represented by two equal configurations, so the same code counts in both cases.

pub(super) mod targets;

use super::{REPLICAS_MAX, majority};
use crate::base::bugs;
use crate::base::bugs::Bug;

/// Tells the operator what a majority of two replicas costs.
pub(crate) const TWO_REPLICAS_ADVICE: &str = "requests need both of a key's two replicas, so they fail while either \
    restarts: use a third member and N = 3, or choose -consistency one";

/// A set of a request's replicas, as a bit mask. Bit i stands for the target at index i.
pub(crate) type ReplicaMask = u8;

const _: () = assert!(REPLICAS_MAX <= ReplicaMask::BITS as usize);

/// The number of bits in each mask. The baseline of x86-64 has no instruction that counts them.
static REPLICAS_IN_MASK: [u8; 256] = {
    let mut counts = [0; 256];
    let mut mask = 0;
    while mask < counts.len() {
        counts[mask] = mask.count_ones() as u8;
        mask += 1;
    }
    counts
};

/// The acknowledgements that a request requires: `count` out of `of` replicas. Recording N lets the requirement keep
/// its meaning if the request meets a different replication factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RequiredAcks {
    pub count: u16,
    pub of: u16,
}

impl RequiredAcks {
    #[must_use]
    pub(crate) fn majority(of: u16) -> RequiredAcks {
        RequiredAcks { count: majority(of), of }
    }

    #[must_use]
    #[inline]
    pub(crate) fn is_majority(self) -> bool {
        2 * self.count > self.of
    }

    /// Scales the requirement to another replication factor. A majority stays a majority, and half stays half. A
    /// requirement above a bare majority tolerates no more failed replicas than before.
    #[must_use]
    #[inline]
    pub(crate) fn scaled(self, replication_factor: u16) -> u16 {
        let RequiredAcks { count, of } = self;
        match count {
            _ if replication_factor == of => count,
            _ if count == majority(of) && (count < of || of == 1) => majority(replication_factor),
            _ if self.is_majority() => majority(replication_factor).max(replication_factor.saturating_sub(of - count)),
            2.. if 2 * count == of => replication_factor.div_ceil(2),
            _ => count.min(replication_factor),
        }
    }
}

/// The replicas that a client's request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Required {
    /// A number of the key's replicas, in whichever zones they are.
    Global(RequiredAcks),
    /// A majority of the key's replicas in the coordinator's zone.
    LocalQuorum,
}

impl Required {
    /// Returns the requirement of a majority of `of` replicas, in whichever zones they are.
    pub(crate) fn majority(of: u16) -> Required {
        Required::Global(RequiredAcks::majority(of))
    }

    /// Returns the number of replicas that the request is certain to reach, in whichever zones they are.
    pub(crate) fn count(self) -> u16 {
        match self {
            Required::Global(acks) => acks.count,
            Required::LocalQuorum => 1,
        }
    }

    /// True if the replicas are a majority of all zones together, so that they meet those of every Paxos round.
    #[inline]
    pub(crate) fn is_majority(self) -> bool {
        matches!(self, Required::Global(acks) if acks.is_majority())
    }

    /// True if any two requests through one node that need these replicas have one of them in common.
    pub(crate) fn overlaps(self) -> bool {
        self.is_majority() || self == Required::LocalQuorum
    }
}

/// The W and R that an operator has chosen. One that is `None` is a majority of however many replicas there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChosenQuorums {
    pub write: Option<u16>,
    pub read: Option<u16>,
}

impl ChosenQuorums {
    /// Returns W and R for `replication_factor`, if they were chosen for the factor `configured_for`.
    pub(crate) fn resolve(self, configured_for: u16, replication_factor: u16) -> (u16, u16) {
        let default = majority(configured_for.min(replication_factor));
        scale_quorums((self.write.unwrap_or(default), self.read.unwrap_or(default)), configured_for, replication_factor)
    }
}

/// Returns W and R for the replication factor `replication_factor`, given the values that were configured for the
/// factor `configured_for`. Their guarantees are preserved: a majority stays a majority, and if W + R > N held before,
/// it still holds.
#[must_use]
fn scale_quorums((write, read): (u16, u16), configured_for: u16, replication_factor: u16) -> (u16, u16) {
    let scale = |count: u16| {
        if 2 * count > configured_for {
            count.max(majority(replication_factor)).min(replication_factor)
        } else {
            count.min(replication_factor)
        }
    };
    let (w, r) = (scale(write), scale(read));
    match (replication_factor + 1).saturating_sub(w + r) {
        short if write + read > configured_for && w >= r => (w + short, r),
        short if write + read > configured_for => (w, r + short),
        _ => (w, r),
    }
}

/// The replicas of a slice in one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuorumGroup {
    /// The targets that belong to this configuration.
    pub places: ReplicaMask,
    /// The configuration's replication factor. It exceeds the number of replicas in `places` if the operator has
    /// declared one of them lost.
    pub replication_factor: u16,
}

impl QuorumGroup {
    /// Returns the group that consists of the first `len` targets.
    #[must_use]
    pub(crate) fn first(len: usize, replication_factor: u16) -> QuorumGroup {
        let mask = ((1u16 << len) - 1) as ReplicaMask;
        QuorumGroup { places: mask, replication_factor }
    }

    /// Returns how many of the given replicas belong to this group.
    fn count(self, mask: ReplicaMask) -> u16 {
        REPLICAS_IN_MASK[usize::from(self.places & mask)].into()
    }
}

/// A quorum rule: the replicas of the old and of the new configuration, each with the number of them that is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorum([(QuorumGroup, u16); 2]);

impl Quorum {
    #[must_use]
    #[inline]
    pub(crate) fn new(groups: [QuorumGroup; 2], required: RequiredAcks) -> Quorum {
        if bugs::is_active(Bug::UnionQuorum) && groups[0] != groups[1] {
            let mask = groups[0].places | groups[1].places;
            return Quorum([(QuorumGroup { places: mask, ..groups[0] }, required.count); 2]);
        }
        Quorum(groups.map(|group| (group, required.scaled(group.replication_factor))))
    }

    /// Returns the quorum that requires a majority of each group.
    pub(super) fn majorities(groups: [QuorumGroup; 2]) -> Quorum {
        let needed = |replication_factor| {
            if bugs::is_active(Bug::OneLocalReplicaSuffices) { 1 } else { majority(replication_factor) }
        };
        Quorum(groups.map(|group| (group, needed(group.replication_factor))))
    }

    /// Returns this quorum with `new` as its second group, of which it requires as many replicas as of the first, or
    /// all if `new` has fewer.
    pub(super) fn with_as_many_of(self, new: QuorumGroup) -> Quorum {
        let (old, needed) = self.0[0];
        Quorum([(old, needed), (new, needed.min(new.replication_factor))])
    }

    /// True if the reply of the replica at index `index` counts in either configuration.
    pub(crate) fn counts(self, index: usize) -> bool {
        (self.0[0].0.places | self.0[1].0.places) >> index & 1 == 1
    }

    /// Returns the quorum of a stable epoch, whose replicas are the first `len` targets.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn stable(len: usize, needed: u16) -> Quorum {
        Quorum([(QuorumGroup::first(len, len as u16), needed); 2])
    }

    /// Returns a quorum over the same replicas, in which `needed` maps each configuration's replication factor to the
    /// number required.
    #[must_use]
    pub(crate) fn with(self, needed: impl Fn(u16) -> u16) -> Quorum {
        Quorum(self.0.map(|(group, _)| (group, needed(group.replication_factor))))
    }

    /// Returns the quorum of half of the same replicas, rounded up. Every majority includes one of them.
    pub(super) fn half(self) -> Quorum {
        self.with(|n| n.div_ceil(2))
    }

    /// Returns the quorum in which only the old configuration counts.
    pub(super) fn of_old_configuration(self) -> Quorum {
        Quorum([self.0[0]; 2])
    }

    /// Returns this quorum unchanged, unless a test has injected `bug`. In that case only the old configuration counts.
    #[must_use]
    pub(super) fn unless_injected(self, bug: Bug) -> Quorum {
        if bugs::is_active(bug) { self.of_old_configuration() } else { self }
    }

    /// True if the given replicas are enough in both configurations.
    #[must_use]
    #[inline]
    pub(crate) fn is_met(self, replied: ReplicaMask) -> bool {
        self.0.iter().all(|(group, needed)| group.count(replied) >= *needed)
    }

    /// Returns the other replicas that would bring the given set closer to a quorum.
    #[must_use]
    #[inline]
    pub(crate) fn useful_replicas(self, replied: ReplicaMask) -> ReplicaMask {
        let short = self.0.iter().filter(|(group, needed)| group.count(replied) < *needed);
        short.fold(0, |mask, (group, _)| mask | group.places) & !replied
    }

    /// Returns how many of the given replicas count and how many are required, for the configuration with the larger
    /// shortfall.
    #[must_use]
    #[inline]
    pub(crate) fn progress(self, replied: ReplicaMask) -> (u16, u16) {
        let [old, new] = self.0.map(|(group, needed)| (group.count(replied), needed));
        if old.0 + new.1 <= new.0 + old.1 { old } else { new }
    }

    /// True if the quorum is a majority in both configurations.
    #[must_use]
    #[inline]
    pub(crate) fn is_majority(self) -> bool {
        self.0.iter().all(|(group, needed)| 2 * needed > group.replication_factor)
    }

    /// True if one replica of each configuration is enough.
    #[must_use]
    #[inline]
    pub(crate) fn is_one(self) -> bool {
        self.0.iter().all(|(_, needed)| *needed == 1)
    }

    /// True if the two configurations differ for these replicas.
    #[must_use]
    pub(crate) fn is_joint(self) -> bool {
        self.0[0] != self.0[1]
    }
}

/// Returns the mask of the items for which the predicate holds.
pub(crate) fn mask_of<T>(all: impl IntoIterator<Item = T>, predicate: impl Fn(T) -> bool) -> ReplicaMask {
    let all = all.into_iter().enumerate();
    all.fold(0, |mask, (at, one)| mask | ReplicaMask::from(predicate(one)) << at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_quorum_needs_both_configurations() {
        let group = |mask| QuorumGroup { places: mask, replication_factor: 3 };
        let quorum = Quorum::new([group(0b0111), group(0b1011)], RequiredAcks::majority(3));
        let enough: Vec<ReplicaMask> = (0..16).filter(|replied| quorum.is_met(*replied)).collect();
        assert_eq!(enough, [0b0011, 0b0111, 0b1011, 0b1101, 0b1110, 0b1111]);
        assert_eq!(quorum.useful_replicas(0b0101), 0b1010);
        assert_eq!(quorum.progress(0b0101), (1, 2));
    }

    /// The quorums of a joint epoch and of the stable epochs before and after it intersect in each configuration.
    #[test]
    fn quorums_intersect_when_n_changes() {
        let all = || 1..=REPLICAS_MAX as u16;
        for (configured_for, w, r) in all().flat_map(|n| (1..=n).flat_map(move |w| (1..=n).map(move |r| (n, w, r)))) {
            assert_eq!(scale_quorums((w, r), configured_for, configured_for), (w, r));
            for (n, most) in all().flat_map(|n| (n..=REPLICAS_MAX as u16).map(move |most| (n, most))) {
                let stable = scale_quorums((w, r), configured_for, n);
                let joint = scale_quorums((w, r), configured_for, most);
                let scaled = |count| RequiredAcks { count, of: most }.scaled(n);
                for (write, read) in
                    [stable.0, scaled(joint.0)].into_iter().flat_map(|w| [(w, stable.1), (w, scaled(joint.1))])
                {
                    let case = format!("W={w} R={r} of {configured_for}, {n} beside {most}: {write} and {read}");
                    assert!(write <= n && read <= n, "{case}");
                    assert!(w + r <= configured_for || write + read > n, "{case}");
                    assert!(2 * w <= configured_for || 2 * write > n, "{case}");
                }
            }
        }
        assert_eq!(scale_quorums((2, 2), 3, 5), (3, 3));
        assert_eq!(scale_quorums((3, 1), 3, 5), (5, 1));
        assert_eq!(scale_quorums((1, 1), 3, 5), (1, 1));
    }

    #[test]
    fn a_quorum_that_was_not_chosen_is_a_majority_of_any_number_of_replicas() {
        let all = || 1..=REPLICAS_MAX as u16;
        for (configured_for, n) in all().flat_map(|configured_for| all().map(move |n| (configured_for, n))) {
            assert_eq!(ChosenQuorums::default().resolve(configured_for, n), (majority(n), majority(n)));
            for w in 1..=configured_for {
                let (write, read) = ChosenQuorums { write: Some(w), read: None }.resolve(configured_for, n);
                let case = format!("W={w} of {configured_for} with {n}: {write} and {read}");
                assert!((majority(n)..=n).contains(&read), "{case}");
                assert!(2 * w < configured_for || write + read > n, "{case}");
            }
        }
        assert_eq!(ChosenQuorums { write: Some(3), read: None }.resolve(3, 3), (3, 2));
        assert_eq!(ChosenQuorums { write: None, read: Some(1) }.resolve(5, 5), (3, 1));
    }
}
