//! Plans the reads of a multi-get, which are started in waves.
//!
//! The messages that one iteration of the event loop queues for a core or a link are sent together. The keys of a wave
//! that share a shard or a replica therefore travel together, although each key is read by itself.

use super::Coordinator;
use crate::base::limits::READS_WAITING_MAX;

impl Coordinator {
    /// Returns the indexes of `keys` in an order in which the keys with the same shard and replicas are neighbours.
    pub(crate) fn read_order(&self, keys: &[Vec<u8>]) -> Vec<usize> {
        let shards = self.shards.owners.shards();
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_by_cached_key(|at| {
            let hash = self.shards.partitioner().hash(&keys[*at]);
            (hash.shard(shards), self.replicas().signature(hash))
        });
        order
    }

    /// Returns the number of reads that the next wave may leave waiting. A wave takes only a part of what is free, so
    /// that many multi-gets at once slow each other down instead of having other reads refused.
    pub(crate) fn wave_reads_max(&self) -> usize {
        let free = (READS_WAITING_MAX / 4 * 3).saturating_sub(self.pending_reads);
        (free / 3).max(1)
    }
}
