//! Which keys of a shard were written last, for as long as somebody watches.
//!
//! The feed holds keys only. Their values are looked up when they are sent, so a row that comes late or twice never
//! shows an older value.

use std::cell::Ref;
use std::collections::{BTreeSet, VecDeque};

use super::{Got, ReadError, Store};
use crate::base::follow::{Follow, Followed, Position};
use crate::base::hash::{KeyHash, Map};
use crate::base::limits::{FEED_KEYS_MAX, FOLLOW_SMALL_BYTES, SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::planted::{self, Bug};
use crate::base::record::{Entry, OwnedEntry, Row, State};
use crate::base::version::Version;

const PURGED: Entry<'static> = Entry {
    version: Version::ZERO,
    state: State::Deleted,
};

/// A ring of keys, numbered in the order in which their rows became visible.
#[derive(Default)]
pub(crate) struct Feed {
    /// Of the oldest key.
    first: Position,
    /// The keys end to end, without the first `dropped` bytes of all time.
    bytes: Vec<u8>,
    dropped: usize,
    /// Where each key begins, counted over all time.
    starts: VecDeque<usize>,
    bytes_max: usize,
    /// Empty unless [`Bug::LateRowShown`] is planted.
    last_written: Map<Box<[u8]>, OwnedEntry>,
}

impl Feed {
    pub(super) fn push(&mut self, row: Row<'_>) {
        if row.entry.is_promise() {
            return;
        }
        if planted::is(Bug::LateRowShown) {
            self.last_written
                .insert(row.key.into(), row.entry.to_owned());
        }
        // Half is for forgotten keys, which are moved out of the way only now and then.
        let needed = |feed: &Feed| {
            feed.bytes.len() - feed.start(0)
                + row.key.len()
                + feed.starts.len() * size_of::<usize>()
        };
        while (self.starts.len() >= FEED_KEYS_MAX || needed(self) > self.bytes_max / 2)
            && self.starts.pop_front().is_some()
        {
            self.first.number += 1;
        }
        let forgotten = self.start(0);
        if forgotten > self.bytes.len() / 2 {
            self.bytes.drain(..forgotten);
            self.dropped += forgotten;
        }
        self.starts.push_back(self.dropped + self.bytes.len());
        self.bytes.extend_from_slice(row.key);
    }

    fn start(&self, at: usize) -> usize {
        self.starts
            .get(at)
            .map_or(self.bytes.len(), |start| start - self.dropped)
    }

    /// The position behind the last change.
    pub(crate) fn end(&self) -> Position {
        Position {
            number: self.first.number + self.starts.len() as u64,
            ..self.first
        }
    }

    /// The keys from there on, with their numbers; `None`: the position is unknown or forgotten.
    pub(crate) fn since(&self, from: Position) -> Option<impl Iterator<Item = (u64, &[u8])>> {
        let (first, end) = (self.first.number, self.end().number);
        let is_known = from.feed == self.first.feed && (first..=end).contains(&from.number);
        is_known.then_some((from.number..end).map(move |number| {
            let at = (number - first) as usize;
            (number, &self.bytes[self.start(at)..self.start(at + 1)])
        }))
    }

    /// A page of the keys that are wanted, each once; and the answer without their rows.
    pub(crate) fn page(&self, follow: &Follow) -> (Vec<Changed>, Followed) {
        let (mut keys, mut met, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
        let since = self.since(follow.from);
        let mut answer = Followed {
            next: self.end(),
            lost: since.is_none(),
            ..Followed::default()
        };
        for (number, key) in since
            .into_iter()
            .flatten()
            .filter(|(_, key)| follow.wants(key) && met.insert(*key))
        {
            if keys.len() >= SCAN_PAGE_ROWS || bytes >= SCAN_PAGE_BYTES {
                (answer.next.number, answer.more) = (number, true);
                break;
            }
            bytes += key.len();
            keys.push((number, key.into()));
        }
        (keys, answer)
    }
}

/// A key of the feed, and its number.
pub(crate) type Changed = (u64, Box<[u8]>);

impl Store {
    /// The feed, which begins now if there is none, and then takes at most so much memory.
    pub(crate) fn feed(&self, bytes_max: usize) -> Ref<'_, Feed> {
        self.feed.borrow_mut().get_or_insert_with(|| Feed {
            first: Position {
                feed: self.rt.entropy() | 1,
                number: 0,
            },
            bytes_max,
            ..Feed::default()
        });
        Ref::map(self.feed.borrow(), |feed| {
            feed.as_ref().expect("it has just begun")
        })
    }

    pub(crate) fn end_feed(&self) {
        self.feed.take();
    }

    /// Completes a [`Feed::page`] with what its keys hold now. `is_small`: as far as that is little, and in memory.
    pub(crate) async fn look_up(
        &self,
        (keys, mut answer): (Vec<Changed>, Followed),
        is_small: bool,
    ) -> Result<Followed, ReadError> {
        for (number, key) in &keys {
            let (hash, rows) = (KeyHash::of(key), &mut answer.rows);
            let mut add = |entry: Option<Entry<'_>>| {
                let entry = entry.unwrap_or(PURGED);
                let bytes = key.len() + entry.value().map_or(0, <[u8]>::len);
                let fits = match is_small {
                    true => rows.byte_len() + bytes <= FOLLOW_SMALL_BYTES,
                    false => rows.byte_len() < SCAN_PAGE_BYTES,
                };
                fits.then(|| rows.push(Row { key, entry })).is_some()
            };
            let got = match planted::is(Bug::LateRowShown) {
                true => Got::Answer(add(self
                    .feed(0)
                    .last_written
                    .get(key)
                    .map(OwnedEntry::as_entry))),
                false => self.get(key, hash, &mut add)?,
            };
            let is_added = match got {
                Got::Answer(is_added) => is_added,
                Got::Disk(_) if is_small => false,
                Got::Disk(_) => add(self
                    .get_from_disk(key, hash)
                    .await?
                    .as_ref()
                    .map(OwnedEntry::as_entry)),
            };
            if !is_added {
                (answer.next.number, answer.more) = (*number, true);
                break;
            }
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_keeps_its_limits_and_knows_what_it_has_forgotten() {
        for (bytes_max, kept) in [(1300, 50), (usize::MAX, FEED_KEYS_MAX as u64)] {
            let mut feed = Feed {
                bytes_max,
                ..Feed::default()
            };
            for number in 0..70_000 {
                feed.push(Row {
                    key: number.to_string().as_bytes(),
                    entry: PURGED,
                });
                assert!(feed.bytes.len() <= bytes_max);
            }
            let since = |feed_id, number| {
                feed.since(Position {
                    feed: feed_id,
                    number,
                })
            };
            let right = since(0, 70_000 - kept)
                .unwrap()
                .filter(|(number, key)| number.to_string().as_bytes() == *key);
            assert_eq!(right.count() as u64, kept);
            assert!(
                since(0, 69_999 - kept).is_none()
                    && since(0, 70_001).is_none()
                    && since(1, 70_000).is_none()
            );
        }
    }
}
