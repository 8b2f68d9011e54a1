//! Pure. What some rows carry besides their value: an end, who wrote them, and what they were built on.
//!
//! ```text
//! stored value = flags u8, [ends_ms u64], [mark u64], [first version, base version], the client's value
//! flags        = 1 ENDS, 2 MARK, 4 LINEAGE, 8 TEXT, 64 PROMISE, 128 DELETED
//! ```
//!
//! A bit of the version says that the value begins like this ([`Version::has_fields`]). So logs, tables, messages,
//! hints and repairs carry such rows as they carry any other, and a row without fields pays one test of a bit when it
//! is shown. Whoever shows a row to a client calls [`Entry::shown`] first.
//!
//! `DELETED` is the highest flag, so that of two copies of one version the one that has ended wins ([`Entry::order`]).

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

/// The fields of one row; the default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fields {
    /// From this time on, in milliseconds since 1970, the row is a deletion.
    pub ends_ms: Option<u64>,
    /// Hash of the writer's `Idempotency-Key`.
    pub mark: Option<u64>,
    pub lineage: Option<Lineage>,
}

/// Where a row comes from that replicas have voted on (`cluster::decide`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The version under which it was first written, which is the one that clients know.
    pub first: Version,
    /// The last plain write before it.
    pub base: Version,
}

impl Fields {
    /// Of a row that is written now with this time to live. A deletion has no end.
    #[must_use]
    pub fn ending(ttl: Option<Duration>, state: State<'_>, now_ms: u64) -> Fields {
        let ttl = ttl.filter(|_| state != State::Deleted);
        Fields {
            ends_ms: ttl.map(|ttl| now_ms + ttl.as_millis() as u64),
            ..Fields::default()
        }
    }

    /// The entry that stores `state` with these fields.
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
    /// The record of a promise in the log (`store::promises`). It never becomes a row.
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

    #[must_use]
    #[inline]
    pub fn is_promise(&self) -> bool {
        self.version.has_fields() && *self == Entry::promise(self.version)
    }

    /// Its fields, and what the client has written.
    #[must_use]
    #[inline]
    pub fn unwrapped(&self) -> (Fields, State<'a>) {
        let stored = self.value().filter(|_| self.version.has_fields());
        let read = stored.and_then(|stored| Fields::read(stored).ok());
        read.unwrap_or((Fields::default(), self.state))
    }

    /// Whether it is a tombstone, with fields or without.
    #[must_use]
    #[inline]
    pub fn is_deletion(&self) -> bool {
        matches!(self.unwrapped().1, State::Deleted)
    }

    /// What clients see of it at this time, and when that ends. The result is not to be stored or shown again.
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

    /// Whether clients see a value at this time.
    #[must_use]
    #[inline]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.shown(now_ms).0.value().is_some()
    }

    /// The tombstone that takes its place, if it has ended by this time. That has the same version, so it still hides
    /// whatever the value hid.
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

    /// Whether it may be stored on a full disk: it frees space, or holds nothing that is not stored already.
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

    /// The file is written by `fields.py` beside it.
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
