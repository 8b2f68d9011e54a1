//! Pure. The results that the clients of `kvstore verify` collect.

use std::collections::BTreeSet;

use super::summary::written;
use crate::checker::counters::call::CounterCall;
use crate::checker::history::Record;
use crate::checker::linearizability::Call;
use crate::checker::transactions::bank::{ACCOUNTS, BankResults};

/// The maximum number of invalid responses that are kept.
const INVALID_RESPONSES_MAX: usize = 5;

/// Everything that the clients have observed.
#[derive(Debug, Default)]
pub struct Observations {
    pub history: Vec<Record>,
    /// The operations on the keys with conditional writes.
    pub calls: Vec<Call>,
    /// The operations on the keys with increments.
    pub counter_calls: Vec<CounterCall>,
    /// The results of the transactions, if the run has any.
    pub bank: Option<BankResults>,
    /// The number of reads that failed or were not answered, and of requests that could not be sent.
    pub unanswered: u64,
    /// The first few responses that no correct server gives.
    pub invalid_responses: Vec<String>,
    /// Set if a node rejected the token, the host name or conditional writes, so that its guarantees cannot be checked.
    pub refusal: Option<String>,
    /// True if the run ended early because the limit on records was reached.
    pub is_full: bool,
}

impl Observations {
    /// Records a response that no correct server gives, unless the limit has been reached.
    pub(super) fn add_invalid_response(&mut self, what: String) {
        if self.invalid_responses.len() < INVALID_RESPONSES_MAX {
            self.invalid_responses.push(what);
        }
    }

    /// Returns the keys that may have been written.
    pub(crate) fn keys(&self) -> BTreeSet<u16> {
        let mut keys = written(&self.history);
        keys.extend(self.calls.iter().map(|call| call.key));
        keys.extend(self.counter_calls.iter().map(|call| call.key));
        keys.extend(self.bank.iter().flat_map(|_| ACCOUNTS));
        keys
    }
}
