//! Pure. Paxos for one value: what the next epoch is.
//!
//! ```text
//!  Prepare(ballot) ─▶ enough voters promise, and show what they have accepted ─▶ the highest of that, or the own wish
//!  Accept(ballot, epoch) ─▶ enough accept ─▶ decided
//! ```
//!
//! A voter answers only when its [`Acceptor`] is on disk. So two sides of a partition cannot both decide, and of two
//! operators one wins.

use serde::{Deserialize, Serialize};

/// No two attempts share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    pub round: u64,
    /// Random.
    pub chance: u64,
}

/// What one voter remembers, and answers with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acceptor<V> {
    pub promised: Ballot,
    pub accepted: Option<(Ballot, V)>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Acceptor<V> {
        Acceptor {
            promised: Ballot::default(),
            accepted: None,
        }
    }
}

impl<V> Acceptor<V> {
    /// Promises the ballot and, in the second phase, accepts its value; unless a higher one was promised.
    pub fn hear(&mut self, ballot: Ballot, value: Option<V>) {
        if ballot >= self.promised {
            self.promised = ballot;
            if let Some(value) = value {
                self.accepted = Some((ballot, value));
            }
        }
    }
}

/// How many of so many voters decide. `has_heir`: one of them is certainly gone, so half of all are a majority of the
/// others, which meets every majority that there was before.
#[must_use]
pub fn votes_needed(voters: usize, has_heir: bool) -> usize {
    (voters - usize::from(has_heir)) / 2 + 1
}

/// What the answers to one phase add up to.
#[derive(Debug)]
pub struct Poll<V> {
    ballot: Ballot,
    /// How many have not promised more.
    pub ayes: usize,
    /// The next ballot must exceed it.
    pub highest: Ballot,
    /// What the ayes have accepted last: it may have been decided.
    pub accepted: Option<(Ballot, V)>,
}

impl<V> Poll<V> {
    #[must_use]
    pub fn new(ballot: Ballot) -> Poll<V> {
        Poll {
            ballot,
            ayes: 0,
            highest: ballot,
            accepted: None,
        }
    }

    /// To be called at most once for each voter.
    pub fn add(&mut self, answer: Acceptor<V>) {
        self.highest = self.highest.max(answer.promised);
        if answer.promised == self.ballot {
            self.ayes += 1;
            let both = self.accepted.take().into_iter().chain(answer.accepted);
            self.accepted = both.max_by_key(|(ballot, _)| *ballot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three proposers with a wish each; messages arrive in any order, or never. Returns all that was decided.
    fn decided(seed: u64, forgets: bool) -> Vec<u64> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut voters = vec![Acceptor::default(); rng.usize(2..=5)];
        let all = voters.len();
        let mut gone = false;
        let begin = |round, chance| {
            (
                Poll::new(Ballot { round, chance }),
                None,
                (0..all).collect::<Vec<_>>(),
            )
        };
        let mut proposers: Vec<_> = (0..3).map(|chance| begin(1, chance)).collect();
        let mut decided = Vec::new();
        for _ in 0..80 {
            let (poll, value, unasked) = &mut proposers[rng.usize(..3)];
            let Ballot { chance, .. } = poll.ballot;
            gone |= rng.u8(..40) == 0;
            if forgets && rng.u8(..8) == 0 {
                voters[rng.usize(..all)] = Acceptor::default();
            }
            if unasked.is_empty() {
                (*poll, *value, *unasked) = begin(poll.highest.round + 1, chance);
            }
            let at = unasked.swap_remove(rng.usize(..unasked.len()));
            if rng.u8(..4) > 0 && !(gone && at == 0) {
                voters[at].hear(poll.ballot, *value);
                // Who counts on an heir has not heard the member that it replaces.
                if !(chance == 0 && at == 0) {
                    poll.add(voters[at].clone());
                }
            }
            if poll.ayes >= votes_needed(all, gone && chance == 0) {
                decided.extend(*value);
                *value = Some(poll.accepted.map_or(chance, |(_, value)| value));
                (*poll, *unasked) = (Poll::new(poll.ballot), (0..all).collect());
            }
        }
        decided.dedup();
        decided
    }

    #[test]
    fn one_value_is_decided_unless_voters_forget() {
        let counts = |forgets| (0..20_000).map(move |seed| decided(seed, forgets).len());
        assert_eq!(counts(false).max(), Some(1));
        assert!(counts(false).sum::<usize>() > 10_000);
        assert!(counts(true).any(|count| count > 1));
    }
}
