//! Pure. The sparse index of a table, which holds the shortest separator key and the length of every data block.
//!
//! ```text
//! payload = blocks u32, prefix_len varint, prefix, row *
//! row     = separator_len varint, separator, bytes varint, entries varint, tombstones varint
//! ```
//!
//! Blocks are contiguous from offset 0, so their offsets follow from their lengths. `prefix + separator` is the
//! shortest string that is greater than the last key of the previous block, and at most the first key of its own block.
//! Block 0 covers all keys below block 1, and its separator is empty. `prefix` is the common prefix of all other
//! separators, and is stored only once, on disk and in memory.
//!
//! Separators are not prefix-compressed against their predecessors. That would save a few bytes on disk, but the
//! decoder's memory would no longer be bounded by the size of its input.

use std::ops::Range;

use super::Corrupt;
use super::block::{BuiltBlock, common_prefix};
use super::table::{BLOCK_TRAILER_BYTES, BlockHandle};
use crate::base::codec::{Cursor, put_prefixed, put_varint};
use crate::base::limits::STORED_KEY_BYTES_MAX;
use crate::store::key_order::key_head;

/// The minimum size of an index row: four varints of one byte each.
const ROW_BYTES_MIN: usize = 4;

/// The index of a table, in memory. It uses compact arrays, with no allocation per block.
pub struct SparseIndex {
    prefix: Box<[u8]>,
    /// The offset of each block, followed by the end of the last block.
    offsets: Vec<u64>,
    /// The first eight bytes of each separator, starting with block 1, so that most of a search touches only this
    /// array.
    separator_heads: Vec<u64>,
    /// The end offset in `slab` of each separator, starting with block 1.
    separator_ends: Vec<u32>,
    /// The concatenated separators, without `prefix`.
    slab: Vec<u8>,
    /// One bit for each block, which is set if the block holds only tombstones. Trailing zero words are omitted.
    tombstone_blocks: Vec<u64>,
    entries: u64,
    tombstones: u64,
}

impl SparseIndex {
    /// Decodes a payload; the blocks must fill the file exactly up to `data_end`.
    pub fn parse(payload: &[u8], data_end: u64) -> Result<SparseIndex, Corrupt> {
        let mut cursor = Cursor::new(payload);
        let blocks = cursor.u32()? as usize;
        let prefix = cursor.prefixed()?;
        SparseIndex::parse_rows(prefix, cursor.rest(), blocks, 0..data_end)
    }

    /// Decodes the rows of consecutive blocks, which must fill the range `data` of the file exactly.
    pub(super) fn parse_rows(
        prefix: &[u8],
        rows: &[u8],
        blocks: usize,
        data: Range<u64>,
    ) -> Result<SparseIndex, Corrupt> {
        let mut cursor = Cursor::new(rows);
        if blocks == 0 || blocks > cursor.rest().len() / ROW_BYTES_MIN {
            return Err(Corrupt("the index cannot hold so many blocks"));
        }
        let mut index = SparseIndex {
            prefix: prefix.into(),
            offsets: Vec::with_capacity(blocks + 1),
            separator_heads: Vec::with_capacity(blocks - 1),
            separator_ends: Vec::with_capacity(blocks - 1),
            slab: Vec::new(),
            tombstone_blocks: Vec::new(),
            entries: 0,
            tombstones: 0,
        };
        index.offsets.push(data.start);
        let mut last = None;
        for block in 0..blocks {
            let separator = cursor.prefixed()?;
            index.push_block(&mut cursor, data.end)?;
            if block == 0 {
                continue;
            }
            if prefix.len() + separator.len() > STORED_KEY_BYTES_MAX || last.is_some_and(|last| last >= separator) {
                return Err(Corrupt("separators of the index do not ascend"));
            }
            last = Some(separator);
            index.separator_heads.push(key_head(separator, 0));
            index.slab.extend_from_slice(separator);
            let end = u32::try_from(index.slab.len()).map_err(|_| Corrupt("an index of 4 GiB"))?;
            index.separator_ends.push(end);
        }
        if !cursor.is_empty() || index.offsets.last() != Some(&data.end) {
            return Err(Corrupt("the index does not cover the blocks"));
        }
        index.slab.shrink_to_fit();
        index.tombstone_blocks.shrink_to_fit();
        Ok(index)
    }

    fn push_block(&mut self, cursor: &mut Cursor<'_>, data_end: u64) -> Result<(), Corrupt> {
        let bytes = cursor.varint()?;
        let entries = cursor.varint()?;
        let tombstones = cursor.varint()?;
        let start = self.offsets.last().copied().unwrap_or(0);
        let fits = bytes > BLOCK_TRAILER_BYTES as u64
            && bytes <= u64::from(u32::MAX)
            && bytes <= data_end.saturating_sub(start);
        if !fits || tombstones > entries || entries > bytes {
            return Err(Corrupt("the index describes an impossible block"));
        }
        if tombstones == entries {
            let number = self.blocks();
            self.tombstone_blocks.resize(number / 64 + 1, 0);
            self.tombstone_blocks[number / 64] |= 1 << (number % 64);
        }
        self.offsets.push(start + bytes);
        self.entries += entries;
        self.tombstones += tombstones;
        Ok(())
    }

