//! Pure. The partitioner, which maps a key to its slice of the ring and to its shard.
//!
//! A key that contains the group separator is placed by its *group*: its beginning, up to and including the first
//! separator. The key of a receipt contains the hash that places it. Any other key is placed by all of its bytes. This
//! decides where keys are stored, so it must never change.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::KeyHash;
use crate::base::limits::GROUP_SEPARATOR_BYTES_MAX;
use crate::base::record::{is_receipt_key, is_reserved_key};
use crate::base::slices::Slice;

/// The rule by which a data directory places keys. It is serialized as its group separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Partitioner {
    /// The separator in UTF-8, padded with zeros.
    bytes: [u8; GROUP_SEPARATOR_BYTES_MAX],
    len: u8,
}

/// The hash that places a key. Only a [`Partitioner`] computes one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlacementHash {
    /// The hash of the key's group or, if it has none, of the key. The high half is the token on the ring, and the low
    /// half selects the shard.
    group: KeyHash,
    whole_key: KeyHash,
}

impl Partitioner {
    /// The partitioner of a directory without a separator.
    pub(crate) const UNGROUPED: Partitioner = Partitioner { bytes: [0; GROUP_SEPARATOR_BYTES_MAX], len: 0 };

    #[inline]
    pub(crate) fn has_groups(self) -> bool {
        self.len > 0
    }

    /// The separator, which is empty without groups.
    pub(crate) fn separator(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }

    #[inline]
    pub(crate) fn hash(self, key: &[u8]) -> PlacementHash {
        let whole_key = KeyHash::of(key);
        let group = if is_receipt_key(key) {
            KeyHash(u128::from_le_bytes(*key[1..].first_chunk().expect("the key of a receipt is longer")))
        } else if self.has_groups() {
            self.group_of(key).map_or(whole_key, KeyHash::of)
        } else {
            whole_key
        };
        PlacementHash { group, whole_key }
    }

    /// Returns the hash that places all keys from `first` to `last`, inclusive, if they belong to one group.
    pub(crate) fn hash_of_range(self, first: &[u8], last: &[u8]) -> Option<PlacementHash> {
        self.group_of_range(first, last).map(|group| self.hash(group))
    }

    pub(crate) fn group_of_range<'k>(self, first: &'k [u8], last: &[u8]) -> Option<&'k [u8]> {
        self.group_of(first).filter(|group| last.starts_with(group))
    }

    /// Returns the group of a key. The key of a transaction record has none, even if its random bytes happen to
    /// contain the separator.
    #[inline(never)]
    pub(crate) fn group_of(self, key: &[u8]) -> Option<&[u8]> {
        let separator = self.separator();
        let first = separator.first().filter(|_| !is_reserved_key(key))?;
        let at = memchr::memchr_iter(*first, key).find(|at| key[*at..].starts_with(separator))?;
        Some(&key[..at + separator.len()])
    }
}

impl PlacementHash {
    #[inline]
    pub(crate) fn slice(self) -> Slice {
        Slice::of(self.group.fingerprint())
    }

    /// Returns the key's shard, out of `shards`. It uses Lemire's multiplicative range reduction instead of a modulo,
    /// so that neighbouring hashes stay in one shard and every bit of the low half counts.
    #[inline]
    pub(crate) fn shard(self, shards: u16) -> u16 {
        let low = u128::from(self.group.0 as u64);
        ((low * u128::from(shards)) >> 64) as u16
    }

    /// Returns the bytes by which the key of a receipt gets the same replicas and the same shard.
    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.group.0.to_le_bytes()
    }

    /// The hash that tells the key from the others of its group.
    #[inline]
    pub(crate) fn whole_key(self) -> KeyHash {
        self.whole_key
    }
}

/// Parses a separator. The error describes the allowed values.
impl FromStr for Partitioner {
    type Err = String;

    fn from_str(separator: &str) -> Result<Partitioner, String> {
        if !(1..=GROUP_SEPARATOR_BYTES_MAX).contains(&separator.len()) {
            return Err(format!("a text of 1 to {GROUP_SEPARATOR_BYTES_MAX} bytes, such as ::"));
        }
        let mut bytes = [0; GROUP_SEPARATOR_BYTES_MAX];
        bytes[..separator.len()].copy_from_slice(separator.as_bytes());
        Ok(Partitioner { bytes, len: separator.len() as u8 })
    }
}

