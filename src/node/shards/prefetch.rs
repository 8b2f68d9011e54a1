//! Prefetches the rows of keys that this core is about to read; see [`crate::store::prefetch`].

use super::{ShardSlot, Shards};
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::store::prefetch::{is_worth_prefetching, prefetch_rows};

impl Shards {
    /// Returns false if this core has so little in memory that [`Shards::prefetch`] would only cost time.
    pub(crate) fn is_worth_prefetching(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot, ShardSlot::Open(store) if is_worth_prefetching(store)))
    }

    /// Prefetches the rows that this core has of the first [`PREFETCH_KEYS_MAX`] keys.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut located = keys.take(PREFETCH_KEYS_MAX).map(|key| {
            let hash = self.partitioner().hash(key);
            (hash.shard(self.owners.shards()), key, hash.whole_key())
        });
        let Some(first) = located.next() else {
            return;
        };
        // A vector would allocate. Only the first `count` items of the array are used.
        let mut all = [first; PREFETCH_KEYS_MAX];
        let mut count = 1;
        for key in located {
            all[count] = key;
            count += 1;
        }
        all[..count].sort_unstable_by_key(|(shard, ..)| *shard);
        for of_shard in all[..count].chunk_by(|(one, ..), (next, ..)| one == next) {
            let (shard, ..) = of_shard[0];
            // The misses of a single key have nothing to overlap with.
            if of_shard.len() > 1
                && let Some(store) = self.local(shard)
            {
                prefetch_rows(store, of_shard.iter().map(|&(_, key, hash)| (key, hash)));
            }
        }
    }
}
