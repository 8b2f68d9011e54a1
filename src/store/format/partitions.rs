//! Pure. Divides the index and the filter of a table into partitions, each of which can be read and verified alone.
//!
//! The file does not store partitions. They are derived when the table is opened, from an index and a filter whose
//! checksums have just been verified.

use std::ops::Range;

use super::Corrupt;
use super::bloom::{self, LINE_BYTES};
use super::index::SparseIndex;
use super::table::BlockHandle;
use crate::base::codec::Cursor;
use crate::base::hash::KeyHash;
use crate::base::scan::Direction;

/// The location of a partition in its file, and the checksum that its bytes had when the table was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionHandle {
    pub(crate) at: BlockHandle,
    crc: u32,
}

impl PartitionHandle {
    pub(crate) fn verify(self, bytes: &[u8]) -> Result<(), Corrupt> {
        if crc32fast::hash(bytes) == self.crc {
            Ok(())
        } else {
            Err(Corrupt("the checksum of a partition of the index or filter does not match"))
        }
    }
}

/// The partitions of an index, in key order. There is at least one.
pub(crate) struct IndexPartitions {
    /// The common prefix of all separators.
    prefix: Box<[u8]>,
    partitions: Box<[IndexPartition]>,
}

/// Consecutive rows of an index.
pub(crate) struct IndexPartition {
    pub(crate) handle: PartitionHandle,
    /// The data blocks that the rows describe, as offsets in the file.
    pub(crate) data: Range<u64>,
    blocks: usize,
    /// The lower bound of the keys. It is empty for the first partition.
    start: Box<[u8]>,
}

impl IndexPartitions {
    /// Divides the payload of the index at `offset`, which [`SparseIndex::parse`] has accepted.
    pub(crate) fn new(payload: &[u8], offset: u64, blocks_max: usize) -> Result<IndexPartitions, Corrupt> {
        let mut cursor = Cursor::new(payload);
        let total_blocks = cursor.u32()? as usize;
        let prefix = cursor.prefixed()?;
        let mut partitions = Vec::with_capacity(total_blocks.div_ceil(blocks_max));
        let mut data_end = 0;
        for first_block in (0..total_blocks).step_by(blocks_max) {
            let blocks = blocks_max.min(total_blocks - first_block);
            let rest = cursor.rest();
            let data_start = data_end;
            for _ in 0..blocks {
                let _separator = cursor.prefixed()?;
                data_end += cursor.varint()?;
                let _entries = cursor.varint()?;
                let _tombstones = cursor.varint()?;
            }
            let rows = &rest[..rest.len() - cursor.rest().len()];
            let at = BlockHandle { offset: offset + (payload.len() - rest.len()) as u64, bytes: rows.len() as u32 };
            let start = if first_block == 0 { Vec::new() } else { [prefix, Cursor::new(rows).prefixed()?].concat() };
            let handle = PartitionHandle { at, crc: crc32fast::hash(rows) };
            partitions.push(IndexPartition { handle, data: data_start..data_end, blocks, start: start.into() });
        }
        Ok(IndexPartitions { prefix: prefix.into(), partitions: partitions.into() })
    }

    pub(crate) fn count(&self) -> usize {
        self.partitions.len()
    }

    pub(crate) fn get(&self, number: usize) -> &IndexPartition {
        &self.partitions[number]
    }

    /// Returns the number of the partition that may hold `key` or, in reverse, the last key that is less than `key`.
    pub(crate) fn find(&self, key: &[u8], direction: Direction) -> usize {
        self.partitions[1..].partition_point(|partition| match direction {
            Direction::Forward => *partition.start <= *key,
            Direction::Reverse => *partition.start < *key,
        })
    }

    /// Returns the number of the partition that begins at `offset`, or that describes the data block there.
    pub(crate) fn find_offset(&self, offset: u64) -> Option<usize> {
        self.partitions
            .iter()
            .position(|partition| partition.data.contains(&offset) || partition.handle.at.offset == offset)
    }

    /// Like [`SparseIndex::bounds`], for a partition.
    pub(crate) fn bounds(&self, number: usize) -> [Option<Vec<u8>>; 2] {
        [number, number + 1].map(|number| Some(self.partitions.get(number).filter(|_| number > 0)?.start.to_vec()))
    }

    /// Verifies and decodes the bytes of a partition. Its blocks are numbered from 0.
    pub(crate) fn parse(&self, number: usize, bytes: &[u8]) -> Result<SparseIndex, Corrupt> {
        let partition = self.get(number);
        partition.handle.verify(bytes)?;
        SparseIndex::parse_rows(&self.prefix, bytes, partition.blocks, partition.data.clone())
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let keys: usize = self.partitions.iter().map(|partition| partition.start.len()).sum();
        (self.prefix.len() + size_of_val(&*self.partitions) + keys) as u64
    }
}

/// The partitions of a filter. All bits of a key are in one line, and therefore in one partition.
pub(crate) struct FilterPartitions {
    /// The offset of the first line in the file.
    offset: u64,
    lines: usize,
    lines_per_partition: usize,
    crcs: Box<[u32]>,
}

impl FilterPartitions {
    /// Divides the payload of the filter at `offset`, which [`bloom::Filter::parse`] has accepted.
    pub(crate) fn new(payload: &[u8], offset: u64, lines_per_partition: usize) -> FilterPartitions {
        let (count, lines) = payload.split_at(size_of::<u32>());
        FilterPartitions {
            offset: offset + count.len() as u64,
            lines: lines.len() / LINE_BYTES,
            lines_per_partition,
            crcs: lines.chunks(lines_per_partition * LINE_BYTES).map(crc32fast::hash).collect(),
        }
    }

    /// Returns `None` beyond the last partition.
    pub(crate) fn handle(&self, number: usize) -> Option<PartitionHandle> {
        let crc = *self.crcs.get(number)?;
        let first_line = number * self.lines_per_partition;
        let bytes = self.lines_per_partition.min(self.lines - first_line) * LINE_BYTES;
        let at = BlockHandle { offset: self.offset + (first_line * LINE_BYTES) as u64, bytes: bytes as u32 };
        Some(PartitionHandle { at, crc })
    }

    /// Returns the partition with the bits of a key, or `None` if the filter is empty.
    pub(crate) fn find(&self, hash: KeyHash) -> Option<PartitionHandle> {
        self.handle(bloom::line_of(hash.bloom(), self.lines) / self.lines_per_partition)
    }

    /// Probes the bytes of the partition that `find` has named. Returns false if the key is certainly absent.
    pub(crate) fn may_hold(&self, partition: &[u8], hash: KeyHash) -> bool {
        let line = bloom::line_of(hash.bloom(), self.lines) % self.lines_per_partition;
        let (lines, _) = partition.as_chunks();
        lines.get(line).is_none_or(|line| bloom::CacheLine::decode(line).may_hold(hash.bloom()))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        size_of_val(&*self.crcs) as u64
    }
}
