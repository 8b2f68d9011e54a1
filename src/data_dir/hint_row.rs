//! Pure. The on-disk encoding of hints as rows of the store that `node::repair::hint_log` keeps.
//!
//! Keys are big endian, so that rows are sorted by target and then by version. Each target has two kinds of rows:
//!
//! ```text
//!  key                                                          value
//!  tag u64 | 0                                                  the target's dirty slices, a bitmap of 512 bytes
//!  tag u64 | 1 | hlc u64 | origin u32 | kind u8 | client's key  the client's value; empty for kind 0, a deletion
//! ```
//!
//! The tag is the `xxh3_64` hash of the target's ring name, because the indexes of members change with the member list.
//!
//! The hint for a deletion is a row with an empty value, because a tombstone in this store means that there is no hint.
//! The kind is part of the key because a value may already have the maximum length that a store allows. The text flag
//! of the value is stored as that of the row itself. This format is on disks, and must not change.

use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::{KEY_BYTES_MAX, STORED_KEY_BYTES_MAX};
use crate::base::record::{Entry, OwnedEntry, OwnedState, Row, State};
use crate::base::version::Version;
use crate::store::format::row_format::RowFormat;

/// The number of bytes that precede the client's key in the key of a hint row.
const HEAD_BYTES: usize = 8 + 1 + 8 + 4 + 1;
const _: () = assert!(HEAD_BYTES + KEY_BYTES_MAX <= STORED_KEY_BYTES_MAX);
/// The section of a target's rows that holds its dirty slices.
pub(crate) const DIRTY: u8 = 0;
/// The section of a target's rows that holds its hints.
pub(crate) const HINTS: u8 = 1;
/// The section number that marks the end of a target's rows.
pub(crate) const END: u8 = 2;
/// The values of the kind byte: the hint is for a deletion, or for a live value.
const DELETED: u8 = 0;
const LIVE: u8 = 1;

/// A write that a replica has missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    pub key: Box<[u8]>,
    pub entry: OwnedEntry,
}

/// Returns the number of bytes that a hint takes in the log, for the accounting in `cluster::hints`.
#[must_use]
pub(crate) fn hint_bytes(key: &[u8], entry: &Entry<'_>) -> u64 {
    (HEAD_BYTES + key.len() + entry.value().map_or(0, <[u8]>::len)) as u64
}

impl Hint {
    /// Returns the number of bytes that this hint takes in the log.
    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        hint_bytes(&self.key, &self.entry.as_entry())
    }

    /// Decodes a row of the store. Returns `None` if the row is not a hint.
    pub(crate) fn decode(row: Row<'_>) -> Option<Hint> {
        let (version, rest) = split_version(row.key)?;
        let (kind, key) = rest.split_first()?;
        let state = match *kind {
            DELETED => OwnedState::Deleted,
            LIVE => row.entry.to_owned().state,
            _ => return None,
        };
        let entry = OwnedEntry { version, state };
        (1..=KEY_BYTES_MAX).contains(&key.len()).then(|| Hint { key: key.into(), entry })
    }

    /// Returns the key of this hint's row for the target with this tag.
    pub(crate) fn row(&self, tag: u64) -> Vec<u8> {
        hint_row(tag, &self.key, &self.entry.as_entry())
    }
}

/// Returns the tag that identifies a target in the keys of its rows.
pub(crate) fn tag_of(ring_name: &str) -> u64 {
    xxh3_64(ring_name.as_bytes())
}

/// Returns the key at which a section of a target's rows begins.
pub(crate) fn section(tag: u64, section: u8) -> Vec<u8> {
    let mut row = tag.to_be_bytes().to_vec();
    row.push(section);
    row
}

/// Returns the key of the row that stores a hint.
pub(crate) fn hint_row(tag: u64, key: &[u8], entry: &Entry<'_>) -> Vec<u8> {
    let mut row = Vec::with_capacity(HEAD_BYTES + key.len());
    row.extend_from_slice(&tag.to_be_bytes());
    row.push(HINTS);
    row.extend_from_slice(&entry.version.hlc.to_be_bytes());
    row.extend_from_slice(&entry.version.origin.to_be_bytes());
    row.push(match entry.state {
        State::Deleted => DELETED,
        State::Live { .. } => LIVE,
    });
    row.extend_from_slice(key);
    row
}

