//! Pure. Row metadata, which some rows store in front of their value: an expiry time, the hash of an idempotency key,
//! and the lineage of a Paxos round.
//!
//! ```text
//! stored value = flags u8, [expiry ms u64], [idempotency hash u64], [first version, base version], the client's value
//! flags        = 1 expiry, 2 idempotency hash, 4 lineage, 8 text, 64 promise, 128 deleted
//! ```
//!
//! A bit of the version indicates that the value begins with metadata ([`Version::has_meta`]). The WAL, tables,
//! messages, hints and repairs therefore carry such rows like any other, and reading a row without metadata costs only
//! one bit test. Code that returns a row to a client must call [`Entry::client_view`] first.
//!
//! `DELETED` is the highest flag, so that the tombstone of an expired row wins over the value with the same version
//! ([`Entry::order`]).

use std::time::Duration;

use super::codec::{Cursor, Short, put_version};
use super::limits::{STORED_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use super::record::{Entry, OwnedEntry, OwnedState, State};
use super::version::Version;

const EXPIRY: u8 = 1;
const IDEMPOTENCY_HASH: u8 = 2;
const LINEAGE: u8 = 4;
const TEXT: u8 = 8;
const PROMISE: u8 = 64;
const DELETED: u8 = 128;

const META_BYTES_MAX: usize = 1 + 8 + 8 + 2 * 12;
const _: () = assert!(VALUE_BYTES_MAX + META_BYTES_MAX <= STORED_VALUE_BYTES_MAX);

/// The metadata of one row. The default value means that the row has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowMeta {
    /// The expiry time in milliseconds since 1970. From then on, the row counts as deleted.
    pub ends_ms: Option<u64>,
    /// A hash of the request's `Idempotency-Key` and content, by which a retry is recognised.
    pub mark: Option<u64>,
    /// Present if a Paxos round wrote the row.
    pub lineage: Option<Lineage>,
}

/// The two versions by which a row of a Paxos round (`cluster::cas`) shows which earlier writes took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The version under which the value was first written. Clients see this version.
    pub first: Version,
    /// The version of the last plain write that preceded the row.
    pub base: Version,
}

impl RowMeta {
    /// Returns the metadata of a row that is written at `now_ms` with the time to live `ttl`. A tombstone never
    /// expires.
    #[must_use]
    pub fn with_ttl(ttl: Option<Duration>, state: State<'_>, now_ms: u64) -> RowMeta {
        let ttl = ttl.filter(|_| state != State::Deleted);
        RowMeta {
            ends_ms: ttl.map(|ttl| now_ms + ttl.as_millis() as u64),
            ..RowMeta::default()
        }
    }

    /// Returns the entry that stores `state` with this metadata in front of it.
    #[must_use]
    pub fn wrap(&self, version: Version, state: State<'_>) -> OwnedEntry {
        let version = version.with_meta(*self != RowMeta::default());
        if !version.has_meta() {
            return Entry { version, state }.to_owned();
        }
        let (flags, value) = match state {
            State::Deleted => (DELETED, &[][..]),
            State::Live { value, text } => (if text { TEXT } else { 0 }, value),
        };
        let mut bytes = Vec::with_capacity(META_BYTES_MAX + value.len());
        bytes.push(flags);
        for (flag, number) in [(EXPIRY, self.ends_ms), (IDEMPOTENCY_HASH, self.mark)] {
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
    fn read(stored: &[u8]) -> Result<(RowMeta, State<'_>), Short> {
        let mut cursor = Cursor::new(stored);
        let flags = cursor.u8()?;
        let mut number = |flag: u8| (flags & flag != 0).then(|| cursor.u64()).transpose();
        let (ends_ms, mark) = (number(EXPIRY)?, number(IDEMPOTENCY_HASH)?);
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
            RowMeta {
                ends_ms,
                mark,
                lineage,
            },
            state,
        ))
    }

    fn is_expired(&self, now_ms: u64) -> bool {
        self.ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms)
    }
}

impl<'a> Entry<'a> {
    /// Returns the entry that records a Paxos promise in the WAL (`store::paxos::promises`). It never becomes a row.
    #[must_use]
    pub fn promise(ballot: Version) -> Entry<'static> {
        Entry {
            version: ballot.with_meta(true),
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
        self.version.has_meta() && *self == Entry::promise(self.version)
    }

