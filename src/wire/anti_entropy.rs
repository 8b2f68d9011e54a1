//! Pure. The anti-entropy messages, by which two replicas find their differences. They compare the checksum of a key
//! range and, if that differs, the versions of its keys.
//!
//! ```text
//! 06 Compare  shard u16, of u16, part u16, recent_from u64, recent_to u64,
//!             tombstones_from u64, rows u32, sum u64, flags u8, [after], to, slices 512
//! 08 Compare  since u64 (not 0), and then as 06
//! 09 TimelineRequest  shard u16
//! 87 Same
//! 88 KeyVersions  flags u8, [resume], count varint, (key u64, version)*
//! 8a Timeline  count u8, (run u64, seq u64)*
//!
//! flags = Compare: 1 AFTER    KeyVersions: 1 RESUME
//! ```
//!
//! A row never changes under its version, so two replicas are equal if they have the same set of (key, version) pairs,
//! and no value needs to be sent. The checksum does not depend on the order of the rows.
//!
//! Merkle trees are not used. They must be updated by every write or rebuilt for every comparison, and where two trees
//! differ, the rows would have to be scanned again anyway. Here an equal range costs one scan on each side and one
//! frame.
//!
//! Keys are compared by 64 bits of their hash. A collision among the few thousand keys of one range has a probability
//! of about 10^-13, and would hide a difference rather than create one.

use super::codec::{Malformed, read_array, read_bound, read_flags, read_key, read_version};
use crate::base::codec::{Cursor, put_prefixed, put_varint};
use crate::base::hash::KeyHash;
use crate::base::limits::MESSAGE_ROWS_MAX;
use crate::base::member::timeline::{Position, RUNS_MAX, Timeline};
use crate::base::record::Entry;
use crate::base::slices::{SLICES_BYTES, Slices};
use crate::base::version::Version;

/// The only flag of `Compare` and of `KeyVersions`.
const SET: u8 = 1;
/// The encoded size of a key hash and a version.
const KEY_VERSION_BYTES: usize = 8 + 12;
const _: () = assert!(size_of::<KeyVersion>() <= 2 * KEY_VERSION_BYTES);

/// A request to compare a key range. `after` is exclusive, or `None` to start at the first key, and `to` is inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Compare<'a> {
    /// The shard of the responder.
    pub shard: u16,
    /// The sender's number of shards.
    pub of: u16,
    /// The sender's shard. Only keys that belong to it are compared.
    pub part: u16,
    /// Which rows are compared.
    pub window: RepairFilter,
    /// The checksum of the sender's rows in the range.
    pub sum: RangeDigest,
    pub after: Option<&'a [u8]>,
    pub to: &'a [u8],
    /// The slices that both nodes replicate.
    pub slices: Box<Slices>,
}

/// Selects the rows that are compared. The others may still be in flight, or may already have been purged on one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RepairFilter {
    /// The start of the range of timestamps ([`Version::hlc`]) whose rows are too recent to compare.
    pub recent_from: u64,
    /// The exclusive end of the range of recent timestamps. A later timestamp was assigned by a clock that was far
    /// ahead, and says nothing about the row's age.
    pub recent_to: u64,
    /// The tombstone cutoff: tombstones with an earlier timestamp are too old to compare.
    pub tombstones_from: u64,
}

/// The checksum of a key range: the number of rows, and the wrapping sum of the hashes of their keys and versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RangeDigest {
    pub rows: u32,
    pub sum: u64,
}

/// The hash of a key, with the version of its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyVersion {
    /// The token of the key, which is half of its 128-bit hash.
    pub key: u64,
    pub version: Version,
}

impl RepairFilter {
    /// True if a row with this version is too recent to compare.
    #[must_use]
    pub(crate) fn is_recent(&self, version: Version) -> bool {
        (self.recent_from..self.recent_to).contains(&version.hlc)
    }

    /// True if the row is included in the comparison.
    #[must_use]
    pub(crate) fn includes(&self, entry: &Entry<'_>) -> bool {
        let recent = self.is_recent(entry.version);
        // An expired value is treated like a tombstone, because one side may have converted it into one and purged
        // that.
        let now = Version { hlc: self.recent_to, origin: 0 };
        let is_retained =
            entry.is_live(now.wall_ms()) || entry.version.hlc >= self.tombstones_from || entry.intent().is_some();
        !recent && is_retained
    }
}

impl KeyVersion {
    #[must_use]
    pub(crate) fn of(hash: KeyHash, version: Version) -> KeyVersion {
        let key = hash.fingerprint();
        KeyVersion { key, version }
    }
}

impl RangeDigest {
    pub(crate) fn add(&mut self, key_version: KeyVersion) {
        self.rows = self.rows.wrapping_add(1);
        self.sum = self.sum.wrapping_add(KeyHash::of(&key_version.to_bytes()).fingerprint());
    }
}

impl<'a> Compare<'a> {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        for number in [self.shard, self.of, self.part] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let filter = &self.window;
        for clock in [filter.recent_from, filter.recent_to, filter.tombstones_from] {
            out.extend_from_slice(&clock.to_le_bytes());
        }
        out.extend_from_slice(&self.sum.rows.to_le_bytes());
        out.extend_from_slice(&self.sum.sum.to_le_bytes());
        put_optional(out, self.after);
        put_prefixed(out, self.to);
        out.extend_from_slice(&self.slices.to_bytes());
    }

    pub(super) fn read(cursor: &mut Cursor<'a>) -> Result<Compare<'a>, Malformed> {
        let compare = Compare {
            shard: cursor.u16()?,
            of: cursor.u16()?,
            part: cursor.u16()?,
            window: RepairFilter {
                recent_from: cursor.u64()?,
                recent_to: cursor.u64()?,
                tombstones_from: cursor.u64()?,
            },
            sum: RangeDigest { rows: cursor.u32()?, sum: cursor.u64()? },
            after: read_optional(cursor)?,
            to: read_key(cursor)?,
            slices: Box::new(Slices::from_bytes(&read_array::<SLICES_BYTES>(cursor)?)),
        };
        (compare.part < compare.of).then_some(compare).ok_or(Malformed)
    }
}

