//! A compaction that the operator has asked for, which frees all the space that can be freed.
//!
//! It flushes the memtable, merges all runs into the oldest, rewrites those tables of that run that may have
//! something to drop, and collects every blob file with garbage. These are ordinary jobs, which run when no other
//! compaction is due. Each phase has a fixed end, so it finishes although writes continue. Its state is not persisted.
//!
//! It also converts the files that an earlier start has written under another setting of `COMPRESSION`.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::conversion::blob_files_to_convert;
use super::gc::full_collection;
use super::gc_picker::FileUsage;
use super::job::{Job, JobError, Work};
use super::picker::step::{self, Runs};
use super::picker::{self, Goal, PickerPolicy};
use crate::store::format::compress::Compression;
use crate::store::format::edit::TableMeta;
use crate::store::levels::Levels;
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::Table;
use crate::store::{State, Store};

/// The state of the latest manual compaction of some shards. It is the response of `/compact`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CompactionStatus {
    pub running: bool,
    /// `None` if no compaction has been requested since the node started.
    pub began_ms: Option<u64>,
    /// An estimate of the bytes that have yet to be read.
    pub remaining_bytes: u64,
    /// By how much tables and blob files have shrunk, not counting what flushes have added.
    pub freed_bytes: u64,
    /// Why a shard has given up.
    pub failure: Option<String>,
}

impl CompactionStatus {
    /// Adds the status of further shards.
    pub(crate) fn add(&mut self, other: CompactionStatus) {
        self.running |= other.running;
        self.began_ms = self.began_ms.into_iter().chain(other.began_ms).min();
        self.remaining_bytes += other.remaining_bytes;
        self.freed_bytes += other.freed_bytes;
        self.failure = self.failure.take().or(other.failure);
    }
}

/// The manual compaction of one shard.
pub(crate) struct ManualCompaction {
    /// Files with this id or a higher one were created since the shard was opened.
    first_id_of_boot: u64,
    run: RefCell<Option<Run>>,
    /// The result of the last run.
    result: RefCell<CompactionStatus>,
}

struct Run {
    began_ms: u64,
    /// The length of the tables and blob files at the start, and of those that flushes have written since.
    input_bytes: u64,
    /// Files with this id or a higher one were created after the flush.
    first_new_id: u64,
    phase: Phase,
    /// The ids of the blob files that are collected for their compression.
    blobs_to_convert: BTreeSet<u64>,
}

enum Phase {
    /// The WAL groups up to this one are being flushed.
    Flush(Option<u64>),
    Level0,
    /// This many of the oldest runs are merged into one.
    Merge(usize),
    /// The tables of the oldest run that have keys above `after` and up to `last` are rewritten in key order.
    OldestRun {
        after: Option<Vec<u8>>,
        last: Vec<u8>,
    },
    /// The tables with an id from `next` to just below `end` are searched for blob files to convert.
    ExamineBlobs {
        next: u64,
        end: u64,
    },
    /// The blob files below this id are collected.
    Blobs(u64),
}

impl ManualCompaction {
    pub(in crate::store) fn new(first_id_of_boot: u64) -> ManualCompaction {
        ManualCompaction { first_id_of_boot, run: RefCell::default(), result: RefCell::default() }
    }

    /// Starts a compaction. One that is running returns to its first phase, so that it covers the latest writes.
    pub(crate) fn start(&self, store: &Store) {
        store.freeze();
        let last_seq = store.state.borrow().frozen.back().map(|memtable| memtable.borrow().last_seq());
        let earlier = self.run.take();
        self.run.replace(Some(Run {
            began_ms: earlier.as_ref().map_or(store.rt.wall_ms(), |earlier| earlier.began_ms),
            input_bytes: earlier.map_or(store.stats().table_bytes, |earlier| earlier.input_bytes),
            first_new_id: u64::MAX,
            phase: Phase::Flush(last_seq),
            blobs_to_convert: BTreeSet::new(),
        }));
        if !store.is_writable.get() {
            self.end(store, Some("its disk rejects writes"));
        }
    }