impl TryFrom<String> for Partitioner {
    type Error = String;

    fn try_from(separator: String) -> Result<Partitioner, String> {
        separator.parse()
    }
}

impl From<Partitioner> for String {
    fn from(partitioner: Partitioner) -> String {
        String::from_utf8_lossy(partitioner.separator()).into_owned()
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_groups() {
            write!(f, "the group separator {:?}", String::from(*self))
        } else {
            f.write_str("no group separator")
        }
    }
}

/// Returns the shards of another member that share keys with the local shard `ours`. This node has `shard_count`
/// shards, and the other member has `theirs`. Both divide the same range of hashes evenly.
pub(crate) fn overlapping_shards(ours: u16, shard_count: u16, theirs: u16) -> std::ops::Range<u16> {
    let ours = u32::from(ours);
    let shard_count = u32::from(shard_count);
    let theirs = u32::from(theirs);
    let first = ours * theirs / shard_count;
    let end = ((ours + 1) * theirs).div_ceil(shard_count);
    first as u16..end as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_placed_like_its_beginning_up_to_the_first_separator() {
        let cases: [(&str, &[u8], &[u8]); 8] = [
            ("::", b"user42::order::7", b"user42::"),
            ("::", b"a:::b", b"a::"),
            ("::", b"::a", b"::"),
            ("::", b"a:b:", b"a:b:"),
            ("::", b"\xff12::5678", b"\xff12::5678"),
            ("aab", b"aaabb", b"aaab"),
            ("é", "èéa".as_bytes(), "èé".as_bytes()),
            ("12345678", b"0123456789", b"012345678"),
        ];
        for (separator, key, group) in cases {
            let hash = separator.parse::<Partitioner>().unwrap().hash(key);
            let expected = (KeyHash::of(group), KeyHash::of(key));
            assert_eq!((hash.group, hash.whole_key()), expected, "{key:?}");
        }
        for wrong in ["", "123456789", "ééééé"] {
            assert!(wrong.parse::<Partitioner>().is_err(), "{wrong}");
        }
    }

    /// Tries all ranges between the keys of up to five bytes out of two.
    #[test]
    fn a_range_has_a_hash_exactly_if_all_its_keys_are_in_one_group() {
        let key = |bits: u8| format!("{bits:b}").as_bytes()[1..].to_vec();
        let mut keys: Vec<Vec<u8>> = (1..64).map(key).collect();
        keys.sort();
        for separator in ["0", "11", "010"] {
            let partitioner: Partitioner = separator.parse().unwrap();
            for (at, first) in keys.iter().enumerate() {
                let mut common = partitioner.group_of(first);
                for last in &keys[at..] {
                    common = common.filter(|group| Some(*group) == partitioner.group_of(last));
                    let hash = partitioner.hash_of_range(first, last);
                    assert_eq!(hash.map(|hash| hash.group), common.map(KeyHash::of));
                    assert!(Partitioner::UNGROUPED.hash_of_range(first, last).is_none());
                }
            }
        }
    }

    #[test]
    fn every_key_is_in_one_pair_of_overlapping_shards() {
        let mut rng = fastrand::Rng::with_seed(4);
        for _ in 0..2_000 {
            let shard_count = rng.u16(1..20);
            let theirs = rng.u16(1..20);
            let hash = Partitioner::UNGROUPED.hash(&rng.u64(..).to_le_bytes());
            let pairs = (0..shard_count)
                .flat_map(|ours| overlapping_shards(ours, shard_count, theirs).map(move |shard| (ours, shard)));
            let pair = (hash.shard(shard_count), hash.shard(theirs));
            let holding = pairs.filter(|found| *found == pair).count();
            assert_eq!(holding, 1, "{shard_count} {theirs} {pair:?}");
        }
        assert_eq!(overlapping_shards(1, 4, 4), 1..2);
        assert_eq!(overlapping_shards(0, 2, 3), 0..2);
    }
}
