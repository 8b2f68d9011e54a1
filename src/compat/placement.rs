//! The released functions that place a key without a group separator.
//!
//! The build of the unit tests omits this module, and thus fails if the product calls one of them.

use crate::base::changefeed::FeedRequest;
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::node::repair::hint_log::{HintLog, Lost};

impl KeyHash {
    /// Returns the key's token, which is its position on the consistent-hash ring.
    #[must_use]
    pub fn token(self) -> u64 {
        self.fingerprint()
    }

    /// Returns the key's shard, out of `shards`.
    #[must_use]
    pub fn shard(self, shards: u16) -> u16 {
        PlacementHash::ungrouped(self).shard(shards)
    }
}

impl FeedRequest {
    /// Returns true if `key` is among the requested keys and slices.
    #[must_use]
    pub fn wants(&self, key: &[u8]) -> bool {
        self.selects(Partitioner::UNGROUPED, key)
    }
}

impl HintLog {
    /// Appends the hints that were lost since the last call to `into`.
    pub fn take_lost(&self, into: &mut Vec<Lost>) {
        self.drain_lost(Partitioner::UNGROUPED, into);
    }
}
