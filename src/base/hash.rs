//! The key hash, and the hasher of in-memory maps.
//!
//! The key hash is `xxh3_128`, whose halves are independent. Bloom filters and the placement of keys depend on it, so
//! it must never change, and golden vectors pin it.

pub(crate) mod partitioner;

use xxhash_rust::xxh3::xxh3_128;

/// The 128-bit hash of a whole key. It does not say where the key is stored, which is up to the partitioner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash(u128);

impl KeyHash {
    #[must_use]
    pub fn of(key: &[u8]) -> KeyHash {
        KeyHash(xxh3_128(key))
    }

    /// Returns the high half, which identifies the hashed bytes.
    #[inline]
    pub(crate) fn fingerprint(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Returns the hash for Bloom filters. Within one shard the top bits of the low half are constant, so the low half
    /// is mixed again. The high half is unsuitable too, because a node owns only some tokens.
    #[must_use]
    pub(crate) fn bloom(self) -> u64 {
        (self.0 as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32)
    }
}

/// ahash with fixed seeds. It is fast, and gives the same iteration order in every run, so that a simulation is
/// reproducible.
#[derive(Clone, Default)]
pub(crate) struct FixedState;

impl std::hash::BuildHasher for FixedState {
    type Hasher = ahash::AHasher;
    fn build_hasher(&self) -> ahash::AHasher {
        ahash::RandomState::with_seeds(0x243f_6a88, 0x85a3_08d3, 0x1319_8a2e, 0x0370_7344).build_hasher()
    }
}

/// A map for small trusted keys (tokens, file ids, offsets).
#[expect(clippy::disallowed_types, reason = "the fixed hasher makes the order repeatable")]
pub(crate) type Map<K, V> = std::collections::HashMap<K, V, FixedState>;

#[cfg(test)]
mod tests {
    use super::partitioner::Partitioner;

    /// Stored data depends on these values, so they must never change.
    #[test]
    fn golden_vectors() {
        let rows: [(&[u8], u64, u16, u16); 4] = GOLDEN;
        for (key, token, of_two, of_48) in rows {
            let hash = Partitioner::UNGROUPED.hash(key);
            assert_eq!(hash.slice().index() as u64, token >> 52);
            assert_eq!(
                (hash.whole_key().fingerprint(), hash.shard(2), hash.shard(48)),
                (token, of_two, of_48),
                "{key:?}"
            );
        }
    }

    /// Made with the reference implementation (python-xxhash), not with this code.
    const GOLDEN: [(&[u8], u64, u16, u16); 4] = [
        (b"", 0x99aa06d3014798d8, 0, 18),
        (b"user:1001", 0x2e1dbc61fb74f98a, 0, 0),
        (b"prod:1", 0x87391d5b3409a086, 0, 5),
        (b"\xff\x00", 0xf769e44b0f8d5306, 0, 2),
    ];

    #[test]
    fn shards_are_used_evenly() {
        let mut counts = [0u32; 7];
        for i in 0..70_000u32 {
            counts[usize::from(Partitioner::UNGROUPED.hash(&i.to_le_bytes()).shard(7))] += 1;
        }
        assert!(counts.iter().all(|&n| (9_500..10_500).contains(&n)), "{counts:?}");
    }
}
