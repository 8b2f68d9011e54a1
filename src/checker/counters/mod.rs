//! Pure. Checks the keys that get increments and changes of expiry: no increment is lost or applied twice, no number is
//! given twice, and an expiry is kept or changed as the responses say.
//!
//! [`workload`] draws the requests, and [`call`] is their record. As in `checker::linearizability`, the versions in the
//! responses give the order of the calls. The check follows that order, and tracks the value of the key and the expiry
//! times that the key can have. A write with an unknown outcome may explain a difference between two versions, and each
//! such increment may do so only once.

pub(crate) mod call;
#[cfg(test)]
mod tests;
pub(crate) mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::call::{CounterCall, CounterOp, CounterResult, NEVER_MS, PUT_STEP};
use super::linearizability::Tolerance;
use super::record::Anomaly;
use crate::base::time::Instant;
use crate::base::version::Version;

/// The error that is assumed for clocks whose error is not known. The workload's distant expiry times lie beyond it.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Checks the calls on each key.
pub(crate) fn check(calls: &[CounterCall], tolerance: Tolerance) -> Result<(), Anomaly> {
    let mut by_key: BTreeMap<u16, Vec<&CounterCall>> = BTreeMap::new();
    for call in calls {
        if !(tolerance.forgets && call.version() == Some(Version::ZERO)) {
            by_key.entry(call.key).or_default().push(call);
        }
    }
    let clock_error_ms = tolerance.clocks.unwrap_or(CLOCK_ERROR_MAX).as_millis() as u64;
    by_key
        .into_iter()
        .try_for_each(|(key, calls)| check_key(&calls, clock_error_ms).map_err(|text| Anomaly { key, text }))
}

fn check_key(calls: &[&CounterCall], clock_error_ms: u64) -> Result<(), String> {
    let (unordered, mut ordered): (Vec<&CounterCall>, Vec<&CounterCall>) =
        calls.iter().partition(|call| call.version().is_none() || may_be_reordered(call, calls));
    // A write comes before the calls that have observed its version.
    ordered.sort_by_key(|call| (call.version(), !call.is_applied(), call.complete));
    check_real_time(&ordered)?;
    let mut counter = Counter {
        clock_error_ms,
        unordered,
        last: None,
        value: 0,
        is_value_current: true,
        may_have_restarted: false,
        expiries: BTreeSet::from([0]),
        increments_used: 0,
    };
    ordered.into_iter().try_for_each(|call| {
        let previous = counter.last.map_or("nothing".to_owned(), CounterCall::to_string);
        let followed = counter.follow(call);
        followed.map_err(|why| format!("{why}: [{call}] follows [{previous}]"))
    })
}

/// True for a plain put that may take effect elsewhere than its version says, directly before a concurrent plain put.
fn may_be_reordered(call: &CounterCall, calls: &[&CounterCall]) -> bool {
    let is_plain = |call: &CounterCall| matches!(call.op, CounterOp::Put { .. });
    let may_replace = |other: &&CounterCall| {
        is_plain(other)
            && other.invoke < call.complete
            && other.version().is_none_or(|version| Some(version) > call.version())
    };
    is_plain(call) && calls.iter().any(may_replace)
}

/// Checks that no call has a lower version than one that was over when it began, and that no version was observed
/// before its write began.
fn check_real_time(ordered: &[&CounterCall]) -> Result<(), String> {
    // The call that began last among those that must take effect earlier.
    let mut latest: Option<&CounterCall> = None;
    let are_unordered = |a: &&CounterCall, b: &&CounterCall| a.version() == b.version() && !a.is_applied();
    for group in ordered.chunk_by(are_unordered) {
        if let Some(latest) = latest.filter(|latest| group[0].complete < latest.invoke) {
            return Err(format!("[{}] was over when [{latest}] began", group[0]));
        }
        latest = group.iter().copied().chain(latest).max_by_key(|call| call.invoke);
    }
    Ok(())
}

/// What is known about one key after some of its calls.
struct Counter<'c> {
    clock_error_ms: u64,
    /// The writes that may have taken effect at any time after they began.
    unordered: Vec<&'c CounterCall>,
    /// The call that was followed last.
    last: Option<&'c CounterCall>,
    /// The last value that a response has shown.
    value: i64,
    /// True if no version has followed the one that had `value`.
    is_value_current: bool,
    /// True if the key may have expired, and been created again, since it had `value`.
    may_have_restarted: bool,
    /// The expiry times that the key can have. A key that was never written counts as expired at time 0.
    expiries: BTreeSet<u64>,
    /// The least number of increments with an unknown outcome that must have been applied so far.
    increments_used: i64,
}