    pub(crate) fn status(&self, store: &Store) -> CompactionStatus {
        match &*self.run.borrow() {
            // Values that history no longer covers must be gone from the disk by the end.
            None => CompactionStatus { running: store.history.has_outdated_runs(), ..self.result.borrow().clone() },
            Some(run) => CompactionStatus {
                running: true,
                began_ms: Some(run.began_ms),
                remaining_bytes: run.remaining_bytes(&store.state.borrow()),
                freed_bytes: run.input_bytes.saturating_sub(store.stats().table_bytes),
                failure: None,
            },
        }
    }

    /// Ends the running compaction, if there is one.
    pub(in crate::store) fn end(&self, store: &Store, failure: Option<&str>) {
        let status = self.status(store);
        if self.run.take().is_some() {
            self.result.replace(CompactionStatus {
                running: false,
                remaining_bytes: 0,
                failure: failure.map(|why| format!("shard {}: {why}", store.options.shard)),
                ..status
            });
        }
    }

    /// Records that a flush has added files of this length.
    pub(super) fn on_flushed(&self, bytes: u64) {
        if let Some(run) = &mut *self.run.borrow_mut() {
            run.input_bytes += bytes;
        }
    }

    /// Returns the runs that are being merged. After the first step, the picker continues that merge like any other.
    pub(super) fn merging_runs(&self, levels: &Levels) -> Option<Runs> {
        self.run.borrow().as_ref()?.merging_runs(levels)
    }

    /// Takes note of the runs that an edit has emptied. Such an edit renumbers no other run.
    pub(super) fn on_levels_changed(&self, before: &Levels, after: &Levels) {
        if let Some(Run { phase: Phase::Merge(count), .. }) = &mut *self.run.borrow_mut()
            && after.depth() < before.depth()
        {
            let merging = before.numbers().iter().rev().take(*count);
            *count = merging.filter(|number| after.numbers().contains(number)).count();
        }
    }

    /// Records that the job of a [`Work::Manual`] has compacted the oldest run up to `key`.
    pub(super) fn on_compacted(&self, key: &[u8]) {
        if let Some(run) = &mut *self.run.borrow_mut()
            && let Phase::OldestRun { after, .. } = &mut run.phase
        {
            *after = Some(key.to_vec());
        }
    }

    /// Runs the job of a [`Work::ExamineBlobs`].
    pub(super) async fn examine_blobs(&self, job: &Job<'_>, id: u64) -> Result<(), JobError> {
        let levels = job.store.levels();
        let Some((_, table)) = levels.find(id) else {
            return Ok(());
        };
        let found = blob_files_to_convert(job, table, self.first_id_of_boot).await?;
        if let Some(run) = &mut *self.run.borrow_mut()
            && let Phase::ExamineBlobs { next, .. } = &mut run.phase
        {
            *next = id + 1;
            run.blobs_to_convert.extend(found);
        }
        Ok(())
    }

    /// Returns the next job, and ends the compaction if none is left. It may be called only while no compaction of this
    /// shard runs.
    pub(super) fn next_work(&self, store: &Store, state: &State, policy: &PickerPolicy) -> Option<Work> {
        let mut slot = self.run.borrow_mut();
        let run = slot.as_mut()?;
        if let Phase::Flush(last_seq) = run.phase {
            let oldest = state.frozen.front().map(|memtable| memtable.borrow().last_seq());
            if oldest.is_some() && oldest <= last_seq {
                return None;
            }
            run.first_new_id = store.next_table_id.get();
            run.phase = Phase::Level0;
        }
        let work = run.next_work(store, state, policy);
        drop(slot);
        if work.is_none() {
            let is_incomplete = state.levels.tables().any(|table| lacks_space_to_expand(store, table));
            self.end(store, is_incomplete.then_some("its disk has no room to store all tables uncompressed"));
        }
        work
    }
}

