//! Pure. The workload of `kvstore verify`: its operations, its keys, and the guarantees that it checks.
//!
//! Keys come in generations of [`Plan::keys`] keys. Clients work on the newest generation, and return to older ones now
//! and then. This keeps the history of each key short however long the run is, which matters because the checker's time
//! is quadratic in that length. All keys begin with a random prefix that no other client uses.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::base::consistency::ConsistencyLevel;
use crate::checker::cas_workload::FIRST_KEY;
use crate::checker::client::{ClientConfig, OpMix};
use crate::checker::client_request::ClientRequest;
use crate::checker::counters;
use crate::checker::counters::call::CounterCall;
use crate::checker::encoding::{Encoding, Keys};
use crate::checker::history::{Anomaly, Record, Rules, check};
use crate::checker::linearizability;
use crate::checker::linearizability::{Call, Tolerance};
use crate::checker::request::Operation;

/// The maximum number of letters after the number in a value.
const VALUE_BYTES_MAX: usize = 100;
/// Each key of a generation gets about as many requests as one client sends in this time.
const PER_KEY: Duration = Duration::from_secs(1);
/// The maximum number of keys in all generations together. Key names have five digits.
const KEYS_MAX: u64 = FIRST_KEY as u64;
/// The maximum number of keys with conditional writes. Their numbers begin at `KEYS_MAX`.
const CONTENDED_MAX: u32 = 5_000;
/// The maximum number of keys with increments. Their numbers follow those of the keys with conditional writes.
const COUNTERS_MAX: u32 = 500;
/// The maximum number of keys that one request covers.
const NEIGHBOURS: u16 = 4;

pub(super) const OP_MIX: OpMix = OpMix {
    get: 50,
    delete: 12,
    batch: 4,
    scan: 10,
    // The plan sets the quorum of every request itself, because the nodes' configuration is unknown.
    explicit: 0,
    after: 20,
};

/// The parameters of a run. In the history, client numbers from `clients` upwards denote the nodes whose replicas are
/// read at the end.
#[derive(Clone, Debug)]
pub struct Plan {
    pub clients: u16,
    /// The number of keys in one generation.
    pub keys: u16,
    /// The replication factor (N).
    pub replication_factor: u16,
    pub write_quorum: u16,
    pub read_quorum: u16,
    pub seed: u64,
    pub duration: Duration,
    pub prefix: String,
    /// The value of the `Authorization` header, if the nodes require one.
    pub authorization: Option<String>,
}

impl Plan {
    /// Returns how long each generation of keys is the newest.
    fn generation(&self) -> Duration {
        let generations = KEYS_MAX / u64::from(self.keys.max(1));
        let share = self.duration / u32::try_from(generations.max(1)).unwrap_or(u32::MAX);
        let bounded = PER_KEY * u32::from(self.keys) / u32::from(self.clients.max(1));
        bounded.max(share)
    }

    /// Draws the keys for a client's next request, `elapsed` after the start. They are a few adjacent keys, so that
    /// scans are short.
    pub(super) fn keys_at(&self, elapsed: Duration, rng: &mut fastrand::Rng) -> Range<u16> {
        let keys = self.keys;
        let generation = elapsed.as_nanos() / self.generation().as_nanos();
        let last = (KEYS_MAX / u64::from(keys)).saturating_sub(1);
        let generation = u64::try_from(generation).map_or(last, |nth| nth.min(last)) as u16;
        let slot = rng.u16(..keys);
        let generation = match rng.u8(..4) {
            0 => rng.u16(..=generation),
            _ => generation,
        };
        let from = slot - slot % NEIGHBOURS;
        let to = from.saturating_add(NEIGHBOURS).min(keys);
        generation * keys + from..generation * keys + to
    }

    /// Returns the single key that the clients write conditionally, `elapsed` after the start.
    pub(super) fn contended_at(&self, elapsed: Duration) -> u16 {
        let each = PER_KEY.max(self.duration / CONTENDED_MAX);
        FIRST_KEY + (elapsed.as_nanos() / each.as_nanos()).min(CONTENDED_MAX.into()) as u16
    }

    /// Returns the single key that the clients increment, `elapsed` after the start.
    pub(super) fn counter_at(&self, elapsed: Duration) -> u16 {
        let each = PER_KEY.max(self.duration / COUNTERS_MAX);
        let nth = (elapsed.as_nanos() / each.as_nanos()).min(COUNTERS_MAX.into());
        counters::workload::FIRST_KEY + nth as u16
    }

