//! Pure. The workload of one client: draws its next operation, and remembers the versions that it has received.

use std::collections::BTreeMap;
use std::ops::Range;

use super::client_request::ClientRequest;
use super::encoding::Encoding;
use super::history::{Outcome, ReadKind, Record, RecordedOp};
use super::request::{Operation, Rows};
use super::response::{Reply, recorded_ops};
use crate::base::consistency::ConsistencyLevel;
use crate::base::time::Instant;
use crate::base::version::Version;

/// The mix of operations, in percent. The remainder are puts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpMix {
    pub get: u8,
    pub delete: u8,
    pub batch: u8,
    pub scan: u8,
    /// The percentage of all requests that set an explicit consistency level.
    pub explicit: u8,
    /// The percentage of gets that require at least the newest version that the client has seen.
    pub after: u8,
}

/// The configuration that all clients of a run share.
#[derive(Clone, Debug)]
pub(crate) struct ClientConfig {
    /// The encoding of keys and values.
    pub encoding: Encoding,
    /// The replication factor (N).
    pub replication_factor: u16,
    /// W for requests that set no consistency level.
    pub write_quorum: u16,
    /// R for requests that set no consistency level.
    pub read_quorum: u16,
}

/// A generator of random operations, which also turns their responses into history records.
pub(crate) struct Client {
    id: u16,
    config: ClientConfig,
    pub rng: fastrand::Rng,
    /// The highest version of each key that this client has received.
    newest: BTreeMap<u16, Version>,
}

impl Client {
    #[must_use]
    pub(crate) fn new(id: u16, seed: u64, config: ClientConfig) -> Client {
        Client {
            id,
            config,
            rng: fastrand::Rng::with_seed(seed.wrapping_mul(37) ^ u64::from(id)),
            newest: BTreeMap::new(),
        }
    }

    /// Draws the next request, for keys in the given range. `new_value` must return a unique number.
    ///
    /// The order of the random draws is part of every simulation. Changing it changes the run of every seed.
    pub(crate) fn draw(
        &mut self,
        op_mix: &OpMix,
        keys: Range<u16>,
        mut new_value: impl FnMut() -> u64,
    ) -> ClientRequest {
        let key = self.rng.u16(keys.clone());
        let mut roll = self.rng.u8(..100);
        let mut is_drawn = |percent: u8| {
            let hit = roll < percent;
            roll = roll.saturating_sub(percent);
            hit
        };
        let ask = if is_drawn(op_mix.get) {
            let has_min_version = self.rng.u8(..100) < op_mix.after;
            let newest = self.newest.get(&key).filter(|_| has_min_version);
            let after = newest.copied().unwrap_or(Version::ZERO);
            let how = ReadKind::Get;
            Operation::Get { key, after, how }
        } else if is_drawn(op_mix.delete) {
            Operation::Delete { key }
        } else if is_drawn(op_mix.batch) {
            let items = (0..self.rng.usize(1..6)).map(|_| (self.rng.u16(keys.clone()), new_value()));
            Operation::Batch { items: items.collect() }
        } else if is_drawn(op_mix.scan) {
            let bounds = [(); 2].map(|()| self.rng.u16(keys.clone()));
            Operation::Scan(Rows {
                from: bounds[0],
                to: bounds[1],
                rows_max: [None, Some(1), Some(3)][self.rng.usize(..3)],
            })
        } else {
            let value = new_value();
            Operation::Put { key, value }
        };
        let level = if self.rng.u8(..100) < op_mix.explicit {
            match self.rng.u8(..4) {
                0 => ConsistencyLevel::One,
                1 => ConsistencyLevel::Quorum,
                2 => ConsistencyLevel::All,
                _ => ConsistencyLevel::Exactly(self.rng.u16(1..=self.config.replication_factor)),
            }
        } else {
            ConsistencyLevel::Default
        };
        ClientRequest { ask, level }
    }

    /// Turns a reply into history records. Fails if no correct server can give this reply.
    pub(crate) fn record(
        &mut self,
        op: &ClientRequest,
        invoke: Instant,
        complete: Instant,
        reply: &Reply,
    ) -> Result<Vec<Record>, String> {
        let acts = recorded_ops(&op.ask, reply, &self.config.encoding)?;
        let quorum = self.quorum(op);
        let record = |(key, act)| Record { client: self.id, key, quorum, invoke, complete, act };
        let records: Vec<Record> = acts.into_iter().map(record).collect();
        for Record { key, act, .. } in &records {
            let reported = match act {
                RecordedOp::Write { outcome, .. } => match outcome {
                    Outcome::Acked(version) => *version,
                    Outcome::NotApplied | Outcome::Unknown => None,
                },
                RecordedOp::Read { seen, .. } => seen.version,
            };
            if let Some(version) = reported {
                let newest = self.newest.entry(*key).or_default();
                *newest = version.max(*newest);
            }
        }
        Ok(records)
    }

