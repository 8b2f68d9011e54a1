//! Pure. The workload of one client: draws its next operation, and remembers the versions that it has received.

use std::collections::BTreeMap;
use std::ops::Range;

use super::answer::{Reply, acts};
use super::ask::{Ask, Asking, Rows};
use super::history::{Act, How, Outcome, Record};
use super::wording::Wording;
use crate::base::level::Level;
use crate::base::time::Instant;
use crate::base::version::Version;

/// The mix of operations, in percent. The remainder are puts.
#[derive(Clone, Copy, Debug)]
pub struct Odds {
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
pub struct Terms {
    /// The encoding of keys and values.
    pub wording: Wording,
    /// The replication factor (N).
    pub copies: u16,
    /// W for requests that set no consistency level.
    pub write_quorum: u16,
    /// R for requests that set no consistency level.
    pub read_quorum: u16,
}

/// A generator of random operations, which also turns their responses into history records.
pub struct Client {
    id: u16,
    terms: Terms,
    pub rng: fastrand::Rng,
    /// The highest version of each key that this client has received.
    newest: BTreeMap<u16, Version>,
}

impl Client {
    #[must_use]
    pub fn new(id: u16, seed: u64, terms: Terms) -> Client {
        Client {
            id,
            terms,
            rng: fastrand::Rng::with_seed(seed.wrapping_mul(37) ^ u64::from(id)),
            newest: BTreeMap::new(),
        }
    }

    /// Draws the next request, for keys in the given range. `new_value` must return a unique number.
    ///
    /// The order of the random draws is part of every simulation. Changing it changes the run of every seed.
    pub fn next(
        &mut self,
        odds: &Odds,
        keys: Range<u16>,
        mut new_value: impl FnMut() -> u64,
    ) -> Asking {
        let key = self.rng.u16(keys.clone());
        let mut roll = self.rng.u8(..100);
        let mut falls = |percent: u8| {
            let hit = roll < percent;
            roll = roll.saturating_sub(percent);
            hit
        };
        let ask = if falls(odds.get) {
            let demands = self.rng.u8(..100) < odds.after;
            let newest = self.newest.get(&key).filter(|_| demands);
            let after = newest.copied().unwrap_or(Version::ZERO);
            let how = How::Get;
            Ask::Get { key, after, how }
        } else if falls(odds.delete) {
            Ask::Delete { key }
        } else if falls(odds.batch) {
            let items =
                (0..self.rng.usize(1..6)).map(|_| (self.rng.u16(keys.clone()), new_value()));
            Ask::Batch {
                items: items.collect(),
            }
        } else if falls(odds.scan) {
            let mut ends = [(); 2].map(|()| self.rng.u16(keys.clone()));
            ends.sort_unstable();
            Ask::Scan(Rows {
                from: ends[0],
                to: ends[1],
                rows_max: [None, Some(1), Some(3)][self.rng.usize(..3)],
            })
        } else {
            let value = new_value();
            Ask::Put { key, value }
        };
        let level = match self.rng.u8(..100) < odds.explicit {
            true => match self.rng.u8(..4) {
                0 => Level::One,
                1 => Level::Quorum,
                2 => Level::All,
                _ => Level::Exactly(self.rng.u16(1..=self.terms.copies)),
            },
            false => Level::Default,
        };
        Asking { ask, level }
    }

    /// Turns a reply into history records. Fails if no correct server can give this reply.
    pub fn note(
        &mut self,
        asking: &Asking,
        invoke: Instant,
        complete: Instant,
        reply: &Reply,
    ) -> Result<Vec<Record>, String> {
        let acts = acts(&asking.ask, reply, &self.terms.wording)?;
        let quorum = self.quorum(asking);
        let record = |(key, act)| Record {
            client: self.id,
            key,
            quorum,
            invoke,
            complete,
            act,
        };
        let records: Vec<Record> = acts.into_iter().map(record).collect();
        for Record { key, act, .. } in &records {
            let told = match act {
                Act::Write { outcome, .. } => match outcome {
                    Outcome::Acked(version) => *version,
                    Outcome::NotApplied | Outcome::Unknown => None,
                },
                Act::Read { seen, .. } => seen.version,
            };
            if let Some(version) = told {
                let newest = self.newest.entry(*key).or_default();
                *newest = version.max(*newest);
            }
        }
        Ok(records)
    }

