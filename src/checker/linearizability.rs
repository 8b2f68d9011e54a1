//! Pure. Checks that the operations on keys with conditional writes are linearizable.
//!
//! Nearly every response names a version, so no search for a linearization is needed: the versions give the order.
//!
//! - Each version belongs to one write that was not refused, and each write has one version.
//! - A call observes at least the version of every call that completed before it began, and a write gets a higher one.
//! - A condition was true for the version directly before its write, or false for the version that its `412` names.
//! - A value disappears when it expires, and not earlier.
//!
//! One kind of write may be linearized elsewhere than its version says: a plain write that no call has observed may
//! take effect directly before another plain write that was concurrent with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::record::{Anomaly, Outcome};
use crate::base::condition::Condition;
use crate::base::time::Instant;
use crate::base::version::Version;

/// One request with a majority quorum, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub key: u16,
    pub invoke: Instant,
    pub complete: Instant,
    /// The requested write, or `None` for a read.
    pub write: Option<Change>,
    /// The result that the client received.
    pub told: CallResult,
}

/// The parameters of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// A number that is unique to this write, or `None` for a delete.
    pub value: Option<u64>,
    pub condition: Option<Condition>,
    pub ttl: Option<Duration>,
}

/// The result of a call. A version is zero if the response named none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallResult {
    /// A write ended with this outcome.
    Wrote(Outcome),
    /// The condition was false for this version.
    Unmet(Version),
    /// A read returned this value, or absence, with this version.
    Saw(Option<u64>, Version),
}

/// The deviations that the check tolerates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// The maximum error of the nodes' clocks, or `None` if it is unbounded.
    pub clocks: Option<Duration>,
    /// True if the nodes may have purged tombstones.
    pub forgets: bool,
}

/// Checks that the calls on each key are linearizable.
pub(crate) fn check(calls: &[Call], tolerance: Tolerance) -> Result<(), Anomaly> {
    let mut by_key: BTreeMap<u16, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        if !(tolerance.forgets && call.seen() == Some(Version::ZERO)) {
            by_key.entry(call.key).or_default().push(call);
        }
    }
    by_key.into_iter().try_for_each(|(key, calls)| {
        let checked = KeyHistory::new(&calls, tolerance).and_then(|key| key.check());
        checked.map_err(|text| Anomaly { key, text })
    })
}

impl Call {
    /// Returns the version that a read or a failed condition has observed.
    fn seen(&self) -> Option<Version> {
        match self.told {
            CallResult::Unmet(version) | CallResult::Saw(_, version) => Some(version),
            CallResult::Wrote(_) => None,
        }
    }

    fn condition(&self) -> Option<Condition> {
        self.write?.condition
    }

    fn value(&self) -> Option<u64> {
        self.write?.value
    }

    /// Returns the latest time at which the call can have taken effect.
    fn end(&self) -> Instant {
        match self.told {
            CallResult::Wrote(Outcome::Unknown) => Instant(u64::MAX),
            _ => self.complete,
        }
    }
}

/// The calls on one key.
struct KeyHistory<'c> {
    tolerance: Tolerance,
    /// Every version that a response has named, with its write if that is known.
    writes: BTreeMap<Version, Option<&'c Call>>,
    /// The writes that may have taken effect under an unknown version.
    unversioned: Vec<&'c Call>,
    /// The calls that have observed a version, with that version.
    observations: Vec<(Version, &'c Call)>,
}

