//! Work on many intents of one transaction. Every step on a locked key moves its value, so the keys are taken in waves
//! that bound the bytes in flight.

use std::collections::BTreeMap;

use super::registers::{Operation, Registers};
use crate::base::condition::proposal::{Command, Needed, Output, TransactionStep};
use crate::base::condition::record::Lock;
use crate::base::limits::{
    SMALL_REQUEST_BYTES_MAX, TRANSACTION_BYTES_IN_FLIGHT_MAX, TRANSACTION_UNMEASURED_KEYS_MAX, VALUE_BYTES_MAX,
};
use crate::base::record::is_receipt_key;
use crate::base::row_meta::TransactionId;
use crate::node::shared::failure::Failure;

/// The lengths of the large values under the keys that a transaction locks.
#[derive(Default)]
pub(super) struct Sizes(BTreeMap<Box<[u8]>, usize>);

/// The intents that a transaction has yet to apply or remove.
pub(super) struct Intents<'a, 's> {
    id: TransactionId,
    remaining: Vec<Lock<'a>>,
    sizes: &'s Sizes,
    /// The keys whose apply has had the result [`Output::OVERWRITTEN`].
    pub overwritten: Vec<&'a [u8]>,
}

impl Sizes {
    /// Asks the proposers of the keys, unless there are few keys. Returns the lengths that they have told, and the
    /// index and the failure of each other lock.
    pub(super) async fn measure(registers: &Registers, locks: &[Lock<'_>]) -> (Sizes, Vec<(usize, Failure)>) {
        let mut sizes = Sizes::default();
        let mut failures = Vec::new();
        let measured: Vec<usize> = (0..locks.len()).filter(|at| !is_receipt_key(locks[*at].key)).collect();
        if measured.len() <= TRANSACTION_UNMEASURED_KEYS_MAX {
            return (sizes, failures);
        }
        let measure = |at: &usize| registers.propose(locks[*at].key, Command::Measure, Needed::Majority);
        for (&at, operation) in registers.waves(&measured, measure).flatten() {
            match operation.verdict().await.map(|verdict| verdict.result) {
                Ok(Ok(Output::Integer(bytes))) if bytes > SMALL_REQUEST_BYTES_MAX as i64 => {
                    sizes.0.insert(locks[at].key.into(), VALUE_BYTES_MAX.min(bytes as usize));
                }
                Ok(_) => {}
                Err(failure) => failures.push((at, failure)),
            }
        }
        (sizes, failures)
    }

    /// Returns the length of a key's value, or 0 unless it is known to be large.
    pub(super) fn of(&self, key: &[u8]) -> usize {
        self.0.get(key).copied().unwrap_or(0)
    }

    pub(super) fn total(&self) -> usize {
        self.0.values().sum()
    }

    /// Like [`Registers::waves`], but a wave also ends before the values under its keys are too long together. Receipts
    /// do not count as keys, so that a group needs only one wave.
    pub(super) fn waves<'a, 'k, 'r, T>(
        &self,
        registers: &Registers,
        mut items: &'a [T],
        key_of: impl Fn(&T) -> &'k [u8],
        start: impl Fn(&'a T) -> Operation<'r>,
    ) -> impl Iterator<Item = Vec<(&'a T, Operation<'r>)>> {
        std::iter::from_fn(move || {
            let mut keys = 0;
            let mut bytes = 0;
            let fitting = items.iter().map(&key_of).take_while(|key| {
                keys += usize::from(!is_receipt_key(key));
                bytes += self.of(key);
                keys <= registers.tunables.transaction_keys_in_flight_max && bytes <= TRANSACTION_BYTES_IN_FLIGHT_MAX
            });
            let wave = items.split_off(..fitting.count().max(1))?;
            Some(wave.iter().map(|item| (item, start(item))).collect())
        })
    }
}

impl<'a, 's> Intents<'a, 's> {
    pub(super) fn new(id: TransactionId, locks: Vec<Lock<'a>>, sizes: &'s Sizes) -> Intents<'a, 's> {
        Intents { id, remaining: locks, sizes, overwritten: Vec::new() }
    }

    /// Applies or removes the intents. Those for which that fails remain for the next call.
    pub(super) async fn resolve(&mut self, registers: &Registers, needed: Needed) -> Result<(), Failure> {
        let start = |lock: &Lock<'_>| {
            let (step, needed) = match lock.new_row {
                Some(row) => (TransactionStep::Apply(row.to_owned()), needed),
                None => (TransactionStep::Unlock, Needed::Majority),
            };
            registers.propose(lock.key, Command::Step(step, self.id), needed)
        };
        let mut result = Ok(());
        for wave in self.sizes.waves(registers, &std::mem::take(&mut self.remaining), |lock| lock.key, start) {
            for (lock, operation) in wave {
                match operation.verdict().await {
                    Ok(verdict) if verdict.result == Ok(Output::OVERWRITTEN) => self.overwritten.push(lock.key),
                    Ok(_) => {}
                    Err(failure) => {
                        self.remaining.push(*lock);
                        result = Err(failure);
                    }
                }
            }
        }
        result
    }
}
