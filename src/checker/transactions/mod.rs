//! Pure. Checks that transactions are strictly serializable together with the other requests for their keys.
//!
//! The check searches for an order of the calls in which each, executed alone, gets the result that its client saw.
//! This is Wing and Gong's test of linearizability, with all keys as one object. Versions alone do not give the order,
//! because a false condition and an unknown outcome name none. They do settle most of it (`constraints`), so the
//! search seldom goes back.
//!
//! Its time can still grow exponentially with the number of unknown outcomes. Clients therefore move on to other keys
//! when a history [is full](is_full).

pub(crate) mod bank;
pub(crate) mod call;
mod constraints;
pub(crate) mod expiry;
mod http;
pub(crate) mod workload;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use self::call::{Action, Call, CallResult, Item, KeyState, Operation};
use self::constraints::{CallSet, Constraints, select};
use self::expiry::{Clocks, Stored};
use crate::base::version::Version;

/// The number of calls that fill a history. A [`CallSet`] also has room for those in progress, and for final reads.
const FULL_CALLS: usize = 90;
/// The number of unknown outcomes that fill a history.
const FULL_UNKNOWN: usize = 5;
/// The number of ordered calls that the report of a violation shows.
const CALLS_REPORTED: usize = 12;

/// True if clients should start no more requests for the keys of this history.
pub(crate) fn is_full(calls: &[Call]) -> bool {
    let unknown = calls.iter().filter(|call| call.result == CallResult::Unknown);
    calls.len() >= FULL_CALLS || unknown.count() >= FULL_UNKNOWN
}

/// What the version of a write in a transaction's answer may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Versions {
    /// The one that readers of the value see.
    Exact,
    /// Also the lower ballot of the lock, if the value may have been gone before the answer.
    OrLockBallot,
}

/// Checks the whole history of some keys that were never written before it, and returns the strictest rule for versions
/// that it meets. The error explains the violation.
pub(crate) fn check(calls: &[Call], clocks: Clocks) -> Result<Versions, String> {
    let items = calls.iter().flat_map(|call| call.operation.items());
    let keys: BTreeSet<u16> = items.map(|item| item.key).collect();
    let mut search = Search {
        calls,
        clocks,
        versions: Versions::Exact,
        keys: keys.into_iter().collect(),
        constraints: Constraints::of(calls),
        required: select(calls, |call| call.result != CallResult::Unknown),
    };
    if search.run().is_err() {
        search.versions = Versions::OrLockBallot;
        search.run().map_err(|longest| search.explain(&longest))?;
    }
    Ok(search.versions)
}

/// The beginning of a serial order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix {
    /// The calls of `order`, as a set.
    done: CallSet,
    /// The state of each of [`Search::keys`] after these calls.
    states: Vec<Stored>,
    order: Vec<usize>,
}

/// The reason why a call cannot come next.
enum Obstacle {
    /// These calls must come first.
    Follows(CallSet),
    /// The call would get another result for this key.
    Contradicts(u16),
}

struct Search<'c> {
    calls: &'c [Call],
    clocks: Clocks,
    versions: Versions,
    /// The keys of all calls, in ascending order.
    keys: Vec<u16>,
    constraints: Constraints,
    /// The calls with a known outcome. An order may leave out the others.
    required: CallSet,
}

