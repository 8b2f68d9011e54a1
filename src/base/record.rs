//! Entries and rows: one version of one key, which is the unit that is stored, sent and compared.

use std::cmp::Ordering;

use super::version::Version;

/// The first byte of the keys of transaction records. Clients store values only under UTF-8 keys, in which it
/// never occurs, so it is also an upper bound on those keys.
pub(crate) const RESERVED_KEY_BYTE: u8 = 0xff;

/// The first byte of the keys of receipts. It does not occur in UTF-8 either, so it is an upper bound on the keys of
/// clients that excludes both receipts and records.
pub(crate) const RECEIPT_KEY_BYTE: u8 = 0xfe;
pub(crate) const RECEIPT_KEY_BYTES: usize = 33;

/// Returns true for the key of a [receipt](super::condition::receipt).
#[inline]
pub(crate) fn is_receipt_key(key: &[u8]) -> bool {
    key.len() == RECEIPT_KEY_BYTES && key[0] == RECEIPT_KEY_BYTE
}

/// Returns true for the key of a transaction record, which is [`RESERVED_KEY_BYTE`] and a 64-bit number.
#[inline]
pub(crate) fn is_reserved_key(key: &[u8]) -> bool {
    key.len() == 1 + size_of::<u64>() && key[0] == RESERVED_KEY_BYTE
}

/// A version with its value or tombstone. The value is borrowed from an arena, a block or a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub version: Version,
    pub state: State<'a>,
}

/// A value or a tombstone. A deletion has its own variant, so no value has a special meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State<'a> {
    /// The key is deleted as of this version.
    Deleted,
    /// A value. `text` is true if the bytes are valid UTF-8, which is checked once on arrival so that reads need not
    /// check it.
    Live { value: &'a [u8], text: bool },
}

/// A borrowed key with one entry. A tombstone is a row too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    pub key: &'a [u8],
    pub entry: Entry<'a>,
}

impl Row<'_> {
    /// True for a transaction's record or a row with its intent. A tombstone under a reserved key does not count,
    /// because old data may have one under any key.
    #[inline]
    pub(crate) fn is_transactional(&self) -> bool {
        is_reserved_key(self.key) && !self.entry.is_deletion() || self.entry.intent().is_some()
    }
}

impl<'a> Entry<'a> {
    /// The value, or `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&'a [u8]> {
        match self.state {
            State::Live { value, .. } => Some(value),
            State::Deleted => None,
        }
    }

    /// Orders two entries of one key for last-write-wins: the greater entry wins. The higher version is greater. On a
    /// tie, which correct clocks never produce, a tombstone beats a value and then the greater bytes win, so that all
    /// replicas reach the same result.
    #[must_use]
    pub(crate) fn order(&self, other: &Entry<'_>) -> Ordering {
        self.version.cmp(&other.version).then_with(|| match (self.value(), other.value()) {
            (None, None) => Ordering::Equal,
            (None, Some(_)) => Ordering::Greater,
            (Some(_), None) => Ordering::Less,
            (Some(mine), Some(theirs)) => mine.cmp(theirs),
        })
    }

    /// Returns a copy that owns its bytes.
    #[must_use]
    #[expect(clippy::wrong_self_convention, reason = "with `self`, a call on a reference would pick `ToOwned`")]
    pub(crate) fn to_owned(&self) -> OwnedEntry {
        OwnedEntry {
            version: self.version,
            state: match self.state {
                State::Deleted => OwnedState::Deleted,
                State::Live { value, text } => OwnedState::Live { value: value.into(), text },
            },
        }
    }
}

/// An [`Entry`] that owns its bytes, to be sent to other cores or kept across awaits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedEntry {
    pub version: Version,
    pub state: OwnedState,
}

/// A [`Row`] that owns its bytes, for batches and for messages between cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnedRow {
    pub key: Box<[u8]>,
    pub entry: OwnedEntry,
}

/// A [`State`] that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedState {
    Deleted,
    Live { value: Box<[u8]>, text: bool },
}

impl State<'_> {
    /// Returns the state for a UTF-8 value.
    #[must_use]
    pub(crate) fn text(value: &str) -> State<'_> {
        State::Live { value: value.as_bytes(), text: true }
    }
}

impl OwnedRow {
    /// Copies a borrowed row.
    #[must_use]
    pub(crate) fn of(row: &Row<'_>) -> OwnedRow {
        OwnedRow { key: row.key.into(), entry: row.entry.to_owned() }
    }

    /// Borrows this row.
    #[must_use]
    pub(crate) fn as_row(&self) -> Row<'_> {
        Row { key: &self.key, entry: self.entry.as_entry() }
    }
}

impl OwnedEntry {
    /// Borrows this entry.
    #[must_use]
    pub(crate) fn as_entry(&self) -> Entry<'_> {
        Entry {
            version: self.version,
            state: match &self.state {
                OwnedState::Deleted => State::Deleted,
                OwnedState::Live { value, text } => State::Live { value, text: *text },
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live(hlc: u64, value: &[u8]) -> Entry<'_> {
        Entry { version: Version { hlc, origin: 1 }, state: State::Live { value, text: true } }
    }

    #[test]
    fn higher_version_wins_and_ties_are_broken_deterministically() {
        assert_eq!(live(2, b"a").order(&live(1, b"z")), Ordering::Greater);
        assert_eq!(live(1, b"a").order(&live(1, b"b")), Ordering::Less);
        let tombstone = Entry { version: Version { hlc: 1, origin: 1 }, state: State::Deleted };
        assert_eq!(tombstone.order(&live(1, b"b")), Ordering::Greater);
        assert_eq!(live(1, b"b").order(&tombstone), Ordering::Less);
        assert_eq!(tombstone.order(&tombstone), Ordering::Equal);
    }
}
