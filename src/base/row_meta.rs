//! Pure. Row metadata, which some rows store in front of their value: an expiry time, the hash of an idempotency key,
//! the lineage of a Paxos round, and the intent of a transaction.
//!
//! ```text
//! stored value = flags u8, [expiry ms u64], [idempotency hash u64], [first version, base version], [intent], value
//! intent       = start ms u64, record u64, attempt u32
//! value        = for a tombstone: nothing, or the time u64 at which the value that it replaces has expired
//! flags        = 1 expiry, 2 idempotency hash, 4 lineage, 8 text, 16 intent, 64 promise, 128 deleted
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
const INTENT: u8 = 16;
const PROMISE: u8 = 64;
const DELETED: u8 = 128;

const META_BYTES_MAX: usize = 1 + 8 + 8 + 2 * 12 + 20;
const _: () = assert!(VALUE_BYTES_MAX + META_BYTES_MAX <= STORED_VALUE_BYTES_MAX);

/// The metadata of one row. The default value means that the row has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// The expiry time in milliseconds since 1970. From then on, the row counts as deleted.
    pub expiry_ms: Option<u64>,
    /// A hash of the request's `Idempotency-Key` and content, by which a retry is recognised.
    pub idempotency_hash: Option<u64>,
    /// Present if a Paxos round wrote the row.
    pub lineage: Option<Lineage>,
    /// The transaction that has locked the key. Its record says whether this row's value is still the current one.
    pub intent: Option<TransactionId>,
    /// Set if the row is the tombstone of a value that expired at this time.
    pub expired_ms: Option<u64>,
}

/// Identifies one attempt of a transaction. An older transaction has a lower id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TransactionId {
    /// The start in milliseconds since 1970: of the attempt or, after repeated conflicts, of the first one.
    pub started_ms: u64,
    /// The number in the key of the transaction's record.
    pub record: u64,
    pub attempt: u32,
}

impl TransactionId {
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.started_ms.to_le_bytes());
        out.extend_from_slice(&self.record.to_le_bytes());
        out.extend_from_slice(&self.attempt.to_le_bytes());
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<TransactionId, Short> {
        Ok(TransactionId { started_ms: cursor.u64()?, record: cursor.u64()?, attempt: cursor.u32()? })
    }
}

/// The two versions by which a row of a Paxos round (`cluster::cas`) shows which earlier writes took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// The version under which the value was first written. Clients see this version.
    pub first: Version,
    /// The version of the last plain write that preceded the row.
    pub base: Version,
}

impl Metadata {
    /// Returns the metadata of a row that is written at `now_ms` with the time to live `ttl`. A tombstone never
    /// expires.
    #[must_use]
    pub(crate) fn with_ttl(ttl: Option<Duration>, state: State<'_>, now_ms: u64) -> Metadata {
        let ttl = ttl.filter(|_| state != State::Deleted);
        Metadata { expiry_ms: ttl.map(|ttl| now_ms + ttl.as_millis() as u64), ..Metadata::default() }
    }

    /// Returns the entry that stores `state` with this metadata in front of it.
    #[must_use]
    pub(crate) fn wrap(&self, version: Version, state: State<'_>) -> OwnedEntry {
        let version = version.with_meta(*self != Metadata::default());
        if !version.has_meta() {
            return Entry { version, state }.to_owned();
        }
        let (flags, value) = match state {
            State::Deleted => (DELETED, &[][..]),
            State::Live { value, text } => (if text { TEXT } else { 0 }, value),
        };
        let mut bytes = Vec::with_capacity(META_BYTES_MAX + value.len());
        bytes.push(flags);
        for (flag, number) in [(EXPIRY, self.expiry_ms), (IDEMPOTENCY_HASH, self.idempotency_hash)] {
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
        if let Some(intent) = self.intent {
            bytes[0] |= INTENT;
            intent.put(&mut bytes);
        }
        if let Some(expired_ms) = self.expired_ms.filter(|_| flags == DELETED) {
            bytes.extend_from_slice(&expired_ms.to_le_bytes());
        }
        bytes.extend_from_slice(value);
        let value = bytes.into();
        let text = false;
        let state = OwnedState::Live { value, text };
        OwnedEntry { version, state }
    }

    /// Splits a stored value into its metadata and the client's value or tombstone.
    fn read(stored: &[u8]) -> Result<(Metadata, State<'_>), Short> {
        let mut cursor = Cursor::new(stored);
        let flags = cursor.u8()?;
        let mut number = |flag: u8| (flags & flag != 0).then(|| cursor.u64()).transpose();
        let expiry_ms = number(EXPIRY)?;
        let idempotency_hash = number(IDEMPOTENCY_HASH)?;
        let lineage = match flags & LINEAGE {
            0 => None,
            _ => Some(Lineage { first: cursor.version()?, base: cursor.version()? }),
        };
        let intent = match flags & INTENT {
            0 => None,
            _ => Some(TransactionId::read(&mut cursor)?),
        };
        let (state, expired_ms) = match flags & DELETED {
            0 => (State::Live { value: cursor.rest(), text: flags & TEXT != 0 }, None),
            _ => (State::Deleted, cursor.u64().ok()),
        };
        Ok((Metadata { expiry_ms, idempotency_hash, lineage, intent, expired_ms }, state))
    }

    fn is_expired(&self, now_ms: u64) -> bool {
        self.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms)
    }
}