impl Search<'_> {
    /// Looks for an order of all required calls. The error is the prefix that has most of them.
    fn run(&self) -> Result<(), Prefix> {
        let unwritten = Stored { state: KeyState { value: None, version: Some(Version::ZERO) }, expiry_ms: None };
        let mut longest = Prefix { done: 0, states: vec![unwritten; self.keys.len()], order: Vec::new() };
        let rank = |prefix: &Prefix| ((prefix.done & self.required).count_ones(), Reverse(prefix.order.len()));
        let mut waiting = BinaryHeap::from([(rank(&longest), longest.clone())]);
        let mut visited: BTreeMap<_, Vec<CallSet>> = BTreeMap::new();
        while let Some((_, prefix)) = waiting.pop() {
            let required = prefix.done & self.required;
            if required == self.required {
                return Ok(());
            }
            // A prefix can lead no further than one that has reached the same state with a subset of its unknown calls.
            let similar = visited.entry((required, prefix.states.clone())).or_default();
            if similar.iter().any(|done| done & !prefix.done == 0) {
                continue;
            }
            similar.push(prefix.done);
            let longer = self.candidates(&prefix).filter_map(|at| self.append(&prefix, at).ok()).flatten();
            waiting.extend(longer.map(|prefix| (rank(&prefix), prefix)));
            if rank(&prefix) > rank(&longest) {
                longest = prefix;
            }
        }
        Err(longest)
    }

    /// Returns the indices of the calls that real time allows to come next.
    fn candidates(&self, prefix: &Prefix) -> impl Iterator<Item = usize> {
        let left = !prefix.done;
        (0..self.calls.len()).filter(move |at| left & (1 << at) != 0 && left & self.constraints.earlier[*at] == 0)
    }

    /// Executes the call with the index `at` after `prefix`. There are several results if its answer does not show
    /// whether a value had expired.
    fn append(&self, prefix: &Prefix, at: usize) -> Result<Vec<Prefix>, Obstacle> {
        let done = prefix.done | (1 << at);
        require(self.constraints.lower[at], done)?;
        let order = [&prefix.order[..], &[at]].concat();
        let mut longer = vec![Prefix { done, states: prefix.states.clone(), order }];
        for (index, item) in self.calls[at].operation.items().iter().enumerate() {
            let place = self.keys.partition_point(|key| *key < item.key);
            let before = prefix.states[place];
            let outcomes = self.outcomes(prefix, at, index, before);
            let after = outcomes.first().ok_or(Obstacle::Contradicts(item.key))?;
            if let Some(replaced) = before.state.version.filter(|version| Some(*version) != after.state.version) {
                require(self.constraints.readers(item.key, replaced), done)?;
            }
            for mut partial in std::mem::take(&mut longer) {
                for outcome in &outcomes {
                    partial.states[place] = *outcome;
                    longer.push(partial.clone());
                }
            }
        }
        Ok(longer)
    }

    /// Returns the states in which the item `index` of the call `at` can leave its key.
    fn outcomes(&self, prefix: &Prefix, at: usize, index: usize, before: Stored) -> Vec<Stored> {
        let call = &self.calls[at];
        let item = &call.operation.items()[index];
        if matches!(call.result, CallResult::Rejected { item: failed, .. } if failed != index) {
            return vec![before];
        }
        let last_invoke = prefix.order.iter().map(|at| self.calls[*at].invoke).max().unwrap_or_default();
        let outcomes = self.clocks.views(before, call, last_invoke).filter_map(|view| {
            let mut state = execute(item, index, &call.result, view.state)?;
            if self.versions == Versions::OrLockBallot && self.may_have_lock_ballot(call, item) {
                state.version = None;
            }
            Some(before.after(call, item, view, state))
        });
        let mut outcomes: Vec<Stored> = outcomes.collect();
        outcomes.dedup();
        outcomes
    }

    /// True for a transaction's write that may have been overwritten or purged before the answer.
    fn may_have_lock_ballot(&self, call: &Call, item: &Item) -> bool {
        let overwrites = |other: &Call| {
            let has_ended = other.complete < call.invoke && other.result != CallResult::Unknown;
            let writes_key = other.operation.items().iter().any(|write| write.key == item.key && write.is_write());
            other != call && other.invoke <= call.complete && !has_ended && writes_key
        };
        matches!((&call.operation, &call.result), (Operation::Transaction(_), CallResult::Done(_)))
            && item.is_write()
            && (item.action == Action::Delete || item.expiry_ms.is_some() || self.calls.iter().any(overwrites))
    }

    fn explain(&self, longest: &Prefix) -> String {
        let mut lines = vec!["no serial order explains the transactions; the longest ends with".to_owned()];
        let last = &longest.order[longest.order.len().saturating_sub(CALLS_REPORTED)..];
        lines.extend(last.iter().map(|at| format!("  [{}]", self.calls[*at])));
        lines.push("and leaves".to_owned());
        let states = self.keys.iter().zip(&longest.states);
        lines.extend(states.map(|(key, Stored { state, .. })| format!("  key {key}: {state}")));
        lines.push("but of the calls that could come next".to_owned());
        lines.extend(self.candidates(longest).map(|at| {
            let why = match self.append(longest, at) {
                Ok(_) => "explains no other".to_owned(),
                Err(Obstacle::Contradicts(key)) => format!("contradicts key {key}"),
                Err(Obstacle::Follows(calls)) => {
                    format!("must follow [{}]", self.calls[calls.trailing_zeros() as usize])
                }
            };
            format!("  [{}] {why}", self.calls[at])
        }));
        lines.join("\n")
    }
}

/// Fails unless all of `calls` are `done`.
fn require(calls: CallSet, done: CallSet) -> Result<(), Obstacle> {
    match calls & !done {
        0 => Ok(()),
        missing => Err(Obstacle::Follows(missing)),
    }
}

/// Returns the state that an item leaves if it finds `before`, or `None` if its call cannot then have this result.
/// `index` is the position of the item in its call.
fn execute(item: &Item, index: usize, result: &CallResult, before: KeyState) -> Option<KeyState> {
    let observed = |named: Option<Version>| {
        let version = before.version.or(named);
        (named.is_none() || named == version).then_some(KeyState { version, ..before })
    };
    let value = item.action.value_after(before.value);
    match result {
        CallResult::Rejected { version, .. } => observed(*version).filter(|state| item.holds_in(*state) != Some(true)),
        _ if item.holds_in(before) == Some(false) => None,
        CallResult::Done(states) if states[index].value != value => None,
        CallResult::Done(states) if item.is_write() => Some(states[index]),
        CallResult::Done(states) => observed(states[index].version),
        CallResult::Unknown if item.is_write() => Some(KeyState { value, version: None }),
        CallResult::Unknown => Some(before),
    }
}

#[cfg(test)]
mod tests;
