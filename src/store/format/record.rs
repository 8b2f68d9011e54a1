//! Pure. The body of a WAL group: a sequence of records, each a list of operations that take effect atomically.
//!
//! ```text
//! body = op*
//! op   = flags u8     bit 0 LIVE (else a tombstone), bit 1 TEXT (only with LIVE),
//!                     bit 2 MORE (the next op belongs to the same record), others zero
//!        hlc u64, origin u32                     version
//!        key_len varint, key                     1..=STORED_KEY_BYTES_MAX bytes
//!        [value_len varint, value]               only with LIVE, at most ROW_VALUE_BYTES_MAX
//!
//! put "a" = "xy" (text), version 5.7, and delete "b", version 6.7, as one record:
//!   07  05 00 00 00 00 00 00 00  07 00 00 00  01 61  02 78 79
//!   00  06 00 00 00 00 00 00 00  07 00 00 00  01 62
//! ```
//!
//! A record is atomic because it never spans groups, and a group is replayed completely or not at all. `MORE` only
//! marks where a record ends. The group's checksums (`frame.rs`) cover these bytes, so a decoding error here means a
//! bug or a forged file, not bit rot.

use super::Corrupt;
use crate::base::codec::{Cursor, prefixed_len, put_prefixed, put_version};
use crate::base::limits::{ROW_VALUE_BYTES_MAX, STORED_KEY_BYTES_MAX};
use crate::base::record::{Entry, Row, State};

const LIVE: u8 = 1;
const TEXT: u8 = 2;
const MORE: u8 = 4;
/// The size of an operation's flags and version.
const HEAD_BYTES: usize = 13;

/// The number of bytes that [`encode`] appends.
#[must_use]
#[inline]
pub(crate) fn encoded_len(rows: &[Row<'_>]) -> usize {
    let value = |row: &Row<'_>| row.entry.value().map_or(0, prefixed_len);
    let op = |row| HEAD_BYTES + value(row) + prefixed_len(row.key);
    rows.iter().map(op).sum()
}

/// Appends one record that contains all `rows`.
#[inline]
pub(crate) fn encode(rows: &[Row<'_>], out: &mut Vec<u8>) {
    for (at, row) in (1..).zip(rows) {
        let kind = match row.entry.state {
            State::Deleted => 0,
            State::Live { text: false, .. } => LIVE,
            State::Live { text: true, .. } => LIVE | TEXT,
        };
        let more = if at < rows.len() { MORE } else { 0 };
        out.push(kind | more);
        put_version(out, row.entry.version);
        put_prefixed(out, row.key);
        if let Some(value) = row.entry.value() {
            put_prefixed(out, value);
        }
    }
}

/// An iterator over the operations of a group body, in the order in which they were written. It ends after an error.
#[derive(Clone, Debug)]
pub(crate) struct Ops<'a> {
    cursor: Cursor<'a>,
    /// True if the last operation had the `MORE` flag, so another one must follow.
    more: bool,
}

impl<'a> Ops<'a> {
    #[must_use]
    pub(crate) fn new(body: &'a [u8]) -> Ops<'a> {
        Ops { cursor: Cursor::new(body), more: false }
    }

    /// Returns the length of the rest of the body.
    pub(crate) fn bytes_left(&self) -> usize {
        self.cursor.rest().len()
    }

    /// Returns true if the last operation ended its record.
    pub(crate) fn is_between_records(&self) -> bool {
        !self.more
    }

    #[inline(always)]
    fn read(&mut self) -> Result<Row<'a>, Corrupt> {
        let flags = self.cursor.u8()?;
        self.more = flags & MORE != 0;
        let version = self.cursor.version()?;
        let key = self.cursor.prefixed()?;
        if key.is_empty() || key.len() > STORED_KEY_BYTES_MAX {
            return Err(Corrupt("a record has a key of impossible length"));
        }
        let state = match flags & !MORE {
            0 => State::Deleted,
            LIVE => self.live(false)?,
            kind if kind == LIVE | TEXT => self.live(true)?,
            _ => return Err(Corrupt("unknown bits in a record")),
        };
        Ok(Row { key, entry: Entry { version, state } })
    }

    #[inline(always)]
    fn live(&mut self, text: bool) -> Result<State<'a>, Corrupt> {
        let value = self.cursor.prefixed()?;
        if value.len() > ROW_VALUE_BYTES_MAX {
            return Err(Corrupt("a record has a value of impossible length"));
        }
        Ok(State::Live { value, text })
    }
}