impl<'c> KeyHistory<'c> {
    fn new(calls: &[&'c Call], tolerance: Tolerance) -> Result<KeyHistory<'c>, String> {
        let observations: Vec<_> = calls.iter().filter_map(|call| Some((call.seen()?, *call))).collect();
        let mut writes: BTreeMap<_, _> = observations.iter().map(|(version, _)| (*version, None)).collect();
        writes.insert(Version::ZERO, None);
        let read = calls.iter().filter_map(|call| match call.told {
            CallResult::Saw(value, version) => Some((value?, version)),
            _ => None,
        });
        let read: BTreeMap<u64, Version> = read.collect();
        let mut unversioned = Vec::new();
        for &call in calls {
            let version = match call.told {
                CallResult::Wrote(Outcome::Acked(Some(version))) => Some(version),
                CallResult::Wrote(Outcome::Acked(None) | Outcome::Unknown) => {
                    call.value().and_then(|value| read.get(&value).copied())
                }
                _ => continue,
            };
            match version.map(|version| writes.insert(version, Some(call))) {
                Some(Some(Some(other))) => {
                    return Err(format!("one version for [{call}] and [{other}]"));
                }
                Some(_) => {}
                None => unversioned.push(call),
            }
        }
        Ok(KeyHistory { tolerance, writes, unversioned, observations })
    }

    fn check(&self) -> Result<(), String> {
        if let Some((_, call)) = self.observations.iter().find(|(version, call)| !self.explains(*version, call)) {
            return Err(format!("no write explains [{call}]"));
        }
        if self.writes.values().filter(|write| write.is_none()).count() > 1 + self.unversioned.len() {
            return Err("there are more versions than writes".to_owned());
        }
        self.check_times()?;
        let seen = self.observations.iter().map(|(version, _)| *version).collect();
        self.known().try_for_each(|(version, call)| self.check_condition(version, call, &seen))
    }

    fn known(&self) -> impl Iterator<Item = (Version, &'c Call)> {
        self.writes.iter().filter_map(|(version, call)| Some((*version, (*call)?)))
    }

    /// True if this version can explain the result that the call received.
    fn explains(&self, version: Version, call: &Call) -> bool {
        let may_be = |present| self.may_be(version, present, call);
        match (call.told, call.condition()) {
            (CallResult::Saw(None, _), _) | (_, Some(Condition::Present)) => may_be(false),
            (CallResult::Saw(value, _), _) => self.writes[&version].and_then(Call::value) == value && may_be(true),
            (_, Some(Condition::Absent)) => may_be(true),
            (_, Some(Condition::Is(named))) => named != version && (may_be(true) || may_be(false)),
            _ => false,
        }
    }

    /// True if the key can have been present at this version during the call or, if `present` is false, absent.
    fn may_be(&self, version: Version, present: bool, during: &Call) -> bool {
        match self.writes[&version] {
            _ if version == Version::ZERO => !present,
            Some(write) => self.may_leave(write, present, during),
            None => self.unversioned.iter().any(|write| self.may_leave(write, present, during)),
        }
    }

    /// True if `write` can have left the key present during the call or, if `present` is false, absent. Expiry is taken
    /// into account.
    fn may_leave(&self, write: &Call, present: bool, during: &Call) -> bool {
        let fits = match (write.write.and_then(|change| change.ttl), self.tolerance.clocks) {
            (None, _) => write.value().is_some() == present,
            (Some(_), None) => true,
            (Some(ttl), Some(clock_error)) if present => during.invoke.since(write.end()) <= ttl + clock_error,
            (Some(ttl), Some(clock_error)) => during.end().since(write.invoke) + clock_error >= ttl,
        };
        fits && write.invoke < during.end()
    }

    /// Checks that the order of the versions agrees with real time.
    fn check_times(&self) -> Result<(), String> {
        let mut all: Vec<_> = self.known().chain(self.observations.iter().copied()).collect();
        all.sort_by_key(|(version, _)| *version);
        // `last` is the call that began last among those with lower versions. In addition, no complete write may lie
        // between two calls with the same version.
        let mut last: Option<&Call> = None;
        for same in all.chunk_by(|a, b| a.0 == b.0) {
            let calls = same.iter().map(|(_, call)| *call);
            let first = calls.clone().min_by_key(|call| call.end()).expect("a chunk is not empty");
            if let Some(last) = last.filter(|last| first.end() < last.invoke) {
                return Err(format!("[{first}] was over when [{last}] began"));
            }
            let latest = calls.max_by_key(|call| call.invoke).expect("a chunk is not empty");
            if let Some(lost) =
                self.unversioned.iter().find(|other| first.end() < other.invoke && other.end() < latest.invoke)
            {
                return Err(format!("[{lost}] lies between [{first}] and [{latest}]"));
            }
            last = last.filter(|last| last.invoke > latest.invoke).or(Some(latest));
        }
        Ok(())
    }

    /// Checks that the condition of a successful write was true for a version that can directly precede it.
    fn check_condition(&self, version: Version, call: &Call, seen: &BTreeSet<Version>) -> Result<(), String> {
        let Some(condition) = call.condition().filter(|condition| *condition != Condition::Any) else {
            return Ok(());
        };
        let present = condition == Condition::Present;
        for (&before, write) in self.writes.range(..version).rev() {
            let is_met = match condition {
                Condition::Is(named) => named == before,
                _ => {
                    self.may_be(before, present, call)
                        || self.unversioned.iter().any(|other| self.may_leave(other, present, call))
                }
            };
            if is_met {
                return Ok(());
            }
            let later = self.writes.range(version..).filter_map(|(_, write)| *write);
            let mut plain = later.chain(self.unversioned.iter().copied()).filter(|other| other.condition().is_none());
            let may_move = write.is_some_and(|write| {
                write.condition().is_none() && !seen.contains(&before) && plain.any(|other| other.invoke < write.end())
            });
            if !may_move {
                return Err(format!("[{call}] follows {before}"));
            }
        }
        Err(format!("[{call}] follows nothing"))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{} us ", self.invoke.0 / 1_000, self.complete.0 / 1_000)?;
        match (self.write, self.value()) {
            (None, _) => write!(f, "get k{}", self.key)?,
            (_, Some(value)) => write!(f, "put k{} #{value}", self.key)?,
            (_, None) => write!(f, "delete k{}", self.key)?,
        }
        if let Some(condition) = self.condition() {
            write!(f, " if={condition}")?;
        }
        if let Some(ttl) = self.write.and_then(|change| change.ttl) {
            write!(f, " ttl={ttl:?}")?;
        }
        match self.told {
            CallResult::Wrote(Outcome::Acked(Some(version))) => write!(f, " ok {version}"),
            CallResult::Wrote(outcome) => write!(f, " {outcome:?}"),
            CallResult::Unmet(version) => write!(f, " unmet by {version}"),
            CallResult::Saw(Some(value), version) => write!(f, " saw #{value} {version}"),
            CallResult::Saw(None, version) => write!(f, " saw nothing {version}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Condition::{Absent, Is};

    fn v(ms: u64) -> Version {
        Version::at_ms(ms)
    }

    fn call(seconds: (u64, u64), write: Option<Change>, result: CallResult) -> Call {
        let [invoke, complete] = [seconds.0, seconds.1].map(|second| Instant(second * 1_000_000_000));
        Call { key: 0, invoke, complete, write, told: result }
    }

    /// Returns an acknowledged put whose value and version are the same number.
    fn put(seconds: (u64, u64), value: u64, condition: Option<Condition>) -> Call {
        let change = Change { value: Some(value), condition, ttl: None };
        call(seconds, Some(change), CallResult::Wrote(Outcome::Acked(Some(v(value)))))
    }

    fn get(seconds: (u64, u64), value: u64) -> Call {
        call(seconds, None, CallResult::Saw(Some(value), v(value)))
    }

    fn is_linearizable(calls: &[Call]) -> bool {
        check(calls, Tolerance { clocks: Some(Duration::ZERO), forgets: false }).is_ok()
    }

    #[test]
    fn a_lock_has_one_holder() {
        let (first, second) = (put((0, 9), 1, Some(Absent)), put((0, 9), 2, Some(Absent)));
        assert!(!is_linearizable(&[first, second]));
        let refused = Call { told: CallResult::Unmet(v(1)), ..second };
        assert!(is_linearizable(&[first, refused]));
        assert!(!is_linearizable(&[refused]));
        assert!(!is_linearizable(&[first, refused, get((10, 11), 2)]));
    }

    #[test]
    fn a_later_write_wins_and_an_unknown_one_may_apply_late() {
        assert!(!is_linearizable(&[put((0, 1), 2, None), put((2, 3), 1, None)]));
        let unknown = Call { told: CallResult::Wrote(Outcome::Unknown), ..put((0, 1), 2, None) };
        let late = [unknown, put((2, 3), 1, None), get((4, 5), 2)];
        assert!(is_linearizable(&late));
        assert!(!is_linearizable(&[&late[..], &[get((6, 7), 1)]].concat()));
        let batch = Call { told: CallResult::Wrote(Outcome::Acked(None)), ..put((2, 3), 2, None) };
        assert!(!is_linearizable(&[put((0, 1), 1, None), batch, get((4, 5), 1)]));
    }

    #[test]
    fn a_condition_may_miss_a_write_only_if_another_overwrites_it() {
        let lost = [put((0, 1), 1, None), put((2, 9), 2, None), put((2, 9), 3, Some(Is(v(1))))];
        let with = |more: &[Call]| is_linearizable(&[&lost[..], more].concat());
        assert!(!with(&[]));
        assert!(with(&[put((3, 9), 4, None)]));
        assert!(!with(&[put((10, 11), 4, None)]));
        assert!(!with(&[put((3, 9), 4, None), get((3, 9), 2)]));
    }

    #[test]
    fn a_value_expires_neither_early_nor_late() {
        let mut expiring = put((0, 1), 1, None);
        expiring.write.as_mut().unwrap().ttl = Some(Duration::from_secs(5));
        let gone = |seconds| call(seconds, None, CallResult::Saw(None, v(1)));
        assert!(is_linearizable(&[expiring, get((2, 3), 1), gone((7, 8))]));
        assert!(!is_linearizable(&[expiring, gone((2, 3))]));
        assert!(!is_linearizable(&[expiring, get((7, 8), 1)]));
    }
}