    /// Returns the number of the only block that may contain `key`.
    #[must_use]
    pub fn find(&self, key: &[u8]) -> usize {
        let Some(rest) = key.strip_prefix(&*self.prefix) else {
            return if key < &*self.prefix { 0 } else { self.separator_heads.len() };
        };
        let want = key_head(key, self.prefix.len());
        let mut low = self.separator_heads.partition_point(|&head| head < want);
        let ties = &self.separator_heads[low..];
        let mut high = match ties.first() {
            Some(&head) if head == want => low + ties.partition_point(|&head| head == want),
            _ => return low, // usually the eight bytes decide, and no separator is touched
        };
        while low < high {
            let middle = low + (high - low) / 2;
            if self.separator(middle) <= rest {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low // the number of separators that are at most `key`
    }

    /// Returns the number of the last block that may contain a key less than `key`, or 0 if there is none.
    pub(crate) fn find_below(&self, key: &[u8]) -> usize {
        let number = self.find(key);
        let starts_at_key = number > 0 && key.strip_prefix(&*self.prefix) == Some(self.separator(number - 1));
        number - usize::from(starts_at_key)
    }

    /// Returns the location of block `number`, or `None` beyond the last block.
    #[must_use]
    pub(crate) fn handle(&self, number: usize) -> Option<BlockHandle> {
        let (start, end) = (self.offsets.get(number)?, self.offsets.get(number + 1)?);
        Some(BlockHandle { offset: *start, bytes: (end - start) as u32 })
    }

    /// Returns the lower key bounds of the block at `offset` and of the next block. A bound is `None` where there is no
    /// separator: for the first block, and beyond the last.
    #[must_use]
    pub(crate) fn bounds(&self, offset: u64) -> [Option<Vec<u8>>; 2] {
        let next_block = self.offsets.partition_point(|start| *start <= offset);
        [next_block.checked_sub(2), next_block.checked_sub(1)].map(|separator| {
            let separator = separator.filter(|i| *i < self.separator_ends.len())?;
            Some([&self.prefix, self.separator(separator)].concat())
        })
    }

    /// Returns the offsets of all blocks.
    #[cfg(test)]
    pub(crate) fn offsets(&self) -> impl Iterator<Item = u64> {
        self.offsets.iter().copied().take(self.blocks())
    }

    /// Returns the number of blocks.
    pub(crate) fn blocks(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns true if every entry of block `number` is a tombstone.
    pub(crate) fn has_only_tombstones(&self, number: usize) -> bool {
        let word = self.tombstone_blocks.get(number / 64);
        word.is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    /// Returns the number of entries and the number of tombstones in all blocks.
    #[must_use]
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.entries, self.tombstones)
    }

    /// Returns the memory that the index occupies, in bytes.
    #[must_use]
    pub(crate) fn memory_bytes(&self) -> u64 {
        let words = self.offsets.capacity() + self.separator_heads.capacity();
        let arrays = 8 * (words + self.tombstone_blocks.capacity());
        (arrays + 4 * self.separator_ends.capacity() + self.slab.capacity() + self.prefix.len()) as u64
    }

    fn separator(&self, i: usize) -> &[u8] {
        let start = match i {
            0 => 0,
            _ => self.separator_ends[i - 1] as usize,
        };
        self.slab.get(start..self.separator_ends[i] as usize).unwrap_or_default()
    }
}

/// Builds the index of a table that is being written.
#[derive(Default)]
pub struct IndexBuilder {
    /// One row per block: the end of its separator in `separators`, its size and its counts.
    rows: Vec<IndexRow>,
    separators: Vec<u8>,
}

struct IndexRow {
    separator_end: usize,
    bytes: u64,
    entries: u64,
    tombstones: u64,
}

impl IndexBuilder {
    /// Starts the row of a block that begins with `first_key`. `key_before` is the last key of the previous block.
    pub fn open_block(&mut self, key_before: Option<&[u8]>, first_key: &[u8]) {
        if let Some(before) = key_before {
            let separator = &first_key[..=common_prefix(before, first_key)];
            self.separators.extend_from_slice(separator);
        }
        self.rows.push(IndexRow { separator_end: self.separators.len(), bytes: 0, entries: 0, tombstones: 0 });
    }

    /// Completes the row of the most recently opened block, which has `bytes` bytes on disk.
    pub fn close_block(&mut self, block: &BuiltBlock, bytes: u64) {
        let row = self.rows.last_mut().expect("a block was opened");
        row.bytes = bytes;
        row.entries = block.entries as u64;
        row.tombstones = block.tombstones as u64;
    }

    /// Appends the payload.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let blocks = u32::try_from(self.rows.len()).expect("a table has fewer than 2^32 blocks");
        out.extend_from_slice(&blocks.to_le_bytes());
        let prefix = match self.rows.len() {
            0 | 1 => 0,
            // Separators ascend, so the common prefix of the first and the last is common to all.
            rows => common_prefix(self.separator(1), self.separator(rows - 1)),
        };
        put_prefixed(out, &self.separator(1)[..prefix]);
        for (i, row) in self.rows.iter().enumerate() {
            put_prefixed(out, self.separator(i).get(prefix..).unwrap_or_default());
            put_varint(out, row.bytes);
            put_varint(out, row.entries);
            put_varint(out, row.tombstones);
        }
    }

    /// Returns the separator of block `i`. It is empty for block 0 and beyond the last block.
    fn separator(&self, i: usize) -> &[u8] {
        match (self.rows.get(i.wrapping_sub(1)), self.rows.get(i)) {
            (Some(before), Some(row)) => &self.separators[before.separator_end..row.separator_end],
            _ => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::base::test_size::seeds;
    use crate::store::table::writer::fixture::random_rows;

    const BLOCK_BYTES: u64 = 100;

    /// Encodes the index of blocks that hold these keys.
    fn build(blocks: &[Vec<Vec<u8>>]) -> Vec<u8> {
        let mut builder = IndexBuilder::default();
        let mut before: Option<&[u8]> = None;
        for keys in blocks {
            builder.open_block(before, &keys[0]);
            let block = BuiltBlock { payload: Vec::new(), entries: keys.len(), tombstones: 1 };
            builder.close_block(&block, BLOCK_BYTES);
            before = keys.last().map(Vec::as_slice);
        }
        let mut out = Vec::new();
        builder.encode(&mut out);
        out
    }

    #[test]
    fn every_key_maps_to_its_block() {
        for seed in seeds(300) {
            let mut rng = Rng::with_seed(seed);
            let count = rng.usize(1..200);
            let keys: Vec<Vec<u8>> = random_rows(&mut rng, count).into_keys().collect();
            let size = rng.usize(1..9);
            let blocks: Vec<Vec<Vec<u8>>> = keys.chunks(size).map(<[_]>::to_vec).collect();
            let data_end = BLOCK_BYTES * blocks.len() as u64;
            let index = SparseIndex::parse(&build(&blocks), data_end).unwrap();
            assert_eq!(index.counts(), (keys.len() as u64, blocks.len() as u64));
            for (number, keys) in blocks.iter().enumerate() {
                let handle = index.handle(number).unwrap();
                assert_eq!(handle.offset, number as u64 * BLOCK_BYTES);
                for key in keys {
                    assert_eq!(index.find(key), number, "SEED={seed} {key:?}");
                }
            }
            // An absent key must map to the block of its successor, or to the block before that.
            for key in random_rows(&mut rng, 50).into_keys() {
                let number = index.find(&key);
                let successor_block = blocks.iter().position(|keys| keys.last() >= Some(&key));
                let successor_block = successor_block.unwrap_or(blocks.len());
                assert!(number == successor_block || number + 1 == successor_block, "SEED={seed} {key:?}");
            }
            assert!(index.handle(blocks.len()).is_none());
            assert_eq!(index.offsets().count(), blocks.len());
        }
    }

    #[test]
    fn separators_are_short_and_their_common_prefix_is_kept_once() {
        let blocks = [["user:0001x", "user:0002x"], ["user:0100y", "user:0101y"], ["user:0200", "user:0201"]]
            .map(|keys| keys.map(|key| key.as_bytes().to_vec()).to_vec());
        let out = build(&blocks);
        let mut want = vec![3, 0, 0, 0, 6];
        want.extend_from_slice(b"user:0");
        want.extend_from_slice(&[0, 100, 2, 1, 1, b'1', 100, 2, 1, 1, b'2', 100, 2, 1]);
        assert_eq!(out, want);
        assert!(SparseIndex::parse(&out, 300).unwrap().memory_bytes() < 200);
    }

    #[test]
    fn a_corrupt_index_is_rejected_or_stays_in_bounds() {
        for seed in seeds(20_000) {
            let mut rng = Rng::with_seed(seed);
            let keys = random_rows(&mut rng, 10).into_keys();
            let blocks: Vec<Vec<Vec<u8>>> = keys.map(|key| vec![key]).collect();
            let data_end = BLOCK_BYTES * blocks.len() as u64;
            let good = build(&blocks);
            let mut bad = good.clone();
            let at = rng.usize(..bad.len());
            bad[at] = rng.u8(..);
            if let Ok(index) = SparseIndex::parse(&bad, data_end) {
                let number = index.find(b"user:a");
                let handle = index.handle(number).expect("every key has a block");
                assert!(handle.end().unwrap() <= data_end, "SEED={seed}");
            }
            let cut = rng.usize(..good.len());
            assert!(SparseIndex::parse(&good[..cut], data_end).is_err(), "SEED={seed}");
            assert!(SparseIndex::parse(&good, data_end + 1).is_err());
        }
    }
}
