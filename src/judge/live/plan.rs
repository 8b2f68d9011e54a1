//! Pure. The workload of `kvstore verify`: its operations, its keys, and the guarantees that it checks.
//!
//! Keys come in generations of [`Plan::keys`] keys. Clients work on the newest generation, and return to older ones now
//! and then. This keeps the history of each key short however long the run is, which matters because the checker's time
//! is quadratic in that length. All keys begin with a random prefix that no other client uses.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::base::level::Level;
use crate::judge::ask::{Ask, Asking};
use crate::judge::client::{Odds, Terms};
use crate::judge::contender::FIRST_KEY;
use crate::judge::history::{Record, Rules, Unexplained, check};
use crate::judge::register::{self, Call, Leeway};
use crate::judge::wording::{Keys, Wording};

/// The maximum number of letters after the number in a value.
const VALUE_BYTES_MAX: usize = 100;
/// Each key of a generation gets about as many requests as one client sends in this time.
const PER_KEY: Duration = Duration::from_secs(1);
/// The maximum number of keys in all generations together. Key names have five digits.
const KEYS_MAX: u64 = FIRST_KEY as u64;
/// The maximum number of keys with conditional writes. Their numbers begin at `KEYS_MAX`.
const CONTENDED_MAX: u32 = 5_000;
/// The maximum number of keys that one request covers.
const NEIGHBOURS: u16 = 4;

pub(super) const ODDS: Odds = Odds {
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
    pub copies: u16,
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

    /// Draws the keys for a client's next request, `passed` after the start. They are a few adjacent keys, so that
    /// scans are short.
    pub(super) fn keys_at(&self, passed: Duration, rng: &mut fastrand::Rng) -> Range<u16> {
        let keys = self.keys;
        let generation = passed.as_nanos() / self.generation().as_nanos();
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

    /// Returns the single key that the clients write conditionally, `passed` after the start.
    pub(super) fn contended_at(&self, passed: Duration) -> u16 {
        let each = PER_KEY.max(self.duration / CONTENDED_MAX);
        FIRST_KEY + (passed.as_nanos() / each.as_nanos()).min(CONTENDED_MAX.into()) as u16
    }

    /// Checks whether the keys with conditional writes were linearizable.
    pub fn judge_calls(&self, calls: &[Call]) -> Result<(), Unexplained> {
        register::check(
            calls,
            Leeway {
                clocks: None,
                forgets: self.copies == 1,
            },
        )
    }

    pub(super) fn terms(&self) -> Terms {
        Terms {
            wording: Wording {
                keys: Keys::Prefixed(self.prefix.clone()),
                value_bytes_max: VALUE_BYTES_MAX,
            },
            copies: self.copies,
            write_quorum: self.write_quorum,
            read_quorum: self.read_quorum,
        }
    }

    /// Adds the quorum of this run to an operation.
    pub(super) fn asking(&self, mut ask: Ask) -> Asking {
        if let Ask::Batch { items } = &mut ask {
            // Only the last of equal keys is kept. The others are stored nowhere, and would be counted as refused
            // writes.
            let last: BTreeMap<u16, u64> = items.drain(..).collect();
            items.extend(last);
        }
        let quorum = match ask.is_write() {
            true => self.write_quorum,
            false => self.read_quorum,
        };
        // The level `quorum` remains a majority when N changes.
        let level = if quorum == self.copies / 2 + 1 {
            Level::Quorum
        } else {
            Level::Exactly(quorum)
        };
        Asking { ask, level }
    }

    /// Checks that the history satisfies the guarantees.
    pub fn judge(&self, history: &[Record]) -> Result<(), Unexplained> {
        self.judge_across(history, false)
    }

    /// Like [`Plan::judge`]. `moves` says that the membership has changed during the run.
    pub fn judge_across(&self, history: &[Record], moves: bool) -> Result<(), Unexplained> {
        let rules = Rules {
            moves,
            copies: self.copies,
            // Members before 0.5.0 do not guarantee this order. For later members, `judge_calls` checks it.
            ordered: false,
            // A standalone node does not report the versions of tombstones.
            deletions_told: self.copies > 1,
        };
        check(history, &rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(keys: u16, duration: Duration) -> Plan {
        Plan {
            clients: 2,
            keys,
            copies: 3,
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
        let asking = plan(1, Duration::ZERO).asking(Ask::Batch { items });
        let items = vec![(1, 12), (2, 11)];
        assert_eq!(asking.ask, Ask::Batch { items });
        assert_eq!(asking.level, Level::Quorum);
    }

    #[test]
    fn clients_stay_in_their_generations_and_meet_every_key() {
        for (keys, duration_s) in [(1, 10), (6, 60), (24, 60), (1_000, 36_000)] {
            let plan = plan(keys, Duration::from_secs(duration_s));
            let mut rng = fastrand::Rng::with_seed(1);
            let mut met = std::collections::BTreeSet::new();
            for step in 0..20_000 {
                let passed = plan.duration * step / 20_000;
                let newest = passed.as_nanos() / plan.generation().as_nanos();
                let asked = plan.keys_at(passed, &mut rng);
                assert!(!asked.is_empty() && asked.len() <= usize::from(NEIGHBOURS));
                assert_eq!(asked.start / keys, (asked.end - 1) / keys, "{asked:?}");
                assert!(u128::from(asked.start / keys) <= newest, "{asked:?}");
                assert!(u64::from(asked.end) <= KEYS_MAX, "{asked:?}");
                met.extend(asked.map(|key| key % keys));
            }
            assert_eq!(met.len(), usize::from(keys));
        }
    }
}