impl<'a> Iterator for Ops<'a> {
    type Item = Result<Row<'a>, Corrupt>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if !self.more && self.cursor.is_empty() {
            return None;
        }
        let op = self.read();
        if op.is_err() {
            *self = Ops::new(&[]);
        }
        Some(op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;
    use crate::store::format::golden;

    fn op<'a>(key: &'a [u8], hlc: u64, state: State<'a>) -> Row<'a> {
        let version = Version { hlc, origin: 7 };
        Row { key, entry: Entry { version, state } }
    }

    fn text(value: &[u8]) -> State<'_> {
        State::Live { value, text: true }
    }

    fn example() -> Vec<u8> {
        let ops = [op(b"a", 5, text(b"xy")), op(b"b", 6, State::Deleted)];
        let mut body = Vec::new();
        encode(&ops, &mut body);
        body
    }

    /// Checks the example in the module header. Existing data directories use this encoding.
    #[test]
    fn golden_bytes() {
        let golden = include_str!("../../../tests/golden/format/record.txt");
        assert_eq!(example(), golden::bytes(golden));
    }

    #[test]
    fn records_round_trip_in_order() {
        let mut rng = fastrand::Rng::with_seed(11);
        let values: Vec<Vec<u8>> = (0..100u8).map(|n| vec![n; rng.usize(0..300)]).collect();
        let ops: Vec<Row<'_>> = (0..100usize)
            .map(|n| match n % 3 {
                0 => op(b"gone", n as u64, State::Deleted),
                kind => {
                    let value = &values[n];
                    let text = kind == 1;
                    op(b"key", n as u64, State::Live { value, text })
                }
            })
            .collect();
        let mut body = Vec::new();
        for record in ops.chunks(7) {
            encode(record, &mut body);
        }
        let read: Vec<_> = Ops::new(&body).map(Result::unwrap).map(|op| (op.key, op.entry)).collect();
        let wrote: Vec<_> = ops.iter().map(|op| (op.key, op.entry)).collect();
        assert_eq!(read, wrote);
    }

    #[test]
    fn every_truncation_is_detected_and_no_bit_flip_panics() {
        let body = example();
        for cut in 1..body.len() {
            let detected = Ops::new(&body[..cut]).any(|op| op.is_err());
            assert!(detected, "cut at {cut}");
        }
        for bit in 0..body.len() * 8 {
            let mut flipped = body.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Ops::new(&flipped).count() <= body.len());
        }
    }

    #[test]
    fn the_longest_key_is_read_and_a_longer_one_refused() {
        let key = [b'k'; STORED_KEY_BYTES_MAX + 1];
        for (len, readable) in [(STORED_KEY_BYTES_MAX, true), (key.len(), false)] {
            let mut body = Vec::new();
            encode(&[op(&key[..len], 1, State::Deleted)], &mut body);
            assert_eq!(Ops::new(&body).all(|op| op.is_ok()), readable, "{len}");
        }
    }

    #[test]
    fn an_invalid_operation_yields_one_error_and_ends_the_iterator() {
        let mut unknown_flag = example();
        unknown_flag[0] |= 8;
        let mut text_tombstone = example();
        text_tombstone[0] = TEXT;
        let mut empty_key = Vec::new();
        encode(&[op(b"", 1, State::Deleted)], &mut empty_key);
        for body in [unknown_flag, text_tombstone, empty_key] {
            let mut ops = Ops::new(&body);
            assert!(matches!(ops.next(), Some(Err(_))), "{body:?}");
            assert!(ops.next().is_none(), "{body:?}");
        }
    }
}
