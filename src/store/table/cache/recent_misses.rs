//! Pure. Remembers which blocks or rows the cache has missed lately, like the ghost queue of S3-FIFO.

use std::hash::{BuildHasher, Hash};

use crate::base::hash::FixedState;

const MISSES_MIN: usize = 256;

#[derive(Default)]
pub(super) struct RecentMisses {
    /// Each miss replaces the fingerprint that its hash selects.
    fingerprints: Vec<u16>,
}

impl RecentMisses {
    /// Records a miss. Returns true if it repeats one of roughly the last `count` misses.
    pub(super) fn record(&mut self, id: impl Hash, count: u64) -> bool {
        let wanted = (count as usize).max(MISSES_MIN);
        if !(wanted / 2..wanted * 2).contains(&self.fingerprints.len()) {
            self.fingerprints = vec![0; wanted];
        }
        let hash = FixedState.hash_one(id);
        let fingerprint = (hash >> 48) as u16;
        let position = hash as usize % self.fingerprints.len();
        std::mem::replace(&mut self.fingerprints[position], fingerprint) == fingerprint
    }
}