    /// Checks whether the keys with conditional writes were linearizable.
    pub fn check_calls(&self, calls: &[Call]) -> Result<(), Anomaly> {
        linearizability::check(calls, self.tolerance())
    }

    /// Checks the keys with increments and changes of expiry.
    pub(crate) fn check_counters(&self, calls: &[CounterCall]) -> Result<(), Anomaly> {
        counters::check(calls, self.tolerance())
    }

    fn tolerance(&self) -> Tolerance {
        Tolerance { clocks: None, forgets: self.replication_factor == 1 }
    }

    pub(super) fn client_config(&self) -> ClientConfig {
        ClientConfig {
            encoding: Encoding { keys: Keys::Prefixed(self.prefix.clone()), value_bytes_max: VALUE_BYTES_MAX },
            replication_factor: self.replication_factor,
            write_quorum: self.write_quorum,
            read_quorum: self.read_quorum,
        }
    }

    /// Adds the quorum of this run to an operation.
    pub(super) fn with_quorum(&self, mut operation: Operation) -> ClientRequest {
        if let Operation::Batch { items } = &mut operation {
            // Only the last of equal keys is kept. The others are stored nowhere, and would be counted as refused
            // writes.
            let last: BTreeMap<u16, u64> = items.drain(..).collect();
            items.extend(last);
        }
        let quorum = if operation.is_write() { self.write_quorum } else { self.read_quorum };
        // The level `quorum` remains a majority when N changes.
        let level = if quorum == self.replication_factor / 2 + 1 {
            ConsistencyLevel::Quorum
        } else {
            ConsistencyLevel::Exactly(quorum)
        };
        ClientRequest { ask: operation, level }
    }

    /// Checks that the history satisfies the guarantees.
    pub fn check_history(&self, history: &[Record]) -> Result<(), Anomaly> {
        self.check_history_across_changes(history, false)
    }

    /// Like [`Plan::check_history`]. `moves` says that the membership has changed during the run.
    pub fn check_history_across_changes(&self, history: &[Record], moves: bool) -> Result<(), Anomaly> {
        check(history, &self.rules(moves))
    }

    /// Returns the guarantees that the history is checked against. `moves` says that the membership has changed.
    pub(super) fn rules(&self, moves: bool) -> Rules {
        Rules {
            moves,
            replication_factor: self.replication_factor,
            // `check_calls` checks this order, on the keys with conditional writes.
            ordered: false,
            // A standalone node does not report the versions of tombstones.
            deletions_told: self.replication_factor > 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(keys: u16, duration: Duration) -> Plan {
        Plan {
            clients: 2,
            keys,
            replication_factor: 3,
            write_quorum: 2,
            read_quorum: 2,
            seed: 7,
            duration,
            prefix: String::new(),
            authorization: None,
        }
    }

    #[test]
    fn batches_write_each_key_once() {
        let items = vec![(1, 10), (2, 11), (1, 12)];
        let op = plan(1, Duration::ZERO).with_quorum(Operation::Batch { items });
        let items = vec![(1, 12), (2, 11)];
        assert_eq!(op.ask, Operation::Batch { items });
        assert_eq!(op.level, ConsistencyLevel::Quorum);
    }

    #[test]
    fn key_ranges_stay_in_one_generation_and_cover_every_key() {
        for (keys, duration_s) in [(1, 10), (6, 60), (24, 60), (1_000, 36_000)] {
            let plan = plan(keys, Duration::from_secs(duration_s));
            let mut rng = fastrand::Rng::with_seed(1);
            let mut used = std::collections::BTreeSet::new();
            for step in 0..20_000 {
                let elapsed = plan.duration * step / 20_000;
                let newest = elapsed.as_nanos() / plan.generation().as_nanos();
                let range = plan.keys_at(elapsed, &mut rng);
                assert!(!range.is_empty() && range.len() <= usize::from(NEIGHBOURS));
                assert_eq!(range.start / keys, (range.end - 1) / keys, "{range:?}");
                assert!(u128::from(range.start / keys) <= newest, "{range:?}");
                assert!(u64::from(range.end) <= KEYS_MAX, "{range:?}");
                used.extend(range.map(|key| key % keys));
            }
            assert_eq!(used.len(), usize::from(keys));
        }
    }
}