impl<'a> Entry<'a> {
    /// Returns the entry that records a Paxos promise in the WAL (`store::paxos::promises`). It never becomes a row.
    #[must_use]
    pub(crate) fn promise(ballot: Version) -> Entry<'static> {
        Entry { version: ballot.with_meta(true), state: State::Live { value: &[PROMISE | DELETED], text: false } }
    }

    /// Returns true if this entry was made by [`Entry::promise`].
    #[must_use]
    #[inline]
    pub(crate) fn is_promise(&self) -> bool {
        self.version.has_meta() && *self == Entry::promise(self.version)
    }

    /// Returns the entry's metadata, and the value or tombstone that the client wrote.
    #[must_use]
    #[inline]
    pub(crate) fn metadata(&self) -> (Metadata, State<'a>) {
        let stored = self.value().filter(|_| self.version.has_meta());
        let read = stored.and_then(|stored| Metadata::read(stored).ok());
        read.unwrap_or((Metadata::default(), self.state))
    }

    /// Returns the transaction that has locked the key.
    #[inline]
    pub(crate) fn intent(&self) -> Option<TransactionId> {
        let flags = self.version.has_meta().then(|| self.value()?.first())??;
        (flags & INTENT != 0).then(|| self.metadata().0.intent)?
    }

    /// Returns true if the entry is a tombstone that may be purged once it is old enough. One with an intent must stay,
    /// because a committed transaction writes only the keys that still have its intent.
    #[inline]
    pub(crate) fn is_purgeable(&self) -> bool {
        self.is_deletion() && self.intent().is_none()
    }

    /// Returns true if the entry is a tombstone, with or without metadata.
    #[must_use]
    #[inline]
    pub(crate) fn is_deletion(&self) -> bool {
        matches!(self.metadata().1, State::Deleted)
    }

    /// Returns the entry as clients see it at `now_ms`, and its expiry time. The result has no metadata, so it must not
    /// be stored or passed to this function again.
    #[must_use]
    #[inline]
    pub(crate) fn client_view(&self, now_ms: u64) -> (Entry<'a>, Option<u64>) {
        if !self.version.has_meta() {
            return (*self, None);
        }
        let (meta, state) = self.metadata();
        let version = meta.lineage.map_or(self.version, |lineage| lineage.first);
        if meta.is_expired(now_ms) {
            (Entry { version, state: State::Deleted }, None)
        } else {
            (Entry { version, state }, meta.expiry_ms)
        }
    }

    /// Returns the version that clients see, which is below the stored one if a Paxos round has rewritten the row.
    #[inline]
    pub(crate) fn visible_version(&self) -> Version {
        self.client_view(0).0.version
    }

    /// Returns true if clients see a value at `now_ms`.
    #[must_use]
    #[inline]
    pub(crate) fn is_live(&self, now_ms: u64) -> bool {
        self.client_view(now_ms).0.value().is_some()
    }

    /// Returns true if clients see a value at `now_ms`, or may see one once the row's intent is resolved.
    #[inline]
    pub(crate) fn is_live_or_locked(&self, now_ms: u64) -> bool {
        self.is_live(now_ms) || self.intent().is_some()
    }

    /// Returns the tombstone that replaces this entry if it has expired by `now_ms`. The tombstone has the same
    /// version, so it still hides every older row that the value hid.
    #[must_use]
    #[inline]
    pub(crate) fn tombstone_if_expired(&self, now_ms: u64) -> Option<OwnedEntry> {
        let (meta, _) = self.metadata();
        meta.is_expired(now_ms).then(|| {
            Metadata { expiry_ms: None, expired_ms: meta.expiry_ms, ..meta }.wrap(self.version, State::Deleted)
        })
    }

    /// Returns true if the entry may be stored on a full disk. That is the case for a tombstone, which frees space, and
    /// for a value that is already stored: in the row that a Paxos round rewrites or renews, or in a transaction's
    /// record.
    #[must_use]
    pub(crate) fn adds_no_data(&self) -> bool {
        let lineage = self.metadata().0.lineage;
        self.is_deletion() || lineage.is_some_and(|lineage| lineage.first != self.version)
    }
}

