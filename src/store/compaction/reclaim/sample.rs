//! A sample of the rows of a table, in which the chance of each row is proportional to its size. The share of the
//! sample that has been superseded therefore estimates a share of bytes, however unequal the rows are.

use std::collections::BTreeSet;
use std::rc::Rc;

use fastrand::Rng;

use super::plan::{Pressure, Superseded};
use crate::base::hash::KeyHash;
use crate::base::record::Entry;
use crate::base::version::Version;
use crate::store::State;
use crate::store::compaction::job::{Job, JobError};
use crate::store::format::block::BlockCursor;
use crate::store::levels::Levels;
use crate::store::table::Table;
use crate::store::table::cursor::CacheUse;
use crate::store::table::newer_rows::NewerRows;

/// The most rows in a sample.
const ROWS_MAX: u64 = 32;
/// A value has shrunk if it was at least this many times as long as its successor.
const SHRINK_FACTOR: usize = 4;

/// Sampled rows in key order. Tables are immutable, so a sample lasts as long as its table.
#[derive(Default)]
pub(super) struct Sample {
    rows: Vec<SampledRow>,
    /// The ids of the tables that have been searched for newer rows.
    searched: Rc<BTreeSet<u64>>,
}

struct SampledRow {
    key: Box<[u8]>,
    version: Version,
    value_bytes: usize,
    /// The bytes on the disk that the row stands for.
    weight: u64,
    /// The length of the shortest newer value that has been found in a table.
    successor_bytes: Option<usize>,
}

impl SampledRow {
    fn has_shrunk_to(&self, bytes: usize) -> bool {
        bytes * SHRINK_FACTOR <= self.value_bytes
    }
}

/// One random point in each of `ROWS_MAX` equal parts of some bytes. Equal distances could coincide with a pattern in
/// the keys.
struct Points {
    /// The points that have not been passed, in descending order.
    left: Vec<u64>,
    part_bytes: u64,
    position: u64,
}

impl Points {
    fn new(rng: &mut Rng, bytes: u64) -> Points {
        let part_bytes = (bytes / ROWS_MAX).max(1);
        let point = |part| part * part_bytes + rng.u64(..part_bytes);
        Points { left: (0..ROWS_MAX).rev().map(point).collect(), part_bytes, position: 0 }
    }

    /// Passes the next `bytes`, and returns the weight of the points in them.
    fn pass(&mut self, bytes: u64) -> u64 {
        self.position += bytes;
        let ahead = self.left.partition_point(|point| *point >= self.position);
        self.left.drain(ahead..).len() as u64 * self.part_bytes
    }
}

fn value_bytes(entry: &Entry<'_>) -> usize {
    entry.value().map_or(0, <[u8]>::len)
}

impl Sample {
    /// Samples the bytes of the table itself, which costs one read for each row.
    pub(super) async fn of_blocks(table: &Table) -> Result<Sample, JobError> {
        let index = table.whole_index().await?;
        let mut rng = Rng::with_seed(table.meta().id);
        let mut sample = Sample::default();
        let mut points = Points::new(&mut rng, index.handles().map(|handle| u64::from(handle.bytes)).sum());
        for handle in index.handles() {
            let weight = points.pass(handle.bytes.into());
            if weight == 0 {
                continue;
            }
            // Weighted reservoir sampling chooses one row of the block.
            let mut rows = BlockCursor::new(table.read_block(handle).await?);
            let mut chosen = None;
            let mut seen_bytes = 0;
            while rows.step().map_err(|why| table.damaged(handle, why))?
                && let Some((key, stored)) = rows.head()
            {
                let value_bytes = value_bytes(&stored.entry);
                let bytes = size_of::<Version>() + key.len() + value_bytes;
                seen_bytes += bytes;
                if rng.usize(..seen_bytes) < bytes {
                    chosen = Some(SampledRow {
                        key: key.into(),
                        version: stored.entry.version,
                        value_bytes,
                        weight,
                        successor_bytes: None,
                    });
                }
            }
            sample.rows.extend(chosen);
        }
        Ok(sample)
    }

    /// Samples the bytes of the table's blobs. It reads the whole table, because the index does not show references.
    pub(super) async fn of_blobs(job: &Job<'_>, table: &Rc<Table>) -> Result<Sample, JobError> {
        let mut points = Points::new(&mut Rng::with_seed(table.meta().id), table.blob_bytes());
        let mut cursor = table.cursor(CacheUse::Bypass).with_expected_rows(usize::MAX);
        let mut sample = Sample::default();
        cursor.seek(b"").await?;
        while let Some((key, stored)) = cursor.head() {
            if let Some(blob) = cursor.blob()
                && let weight @ 1.. = points.pass(blob.reference.blob_bytes.into())
            {
                sample.rows.push(SampledRow {
                    key: key.into(),
                    version: stored.entry.version,
                    value_bytes: blob.value_bytes(),
                    weight,
                    successor_bytes: None,
                });
            }
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
                job.yield_if_due().await?;
            }
        }
        Ok(sample)
    }

    /// Looks for newer rows in the tables that have entered the tree since the last call. The next call skips those
    /// in `ids`, and `own` is the one that was sampled.
    pub(super) async fn search(&mut self, own: u64, levels: &Levels, ids: &Rc<BTreeSet<u64>>) -> Result<(), JobError> {
        let mut newer_rows = NewerRows::default();
        for row in &mut self.rows {
            for table in levels.candidates(&row.key, KeyHash::of(&row.key)) {
                let id = table.meta().id;
                if id != own && !self.searched.contains(&id) {
                    let found = newer_rows.find(table, &row.key, row.version).await?.map(|(_, bytes)| bytes);
                    row.successor_bytes = found.into_iter().chain(row.successor_bytes).min();
                }
            }
        }
        self.searched = Rc::clone(ids);
        Ok(())
    }

    /// Estimates the bytes that newer rows have superseded.
    ///
    /// An overwrite of about the same length does not count while it is in memory, because its flush would take as much
    /// space as it frees. Nor does it count in a busy shard, where further overwrites lead to a compaction anyway.
    pub(super) fn superseded(&self, state: &State, pressure: Pressure) -> Superseded {
        let mut sum = Superseded::default();
        for row in &self.rows {
            let counts = |bytes| pressure != Pressure::Busy || row.has_shrunk_to(bytes);
            let shrinks = |newer: Entry<'_>| newer.version > row.version && row.has_shrunk_to(value_bytes(&newer));
            let mut memtables = state.memtables().map(|memtable| memtable.borrow());
            if row.successor_bytes.is_some_and(counts) {
                sum.by_tables += row.weight;
            } else if memtables.any(|memtable| memtable.get(&row.key).is_some_and(|found| shrinks(found.entry))) {
                sum.by_memtables += row.weight;
            }
        }
        sum
    }
}