/// Returns the format that a row of the hint store needs, which is that of the hinted write.
pub(crate) fn hint_format(row: &Row<'_>) -> RowFormat {
    split_version(row.key).map_or(RowFormat::Plain, |(version, _)| {
        let key = client_key(row.key);
        let state = row.entry.state;
        let entry = Entry { version, state };
        RowFormat::of(&Row { key, entry })
    })
}

/// Splits the key of a hint row into the version and the bytes that follow it.
fn split_version(row: &[u8]) -> Option<(Version, &[u8])> {
    let (_tag_and_section, rest) = row.split_at_checked(9)?;
    let (hlc, rest) = rest.split_first_chunk()?;
    let (origin, rest) = rest.split_first_chunk()?;
    let version = Version { hlc: u64::from_be_bytes(*hlc), origin: u32::from_be_bytes(*origin) };
    Some((version, rest))
}

/// Returns the client's key from the key of a hint row.
pub(crate) fn client_key(row: &[u8]) -> &[u8] {
    row.get(HEAD_BYTES..).unwrap_or_default()
}

/// Returns the state with which a hint row stores the client's state. A deletion becomes an empty live value.
pub(crate) fn row_state<'a>(state: &State<'a>) -> State<'a> {
    match *state {
        State::Deleted => State::Live { value: &[], text: false },
        live @ State::Live { .. } => live,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::OwnedRow;

    /// Returns the row that a store would return for this hint.
    fn stored(tag: u64, key: &[u8], entry: &Entry<'_>) -> OwnedRow {
        let state = row_state(&entry.state);
        let version = Version { hlc: 99, origin: 0 };
        OwnedRow { key: hint_row(tag, key, entry).into(), entry: Entry { version, state }.to_owned() }
    }

    #[test]
    fn encoding_is_stable_and_round_trips() {
        let version = Version { hlc: 0x0102_0304_0506_0708, origin: 0x0a0b_0c0d };
        let head = b"\x11\x22\x33\x44\x55\x66\x77\x88\x01\x01\x02\x03\x04\x05\x06\x07\x08\x0a\x0b\x0c\x0d";
        let live = |text| State::Live { value: b"v", text };
        for (state, kind) in [(State::Deleted, 0), (live(false), 1), (live(true), 1)] {
            let entry = Entry { version, state };
            let row = stored(0x1122_3344_5566_7788, b"key", &entry);
            assert_eq!(*row.key, *[&head[..], &[kind], b"key"].concat());
            assert_eq!(client_key(&row.key), b"key");
            let hint = Hint::decode(row.as_row()).expect("it was written here");
            assert_eq!((&*hint.key, hint.entry.as_entry()), (&b"key"[..], entry));
            let value_bytes = row.entry.as_entry().value().map_or(0, <[u8]>::len);
            assert_eq!(hint.bytes(), (row.key.len() + value_bytes) as u64);
        }
        assert_eq!(tag_of("10.0.0.1:8081"), 10_643_446_259_147_272_941);
    }

    #[test]
    fn malformed_rows_are_not_decoded_as_hints() {
        let entry = Entry { version: Version::ZERO, state: State::Deleted };
        let good = stored(1, b"k", &entry);
        assert!(Hint::decode(good.as_row()).is_some());
        for len in 0..good.key.len() {
            let mut cut = stored(1, b"k", &entry);
            cut.key = good.key[..len].into();
            assert!(Hint::decode(cut.as_row()).is_none(), "{len}");
        }
        let mut odd = stored(1, b"k", &entry);
        odd.key[21] = 2;
        assert!(Hint::decode(odd.as_row()).is_none());
        assert!(Hint::decode(stored(1, &[b'k'; KEY_BYTES_MAX + 1], &entry).as_row()).is_none());
    }
}