    /// Returns the number of replicas that this request waits for.
    fn quorum(&self, asking: &Asking) -> u16 {
        let default = match asking.ask.is_write() {
            true => self.terms.write_quorum,
            false => self.terms.read_quorum,
        };
        // A request for more replicas than there are is refused by the server.
        let needed = asking.level.needed(default, self.terms.copies);
        needed.unwrap_or(default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::history::{Rules, check};
    use crate::judge::wording::{Keys, value_text};

    const VALUE_BYTES_MAX: usize = 100;

    fn client() -> Client {
        let wording = Wording {
            keys: Keys::Prefixed("p".to_owned()),
            value_bytes_max: VALUE_BYTES_MAX,
        };
        let terms = Terms {
            wording,
            copies: 3,
            write_quorum: 2,
            read_quorum: 2,
        };
        Client::new(0, 7, terms)
    }

    fn answer(status: u16, hlc: u64, body: &str) -> Reply {
        Reply::Answer {
            status,
            version: (hlc > 0).then_some(Version { hlc, origin: 1 }),
            body: body.as_bytes().to_vec(),
        }
    }

    fn asking(ask: &Ask) -> Asking {
        let is_last = matches!(ask, Ask::Get { how: How::Last, .. });
        Asking {
            ask: ask.clone(),
            level: if is_last { Level::One } else { Level::Default },
        }
    }

    /// Checks the history of one client. Each entry is an operation, its start and end time, and its reply.
    fn verdict(story: &[(Ask, u64, u64, Reply)]) -> Result<(), String> {
        let mut client = client();
        let mut history = Vec::new();
        for (ask, from, to, reply) in story {
            let records = client.note(&asking(ask), Instant(*from), Instant(*to), reply);
            history.extend(records.expect("an answer of our server"));
        }
        let rules = Rules {
            moves: false,
            copies: 3,
            ordered: false,
            deletions_told: true,
        };
        check(&history, &rules).map_err(|unexplained| unexplained.text)
    }

    #[test]
    fn a_lie_in_the_answers_is_told() {
        let (put, again) = (Ask::Put { key: 3, value: 1 }, Ask::Put { key: 3, value: 2 });
        let [one, two] = [1, 2].map(|value| value_text(value, VALUE_BYTES_MAX));
        let writes = [
            (put, 1_000, 2_000, answer(200, 5, "OK")),
            (again, 3_000, 4_000, answer(200, 6, "OK")),
        ];
        let with = |last: (Ask, u64, u64, Reply)| verdict(&[&writes[..], &[last]].concat());
        let get = |how| Ask::get(3, how);
        let fresh = answer(200, 6, &two);
        assert_eq!(with((get(How::Get), 5_000, 6_000, fresh)), Ok(()));
        let stale = || answer(200, 5, &one);
        let text = with((get(How::Get), 5_000, 6_000, stale())).expect_err("a stale read");
        assert!(text.contains("no order explains this"), "{text}");
        assert!(
            text.contains("[client 0 5..6 us Get k3 r=2 saw #1"),
            "{text}"
        );
        // The old value is valid if the read began while the second put was in flight.
        assert_eq!(with((get(How::Get), 3_500, 6_000, stale())), Ok(()));
        // The final reads come after convergence, so each single replica must have the newest value.
        assert!(with((get(How::Last), 5_000, 6_000, stale())).is_err());
        let gone = answer(404, 0, "Not Found\n");
        assert!(with((get(How::Get), 5_000, 6_000, gone)).is_err());
        let rows = Rows {
            from: 3,
            to: 4,
            rows_max: None,
        };
        let scanned = answer(200, 0, &format!("{{\"p00003\":\"{one}\"}}"));
        let text = with((Ask::Scan(rows), 5_000, 6_000, scanned)).expect_err("a stale row");
        assert!(text.contains("Scan k3 r=2 saw #1"), "{text}");
    }

    #[test]
    fn writes_without_an_answer_may_have_been_done_and_unasked_ones_not() {
        let one = value_text(1, VALUE_BYTES_MAX);
        let judge = |reply| {
            let put = Ask::Put { key: 3, value: 1 };
            let read = answer(200, 5, &one);
            let story = [
                (put, 1_000, 2_000, reply),
                (Ask::get(3, How::Get), 5_000, 6_000, read),
            ];
            verdict(&story).is_ok()
        };
        assert!(judge(Reply::Lost));
        assert!(judge(answer(503, 0, "late; outcome: unknown\n")));
        assert!(!judge(answer(503, 0, "too few; outcome: not_applied\n")));
        assert!(!judge(Reply::Unasked));
    }

    #[test]
    fn answers_no_server_may_give_are_no_observations() {
        let get = || Ask::get(3, How::Get);
        let note = |ask, reply| {
            let (from, to) = (Instant(0), Instant(1));
            client().note(&asking(&ask), from, to, &reply)
        };
        for (ask, reply) in [
            (get(), answer(200, 5, "1.somebody elses")),
            (get(), Reply::Nonsense("bad head".to_owned())),
            (get(), answer(400, 0, "r must be at most 1\n")),
            (Ask::Delete { key: 1 }, answer(200, 5, "OK")),
        ] {
            assert!(
                note(ask.clone(), reply.clone()).is_err(),
                "{ask:?} {reply:?}"
            );
        }
        assert_eq!(note(get(), Reply::Lost), Ok(Vec::new()));
    }

    /// Otherwise no read would check that a node still has a version that it has reported to this client.
    #[test]
    fn a_client_demands_what_it_was_told() {
        let mut client = client();
        for (hlc, newest) in [(5, 5), (9, 9), (7, 9)] {
            let put = asking(&Ask::Put { key: 3, value: hlc });
            let told = client.note(&put, Instant(0), Instant(1), &answer(200, hlc, "OK"));
            told.expect("an answer of our server");
            let odds = Odds {
                get: 100,
                delete: 0,
                batch: 0,
                scan: 0,
                explicit: 0,
                after: 100,
            };
            let next = client.next(&odds, 3..4, || unreachable!("nothing is written"));
            let after = Version {
                hlc: newest,
                origin: 1,
            };
            let how = How::Get;
            assert_eq!(next.ask, Ask::Get { key: 3, after, how });
        }
    }
}
