//! Pure. The hash index of a memtable, which finds the slot of a key without a search of the tree.
//!
//! It uses linear probing, so the place of a key is known from its hash alone and can be prefetched. A library's map
//! would not tell that address.

use super::slots::SlotId;
use crate::base::hash::KeyHash;
use crate::base::prefetch::prefetch_value;

/// Each partition grows on its own. Doubling the whole index would keep requests waiting for milliseconds.
const PARTITIONS: usize = 64;
const BUCKETS_MIN: usize = 8;
/// The number of buckets in which a key may be. The hash is no secret, so this bounds the cost of keys that were chosen
/// to collide. Other keys practically never reach it.
const PROBES_MAX: usize = 1024;

pub(super) struct HashIndex {
    partitions: Box<[Partition; PARTITIONS]>,
}

/// A key could not be placed, so the index is incomplete and must not be used again.
#[derive(Debug)]
pub(super) struct TooManyCollisions;

/// A table whose size is zero or a power of two. It is at most three quarters full.
#[derive(Default)]
struct Partition {
    buckets: Box<[Bucket]>,
    used: usize,
}

#[derive(Clone, Copy, Default)]
struct Bucket {
    /// A part of the key's hash, or 0 if the bucket is free. Its low bits are the position at which probing begins.
    tag: u32,
    slot: SlotId,
}

/// Returns the partition and the tag of a key. They avoid the bits of the hash that select the node and the shard.
#[inline]
fn split(hash: KeyHash) -> (usize, u32) {
    let bits = hash.fingerprint();
    ((bits >> 32) as usize % PARTITIONS, bits as u32 | 1 << 31)
}

impl HashIndex {
    pub(super) fn new() -> HashIndex {
        HashIndex { partitions: Box::new(std::array::from_fn(|_| Partition::default())) }
    }

    /// Returns the first slot that was inserted with a similar hash and that `has_key` accepts.
    #[inline]
    pub(super) fn find(&self, hash: KeyHash, has_key: impl Fn(SlotId) -> bool) -> Option<SlotId> {
        let (partition, tag) = split(hash);
        let partition = &self.partitions[partition];
        for probe in 0..PROBES_MAX {
            let bucket = partition.buckets.get(partition.position(tag, probe))?;
            if bucket.tag == tag && has_key(bucket.slot) {
                return Some(bucket.slot);
            }
            if bucket.tag == 0 {
                break;
            }
        }
        None
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: KeyHash) {
        let (partition, tag) = split(hash);
        let partition = &self.partitions[partition];
        if let Some(bucket) = partition.buckets.get(partition.position(tag, 0)) {
            prefetch_value(&bucket.tag);
        }
    }

    /// Adds a key that is not in the index.
    pub(super) fn insert(&mut self, hash: KeyHash, slot: SlotId) -> Result<(), TooManyCollisions> {
        let (partition, tag) = split(hash);
        self.partitions[partition].insert(Bucket { tag, slot })
    }
}

impl Partition {
    #[inline]
    fn position(&self, tag: u32, probe: usize) -> usize {
        (tag as usize + probe) & self.buckets.len().wrapping_sub(1)
    }

    fn insert(&mut self, bucket: Bucket) -> Result<(), TooManyCollisions> {
        if 4 * self.used >= 3 * self.buckets.len() {
            self.grow()?;
        }
        self.used += 1;
        self.place(bucket)
    }

    #[inline]
    fn place(&mut self, bucket: Bucket) -> Result<(), TooManyCollisions> {
        for probe in 0..PROBES_MAX {
            let at = self.position(bucket.tag, probe);
            if self.buckets[at].tag == 0 {
                self.buckets[at] = bucket;
                return Ok(());
            }
        }
        Err(TooManyCollisions)
    }

    fn grow(&mut self) -> Result<(), TooManyCollisions> {
        let larger = vec![Bucket::default(); BUCKETS_MIN.max(2 * self.buckets.len())];
        for bucket in std::mem::replace(&mut self.buckets, larger.into()) {
            if bucket.tag != 0 {
                self.place(bucket)?;
            }
        }
        Ok(())
    }
}
