//! Pure. Checks reads of the past against the writes of their keys (docs/internals/history.md).
//!
//! A read at the time T must have:
//!
//! - every acknowledged write with a version of at most T, unless a later one had replaced it by T;
//! - each transaction wholly or not at all, and with it the values that it has read;
//! - nothing of an aborted transaction.
//!
//! A write that one replica has acknowledged counts only if the read is sure to have met it.
//!
//! All values are unique, so a value identifies its write.

#[cfg(test)]
mod tests;
pub(crate) mod workload;

use std::fmt;

use self::workload::{MIXED_KEY, WEAK_KEY};
use super::transactions::call::{Action, Call, CallResult, Item, Operation};
use crate::base::time::Instant;
use crate::base::version::Version;

/// A read of the past that was answered. All pages of a scan form one.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub invoke: Instant,
    pub complete: Instant,
    pub at: Version,
    /// True if the client has asked for `at=now`.
    pub is_now: bool,
    /// True if the read has asked all replicas, or all hints had been delivered.
    pub has_weak_writes: bool,
    /// Each key that the read has covered, with its value.
    pub rows: Vec<(u16, Option<Shown>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shown {
    pub value: i64,
    pub version: Version,
}

/// The requests for the keys of [`workload`].
#[derive(Default)]
pub(crate) struct PastCalls {
    /// A write that was `not_applied` is here as a rejected one, because an attempt may have reached a minority.
    pub writes: Vec<Call>,
    pub snapshots: Vec<Snapshot>,
}

/// The numbers of rows that only a documented limit of history explains.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Excused {
    pub preempted_attempts: u64,
    pub skipped_writes: u64,
}

/// Why a key may be as a read has shown it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Explanation {
    /// A write that has taken effect, or may have.
    Write,
    /// An attempt that was preempted, and may have stayed on a minority.
    PreemptedAttempt,
    /// A plain write that a round has skipped, and that was replaced before it could be repeated.
    SkippedWrite,
}

/// A write, with what all answers have revealed of it.
struct Write<'a> {
    call: &'a Call,
    /// The version at which it is known to have taken effect.
    version: Option<Version>,
}

/// The lowest version that a read may show for a key, and the write that demands it.
#[derive(Clone, Copy)]
struct Floor<'a> {
    version: Version,
    call: &'a Call,
}

struct Checker<'a> {
    writes: Vec<Write<'a>>,
    orders_keys: bool,
}

impl PastCalls {
    /// Checks all snapshots. `orders_keys` is false if wrong clocks or older members may leave transactions without a
    /// common version. Each key is then checked by itself.
    pub(crate) fn check(&self, orders_keys: bool) -> Result<Excused, String> {
        let writes = self.writes.iter().map(|call| Write { call, version: self.version_of(call) }).collect();
        let checker = Checker { writes, orders_keys };
        let mut excused = Excused::default();
        for snapshot in &self.snapshots {
            for &(key, shown) in &snapshot.rows {
                let explained = checker.explain(snapshot, key, shown);
                let explanation = explained.map_err(|what| format!("wrong past: key {key} {what}\nin {snapshot}"))?;
                excused.preempted_attempts += u64::from(explanation == Explanation::PreemptedAttempt);
                excused.skipped_writes += u64::from(explanation == Explanation::SkippedWrite);
            }
        }
        Ok(excused)
    }

    /// A transaction of unknown outcome has committed if any read shows one of its values.
    fn version_of(&self, call: &Call) -> Option<Version> {
        let items = call.operation.items();
        match &call.result {
            CallResult::Done(states) => {
                let written = items.iter().zip(states).filter(|(item, _)| item.is_write());
                written.filter_map(|(_, state)| state.version).max()
            }
            CallResult::Unknown if is_transaction(call) => {
                let mut rows = self.snapshots.iter().flat_map(|snapshot| &snapshot.rows).filter_map(|row| row.1);
                let own = rows.find(|shown| items.iter().any(|item| item.action == Action::Put(shown.value)));
                own.map(|shown| shown.version)
            }
            CallResult::Unknown | CallResult::Rejected { .. } => None,
        }
    }
}

