//! Pure. Row metadata, which some rows store in front of their value: an expiry time, the hash of an idempotency key,
//! and the lineage of a Paxos round.
//!
//! ```text
//! stored value = flags u8, [expiry ms u64], [idempotency hash u64], [first version, base version], the client's value
//! flags        = 1 expiry, 2 idempotency hash, 4 lineage, 8 text, 64 promise, 128 deleted
//! ```
//!
//! A bit of the version indicates that the value begins with metadata ([`Version::has_fields`]). The WAL, tables,
//! messages, hints and repairs therefore carry such rows like any other, and reading a row without metadata costs only
//! one bit test. Code that returns a row to a client must call [`Entry::shown`] first.
//!
//! `DELETED` is the highest flag, so that the tombstone of an expired row wins over the value with the same version
//! ([`Entry::order`]).

use std::time::Duration;

use super::codec::{Cursor, Short, put_version};
use super::limits::{STORED_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use super::record::{Entry, OwnedEntry, OwnedState, State};
use super::version::Version;

const ENDS: u8 = 1;
const MARK: u8 = 2;
const LINEAGE: u8 = 4;
const TEXT: u8 = 8;
const PROMISE: u8 = 64;
const DELETED: u8 = 128;

const FIELDS_BYTES_MAX: usize = 1 + 8 + 8 + 2 * 12;
const _: () = assert!(VALUE_BYTES_MAX + FIELDS_BYTES_MAX <= STORED_VALUE_BYTES_MAX);

/// The metadata of one row. The default value means that the row has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fields {
    /// The expiry time in milliseconds since 1970. From then on, the row counts as deleted.
    pub ends_ms: Option<u64>,
    /// A hash of the request's `Idempotency-Key` and content, by which a retry is recognised.
    pub mark: Option<u64>,
    /// Present if a Paxos round wrote the row.
    pub lineage: Option<Lineage>,
}

/// The two versions by which a row of a Paxos round (`cluster::decide`) shows which earlier writes took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The version under which the value was first written. Clients see this version.
    pub first: Version,
    /// The version of the last plain write that preceded the row.
    pub base: Version,
}

impl Fields {
    /// Returns the metadata of a row that is written at `now_ms` with the time to live `ttl`. A tombstone never
    /// expires.
    #[must_use]
    pub fn ending(ttl: Option<Duration>, state: State<'_>, now_ms: u64) -> Fields {
        let ttl = ttl.filter(|_| state != State::Deleted);
        Fields {
            ends_ms: ttl.map(|ttl| now_ms + ttl.as_millis() as u64),
            ..Fields::default()
        }
    }

    /// Returns the entry that stores `state` with this metadata in front of it.
    #[must_use]
    pub fn wrap(&self, version: Version, state: State<'_>) -> OwnedEntry {
        let version = version.with_fields(*self != Fields::default());
        if !version.has_fields() {
            return Entry { version, state }.to_owned();
        }
        let (flags, value) = match state {
            State::Deleted => (DELETED, &[][..]),
            State::Live { value, text } => (if text { TEXT } else { 0 }, value),
        };
        let mut bytes = Vec::with_capacity(FIELDS_BYTES_MAX + value.len());
        bytes.push(flags);
        for (flag, number) in [(ENDS, self.ends_ms), (MARK, self.mark)] {
            if let Some(number) = number {
                bytes[0] |= flag;
                bytes.extend_from_slice(&number.to_le_bytes());
            }
        }
        if let Some(Lineage { first, base }) = self.lineage {
            bytes[0] |= LINEAGE;
            put_version(&mut bytes, first);
            put_version(&mut bytes, base);
        }
        bytes.extend_from_slice(value);
        let (value, text) = (bytes.into(), false);
        let state = OwnedState::Live { value, text };
        OwnedEntry { version, state }
    }

    /// Splits a stored value into its metadata and the client's value or tombstone.
    fn read(stored: &[u8]) -> Result<(Fields, State<'_>), Short> {
        let mut cursor = Cursor::new(stored);
        let flags = cursor.u8()?;
        let mut number = |flag: u8| (flags & flag != 0).then(|| cursor.u64()).transpose();
        let (ends_ms, mark) = (number(ENDS)?, number(MARK)?);
        let lineage = match flags & LINEAGE {
            0 => None,
            _ => Some(Lineage {
                first: cursor.version()?,
                base: cursor.version()?,
            }),
        };
        let state = match flags & DELETED {
            0 => State::Live {
                value: cursor.rest(),
                text: flags & TEXT != 0,
            },
            _ => State::Deleted,
        };
        Ok((
            Fields {
                ends_ms,
                mark,
                lineage,
            },
            state,
        ))
    }

    fn have_ended(&self, now_ms: u64) -> bool {
        self.ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms)
    }
}

