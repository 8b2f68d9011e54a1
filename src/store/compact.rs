//! Runs a compaction that the picker has chosen: merges the inputs, writes disjoint output tables, and swaps them in.
//!
//! Of several rows with the same key, only the one with the highest version is written, regardless of its source. A
//! tombstone is purged only if it is older than GC_GRACE, every replica has it (`Shared::limit_purging`), and no table
//! or memtable outside the inputs may hold an older version of its key. An expired value first becomes a tombstone with
//! the same version.
//!
//! If the disk has no space for the whole result beside the inputs, the result is installed incrementally:
//!
//! ```text
//!  upper   |a ......... m ............ z|     stays until the end, so its merged rows exist twice
//!  lower   |a .. f|g .. m|n .. s|t .. z|
//!  result  |a .. f|g .. m|                    the merge has passed m: two lower tables are removed, which frees space
//! ```
//!
//! Until the end, readers search the upper tables first. A tombstone is therefore also kept if one of them has an older
//! version of its key. An interruption between two steps leaves a valid tree, and a later compaction does the rest.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use super::Store;
use super::background::{COMPRESSED_FROM, JobError, Made};
use super::begun::Begun;
use super::format::compress::Compression;
use super::format::edit::{Edit, LEVELS, TableMeta};
use super::merge::{LevelCursor, Merge, Source};
use super::pace::Pace;
use super::pick::Job;
use super::room::Room;
use super::table::Table;
use super::table_write::TableWriter;
use crate::base::hash::KeyHash;
use crate::base::planted::{self, Bug};
use crate::base::record::{Entry, OwnedEntry};
use crate::base::slices::Slice;
use crate::base::version::Version;

impl Store {
    /// Runs one compaction to completion. After a failure the tree is unchanged, except for the incremental steps that
    /// were installed.
    pub(crate) async fn compact(
        &self,
        job: &Job,
        pace: &Pace,
        made: &Made,
    ) -> Result<(), JobError> {
        if job.moves && !self.gains_by_compression(job) {
            let tables = self.tables_of(&job.upper);
            self.replace(job, &job.upper, &[], tables).await?;
        } else {
            self.merge(job, pace, made).await?;
        }
        self.counters.compactions.update(|count| count + 1);
        Ok(())
    }

    /// Returns true if a table that could simply be moved should be rewritten, because it enters the compressed levels
    /// and there is enough disk space.
    fn gains_by_compression(&self, job: &Job) -> bool {
        let enters = job.from < COMPRESSED_FROM && job.to >= COMPRESSED_FROM;
        let compresses = self.shared.compression() != Compression::Off;
        enters && compresses && self.room.get() == Room::Ample
    }

    /// Replaces the tables `upper` and `lower` with `added`, first in the manifest and then for readers.
    async fn replace(
        &self,
        job: &Job,
        upper: &[u64],
        lower: &[u64],
        added: Vec<Rc<Table>>,
    ) -> Result<(), JobError> {
        let to = u8::try_from(job.to).expect("a tree has five levels");
        let from = u8::try_from(job.from).expect("a tree has five levels");
        let removed = upper.iter().map(|id| (from, *id));
        let edit = Edit {
            added: added
                .iter()
                .map(|table| (to, table.meta().clone()))
                .collect(),
            removed: removed.chain(lower.iter().map(|id| (to, *id))).collect(),
            ..self.empty_edit()
        };
        self.commit_edit(edit).await?;
        let removed: Vec<u64> = upper.iter().chain(lower).copied().collect();
        let added = added.into_iter().map(|table| (to, table)).collect();
        self.install(&removed, added, |_| {});
        Ok(())
    }

    /// Returns the tables with these ids, in the order of their level.
    fn tables_of(&self, ids: &[u64]) -> Vec<Rc<Table>> {
        let levels = self.levels();
        let chosen = levels.with_levels().map(|(_, table)| table);
        chosen
            .filter(|table| ids.contains(&table.meta().id))
            .cloned()
            .collect()
    }

