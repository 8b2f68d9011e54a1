//! Pure. The bank of `kvstore verify -transactions`: clients transfer amounts between accounts, and take snapshots of
//! all of them.
//!
//! An account without a value has a balance of 0, and may be overdrawn to a limit. So the bank needs no setup, and its
//! total is always 0. The check keeps no history, and does not depend on which transfers have taken effect.

use std::fmt;
use std::ops::Range;

use super::call::{Action, CallResult, Operation};
use crate::base::version::Version;

/// The keys of the accounts, which follow those of the counters.
pub(crate) const ACCOUNTS: Range<u16> = 65_520..65_530;
const BALANCE_MIN: i64 = -100;
const AMOUNT_MAX: i64 = 50;

/// Draws a transfer or a snapshot. The first account is in most transfers, so that these commit in groups.
pub(crate) fn draw(rng: &mut fastrand::Rng) -> Operation {
    if rng.u8(..4) == 0 {
        return Operation::snapshot(ACCOUNTS);
    }
    let mut accounts: Vec<u16> = ACCOUNTS.collect();
    rng.shuffle(&mut accounts);
    if rng.bool() && !accounts[..2].contains(&ACCOUNTS.start) {
        accounts[rng.usize(..2)] = ACCOUNTS.start;
    }
    let amount = rng.i64(1..=AMOUNT_MAX);
    let add = |by, min| Action::Increment { by, min };
    Operation::Transaction(vec![add(-amount, Some(BALANCE_MIN)).on(accounts[0]), add(amount, None).on(accounts[1])])
}

/// The results of all clients of the bank.
#[derive(Debug, Default)]
pub struct BankResults {
    committed: u64,
    rejected: u64,
    unknown: u64,
    snapshots: u64,
    past_scans: u64,
    /// The description of the first wrong snapshot.
    pub violation: Option<String>,
}

impl BankResults {
    pub(crate) fn add(&mut self, operation: &Operation, result: &CallResult) {
        match result {
            CallResult::Unknown => self.unknown += 1,
            CallResult::Rejected { .. } => self.rejected += 1,
            CallResult::Done(_) if operation.is_write() => self.committed += 1,
            CallResult::Done(states) => {
                self.snapshots += 1;
                let balances: Vec<i64> = states.iter().map(|state| state.value.unwrap_or(0)).collect();
                self.violation = self.violation.take().or_else(|| check(&balances).err());
            }
        }
    }

    /// Checks the balances that the pages of a scan at an earlier time have shown.
    pub(crate) fn add_past(&mut self, at: Version, balances: &[i64]) {
        self.past_scans += 1;
        if let Err(what) = check(balances) {
            self.violation.get_or_insert(format!("with at={at}, {what}"));
        }
    }

    /// True if both a transfer and a snapshot have succeeded.
    pub(crate) fn is_conclusive(&self) -> bool {
        self.committed > 0 && self.snapshots > 0
    }
}

fn check(balances: &[i64]) -> Result<(), String> {
    let total: i128 = balances.iter().copied().map(i128::from).sum();
    if total != 0 {
        return Err(format!("the balances {balances:?} add up to {total} instead of 0"));
    }
    if balances.iter().any(|balance| *balance < BALANCE_MIN) {
        Err(format!("one of the balances {balances:?} is below {BALANCE_MIN}"))
    } else {
        Ok(())
    }
}

impl fmt::Display for BankResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} transfers committed, {} rejected, {} of unknown outcome; {} snapshots of their accounts checked",
            self.committed, self.rejected, self.unknown, self.snapshots
        )?;
        if self.past_scans > 0 {
            writeln!(f, "{} paged scans of their past checked", self.past_scans)?;
        }
        match &self.violation {
            Some(what) => writeln!(f, "a guarantee was violated in a snapshot: {what}"),
            None if self.is_conclusive() => Ok(()),
            None => writeln!(f, "no transfer or no snapshot succeeded: transactions are not verified"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::call::KeyState;
    use super::*;

    #[test]
    fn a_wrong_total_in_the_past_is_a_violation() {
        let mut results = BankResults::default();
        results.add_past(Version::ZERO, &[-5, 5]);
        assert_eq!(results.violation, None);
        results.add_past(Version::ZERO, &[-5, 4]);
        assert!(results.to_string().contains("add up to -1"), "{results}");
    }

    #[test]
    fn a_wrong_total_or_an_overdrawn_account_is_a_violation() {
        for (balances, expected) in [
            ([Some(-100), None, Some(100)], "transactions are not verified"),
            ([Some(-5), None, None], "[-5, 0, 0] add up to -5 instead of 0"),
            ([Some(-101), Some(1), Some(100)], "is below -100"),
        ] {
            let mut results = BankResults::default();
            for snapshot in [balances, [None; 3]] {
                let states = snapshot.map(|value| KeyState { value, version: None });
                results.add(&Operation::snapshot(0..3), &CallResult::Done(states.to_vec()));
            }
            assert!(results.to_string().contains(expected), "{results}");
        }
    }
}