impl Checker<'_> {
    fn explain(&self, snapshot: &Snapshot, key: u16, shown: Option<Shown>) -> Result<Explanation, String> {
        let floors = self.writes.iter().filter_map(|write| self.floor(write, snapshot, key));
        let highest = floors.clone().max_by_key(|floor| floor.version);
        self.explain_from(highest, snapshot, key, shown).or_else(|_| {
            let certain = floors.filter(|floor| !self.may_be_skipped(*floor)).max_by_key(|floor| floor.version);
            self.explain_from(certain, snapshot, key, shown).map(|_| Explanation::SkippedWrite)
        })
    }

    /// True for a plain write during which its key had both a round and a plain write with a higher version.
    fn may_be_skipped(&self, Floor { version, call }: Floor<'_>) -> bool {
        let Operation::Single(Item { key, condition: None, .. }) = call.operation else {
            return false;
        };
        let mut has_round = false;
        let mut is_replaced = false;
        for other in self.writes.iter().filter(|other| other.item(key).is_some()) {
            // A request without an outcome may still be under way.
            let is_unknown = other.call.result == CallResult::Unknown;
            if other.call.invoke > call.complete || other.call.complete < call.invoke && !is_unknown {
                continue;
            }
            match other.call.operation {
                Operation::Single(Item { condition: None, .. }) => {
                    is_replaced |= is_unknown || other.version > Some(version)
                }
                _ => has_round = true,
            }
        }
        has_round && is_replaced
    }

    fn explain_from(
        &self,
        floor: Option<Floor<'_>>,
        snapshot: &Snapshot,
        key: u16,
        shown: Option<Shown>,
    ) -> Result<Explanation, String> {
        let lacks = |floor: Floor<'_>| format!("lacks the version {} of {}", floor.version, floor.call);
        match (shown, floor) {
            (None, None) => Ok(Explanation::Write),
            (None, Some(floor)) => {
                let causes = self.writes.iter().filter_map(|write| write.explain_absence(snapshot, key, floor));
                causes.min().ok_or_else(|| lacks(floor))
            }
            (Some(shown), Some(floor)) if shown.version < floor.version => Err(lacks(floor)),
            (Some(shown), _) => self.explain_value(snapshot, key, shown),
        }
    }

    /// Returns what `write` demands of a key, if the snapshot must have that write.
    fn floor<'a>(&self, write: &Write<'a>, snapshot: &Snapshot, key: u16) -> Option<Floor<'a>> {
        if key == WEAK_KEY && !snapshot.has_weak_writes {
            return None;
        }
        let call = write.call;
        let item = write.item(key)?;
        let has_begun = write.version? <= snapshot.at;
        let was_acknowledged = call.result != CallResult::Unknown && call.complete < snapshot.invoke;
        let is_included = if self.orders_keys {
            was_acknowledged && snapshot.is_now || has_begun && (was_acknowledged || is_transaction(call))
        } else {
            has_begun && was_acknowledged && item.is_write()
        };
        let version = match call.result {
            // A plain write that replaces an intent can have a version below the commit version.
            CallResult::Unknown => write.version.filter(|_| item.is_write() && key != MIXED_KEY),
            _ => write.answered_version(key),
        };
        version.filter(|_| is_included).map(|version| Floor { version, call })
    }

    fn explain_value(&self, snapshot: &Snapshot, key: u16, shown: Shown) -> Result<Explanation, String> {
        let mut items = self.writes.iter().filter_map(|write| Some((write, write.item(key)?)));
        let source = items.find(|(_, item)| item.action == Action::Put(shown.value));
        let (write, item) = source.ok_or("has a value that nobody has written")?;
        let call = write.call;
        if shown.version > snapshot.at {
            return Err(format!("has the later value of {call}"));
        }
        if is_absent_at(item, snapshot.at) {
            return Err(format!("has the expired value of {call}"));
        }
        let is_effect = match call.result {
            CallResult::Rejected { .. } => false,
            _ if is_transaction(call) && !self.orders_keys => true,
            _ => write.version.is_none_or(|version| version == shown.version),
        };
        if is_effect {
            Ok(Explanation::Write)
        } else if write.may_be_preempted() {
            Ok(Explanation::PreemptedAttempt)
        } else {
            Err(format!("has a version that was not committed by {call}"))
        }
    }
}

impl Write<'_> {
    fn item(&self, key: u16) -> Option<&Item> {
        self.call.operation.items().iter().find(|item| item.key == key)
    }

    /// Returns the version that the answer names for a key that was written, or was read and had a value.
    fn answered_version(&self, key: u16) -> Option<Version> {
        let CallResult::Done(states) = &self.call.result else {
            return None;
        };
        let (item, state) = self.call.operation.items().iter().zip(states).find(|(item, _)| item.key == key)?;
        state.version.filter(|_| item.is_write() || state.value.is_some())
    }

    fn may_be_preempted(&self) -> bool {
        matches!(self.call.operation, Operation::Single(item) if item.condition.is_some() || item.key == MIXED_KEY)
    }

    /// Says whether this write can have left the key without a value, after the write of `floor`.
    fn explain_absence(&self, snapshot: &Snapshot, key: u16, floor: Floor<'_>) -> Option<Explanation> {
        let call = self.call;
        self.item(key).filter(|item| is_absent_at(item, snapshot.at) && call.invoke < snapshot.complete)?;
        let has_begun = self.answered_version(key).is_some_and(|version| version <= snapshot.at);
        if call.result == CallResult::Unknown || has_begun && self.version >= Some(floor.version) {
            return Some(Explanation::Write);
        }
        let may_follow = !has_begun && call.complete > floor.call.invoke;
        (may_follow && self.may_be_preempted()).then_some(Explanation::PreemptedAttempt)
    }
}

fn is_transaction(call: &Call) -> bool {
    matches!(call.operation, Operation::Transaction(_))
}

fn is_absent_at(item: &Item, at: Version) -> bool {
    item.action == Action::Delete || item.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= at.wall_ms())
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let now = if self.is_now { "now, " } else { "" };
        let (from_us, to_us) = (self.invoke.0 / 1_000, self.complete.0 / 1_000);
        write!(f, "[{from_us}..{to_us} us] read at {} ({now}{} ms):", self.at, self.at.wall_ms())?;
        self.rows.iter().try_for_each(|(key, shown)| match shown {
            Some(Shown { value, version }) => write!(f, " {key} = {value} @ {version};"),
            None => write!(f, " {key} absent;"),
        })
    }
}
