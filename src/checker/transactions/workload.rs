//! Pure. A workload that mixes transactions with plain and conditional requests for the same few keys.

use std::collections::BTreeMap;
use std::ops::Range;

use super::call::{Action, Call, CallResult, Item, KeyState, Operation};
use crate::base::condition::Condition;

/// The distance between the values of two puts. It is so large that increments do not turn one into another.
const PUT_STEP: i64 = 1_000_000;

/// One client of the workload.
pub(crate) struct Workload {
    pub rng: fastrand::Rng,
    /// The true wall time, or `None` if no value is to expire.
    pub now_ms: Option<u64>,
    /// The state of each key that this client has seen last. Conditions are drawn from it, so that many are true.
    known: BTreeMap<u16, KeyState>,
}

impl Workload {
    pub(crate) fn new(id: u16, seed: u64) -> Workload {
        Workload { rng: fastrand::Rng::with_seed((seed << 16) | u64::from(id)), now_ms: None, known: BTreeMap::new() }
    }

    /// Draws an operation on some of `keys`, which are at least two. No other operation may use the number `unique`.
    pub(crate) fn next(&mut self, keys: Range<u16>, unique: u64) -> Operation {
        let unique = unique.cast_signed();
        let mut keys: Vec<u16> = keys.collect();
        self.rng.shuffle(&mut keys);
        keys.truncate(self.rng.usize(2..=keys.len()));
        match self.rng.u8(..20) {
            0 => Operation::snapshot(keys.into_iter().take(1)),
            1..5 => Operation::Single(Action::Read.on(keys[0])),
            5..8 => Operation::Single(self.with_expiry(Action::Put(unique * PUT_STEP).on(keys[0]), 8)),
            8..10 => {
                let item = self.write(keys[0], unique);
                Operation::Single(self.with_condition(item, 2))
            }
            10..12 => Operation::snapshot(keys.into_iter()),
            roll => {
                keys.truncate(if roll == 12 { 1 } else { usize::MAX });
                let items = keys.iter().enumerate().map(|(at, key)| {
                    let item =
                        if at > 0 && self.rng.u8(..3) == 0 { Action::Read.on(*key) } else { self.write(*key, unique) };
                    self.with_condition(item, 4)
                });
                Operation::Transaction(items.collect())
            }
        }
    }

    /// Like [`Workload::next`], but always a transaction that writes the first of the keys.
    pub(crate) fn next_on_popular_key(&mut self, keys: Range<u16>, unique: u64) -> Operation {
        loop {
            let operation = self.next(keys.clone(), unique);
            if operation.is_transaction_that_writes(keys.start) {
                return operation;
            }
        }
    }

    /// Draws a write. Most are increments, whose results also show the value that they have replaced.
    fn write(&mut self, key: u16, unique: i64) -> Item {
        let known = self.known.get(&key).and_then(|state| state.value);
        let action = match self.rng.u8(..10) {
            0 => Action::Delete,
            1..4 => Action::Put(unique * PUT_STEP),
            4 => Action::Increment { by: -unique, min: known.or(Some(0)) },
            _ => Action::Increment { by: unique, min: None },
        };
        self.with_expiry(action.on(key), 2)
    }

    /// Lets one of every `one_in` puts expire, often before its key is written again.
    fn with_expiry(&mut self, item: Item, one_in: u8) -> Item {
        let expires = matches!(item.action, Action::Put(_)) && self.rng.u8(..one_in) == 0;
        let ttl_ms_max = [16, 64, 512][self.rng.usize(..3)];
        let expiry_ms = self.now_ms.filter(|_| expires).map(|now_ms| now_ms + self.rng.u64(1..ttl_ms_max));
        Item { expiry_ms, ..item }
    }

    /// Adds a condition to one of every `one_in` items.
    fn with_condition(&mut self, item: Item, one_in: u8) -> Item {
        let known = self.known.get(&item.key).and_then(|state| state.version);
        let condition = match self.rng.u8(..5 * one_in) {
            0 | 1 => Some(Condition::Present),
            // An increment takes no other condition.
            _ if matches!(item.action, Action::Increment { .. }) => None,
            2 => Some(Condition::Absent),
            3 | 4 => known.map(Condition::Is),
            _ => None,
        };
        Item { condition, ..item }
    }

    /// Remembers the states that a call has returned.
    pub(crate) fn observe(&mut self, call: &Call) {
        if let CallResult::Done(states) = &call.result {
            let keys = call.operation.items().iter().map(|item| item.key);
            self.known.extend(keys.zip(states.iter().copied()));
        }
    }
}