impl KeyVersion {
    fn to_bytes(self) -> [u8; KEY_VERSION_BYTES] {
        let mut bytes = [0; KEY_VERSION_BYTES];
        bytes[..8].copy_from_slice(&self.key.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.version.hlc.to_le_bytes());
        bytes[16..].copy_from_slice(&self.version.origin.to_le_bytes());
        bytes
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<KeyVersion, Malformed> {
        Ok(KeyVersion { key: cursor.u64()?, version: read_version(cursor)? })
    }
}

/// Encodes the body of `KeyVersions`. `resume` is the last key examined, if the range continues after it.
pub(super) fn put_key_versions(out: &mut Vec<u8>, key_versions: &[KeyVersion], resume: Option<&[u8]>) {
    put_optional(out, resume);
    put_varint(out, key_versions.len() as u64);
    for key_version in key_versions {
        out.extend_from_slice(&key_version.to_bytes());
    }
}

pub(super) fn read_key_versions<'a>(cursor: &mut Cursor<'a>) -> Result<(Vec<KeyVersion>, Option<&'a [u8]>), Malformed> {
    let resume = read_optional(cursor)?;
    let count = usize::try_from(cursor.varint()?).map_err(|_| Malformed)?;
    if count > MESSAGE_ROWS_MAX || count > cursor.rest().len() / KEY_VERSION_BYTES {
        return Err(Malformed);
    }
    let mut key_versions = Vec::with_capacity(count);
    for _ in 0..count {
        key_versions.push(KeyVersion::read(cursor)?);
    }
    Ok((key_versions, resume))
}

pub(super) fn put_timeline(out: &mut Vec<u8>, timeline: &Timeline) {
    out.push(timeline.0.len() as u8);
    for position in &timeline.0 {
        out.extend_from_slice(&position.run.to_le_bytes());
        out.extend_from_slice(&position.seq.to_le_bytes());
    }
}

pub(super) fn read_timeline(cursor: &mut Cursor<'_>) -> Result<Timeline, Malformed> {
    let count = usize::from(cursor.u8()?);
    if count > RUNS_MAX {
        return Err(Malformed);
    }
    let positions = (0..count).map(|_| Ok(Position { run: cursor.u64()?, seq: cursor.u64()? }));
    positions.collect::<Result<_, _>>().map(Timeline)
}

fn put_optional(out: &mut Vec<u8>, bound: Option<&[u8]>) {
    out.push(if bound.is_some() { SET } else { 0 });
    if let Some(bound) = bound {
        put_prefixed(out, bound);
    }
}

fn read_optional<'a>(cursor: &mut Cursor<'a>) -> Result<Option<&'a [u8]>, Malformed> {
    let present = read_flags(cursor, SET)? & SET != 0;
    read_bound(cursor, present)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::State;
    use crate::base::row_meta::Metadata;

    fn key_version(key: u64, hlc: u64) -> KeyVersion {
        let version = Version { hlc, origin: 1 };
        KeyVersion { key, version }
    }

    fn sum(key_versions: &[KeyVersion]) -> RangeDigest {
        let mut sum = RangeDigest::default();
        key_versions.iter().for_each(|key_version| sum.add(*key_version));
        sum
    }

    #[test]
    fn range_digests_distinguish_sets_and_ignore_order() {
        let key_versions = [key_version(1, 5), key_version(2, 5), key_version(3, 9)];
        let mut reversed = key_versions;
        reversed.reverse();
        assert_eq!(sum(&key_versions), sum(&reversed));
        assert_ne!(sum(&key_versions), sum(&key_versions[1..]));
        assert_ne!(sum(&key_versions), sum(&[key_version(1, 5), key_version(2, 6), key_version(3, 9)]));
        // The versions are swapped: the same numbers occur, but in different pairs.
        assert_ne!(sum(&[key_version(1, 5), key_version(2, 6)]), sum(&[key_version(1, 6), key_version(2, 5)]));
        assert_ne!(sum(&[]), sum(&[key_version(0, 0)]));
    }

    #[test]
    fn recent_rows_and_purgeable_tombstones_are_excluded() {
        let filter = RepairFilter { recent_from: 100, recent_to: 200, tombstones_from: 50 };
        let live = State::Live { value: b"", text: true };
        for (hlc, state, includes) in [
            (99, live, true),
            (100, live, false),
            (199, live, false),
            (200, live, true),
            (1, live, true),
            (49, State::Deleted, false),
            (50, State::Deleted, true),
            (100, State::Deleted, false),
        ] {
            let version = Version { hlc, origin: 9 };
            let entry = Entry { version, state };
            assert_eq!(filter.includes(&entry), includes, "{entry:?}");
        }
        let locked = Metadata::locked(Version::ZERO).wrap(Version { hlc: 1, origin: 9 }, State::Deleted);
        assert!(filter.includes(&locked.as_entry()));
    }
}
