//! Pure. The Bloom filter of a table. It is a blocked filter: all bits of a key are in one cache line.
//!
//! ```text
//! payload = lines u32, line *
//! line    = 64 bytes: bit b is bit b%8 of byte b/8
//!
//! hash    = KeyHash::bloom(key), or that of a prefix (prefixes.rs)
//! line    = (hash * lines) >> 64                         128 bit product: the top bits of the hash choose
//! bit i   = (mixed >> (55 - 9*i)) & 511, i = 0..6        mixed = hash * 0xd6e8_feb8_6659_fd93: its top 54 bits
//! ```
//!
//! A false positive costs a block read, but a false negative would lose a key, so golden files pin the bit positions. A
//! lookup has one cache miss instead of six. At 10 bits per key, the false positive rate is about 1%.

use super::Corrupt;
use crate::base::codec::Cursor;
use crate::base::hash::KeyHash;

/// The rule that sizes the Bloom filter of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BloomSize {
    setting: u64,
    /// The minimum bits per key if `setting` is in bits per table. Without it, the filter would saturate as tables
    /// grow.
    per_key: u64,
}

/// A setting up to this value means bits per key. A larger one means bits per table.
const BITS_PER_KEY_MAX: u64 = 64;
/// The minimum bits per key if the setting is in bits per table.
const BITS_PER_KEY: u64 = 10;
/// The minimum bits per key above the last level, if the setting is in bits per table. The last level holds nearly all
/// keys, while every other level adds its own false positives, so extra bits in those levels are cheap.
const BITS_PER_KEY_UPPER_LEVELS: u64 = 16;
/// A minimum in bits per table adds no bits per key beyond these, at which one probe in a thousand is a false positive.
const BITS_PER_KEY_USEFUL: u64 = 16;
const LINE_BITS: u64 = 512;
pub(super) const LINE_BYTES: usize = 64;
const PROBES: u32 = 6;

impl BloomSize {
    /// Creates the rule from a `BLOOM_SIZE_*` setting. Up to 64, `setting` is the number of bits per key, and 0
    /// disables the filter. A larger value is the minimum number of bits per table (the original meaning of the
    /// setting), which is kept between 10 and 16 bits per key.
    #[must_use]
    pub const fn new(setting: u64) -> BloomSize {
        BloomSize { setting, per_key: BITS_PER_KEY }
    }

    /// Returns the rule for a table that is not in the last level.
    #[must_use]
    pub(crate) const fn for_upper_level(self) -> BloomSize {
        BloomSize { per_key: BITS_PER_KEY_UPPER_LEVELS, ..self }
    }

    /// Returns the number of cache lines in the filter of a table with this many keys.
    fn lines(self, keys: usize) -> usize {
        let keys = keys as u64;
        let bits = if self.setting <= BITS_PER_KEY_MAX {
            keys.saturating_mul(self.setting)
        } else {
            let floor = self.setting.min(keys.saturating_mul(BITS_PER_KEY_USEFUL));
            keys.saturating_mul(self.per_key).max(floor)
        };
        usize::try_from(bits.div_ceil(LINE_BITS)).expect("hashes of all keys fit in memory")
    }
}

/// The Bloom filter of one table, in memory.
pub struct Filter {
    lines: Vec<CacheLine>,
}

/// One aligned cache line of the filter, so that a lookup has only one cache miss.
#[derive(Clone)]
#[repr(align(64))]
pub(super) struct CacheLine([u64; 8]);

impl CacheLine {
    pub(super) fn decode(bytes: &[u8; LINE_BYTES]) -> CacheLine {
        let (words, _) = bytes.as_chunks::<8>();
        CacheLine(std::array::from_fn(|i| u64::from_le_bytes(words[i])))
    }

    #[inline]
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let mut missing = 0;
        for (word, mask) in probes(hash) {
            missing |= !self.0[word] & mask;
        }
        missing == 0
    }
}

impl Filter {
    /// Returns an empty filter sized for this many keys.
    #[must_use]
    pub fn new(size: BloomSize, keys: usize) -> Filter {
        Filter { lines: vec![CacheLine([0; 8]); size.lines(keys)] }
    }

    /// Returns false if the key is certainly not in the table.
    #[must_use]
    #[inline]
    pub fn may_hold(&self, hash: KeyHash) -> bool {
        self.may_hold_hash(hash.bloom())
    }

    /// Like [`Filter::may_hold`], for the 64 bits that stand for a key or a prefix.
    #[inline]
    pub(crate) fn may_hold_hash(&self, hash: u64) -> bool {
        self.lines.get(line_of(hash, self.lines.len())).is_none_or(|line| line.may_hold(hash))
    }

    /// Adds a key.
    pub fn insert(&mut self, hash: KeyHash) {
        self.insert_hash(hash.bloom());
    }

    /// Adds the 64 bits that stand for a key or a prefix.
    pub(crate) fn insert_hash(&mut self, hash: u64) {
        let line = line_of(hash, self.lines.len());
        if let Some(CacheLine(words)) = self.lines.get_mut(line) {
            for (word, mask) in probes(hash) {
                words[word] |= mask;
            }
        }
    }

    /// Appends the payload.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let lines = u32::try_from(self.lines.len()).expect("a filter is smaller than 256 GiB");
        out.reserve(4 + self.lines.len() * LINE_BYTES);
        out.extend_from_slice(&lines.to_le_bytes());
        for word in self.lines.iter().flat_map(|line| line.0) {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }

