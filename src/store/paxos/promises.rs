//! Pure. The Paxos promises that a shard has made to the proposers of conditional writes (`cluster::cas`).
//!
//! ```text
//!  made ─▶ open ── a row at least that new is stored ─▶ fulfilled ── a few seconds ─▶ forgotten, covered by the floor
//! ```
//!
//! A promise of ballot g means that no row of the key with a version below g *counts* towards a quorum on this replica
//! any more. Such rows are still stored, so hints and repairs need not know about promises. But a request that writes
//! or reads such a row is informed of the promise.
//!
//! Open promises are durable: they are in the WAL and, after a flush, in the manifest. Fulfilled promises are
//! remembered only to make the reply exact. Without them, every write below the floor is reported as preempted, which
//! is safe and costs its writer a read.
//!
//! The promises also tell which rounds are under way, so that fast rounds keep out of their way. Safety does not need
//! that, but two rounds at once can hide each other's outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::{KeyHash, Map};
use crate::base::limits::tunables::Tunables;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::store::format::edit::OpenPromises;

/// The maximum number of abandoned promises that one sweep returns.
const ABANDONED_MAX: usize = 64;
/// The number of ballot fences that the keys of a shard share. The fence of another key can cost a round one retry.
const FENCES: usize = 32;
/// The longest time for which a fast round of this node keeps other rounds out. It suffices to give up on a silent peer
/// and to settle the outcome.
const OWN_ROUND_TIME_MAX: Duration = Duration::from_millis(900);

/// The acceptor state of all keys of a shard.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    /// The promises for which no row with at least their ballot has been stored yet.
    open: BTreeMap<Box<[u8]>, OpenPromise>,
    /// The highest ballot promised for each key hash, for promises that have been fulfilled. There are two generations:
    /// since the last sweep, and before it.
    fulfilled: [Map<u64, Version>; 2],
    /// The hashes of the keys whose promise was fulfilled by another row than that of its round, which may therefore
    /// still be under way. They have the same generations.
    overtaken: [BTreeSet<u64>; 2],
    own_rounds: BTreeMap<Box<[u8]>, OwnRound>,
    /// An upper bound on the ballots of all forgotten promises.
    floor: Version,
    /// An upper bound on the ballots of all promises.
    highest: Version,
    /// The ballot fences that reads have raised, by key hash. They concern only prepare messages that are already under
    /// way, which no later process receives, so they need not be durable.
    fences: [Version; FENCES],
    /// The pages that are being read for majority scans, each with the keys whose promises were fulfilled meanwhile.
    readers: Vec<(PageReader, Vec<Box<[u8]>>)>,
    /// The number of such pages so far.
    reads_begun: u64,
    tunables: Tunables,
}

/// Identifies the read of a page, from [`Promises::begin_read`] to [`Promises::end_read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageReader(u64);

#[derive(Debug)]
struct OpenPromise {
    ballot: Version,
    /// An upper bound on the ballots of all promises ever made for the key.
    max_promised: Version,
    /// True if the promise was already open at the last sweep.
    is_old: bool,
}

/// A fast round that this node has begun.
#[derive(Debug)]
struct OwnRound {
    ballot: Version,
    until: Instant,
    /// True once ordinary rounds of this node are to settle its outcome.
    is_in_doubt: bool,
}

fn key_token(key: &[u8]) -> u64 {
    KeyHash::of(key).fingerprint()
}

fn fence_index(key: &[u8]) -> usize {
    (key_token(key) % FENCES as u64) as usize
}

impl Promises {
    pub(crate) fn new(tunables: Tunables) -> Promises {
        Promises { tunables, ..Promises::default() }
    }

    /// Initialises the bounds after a restart, when only the open promises are known. All other promises were fulfilled
    /// by rows with versions up to `newest`.
    pub(crate) fn resume(&mut self, newest: Version) {
        self.highest = self.highest.max(newest);
        self.floor = self.highest;
        self.fulfilled = Default::default();
        self.overtaken = Default::default();
        for open in self.open.values_mut() {
            open.max_promised = self.floor;
        }
        if bugs::is_active(Bug::PromiseInMemory) {
            *self = Promises::default();
        }
    }

    pub(crate) fn highest(&self) -> Version {
        self.highest
    }

    pub(crate) fn has_capacity_for(&self, key: &[u8]) -> bool {
        self.open.len() < self.tunables.promises_open_max || self.open.contains_key(key)
    }

