//! Pure. Single-decree Paxos, by which the members decide the next epoch.
//!
//! ```text
//!  Prepare(ballot)        A quorum of acceptors promises the ballot and returns what it has accepted. The proposer
//!                         takes the value with the highest ballot or, if there is none, its own.
//!  Accept(ballot, value)  The value is chosen once a quorum has accepted it.
//! ```
//!
//! An acceptor replies only after its [`Acceptor`] state is on disk. The two sides of a partition therefore cannot both
//! decide, and only one of two concurrent changes wins.

use serde::{Deserialize, Serialize};

/// The number of one Paxos attempt, ordered by `round` and then by `chance`. No two attempts share a ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    /// A counter that the proposer raises in order to exceed the ballots that it has seen.
    pub round: u64,
    /// A random number that distinguishes the ballots of different proposers in the same round.
    pub chance: u64,
}

/// The durable state of one Paxos acceptor, which is also its reply in both phases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acceptor<V> {
    /// The highest ballot promised. Lower ballots are ignored.
    pub promised: Ballot,
    /// The value that was accepted last, with its ballot.
    pub accepted: Option<(Ballot, V)>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Acceptor<V> {
        Acceptor { promised: Ballot::default(), accepted: None }
    }
}

impl<V> Acceptor<V> {
    /// Handles a prepare request (`value` is `None`) or an accept request: promises the ballot and accepts the value,
    /// if any. Does nothing if a higher ballot has been promised.
    pub(crate) fn handle(&mut self, ballot: Ballot, value: Option<V>) {
        if ballot >= self.promised {
            self.promised = ballot;
            if let Some(value) = value {
                self.accepted = Some((ballot, value));
            }
        }
    }
}

/// Returns the quorum size for `voters` acceptors, which is normally a majority.
///
/// `has_in_place_replacement` says that one acceptor's data directory has been replaced and can never vote again. Half
/// of all acceptors are then enough: they are a majority of the others, which intersects every earlier majority.
#[must_use]
pub(crate) fn votes_needed(voters: usize, has_in_place_replacement: bool) -> usize {
    (voters - usize::from(has_in_place_replacement)) / 2 + 1
}

/// The combined replies to one Paxos phase.
#[derive(Debug)]
pub(crate) struct PhaseResult<V> {
    ballot: Ballot,
    /// The number of acceptors that have promised this ballot and no higher one.
    pub agreed: usize,
    /// The highest ballot seen. The next attempt must exceed it.
    pub highest: Ballot,
    /// The accepted value with the highest ballot among the acceptors counted in `agreed`. It may already be chosen, so
    /// the proposer must propose it instead of its own value.
    pub accepted: Option<(Ballot, V)>,
}

impl<V> PhaseResult<V> {
    #[must_use]
    pub(crate) fn new(ballot: Ballot) -> PhaseResult<V> {
        PhaseResult { ballot, agreed: 0, highest: ballot, accepted: None }
    }

    /// Counts the reply of one acceptor. Must be called at most once for each acceptor.
    pub(crate) fn add(&mut self, reply: Acceptor<V>) {
        self.highest = self.highest.max(reply.promised);
        if reply.promised == self.ballot {
            self.agreed += 1;
            let both = self.accepted.take().into_iter().chain(reply.accepted);
            self.accepted = both.max_by_key(|(ballot, _)| *ballot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_size::sized;

    /// Runs three proposers, each with its own value, while messages are reordered and lost. Returns the chosen values.
    fn chosen_values(seed: u64, forgets: bool) -> Vec<u64> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut voters = vec![Acceptor::default(); rng.usize(2..=5)];
        let all = voters.len();
        let mut gone = false;
        let begin = |round, chance| (PhaseResult::new(Ballot { round, chance }), None, (0..all).collect::<Vec<_>>());
        let mut proposers: Vec<_> = (0..3).map(|chance| begin(1, chance)).collect();
        let mut chosen_values = Vec::new();
        for _ in 0..80 {
            let (phase, value, remaining) = &mut proposers[rng.usize(..3)];
            let Ballot { chance, .. } = phase.ballot;
            gone |= rng.u8(..40) == 0;
            if forgets && rng.u8(..8) == 0 {
                voters[rng.usize(..all)] = Acceptor::default();
            }
            if remaining.is_empty() {
                (*phase, *value, *remaining) = begin(phase.highest.round + 1, chance);
            }
            let at = remaining.swap_remove(rng.usize(..remaining.len()));
            if rng.u8(..4) > 0 && !(gone && at == 0) {
                voters[at].handle(phase.ballot, *value);
                // Proposer 0 may use the smaller quorum for a replaced acceptor 0, so it never counts that acceptor's
                // reply.
                if !(chance == 0 && at == 0) {
                    phase.add(voters[at].clone());
                }
            }
            if phase.agreed >= votes_needed(all, gone && chance == 0) {
                chosen_values.extend(*value);
                *value = Some(phase.accepted.map_or(chance, |(_, value)| value));
                *phase = PhaseResult::new(phase.ballot);
                *remaining = (0..all).collect();
            }
        }
        chosen_values.dedup();
        chosen_values
    }

    #[test]
    fn one_value_is_chosen_unless_acceptors_lose_state() {
        let runs = |forgets| {
            if forgets { 20_000 } else { sized(1_000, 20_000) }
        };
        let counts = |forgets| (0..runs(forgets)).map(move |seed| chosen_values(seed, forgets).len());
        assert_eq!(counts(false).max(), Some(1));
        assert!(counts(false).sum::<usize>() as u64 > runs(false) / 2);
        assert!(counts(true).any(|count| count > 1));
    }
}