    /// Decodes a payload.
    pub(crate) fn parse(payload: &[u8]) -> Result<Filter, Corrupt> {
        let mut cursor = Cursor::new(payload);
        let count = cursor.u32()? as usize;
        let (lines, rest) = cursor.rest().as_chunks::<LINE_BYTES>();
        if lines.len() != count || !rest.is_empty() {
            return Err(Corrupt("the filter is not as long as it says"));
        }
        Ok(Filter { lines: lines.iter().map(CacheLine::decode).collect() })
    }

    /// Returns the memory that the filter occupies, in bytes.
    #[must_use]
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.lines.len() * LINE_BYTES) as u64
    }
}

/// Returns the number of the line that has the bits of a key.
pub(super) fn line_of(hash: u64, lines: usize) -> usize {
    ((u128::from(hash) * lines as u128) >> 64) as usize
}

/// Returns, for each probe, the index of a word in the cache line and the mask of a bit in that word.
fn probes(hash: u64) -> impl Iterator<Item = (usize, u64)> {
    let mixed = hash.wrapping_mul(0xd6e8_feb8_6659_fd93);
    (0..PROBES).map(move |i| {
        let bit = (mixed >> (55 - 9 * i)) & (LINE_BITS - 1);
        ((bit >> 6) as usize, 1 << (bit & 63))
    })
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::base::hash::partitioner::{Partitioner, PlacementHash};
    use crate::store::format::golden;

    fn filter_of(size: BloomSize, keys: impl ExactSizeIterator<Item = KeyHash>) -> Filter {
        let mut filter = Filter::new(size, keys.len());
        keys.for_each(|hash| filter.insert(hash));
        filter
    }

    #[test]
    fn upper_levels_get_more_bits_unless_bits_per_key_is_set() {
        let lines = |size: BloomSize| size.lines(32_000);
        let by_table = BloomSize::new(65);
        assert_eq!((lines(by_table), lines(by_table.for_upper_level())), (625, 1000));
        let by_key = BloomSize::new(8);
        assert_eq!((lines(by_key), lines(by_key.for_upper_level())), (500, 500));
    }

    #[test]
    fn golden_bytes() {
        let keys = [&b""[..], b"a", b"user:1001", b"\xff\x00", b"key-4", b"key-5"];
        let mut out = Vec::new();
        let mut filter = Filter::new(BloomSize::new(64), 24);
        for key in keys {
            filter.insert(KeyHash::of(key));
        }
        filter.encode(&mut out);
        let want = golden::bytes(include_str!("../../../tests/golden/format/bloom.txt"));
        assert_eq!(out, want);
        let filter = Filter::parse(&want).unwrap();
        assert!(keys.iter().all(|key| filter.may_hold(KeyHash::of(key))));
        let present = (0..1000u32).filter(|i| filter.may_hold(KeyHash::of(&i.to_le_bytes())));
        assert!(present.count() < 10);
    }

    /// Returns the hashes of keys that belong to one of 16 shards, and therefore share their top bits.
    fn keys_of_shard(from: u64, count: usize) -> Vec<KeyHash> {
        (from..)
            .map(|i| Partitioner::UNGROUPED.hash(format!("user:{i}").as_bytes()))
            .filter(|hash| hash.shard(16) == 3)
            .map(PlacementHash::whole_key)
            .take(count)
            .collect()
    }

    #[test]
    fn false_positive_rate_matches_theory() {
        let present = keys_of_shard(0, 20_000);
        let absent = keys_of_shard(1 << 40, 20_000);
        for (bits, false_positives_max) in [(8, 600), (10, 280), (12, 150)] {
            let filter = filter_of(BloomSize::new(bits), present.iter().copied());
            assert!(present.iter().all(|&hash| filter.may_hold(hash)));
            let false_positives = absent.iter().filter(|&&hash| filter.may_hold(hash)).count();
            assert!(false_positives <= false_positives_max, "{false_positives} of 20000 at {bits} bits");
            assert!(false_positives > 20, "{false_positives}: the test measures nothing");
        }
    }

    #[test]
    fn setting_means_bits_per_key_or_minimum_bits_per_table() {
        let bits = |setting, keys| BloomSize::new(setting).lines(keys) * 512;
        assert_eq!(bits(0, 1000), 0);
        assert_eq!(bits(10, 512), 5120);
        assert_eq!(bits(650_000, 100_000), 1_000_448, "10 bits per key at least");
        assert_eq!(bits(650_000, 50_000), 650_240);
        assert_eq!(bits(650_000, 20_000), 320_000, "16 bits per key at most");
        let none = filter_of(BloomSize::new(0), [KeyHash::of(b"a")].into_iter());
        assert!(none.may_hold(KeyHash::of(b"b")));
    }

    #[test]
    fn inconsistent_lengths_are_rejected() {
        let mut rng = Rng::with_seed(1);
        let mut good = 2u32.to_le_bytes().to_vec();
        good.extend((0..128).map(|_| rng.u8(..)));
        assert_eq!(Filter::parse(&good).unwrap().memory_bytes(), 128);
        for len in 0..good.len() {
            assert!(Filter::parse(&good[..len]).is_err(), "{len}");
        }
        good[3] = 0xff;
        assert!(Filter::parse(&good).is_err());
    }
}