    /// Records a promise, unless the key has an open promise with at least this ballot.
    pub(crate) fn record(&mut self, key: &[u8], ballot: Version) {
        if self.open.get(key).is_none_or(|open| open.ballot < ballot) {
            let max_promised = ballot.max(self.max_promised(key));
            let is_old = false;
            self.open.insert(key.into(), OpenPromise { ballot, max_promised, is_old });
            self.highest = self.highest.max(ballot);
            debug_assert!(max_promised <= self.highest, "`highest` bounds all promises");
        }
    }

    /// True if a fast round may take `ballot` for a key whose newest row, even if it is only queued, has the version
    /// `newest`. No ballot as high has been promised then, and no other round seems to be under way.
    pub(super) fn allows_fast_round(&self, key: &[u8], newest: Version, ballot: Version) -> bool {
        let is_in_round = self.open.get(key).is_some_and(|open| open.ballot != newest)
            || self.overtaken.iter().any(|keys| keys.contains(&key_token(key)))
            || self.own_rounds.contains_key(key);
        self.max_promised(key) < ballot
            && self.fence_above(key, ballot).is_none()
            && self.has_capacity_for(key)
            && !is_in_round
    }

    pub(super) fn begin_own_round(&mut self, key: &[u8], ballot: Version, now: Instant) {
        self.own_rounds.insert(key.into(), OwnRound { ballot, until: now + OWN_ROUND_TIME_MAX, is_in_doubt: false });
    }

    /// Returns the ballot of the own fast round for whose sake an ordinary prepare is refused, if there is one.
    pub(super) fn refusing_round(&mut self, key: &[u8], is_own_prepare: bool, now: Instant) -> Option<Version> {
        let round = self.own_rounds.get(key)?;
        if now >= round.until {
            // The prepare may rely on the round's promise in place of its own, so that can no longer be withdrawn.
            self.own_rounds.remove(key);
            return None;
        }
        (!(is_own_prepare && round.is_in_doubt)).then_some(round.ballot)
    }

    pub(super) fn doubt_own_round(&mut self, key: &[u8], ballot: Version) {
        if let Some(round) = self.own_rounds.get_mut(key).filter(|round| round.ballot == ballot) {
            round.is_in_doubt = true;
        }
    }

    /// Returns false if the key has no own round with this ballot.
    pub(super) fn end_own_round(&mut self, key: &[u8], ballot: Version) -> bool {
        self.own_rounds.get(key).is_some_and(|round| round.ballot == ballot) && self.own_rounds.remove(key).is_some()
    }

    /// Ends an own round, and drops its promise. No row may have its ballot, now or later. The key had no other open
    /// promise before, and all prepares since have been refused, so its earlier bound holds again.
    pub(super) fn withdraw_own_round(&mut self, key: &[u8], ballot: Version) {
        if self.end_own_round(key, ballot) && self.open.get(key).is_some_and(|open| open.ballot == ballot) {
            self.open.remove(key);
        }
    }

    pub(crate) fn raise_fence(&mut self, key: &[u8], fence: Version) {
        let current = &mut self.fences[fence_index(key)];
        *current = fence.max(*current);
    }

    pub(crate) fn fence_above(&self, key: &[u8], ballot: Version) -> Option<Version> {
        let fence = self.fences[fence_index(key)];
        (fence > ballot && !bugs::is_active(Bug::BallotFenceIgnored)).then_some(fence)
    }

    /// Returns an upper bound on the ballots that were ever promised for `key`.
    pub(super) fn max_promised(&self, key: &[u8]) -> Version {
        let fulfilled = || self.fulfilled.iter().find_map(|fulfilled| fulfilled.get(&key_token(key)).copied());
        let open = self.open.get(key).map(|open| open.max_promised);
        open.or_else(fulfilled).unwrap_or(self.floor)
    }

    /// Returns a ballot above `version` that may have been promised for `key`, for a row that is being written now.
    #[inline]
    pub(crate) fn preempting_ballot(&self, key: &[u8], version: Version) -> Option<Version> {
        if version >= self.highest || bugs::is_active(Bug::PromiseIgnored) {
            return None;
        }
        Some(self.max_promised(key)).filter(|max_promised| *max_promised > version)
    }

    /// Returns the open promise for `key` whose ballot is above `newest`, the version of the key's newest row.
    #[inline]
    pub(crate) fn open_ballot_above(&mut self, key: &[u8], newest: Version) -> Option<Version> {
        if self.open.is_empty() {
            return None;
        }
        self.on_row_stored(key, newest);
        let open = self.open.get_mut(key)?;
        // The newest row has fulfilled every promise that is no longer open.
        open.max_promised = open.ballot;
        Some(open.ballot)
    }

    /// Records that a row is on stable storage, which fulfils an open promise with a ballot up to its version.
    #[inline]
    pub(crate) fn on_row_stored(&mut self, key: &[u8], version: Version) {
        if !self.open.is_empty() {
            self.fulfil(key, version);
        }
    }