    async fn merge(&self, job: &Job, pace: &Pace, made: &Made) -> Result<(), JobError> {
        let mut outputs = Outputs {
            store: self,
            made,
            level: job.to,
            writer: None,
            done: Vec::new(),
            ending: None,
            below: self.below(job.to),
            passed: 0,
            overlap_bytes: 0,
        };
        let given_up = self.given_up();
        let (purge_before, ended_ms) = (self.purge_before(), self.ended_ms());
        let mut lower = Lower::new(&self.tables_of(&job.lower));
        // Incremental steps are allowed only while no tombstone has been purged that hides a row in the upper tables.
        let mut in_steps = true;
        let is_short = self.promise_room(job);
        let mut merge = Merge::seek(self.inputs(job), b"").await?;
        let mut steps = 0u32;
        let is_given_up = |key: &[u8]| {
            given_up
                .as_ref()
                .is_some_and(|it| it.contains(Slice::of(KeyHash::of(key).token())))
        };
        while let Some((key, held)) = merge.head() {
            let has_little = is_short || self.room.get() > Room::Ample;
            if in_steps && has_little && outputs.is_worth_a_step() && lower.is_between(key) {
                let tables = outputs.take().await?;
                self.replace(job, &[], &lower.take_passed(key), tables)
                    .await?;
                self.unlink_obsolete().await;
            }
            let remains = held.entry.remains(ended_ms);
            let entry = remains.as_ref().map_or(held.entry, OwnedEntry::as_entry);
            let purges = self.may_purge(key, &entry, purge_before, job)
                || remains.is_some() && planted::is(Bug::EndedDropped);
            let needed = purges && merge.has_older_in(job.upper.len());
            if purges && !(needed && has_little) {
                in_steps &= !needed;
            } else if !is_given_up(key) {
                outputs.add(key, entry, held.late).await?;
            }
            if !merge.step()? {
                merge.advance().await?;
            }
            steps += 1;
            if steps.is_multiple_of(16) {
                self.breathe(pace).await?;
            }
        }
        drop(merge);
        let tables = outputs.take().await?;
        self.replace(job, &job.upper, &lower.take_all(), tables)
            .await
    }

    /// Accounts for the disk space that the output of `job` needs. Returns true if the whole output may not fit beside
    /// the inputs.
    fn promise_room(&self, job: &Job) -> bool {
        let bytes = |ids| -> u64 {
            let tables = self.tables_of(ids);
            tables.iter().map(|table| table.meta().bytes).sum()
        };
        let (upper, lower) = (bytes(&job.upper), bytes(&job.lower));
        let is_short = upper + lower > self.spare_bytes(&self.state.borrow());
        self.promised
            .set(if is_short { upper } else { upper + lower });
        is_short
    }

    /// The tables of the first level below `level` that has any.
    fn below(&self, level: usize) -> Vec<Rc<Table>> {
        let levels = self.levels();
        let mut below = (level + 1..LEVELS).map(|level| levels.level(level));
        let below = below.find(|tables| !tables.is_empty());
        below.unwrap_or_default().to_vec()
    }

    fn inputs(&self, job: &Job) -> Vec<Source> {
        let levels = self.levels();
        let upper = levels
            .level(job.from)
            .iter()
            .filter(|table| job.upper.contains(&table.meta().id));
        let mut sources: Vec<Source> = upper
            .map(|table| Source::Table(table.cursor(None).expecting(usize::MAX)))
            .collect();
        let lower = levels
            .level(job.to)
            .iter()
            .filter(|table| job.lower.contains(&table.meta().id));
        sources.push(Source::Level(LevelCursor::new(lower.cloned().collect())));
        sources
    }

    /// Returns true if `entry` is a tombstone that may be purged, by the rules in the module header.
    fn may_purge(&self, key: &[u8], entry: &Entry<'_>, purge_before: Version, job: &Job) -> bool {
        if !entry.is_deletion() || entry.version >= purge_before {
            return false;
        }
        let state = self.state.borrow();
        let in_memory = state.memtables().any(|memtable| {
            let memtable = memtable.borrow();
            let held = memtable.get(key);
            held.is_some_and(|held| held.entry.version < entry.version)
        });
        let is_input = |id: u64| job.upper.contains(&id) || job.lower.contains(&id);
        let in_tables = state.levels.holding(key).any(|table| {
            let meta = table.meta();
            !is_input(meta.id) && meta.min_version < entry.version
        });
        !in_memory && !in_tables && !state.gaps.may_hold_older(key, entry.version)
    }
}

/// An output table ends when it overlaps this many times its target size in the level below. Otherwise a few tombstones
/// spread over a wide key range would make a small table whose compaction rewrites a whole level at once.
const OVERLAP_MAX: u64 = 25;
/// Once an output table has reached its target size divided by this number, it ends where a table of the level below
/// ends. Its own compaction then does not rewrite a table there for only a few keys at its edge.
const ALIGNED_PART: u64 = 3;

