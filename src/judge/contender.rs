//! Pure. The compare-and-set workload: a mix of conditional writes, plain writes, expiring values and reads on a few
//! keys, all with majority quorums.

use std::collections::BTreeMap;
use std::time::Duration;

use super::answer::{Reply, value_got, write_outcome};
use super::ask::{Ask, Asking};
use super::record::{How, Outcome};
use super::register::{Call, Change, Told};
use super::wording::Wording;
use crate::base::condition::Condition;
use crate::base::level::Level;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::remote::Request;

/// The number of the first key of this workload. Other workloads use only lower numbers.
pub const FIRST_KEY: u16 = 60_000;

/// One client of the compare-and-set workload.
pub struct Contender {
    pub rng: fastrand::Rng,
    wording: Wording,
    /// The version of each key that this client received last.
    known: BTreeMap<u16, Version>,
}

/// One request of the compare-and-set workload.
#[derive(Clone, Debug)]
pub struct Bid {
    key: u16,
    ask: Ask,
    write: Option<Change>,
}

impl Bid {
    #[must_use]
    pub fn get(key: u16) -> Bid {
        Bid {
            key,
            ask: Ask::get(key, How::Get),
            write: None,
        }
    }
}

impl Contender {
    #[must_use]
    pub fn new(id: u16, seed: u64, wording: Wording) -> Contender {
        Contender {
            rng: fastrand::Rng::with_seed(seed.wrapping_mul(41) ^ u64::from(id)),
            wording,
            known: BTreeMap::new(),
        }
    }

    /// Draws the next request for a key. `value` must be a unique number.
    pub fn next(&mut self, key: u16, value: u64) -> Bid {
        let known = self.known.get(&key).filter(|it| **it > Version::ZERO);
        let condition = match self.rng.u8(..20) {
            0..6 => return Bid::get(key),
            6..10 => None,
            10..16 => Some(known.map_or(Condition::Absent, |it| Condition::Is(*it))),
            16 | 17 => Some(Condition::Absent),
            18 => Some(Condition::Present),
            _ => Some(Condition::Any),
        };
        let (ask, value, ttl) = match self.rng.u8(..10) {
            0 | 1 => (Ask::Delete { key }, None, None),
            2 if condition.is_none() => (
                Ask::Batch {
                    items: vec![(key, value)],
                },
                Some(value),
                None,
            ),
            roll => (
                Ask::Put { key, value },
                Some(value),
                (roll < 5).then_some(Duration::from_secs(1)),
            ),
        };
        Bid {
            key,
            ask,
            write: Some(Change {
                value,
                condition,
                ttl,
            }),
        }
    }

    #[must_use]
    pub fn request(&self, bid: &Bid) -> Request {
        let (ask, level) = (bid.ask.clone(), Level::Quorum);
        let mut request = Asking { ask, level }.request(&self.wording);
        if let Some(Change { condition, ttl, .. }) = bid.write {
            request
                .target
                .extend(condition.map(|condition| format!("&if={condition}")));
            request
                .target
                .extend(ttl.map(|ttl| format!("&ttl={}", ttl.as_secs())));
        }
        request
    }

    /// Turns a reply into a history entry, or `None` if the reply says nothing about the key. Fails if no correct
    /// server can give this reply.
    pub fn note(
        &mut self,
        bid: &Bid,
        (invoke, complete): (Instant, Instant),
        reply: &Reply,
    ) -> Result<Option<Call>, String> {
        let Bid { key, write, .. } = *bid;
        let told = match reply {
            Reply::Nonsense(text) => return Err(text.clone()),
            Reply::Lost => write.map(|_| Told::Wrote(Outcome::Unknown)),
            Reply::Unasked => None,
            Reply::Answer {
                status,
                version,
                body,
            } => {
                self.known.extend(version.map(|version| (key, version)));
                let named = version.unwrap_or_default();
                match (write, *status) {
                    (Some(_), 412) => Some(Told::Unmet(named)),
                    (Some(_), _) => Some(Told::Wrote(write_outcome(
                        bid.ask.success(),
                        *status,
                        *version,
                        body,
                    )?)),
                    (None, _) => value_got(*status, body, self.wording.value_bytes_max)?
                        .map(|value| Told::Saw(value, named)),
                }
            }
        };
        Ok(told.map(|told| Call {
            key,
            invoke,
            complete,
            write,
            told,
        }))
    }
}
