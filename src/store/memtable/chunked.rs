//! Pure. A vector that grows in chunks, so that a push never keeps requests waiting while all items are copied.

use std::ops::{Index, IndexMut};

const CHUNK_ITEMS: u32 = 256;

/// A list of items that are addressed by their numbers, and never removed.
pub(super) struct ChunkedVec<T> {
    chunks: Vec<Vec<T>>,
    len: u32,
}

impl<T> Default for ChunkedVec<T> {
    fn default() -> ChunkedVec<T> {
        ChunkedVec { chunks: Vec::new(), len: 0 }
    }
}

impl<T> ChunkedVec<T> {
    pub(super) fn len(&self) -> u32 {
        self.len
    }

    /// Appends an item, and returns its number.
    #[inline]
    pub(super) fn push(&mut self, item: T) -> u32 {
        let number = self.len;
        self.len = number.checked_add(1).expect("a memtable is flushed long before it has 2^32 keys");
        if number.is_multiple_of(CHUNK_ITEMS) {
            // The first chunk grows on demand, so that small memtables stay small.
            let capacity = if number == 0 { 1 } else { CHUNK_ITEMS };
            self.chunks.push(Vec::with_capacity(capacity as usize));
        }
        self.chunks[(number / CHUNK_ITEMS) as usize].push(item);
        number
    }
}

impl<T> Index<u32> for ChunkedVec<T> {
    type Output = T;

    #[inline]
    fn index(&self, number: u32) -> &T {
        &self.chunks[(number / CHUNK_ITEMS) as usize][(number % CHUNK_ITEMS) as usize]
    }
}

impl<T> IndexMut<u32> for ChunkedVec<T> {
    #[inline]
    fn index_mut(&mut self, number: u32) -> &mut T {
        &mut self.chunks[(number / CHUNK_ITEMS) as usize][(number % CHUNK_ITEMS) as usize]
    }
}