impl Run {
    fn next_work(&mut self, store: &Store, state: &State, policy: &PickerPolicy) -> Option<Work> {
        let levels = state.levels.metas();
        let oldest = levels.len() - 1;
        loop {
            self.phase = match self.phase {
                Phase::Flush(_) | Phase::Level0 => {
                    if levels[0].iter().any(|meta| meta.id < self.first_new_id) {
                        return Some(Work::Compact(Goal::Manual, picker::oldest_of_level_0(&levels, policy)?));
                    }
                    Phase::Merge(oldest)
                }
                Phase::Merge(_) => {
                    if let Some(runs) = self.merging_runs(&state.levels) {
                        return Some(Work::Merge(step::next(&levels, runs, policy)));
                    }
                    let last = levels[oldest].last().map(|meta| meta.largest.clone());
                    Phase::OldestRun { after: None, last: last.unwrap_or_default() }
                }
                Phase::OldestRun { .. } => {
                    if let Some(work) = self.next_rewrite(store, state, policy) {
                        return Some(work);
                    }
                    Phase::ExamineBlobs { next: 0, end: store.next_table_id.get() }
                }
                Phase::ExamineBlobs { next, end } => {
                    let tables = state.levels.tables().filter(|table| has_earlier_blobs(store, table));
                    let ids = tables.map(|table| table.meta().id);
                    if let Some(id) = ids.filter(|id| (next..end).contains(id)).min() {
                        return Some(Work::ExamineBlobs(id));
                    }
                    Phase::Blobs(end)
                }
                Phase::Blobs(below) => {
                    let collection = full_collection(store, state, |file| file.id < below && self.collects(file));
                    return collection.map(Work::Collect);
                }
            };
        }
    }

    fn merging_runs(&self, levels: &Levels) -> Option<Runs> {
        match self.phase {
            Phase::Merge(count @ 2..) => Some(Runs { newest: levels.depth() - count, oldest: levels.depth() - 1 }),
            _ => None,
        }
    }

    /// Returns the rewrite of the next table of the oldest run that may have something to drop, or is to be converted.
    fn next_rewrite(&self, store: &Store, state: &State, policy: &PickerPolicy) -> Option<Work> {
        let oldest = (1..state.levels.depth()).next_back()?;
        for table in state.levels.level(oldest) {
            let meta = table.meta();
            let may_purge = meta.tombstones > 0 && meta.min_version < policy.purge_before;
            let may_expire = meta.thins_ms.is_some() && meta.id < self.first_new_id;
            if self.is_ahead(meta) && (may_purge || may_expire || needs_conversion(store, table)) {
                return Some(Work::Manual { plan: picker::in_place(oldest, meta), upto: meta.largest.clone() });
            }
        }
        None
    }

    /// Returns true if the compaction has yet to reach a table.
    fn is_ahead(&self, table: &TableMeta) -> bool {
        match &self.phase {
            Phase::Flush(_) | Phase::Level0 => true,
            Phase::Merge(_) => table.id < self.first_new_id,
            Phase::OldestRun { after, last } => {
                after.as_ref().is_none_or(|key| *key < table.largest && key < last) && table.smallest <= *last
            }
            Phase::ExamineBlobs { .. } | Phase::Blobs(_) => false,
        }
    }

    fn collects(&self, file: &FileUsage) -> bool {
        file.garbage_bytes() > 0 || self.blobs_to_convert.contains(&file.id)
    }

    fn remaining_bytes(&self, state: &State) -> u64 {
        let tables = state.levels.tables().filter(|table| self.is_ahead(table.meta()));
        let files = state.blobs.usage().filter(|file| self.collects(file));
        tables.map(|table| table.meta().bytes).chain(files.map(|file| file.live_bytes)).sum()
    }
}

/// Returns true if a table is from an earlier start, and is not compressed as the setting says.
fn needs_conversion(store: &Store, table: &Table) -> bool {
    let is_earlier = table.meta().id < store.manual_compaction.first_id_of_boot;
    let compresses = store.shared.compression() != Compression::Off;
    is_earlier && table.footer().compressed != compresses && !lacks_space_to_expand(store, table)
}

/// Returns true if a table should no longer be compressed, but converting it could fill the disk.
fn lacks_space_to_expand(store: &Store, table: &Table) -> bool {
    let would_grow = table.footer().compressed && store.shared.compression() == Compression::Off;
    would_grow && store.admission.space_state() != DiskSpace::Ample
}

/// Returns true if `table` refers to a blob file from an earlier start.
fn has_earlier_blobs(store: &Store, table: &Table) -> bool {
    table.blob_files().first().is_some_and(|(file, _)| file.id() < store.manual_compaction.first_id_of_boot)
}