#[cfg(test)]
impl Metadata {
    /// Returns the metadata of a row that a Paxos round has written, and whose visible version is `first`.
    pub(crate) fn rewritten(first: Version) -> Metadata {
        let lineage = Some(Lineage { first, base: first });
        Metadata { lineage, ..Metadata::default() }
    }

    /// Like [`Metadata::rewritten`], with an intent.
    pub(crate) fn locked(first: Version) -> Metadata {
        let intent = Some(TransactionId { started_ms: 1, record: 2, attempt: 3 });
        Metadata { intent, ..Metadata::rewritten(first) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: Version = Version { hlc: 9, origin: 1 };
    const SAMPLE_LINEAGE: Lineage =
        Lineage { first: Version { hlc: 7, origin: 2 }, base: Version { hlc: 5, origin: 3 } };

    fn all() -> impl Iterator<Item = Metadata> {
        (0..16).map(|bits| Metadata {
            expired_ms: None,
            expiry_ms: (bits & 1 != 0).then_some(1000),
            idempotency_hash: (bits & 2 != 0).then_some(0xabcd),
            lineage: (bits & 4 != 0).then_some(SAMPLE_LINEAGE),
            intent: (bits & 8 != 0).then_some(TransactionId { started_ms: 4, record: 0x0102, attempt: 6 }),
        })
    }

    /// The golden file is generated by `fields.py` in the same folder.
    #[test]
    fn golden_bytes_are_written_and_read() {
        let mut text = String::new();
        let bytes = State::Live { value: b"\xff", text: false };
        for meta in all().skip(1) {
            for state in [State::text("xy"), bytes, State::Deleted] {
                let entry = meta.wrap(VERSION, state);
                let entry = entry.as_entry();
                assert_eq!(entry.metadata(), (meta, state));
                assert_eq!(entry.intent(), meta.intent);
                assert!(!entry.is_promise());
                let hex = entry.value().unwrap().iter().map(|byte| format!("{byte:02x}"));
                text += &format!("{} {}\n", entry.version, hex.collect::<String>());
            }
        }
        assert_eq!(text, include_str!("../../tests/golden/format/fields.txt"));
    }

    #[test]
    fn a_plain_value_is_never_parsed_as_metadata() {
        let state = Entry::promise(VERSION).state;
        let entry = Entry { version: VERSION, state };
        assert_eq!(Metadata::default().wrap(VERSION, state).as_entry(), entry);
        assert_eq!(entry.client_view(u64::MAX), (entry, None));
        assert!(!entry.is_promise() && !entry.is_deletion());
    }

    #[test]
    fn the_tombstone_of_an_expired_row_reads_the_same_and_wins() {
        for meta in all().filter(|meta| meta.expiry_ms.is_some()) {
            let row = meta.wrap(VERSION, State::text("xy"));
            let row = row.as_entry();
            assert_eq!(row.client_view(999).0.state, State::text("xy"));
            assert_eq!(row.tombstone_if_expired(999), None);
            let tombstone = row.tombstone_if_expired(1000).unwrap();
            let tombstone = tombstone.as_entry();
            assert_eq!(tombstone.client_view(0), row.client_view(1000));
            assert_eq!(tombstone.intent(), meta.intent);
            assert!(tombstone.is_deletion() && tombstone.order(&row).is_gt());
            assert_eq!((tombstone.version, tombstone.tombstone_if_expired(u64::MAX)), (row.version, None));
        }
    }
}