    /// Returns the entry's metadata, and the value or tombstone that the client wrote.
    #[must_use]
    #[inline]
    pub fn split_meta(&self) -> (RowMeta, State<'a>) {
        let stored = self.value().filter(|_| self.version.has_meta());
        let read = stored.and_then(|stored| RowMeta::read(stored).ok());
        read.unwrap_or((RowMeta::default(), self.state))
    }

    /// Returns true if the entry is a tombstone, with or without metadata.
    #[must_use]
    #[inline]
    pub fn is_deletion(&self) -> bool {
        matches!(self.split_meta().1, State::Deleted)
    }

    /// Returns the entry as clients see it at `now_ms`, and its expiry time. The result has no metadata, so it must not
    /// be stored or passed to this function again.
    #[must_use]
    #[inline]
    pub fn client_view(&self, now_ms: u64) -> (Entry<'a>, Option<u64>) {
        if !self.version.has_meta() {
            return (*self, None);
        }
        let (meta, state) = self.split_meta();
        let version = meta.lineage.map_or(self.version, |lineage| lineage.first);
        match meta.is_expired(now_ms) {
            true => (
                Entry {
                    version,
                    state: State::Deleted,
                },
                None,
            ),
            false => (Entry { version, state }, meta.ends_ms),
        }
    }

    /// Returns true if clients see a value at `now_ms`.
    #[must_use]
    #[inline]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.client_view(now_ms).0.value().is_some()
    }

    /// Returns the tombstone that replaces this entry if it has expired by `now_ms`. The tombstone has the same
    /// version, so it still hides every older row that the value hid.
    #[must_use]
    #[inline]
    pub fn expiry_tombstone(&self, now_ms: u64) -> Option<OwnedEntry> {
        let (meta, _) = self.split_meta();
        meta.is_expired(now_ms).then(|| OwnedEntry {
            version: self.version,
            ..RowMeta {
                ends_ms: None,
                ..meta
            }
            .wrap(self.version, State::Deleted)
        })
    }

    /// Returns true if the entry may be stored on a full disk. That is the case for a tombstone, which frees space, and
    /// for a value that a Paxos round writes again, which is already stored.
    #[must_use]
    pub fn adds_no_data(&self) -> bool {
        let lineage = self.split_meta().0.lineage;
        self.is_deletion() || lineage.is_some_and(|lineage| lineage.first != self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: Version = Version { hlc: 9, origin: 1 };
    const SAMPLE_LINEAGE: Lineage = Lineage {
        first: Version { hlc: 7, origin: 2 },
        base: Version { hlc: 5, origin: 3 },
    };

    fn all() -> impl Iterator<Item = RowMeta> {
        (0..8).map(|bits| RowMeta {
            ends_ms: (bits & 1 != 0).then_some(1000),
            mark: (bits & 2 != 0).then_some(0xabcd),
            lineage: (bits & 4 != 0).then_some(SAMPLE_LINEAGE),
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
        for meta in all().skip(1) {
            for state in [State::text("xy"), bytes, State::Deleted] {
                let entry = meta.wrap(VERSION, state);
                let entry = entry.as_entry();
                assert_eq!(entry.split_meta(), (meta, state));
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
    fn a_plain_value_is_never_parsed_as_metadata() {
        let state = Entry::promise(VERSION).state;
        let entry = Entry {
            version: VERSION,
            state,
        };
        assert_eq!(RowMeta::default().wrap(VERSION, state).as_entry(), entry);
        assert_eq!(entry.client_view(u64::MAX), (entry, None));
        assert!(!entry.is_promise() && !entry.is_deletion());
    }

    #[test]
    fn the_tombstone_of_an_expired_row_reads_the_same_and_wins() {
        for meta in all().filter(|meta| meta.ends_ms.is_some()) {
            let row = meta.wrap(VERSION, State::text("xy"));
            let row = row.as_entry();
            assert_eq!(row.client_view(999).0.state, State::text("xy"));
            assert_eq!(row.expiry_tombstone(999), None);
            let tombstone = row.expiry_tombstone(1000).unwrap();
            let tombstone = tombstone.as_entry();
            assert_eq!(tombstone.client_view(0), row.client_view(1000));
            assert!(tombstone.is_deletion() && tombstone.order(&row).is_gt());
            assert_eq!(
                (tombstone.version, tombstone.expiry_tombstone(u64::MAX)),
                (row.version, None)
            );
        }
    }
}
