//! Pure. A time or a duration for every key, stored as consecutive intervals of keys.
//!
//! ```text
//! key times = count varint, (first key: varint length and bytes, milliseconds varint)*
//! ```

use super::NEVER;
use crate::base::codec::{Cursor, Short, put_prefixed, put_varint};
use crate::base::record::RESERVED_KEY_BYTE;

/// The first key and the milliseconds of each interval, in ascending order. The first begins with the empty key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyTimes(Vec<(Vec<u8>, u64)>);

impl Default for KeyTimes {
    fn default() -> KeyTimes {
        KeyTimes::uniform(0)
    }
}

impl KeyTimes {
    pub(crate) fn uniform(ms: u64) -> KeyTimes {
        KeyTimes(vec![(Vec::new(), ms)])
    }

    /// Returns the times of a function that changes only at these keys.
    pub(crate) fn sampled(starts: impl Iterator<Item = Vec<u8>>, time_of: impl Fn(&[u8]) -> u64) -> KeyTimes {
        let with_time = |start: Vec<u8>| {
            let ms = time_of(&start);
            (start, ms)
        };
        let mut intervals: Vec<_> = starts.chain([Vec::new()]).map(with_time).collect();
        intervals.sort();
        intervals.dedup_by_key(|(_, ms)| *ms);
        KeyTimes(intervals)
    }

    /// Applies `combine` to the two times of each key.
    pub(crate) fn combined(&self, other: &KeyTimes, combine: impl Fn(u64, u64) -> u64) -> KeyTimes {
        let starts = self.starts().chain(other.starts());
        KeyTimes::sampled(starts, |key| combine(self.of_key(key), other.of_key(key)))
    }

    /// Returns the first key of each interval.
    pub(crate) fn starts(&self) -> impl Iterator<Item = Vec<u8>> {
        self.0.iter().map(|(start, _)| start.clone())
    }

    /// Returns the same times for the keys of clients, and `ms` for those of transaction records.
    pub(crate) fn with_records(&self, ms: u64) -> KeyTimes {
        let starts = self.starts().chain([vec![RESERVED_KEY_BYTE]]);
        KeyTimes::sampled(starts, |key| if key.first() == Some(&RESERVED_KEY_BYTE) { ms } else { self.of_key(key) })
    }

    pub(crate) fn map(&self, convert: impl Fn(u64) -> u64) -> KeyTimes {
        KeyTimes::sampled(self.starts(), |key| convert(self.of_key(key)))
    }

    pub(crate) fn at_least(&self, ms: u64) -> KeyTimes {
        self.map(|own| own.max(ms))
    }

    pub(crate) fn of_key(&self, key: &[u8]) -> u64 {
        self.0[self.position(key)].1
    }

    /// Returns the intervals that have keys between two inclusive bounds, each with its first key. `None` is unbounded.
    pub(crate) fn of_range(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> impl Iterator<Item = (&[u8], u64)> {
        let first = self.position(from.unwrap_or_default());
        let last = to.map_or(self.0.len() - 1, |to| self.position(to));
        (first..=last).map(|at| (&self.0[at].0[..], self.0[at].1))
    }

    pub(crate) fn min(&self) -> u64 {
        self.0.iter().map(|(_, ms)| *ms).fold(u64::MAX, u64::min)
    }

    pub(crate) fn max(&self) -> u64 {
        self.0.iter().map(|(_, ms)| *ms).fold(0, u64::max)
    }

    /// Returns the highest time apart from [`NEVER`], or 0 if there is none.
    pub(crate) fn max_finite(&self) -> u64 {
        self.0.iter().map(|(_, ms)| *ms).filter(|ms| *ms != NEVER).fold(0, u64::max)
    }

    fn position(&self, key: &[u8]) -> usize {
        self.0[1..].partition_point(|(start, _)| **start <= *key)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for (start, ms) in &self.0 {
            put_prefixed(out, start);
            put_varint(out, *ms);
        }
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<KeyTimes, Short> {
        let mut intervals = Vec::new();
        for _ in 0..cursor.varint()? {
            let start = cursor.prefixed()?.to_vec();
            let is_in_order = intervals.last().map_or(start.is_empty(), |(last, _)| *last < start);
            if !is_in_order {
                return Err(Short);
            }
            intervals.push((start, cursor.varint()?));
        }
        if intervals.is_empty() { Err(Short) } else { Ok(KeyTimes(intervals)) }
    }
}