    /// Returns the number of replicas that this request waits for, or 0 if it counts only those of one zone.
    fn quorum(&self, op: &ClientRequest) -> u16 {
        if op.level == ConsistencyLevel::LocalQuorum {
            return 0;
        }
        let default = if op.ask.is_write() { self.config.write_quorum } else { self.config.read_quorum };
        // A request for more replicas than there are is refused by the server.
        let needed = op.level.needed(default, self.config.replication_factor);
        needed.unwrap_or(default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::encoding::{Keys, value_text};
    use crate::checker::history::{Rules, check};

    const VALUE_BYTES_MAX: usize = 100;

    fn client() -> Client {
        let encoding = Encoding { keys: Keys::Prefixed("p".to_owned()), value_bytes_max: VALUE_BYTES_MAX };
        let config = ClientConfig { encoding, replication_factor: 3, write_quorum: 2, read_quorum: 2 };
        Client::new(0, 7, config)
    }

    fn http_reply(status: u16, hlc: u64, body: &str) -> Reply {
        Reply::Answer {
            status,
            version: (hlc > 0).then_some(Version { hlc, origin: 1 }),
            body: body.as_bytes().to_vec(),
        }
    }

    fn with_level(ask: &Operation) -> ClientRequest {
        let is_last = matches!(ask, Operation::Get { how: ReadKind::Last, .. });
        ClientRequest {
            ask: ask.clone(),
            level: if is_last { ConsistencyLevel::One } else { ConsistencyLevel::Default },
        }
    }

    /// Checks the history of one client. Each entry is an operation, its start and end time, and its reply.
    fn check_history(operations: &[(Operation, u64, u64, Reply)]) -> Result<(), String> {
        let mut client = client();
        let mut history = Vec::new();
        for (ask, from, to, reply) in operations {
            let records = client.record(&with_level(ask), Instant(*from), Instant(*to), reply);
            history.extend(records.expect("an answer of our server"));
        }
        let rules = Rules { moves: false, replication_factor: 3, ordered: false, deletions_told: true };
        check(&history, &rules).map_err(|anomaly| anomaly.text)
    }

    #[test]
    fn stale_reads_are_detected() {
        let put = Operation::Put { key: 3, value: 1 };
        let again = Operation::Put { key: 3, value: 2 };
        let [one, two] = [1, 2].map(|value| value_text(value, VALUE_BYTES_MAX));
        let writes = [(put, 1_000, 2_000, http_reply(200, 5, "OK")), (again, 3_000, 4_000, http_reply(200, 6, "OK"))];
        let with = |last: (Operation, u64, u64, Reply)| check_history(&[&writes[..], &[last]].concat());
        let get = |how| Operation::get(3, how);
        let fresh = http_reply(200, 6, &two);
        assert_eq!(with((get(ReadKind::Get), 5_000, 6_000, fresh)), Ok(()));
        let stale = || http_reply(200, 5, &one);
        let text = with((get(ReadKind::Get), 5_000, 6_000, stale())).expect_err("a stale read");
        assert!(text.contains("no order explains this"), "{text}");
        assert!(text.contains("[client 0 5..6 us Get k3 r=2 saw #1"), "{text}");
        // The old value is valid if the read began while the second put was in flight.
        assert_eq!(with((get(ReadKind::Get), 3_500, 6_000, stale())), Ok(()));
        // The final reads come after convergence, so each single replica must have the newest value.
        assert!(with((get(ReadKind::Last), 5_000, 6_000, stale())).is_err());
        let gone = http_reply(404, 0, "Not Found\n");
        assert!(with((get(ReadKind::Get), 5_000, 6_000, gone)).is_err());
        let rows = Rows { from: 3, to: 4, rows_max: None };
        let scanned = http_reply(200, 0, &format!("{{\"p00003\":\"{one}\"}}"));
        let text = with((Operation::Scan(rows), 5_000, 6_000, scanned)).expect_err("a stale row");
        assert!(text.contains("Scan k3 r=2 saw #1"), "{text}");
    }

    #[test]
    fn unanswered_writes_may_be_applied_but_unsent_ones_not() {
        let one = value_text(1, VALUE_BYTES_MAX);
        let is_valid = |reply| {
            let put = Operation::Put { key: 3, value: 1 };
            let read = http_reply(200, 5, &one);
            let operations = [(put, 1_000, 2_000, reply), (Operation::get(3, ReadKind::Get), 5_000, 6_000, read)];
            check_history(&operations).is_ok()
        };
        assert!(is_valid(Reply::Lost));
        assert!(is_valid(http_reply(503, 0, "late; outcome: unknown\n")));
        assert!(!is_valid(http_reply(503, 0, "too few; outcome: not_applied\n")));
        assert!(!is_valid(Reply::Unasked));
    }

    #[test]
    fn invalid_responses_are_errors_not_records() {
        let get = || Operation::get(3, ReadKind::Get);
        let record = |ask, reply| {
            let (from, to) = (Instant(0), Instant(1));
            client().record(&with_level(&ask), from, to, &reply)
        };
        for (ask, reply) in [
            (get(), http_reply(200, 5, "1.somebody elses")),
            (get(), Reply::Nonsense("bad head".to_owned())),
            (get(), http_reply(400, 0, "r must be at most 1\n")),
            (Operation::Delete { key: 1 }, http_reply(200, 5, "OK")),
        ] {
            assert!(record(ask.clone(), reply.clone()).is_err(), "{ask:?} {reply:?}");
        }
        assert_eq!(record(get(), Reply::Lost), Ok(Vec::new()));
    }

    /// Otherwise no read would check that a node still has a version that it has reported to this client.
    #[test]
    fn a_get_requires_the_newest_version_the_client_has_seen() {
        let mut client = client();
        for (hlc, newest) in [(5, 5), (9, 9), (7, 9)] {
            let put = with_level(&Operation::Put { key: 3, value: hlc });
            let reported = client.record(&put, Instant(0), Instant(1), &http_reply(200, hlc, "OK"));
            reported.expect("an answer of our server");
            let op_mix = OpMix { get: 100, delete: 0, batch: 0, scan: 0, explicit: 0, after: 100 };
            let next = client.draw(&op_mix, 3..4, || unreachable!("nothing is written"));
            let after = Version { hlc: newest, origin: 1 };
            let how = ReadKind::Get;
            assert_eq!(next.ask, Operation::Get { key: 3, after, how });
        }
    }
}
