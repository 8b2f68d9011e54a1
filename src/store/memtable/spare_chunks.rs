//! Pure. The chunks of flushed memtables, which a core keeps for its next ones.
//!
//! The allocator would return them to the operating system, which then has to clear each page again when it is used.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// Smaller chunks are left to the allocator.
const SPARE_CHUNK_BYTES_MIN: usize = 32 << 10;

#[derive(Default)]
pub(crate) struct SpareChunks {
    /// Empty chunks, by their capacity.
    by_size: RefCell<BTreeMap<usize, Vec<Vec<u8>>>>,
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
}

impl SpareChunks {
    /// Allows chunks to be kept for one memtable of this size.
    pub(crate) fn allow(&self, memtable_bytes: u64) {
        self.bytes_max.set(memtable_bytes as usize);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get() as u64
    }

    pub(super) fn take(&self, capacity: usize) -> Option<Vec<u8>> {
        let chunk = self.by_size.borrow_mut().get_mut(&capacity)?.pop()?;
        self.bytes.update(|bytes| bytes - capacity);
        Some(chunk)
    }

    /// Keeps a chunk, or frees it if it is small or there are enough.
    pub(super) fn put_back(&self, mut chunk: Vec<u8>) {
        let capacity = chunk.capacity();
        if capacity >= SPARE_CHUNK_BYTES_MIN && self.bytes.get() + capacity <= self.bytes_max.get() {
            chunk.clear();
            self.by_size.borrow_mut().entry(capacity).or_default().push(chunk);
            self.bytes.update(|bytes| bytes + capacity);
        }
    }

    /// Frees all chunks.
    pub(crate) fn clear(&self) {
        self.by_size.borrow_mut().clear();
        self.bytes.set(0);
    }
}