    fn fulfil(&mut self, key: &[u8], version: Version) {
        if let Some(open) = self.open.get(key).filter(|open| open.ballot <= version) {
            let max_promised = self.fulfilled[0].entry(key_token(key)).or_default();
            *max_promised = open.max_promised.max(*max_promised);
            if open.ballot != version {
                self.overtaken[0].insert(key_token(key));
            }
            self.open.remove(key);
            for (_, fulfilled) in &mut self.readers {
                fulfilled.push(key.into());
            }
            if self.fulfilled[0].len() >= self.tunables.promises_fulfilled_max {
                self.forget();
            }
        }
    }

    /// Forgets the older generation of fulfilled promises, raises the floor to cover it, and starts a new generation.
    fn forget(&mut self) {
        self.overtaken.swap(0, 1);
        self.overtaken[0].clear();
        self.fulfilled.swap(0, 1);
        let ballots = std::mem::take(&mut self.fulfilled[0]).into_values();
        self.floor = ballots.fold(self.floor, Version::max);
    }

    /// Forgets the promises that were fulfilled before the last sweep. Returns the keys of abandoned promises, which
    /// were already open at that sweep.
    pub(crate) fn sweep(&mut self) -> Vec<Box<[u8]>> {
        self.forget();
        let mut abandoned = Vec::new();
        for (key, open) in &mut self.open {
            let is_reported = open.is_old && abandoned.len() < ABANDONED_MAX;
            abandoned.extend(is_reported.then(|| key.clone()));
            open.is_old = !is_reported;
        }
        abandoned
    }

    /// Begins to collect the keys whose promises are fulfilled, because a page that waits for the disk may return
    /// their earlier rows.
    pub(crate) fn begin_read(&mut self) -> PageReader {
        self.reads_begun += 1;
        let reader = PageReader(self.reads_begun);
        self.readers.push((reader, Vec::new()));
        reader
    }

    /// Returns the keys whose promises were fulfilled since the read began.
    pub(crate) fn end_read(&mut self, reader: PageReader) -> Vec<Box<[u8]>> {
        let at = self.readers.iter().position(|(other, _)| *other == reader);
        self.readers.swap_remove(at.expect("a read ends once")).1
    }

    pub(super) fn is_open(&self, key: &[u8]) -> bool {
        self.open.contains_key(key)
    }

    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the keys with an open promise in ascending order, from `lowest` on.
    pub(crate) fn open_keys_from(&self, lowest: &[u8]) -> impl Iterator<Item = &[u8]> + use<'_> {
        self.open.range::<[u8], _>((Bound::Included(lowest), Bound::Unbounded)).map(|(key, _)| &**key)
    }

    pub(crate) fn list_open(&self) -> OpenPromises {
        self.open.iter().map(|(key, open)| (key.clone(), open.ballot)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_size::seeds;

    #[test]
    fn no_row_below_a_promise_ever_counts() {
        for seed in seeds(300) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut promises = Promises::default();
            let mut promised = [Version::ZERO; 3];
            let mut rows = [Version::ZERO; 3];
            for step in 0..200 {
                let at = rng.usize(..3);
                let version = Version::at_ms(step + rng.u64(1..20));
                let key = &[at as u8];
                match rng.u8(..10) {
                    0..3 => {
                        promises.record(key, version);
                        promised[at] = promised[at].max(version);
                    }
                    3..6 => {
                        let preempting = promises.preempting_ballot(key, version);
                        assert!(preempting.unwrap_or(version) >= promised[at], "seed {seed}");
                        promises.on_row_stored(key, version);
                        rows[at] = rows[at].max(version);
                    }
                    6..8 => {
                        let open = Some(promised[at]).filter(|ballot| *ballot > rows[at]);
                        assert_eq!(promises.open_ballot_above(key, rows[at]), open, "seed {seed}");
                    }
                    8 => drop(promises.sweep()),
                    _ => {
                        for (key, ballot) in std::mem::take(&mut promises).list_open() {
                            promises.record(&key, ballot);
                        }
                        promises.resume(rows.into_iter().max().unwrap());
                    }
                }
            }
        }
    }

    #[test]
    fn promises_are_per_key_and_abandoned_ones_are_reported() {
        let mut promises = Promises::default();
        promises.record(b"a", Version::at_ms(9));
        assert_eq!(promises.preempting_ballot(b"b", Version::at_ms(5)), None);
        assert!(promises.sweep().is_empty());
        assert_eq!(promises.sweep(), [Box::from(*b"a")]);
    }
}