/// The output tables of a compaction, which are written one after the other.
struct Outputs<'a> {
    store: &'a Store,
    made: &'a Made,
    level: usize,
    writer: Option<TableWriter>,
    done: Vec<TableMeta>,
    /// The previous table, which is being finished while the merge continues.
    ending: Option<Begun<io::Result<TableMeta>>>,
    /// The tables of the level below, in key order.
    below: Vec<Rc<Table>>,
    /// The number of tables in `below` that end before the current key.
    passed: usize,
    /// The size of the tables in `below` that the current output table overlaps.
    overlap_bytes: u64,
}

impl Outputs<'_> {
    async fn add(&mut self, key: &[u8], entry: Entry<'_>, late: bool) -> Result<(), JobError> {
        let target = self.store.table_bytes_target();
        let passed_before = self.passed;
        while let Some(table) = self.below.get(self.passed)
            && table.meta().largest.as_slice() < key
        {
            self.overlap_bytes += table.meta().bytes;
            self.passed += 1;
        }
        let is_aligned = self.passed > passed_before;
        let enough = if is_aligned {
            target / ALIGNED_PART
        } else {
            target
        };
        let ends = |writer: &TableWriter| {
            writer.bytes() >= enough || self.overlap_bytes > OVERLAP_MAX * target
        };
        if self.writer.as_ref().is_some_and(ends) {
            self.cut().await?;
        }
        if self.writer.is_none() {
            self.overlap_bytes = 0;
            self.writer = Some(self.store.new_table(self.level, self.made).await?);
        }
        let writer = self
            .writer
            .as_mut()
            .expect("a writer was just created");
        writer.add(key, entry, late);
        if writer.is_full() {
            if !self.store.leaves_room_for_flushes() {
                return Err(JobError::Disk(io::ErrorKind::StorageFull.into()));
            }
            let written = writer.drain().await.map_err(JobError::Disk)?;
            let promised = &self.store.promised;
            promised.update(|left| left.saturating_sub(written));
        }
        Ok(())
    }

    /// Returns true if an incremental step now would leave tables of at least half the target size, on average.
    fn is_worth_a_step(&self) -> bool {
        let half = self.store.table_bytes_target() / 2;
        let begun = self.writer.as_ref().map_or(0, TableWriter::bytes);
        begun >= half || self.ending.is_some() || !self.done.is_empty()
    }

    /// Starts to finish the current table, after waiting for the previous one.
    async fn cut(&mut self) -> Result<(), JobError> {
        if let Some(writer) = self.writer.take() {
            self.settle().await?;
            self.ending = Some(self.store.finish_table(writer, self.made));
        }
        Ok(())
    }

    /// Waits for the table that is being finished.
    async fn settle(&mut self) -> Result<(), JobError> {
        if let Some(ending) = self.ending.take() {
            self.done.push(ending.end().await.map_err(JobError::Disk)?);
        }
        Ok(())
    }

    /// Finishes and opens the tables that have been written since the last call.
    async fn take(&mut self) -> Result<Vec<Rc<Table>>, JobError> {
        self.cut().await?;
        self.settle().await?;
        let mut tables = Vec::new();
        for meta in self.done.drain(..) {
            tables.push(self.store.open_table(meta).await?);
        }
        Ok(tables)
    }
}

/// The input tables of the lower level that have not been replaced yet, in key order.
struct Lower(VecDeque<TableMeta>);

impl Lower {
    fn new(tables: &[Rc<Table>]) -> Lower {
        Lower(tables.iter().map(|table| table.meta().clone()).collect())
    }

    /// Returns the number of tables that end before `key`.
    fn passed(&self, key: &[u8]) -> usize {
        self.0
            .partition_point(|table| table.largest.as_slice() < key)
    }

    /// Returns true if a merge at `key` has passed at least one table, and is not in the middle of the next one.
    fn is_between(&self, key: &[u8]) -> bool {
        let passed = self.passed(key);
        let next = self.0.get(passed);
        passed > 0 && next.is_none_or(|next| next.smallest.as_slice() >= key)
    }

    fn take_passed(&mut self, key: &[u8]) -> Vec<u64> {
        let passed = self.passed(key);
        self.0.drain(..passed).map(|table| table.id).collect()
    }

    fn take_all(&mut self) -> Vec<u64> {
        self.0.drain(..).map(|table| table.id).collect()
    }
}