impl<'c> Counter<'c> {
    /// Advances to the version of `call`, or says why no correct server gives its response.
    fn follow(&mut self, call: &'c CounterCall) -> Result<(), &'static str> {
        let version = self.last.and_then(CounterCall::version).unwrap_or_default();
        if call.version() != Some(version) {
            let has_unordered = self.allow_unordered_writes(call);
            if !has_unordered && !call.is_applied() {
                return Err("no write has this version");
            }
        } else if call.is_applied() {
            return Err("two writes have one version");
        }
        self.last = Some(call);
        match call.result {
            CounterResult::Applied { count, .. } => self.apply(call, count, version),
            CounterResult::Saw { value, expiry_ms, .. } => {
                self.expiries.retain(|expiry| *expiry == expiry_ms);
                if self.expiries.is_empty() {
                    return Err("the expiry was not kept or changed as answered");
                }
                self.require_present(call)?;
                self.explain_value(value, call)
            }
            CounterResult::Absent(_) if self.may_be_expired(call) => Ok(()),
            CounterResult::Absent(_) => Err("the value has gone before its expiry"),
            CounterResult::Unmet(current) => match call.op {
                CounterOp::Expire { if_version, .. } if if_version.is_some_and(|expected| expected != current) => {
                    self.require_present(call)
                }
                CounterOp::Increment { max: Some(max), .. } if !self.is_value_current || self.value >= max => {
                    self.require_present(call)
                }
                _ => Err("the condition was true"),
            },
            CounterResult::Unknown => Ok(()),
        }
    }

    /// Applies an acknowledged write. `count` is the answer to an increment, and `previous` the version before.
    fn apply(&mut self, call: &CounterCall, count: i64, previous: Version) -> Result<(), &'static str> {
        match call.op {
            CounterOp::Increment { max: Some(max), .. } if count > max => {
                return Err("the result is above max");
            }
            CounterOp::Increment { expiry_ms, .. } if count == 1 => {
                if !self.may_be_expired(call) {
                    return Err("the counter has started again before its expiry");
                }
                self.expiries = BTreeSet::from([expiry_ms]);
                self.set_value(count);
            }
            CounterOp::Increment { .. } => {
                self.require_present(call)?;
                self.explain_value(count - 1, call)?;
                self.set_value(count);
            }
            CounterOp::Expire { if_version, .. } if if_version.is_some_and(|expected| expected < previous) => {
                return Err("the condition was false");
            }
            CounterOp::Expire { expiry_ms, .. } => {
                self.require_present(call)?;
                self.expiries = BTreeSet::from([expiry_ms]);
            }
            CounterOp::Put { value, expiry_ms } => {
                self.expiries = BTreeSet::from([expiry_ms]);
                self.set_value(value);
            }
            CounterOp::PutKeepingExpiry { value } => {
                let created = self.may_be_expired(call).then_some(NEVER_MS);
                self.forget_expired(call);
                self.expiries.extend(created);
                self.set_value(value);
            }
            CounterOp::Get => {}
        }
        Ok(())
    }

    /// The unordered writes that may have taken effect before `time`.
    fn unordered_before(&self, time: Instant) -> impl Iterator<Item = CounterOp> {
        let begun = self.unordered.iter().filter(move |call| call.invoke < time);
        begun.map(|call| call.op)
    }

    /// Allows for the effects of unordered writes before `call`. Returns true if there are any such writes.
    fn allow_unordered_writes(&mut self, call: &CounterCall) -> bool {
        let ops: Vec<CounterOp> = self.unordered_before(call.complete).collect();
        for op in &ops {
            if let CounterOp::Expire { expiry_ms, .. } | CounterOp::Put { expiry_ms, .. } = op {
                self.expiries.insert(*expiry_ms);
            }
        }
        if !ops.is_empty() && self.may_be_expired(call) {
            self.may_have_restarted = true;
            self.expiries.extend(ops.iter().filter_map(|op| match op {
                CounterOp::Increment { expiry_ms, .. } => Some(*expiry_ms),
                CounterOp::PutKeepingExpiry { .. } => Some(NEVER_MS),
                _ => None,
            }));
        }
        self.is_value_current &= ops.is_empty();
        !ops.is_empty()
    }

    /// Checks that the key can have had `value` during `call`, and records it.
    fn explain_value(&mut self, value: i64, call: &CounterCall) -> Result<(), &'static str> {
        if self.is_value_current {
            return match value.cmp(&self.value) {
                std::cmp::Ordering::Less => Err(LOST),
                std::cmp::Ordering::Equal => Ok(()),
                std::cmp::Ordering::Greater => Err(REPEATED),
            };
        }
        let puts = self.unordered_before(call.complete).filter_map(|op| match op {
            CounterOp::Put { value, .. } | CounterOp::PutKeepingExpiry { value } => Some(value),
            _ => None,
        });
        let starts = puts.chain([self.value]).chain(self.may_have_restarted.then_some(0));
        let needed = starts.map(|start| value - start).filter(|amount| (0..PUT_STEP).contains(amount));
        let needed = needed.min().ok_or(LOST)?;
        let is_increment = |op: &CounterOp| matches!(op, CounterOp::Increment { .. });
        let available = self.unordered_before(call.complete).filter(is_increment).count();
        self.increments_used += needed;
        if self.increments_used > available as i64 {
            return Err(REPEATED);
        }
        self.set_value(value);
        Ok(())
    }

    fn set_value(&mut self, value: i64) {
        self.value = value;
        self.is_value_current = true;
        self.may_have_restarted = false;
    }

    fn may_be_expired(&self, call: &CounterCall) -> bool {
        let latest_ms = call.complete_ms() + self.clock_error_ms;
        self.expiries.first().is_some_and(|expiry| *expiry <= latest_ms)
    }

    /// Rules out the expiry times that had passed when `call` began.
    fn forget_expired(&mut self, call: &CounterCall) {
        let earliest_ms = call.invoke_ms.saturating_sub(self.clock_error_ms);
        self.expiries.retain(|expiry| *expiry > earliest_ms);
    }

    /// Records that the key had a value at some time during `call`.
    fn require_present(&mut self, call: &CounterCall) -> Result<(), &'static str> {
        self.forget_expired(call);
        if self.expiries.is_empty() { Err("the value has outlived its expiry") } else { Ok(()) }
    }
}

const LOST: &str = "an increment was lost, or a number was given twice";
const REPEATED: &str = "an increment was applied twice, or a number was skipped";