impl<'a> Entry<'a> {
    /// Returns the entry that records a Paxos promise in the WAL (`store::promises`). It never becomes a row.
    #[must_use]
    pub fn promise(ballot: Version) -> Entry<'static> {
        Entry {
            version: ballot.with_fields(true),
            state: State::Live {
                value: &[PROMISE | DELETED],
                text: false,
            },
        }
    }

    /// Returns true if this entry was made by [`Entry::promise`].
    #[must_use]
    #[inline]
    pub fn is_promise(&self) -> bool {
        self.version.has_fields() && *self == Entry::promise(self.version)
    }

    /// Returns the entry's metadata, and the value or tombstone that the client wrote.
    #[must_use]
    #[inline]
    pub fn unwrapped(&self) -> (Fields, State<'a>) {
        let stored = self.value().filter(|_| self.version.has_fields());
        let read = stored.and_then(|stored| Fields::read(stored).ok());
        read.unwrap_or((Fields::default(), self.state))
    }

    /// Returns true if the entry is a tombstone, with or without metadata.
    #[must_use]
    #[inline]
    pub fn is_deletion(&self) -> bool {
        matches!(self.unwrapped().1, State::Deleted)
    }

    /// Returns the entry as clients see it at `now_ms`, and its expiry time. The result has no metadata, so it must not
    /// be stored or passed to this function again.
    #[must_use]
    #[inline]
    pub fn shown(&self, now_ms: u64) -> (Entry<'a>, Option<u64>) {
        if !self.version.has_fields() {
            return (*self, None);
        }
        let (fields, state) = self.unwrapped();
        let version = fields.lineage.map_or(self.version, |lineage| lineage.first);
        match fields.have_ended(now_ms) {
            true => (
                Entry {
                    version,
                    state: State::Deleted,
                },
                None,
            ),
            false => (Entry { version, state }, fields.ends_ms),
        }
    }

    /// Returns true if clients see a value at `now_ms`.
    #[must_use]
    #[inline]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.shown(now_ms).0.value().is_some()
    }

    /// Returns the tombstone that replaces this entry if it has expired by `now_ms`. The tombstone has the same
    /// version, so it still hides every older row that the value hid.
    #[must_use]
    #[inline]
    pub fn remains(&self, now_ms: u64) -> Option<OwnedEntry> {
        let (fields, _) = self.unwrapped();
        fields.have_ended(now_ms).then(|| OwnedEntry {
            version: self.version,
            ..Fields {
                ends_ms: None,
                ..fields
            }
            .wrap(self.version, State::Deleted)
        })
    }

    /// Returns true if the entry may be stored on a full disk. That is the case for a tombstone, which frees space, and
    /// for a value that a Paxos round writes again, which is already stored.
    #[must_use]
    pub fn adds_no_data(&self) -> bool {
        let lineage = self.unwrapped().0.lineage;
        self.is_deletion() || lineage.is_some_and(|lineage| lineage.first != self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: Version = Version { hlc: 9, origin: 1 };
    const LINE: Lineage = Lineage {
        first: Version { hlc: 7, origin: 2 },
        base: Version { hlc: 5, origin: 3 },
    };

    fn all() -> impl Iterator<Item = Fields> {
        (0..8).map(|bits| Fields {
            ends_ms: (bits & 1 != 0).then_some(1000),
            mark: (bits & 2 != 0).then_some(0xabcd),
            lineage: (bits & 4 != 0).then_some(LINE),
        })
    }

    /// The golden file is generated by `fields.py` in the same folder.
    #[test]
    fn golden_bytes_are_written_and_read() {
        let mut text = String::new();
        let bytes = State::Live {
            value: b"\xff",
            text: false,
        };
        for fields in all().skip(1) {
            for state in [State::text("xy"), bytes, State::Deleted] {
                let entry = fields.wrap(VERSION, state);
                let entry = entry.as_entry();
                assert_eq!(entry.unwrapped(), (fields, state));
                assert!(!entry.is_promise());
                let hex = entry
                    .value()
                    .unwrap()
                    .iter()
                    .map(|byte| format!("{byte:02x}"));
                text += &format!("{} {}\n", entry.version, hex.collect::<String>());
            }
        }
        assert_eq!(text, include_str!("../../tests/golden/format/fields.txt"));
    }

    #[test]
    fn a_plain_value_is_never_taken_for_fields() {
        let state = Entry::promise(VERSION).state;
        let entry = Entry {
            version: VERSION,
            state,
        };
        assert_eq!(Fields::default().wrap(VERSION, state).as_entry(), entry);
        assert_eq!(entry.shown(u64::MAX), (entry, None));
        assert!(!entry.is_promise() && !entry.is_deletion());
    }

    #[test]
    fn what_remains_of_an_ended_row_looks_the_same_and_wins() {
        for fields in all().filter(|fields| fields.ends_ms.is_some()) {
            let row = fields.wrap(VERSION, State::text("xy"));
            let row = row.as_entry();
            assert_eq!(row.shown(999).0.state, State::text("xy"));
            assert_eq!(row.remains(999), None);
            let grave = row.remains(1000).unwrap();
            let grave = grave.as_entry();
            assert_eq!(grave.shown(0), row.shown(1000));
            assert!(grave.is_deletion() && grave.order(&row).is_gt());
            assert_eq!(
                (grave.version, grave.remains(u64::MAX)),
                (row.version, None)
            );
        }
    }
}
