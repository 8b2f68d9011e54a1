//! Garbage collection of blob files: moves the live values out of some files, so that these can be deleted.
//!
//! A value is live if a table refers to it. The job copies each table that refers to one of the files, with new
//! references for the values that it moves, and the copy takes the place of the original in its level. Rows keep their
//! versions and their places in the tree, so a collection cannot race with a write.
//!
//! The copies are installed in steps of about one table's size, including the moved values, so the job needs little
//! more space than those values. An interruption leaves a valid tree, in which the old files have more garbage than
//! before. A collection may rewrite every table of the shard, so it pauses after a step if compaction is behind.
//!
//! Level 0 is ordered by table id, so its tables cannot be replaced by copies. Their files have no garbage yet.

use std::rc::Rc;

use super::gc_picker::{self, Collection, FileUsage, GcPolicy};
use super::job::{Job, JobError};
use crate::base::record::Row;
use crate::store::blob::separator::Separator;
use crate::store::format::blob::with_value;
use crate::store::format::edit::TableMeta;
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::Table;
use crate::store::table::blobs::{Blob, BlobReader};
use crate::store::table::cursor::CacheUse;
use crate::store::{State, Store};

/// The copies that have been written but not installed.
#[derive(Default)]
struct Step {
    /// The ids of the originals.
    removed: Vec<u64>,
    added: Vec<(u8, TableMeta)>,
    /// The length of the copies and of the moved values.
    bytes: u64,
}

/// Returns the garbage collection that is due, if there is one.
pub(super) fn next_collection(store: &Store, state: &State) -> Option<Collection> {
    let files: Vec<FileUsage> = collectable_files(state).collect();
    if files.is_empty() {
        return None;
    }
    let policy = gc_policy(store, state);
    let paused = store.scheduler.paused_collection.borrow();
    gc_picker::resume(&files, &paused, &policy).or_else(|| gc_picker::pick(&files, &policy))
}

/// Returns a collection of files for which `is_due` is true.
pub(super) fn full_collection(store: &Store, state: &State, is_due: impl Fn(&FileUsage) -> bool) -> Option<Collection> {
    let files = collectable_files(state).filter(is_due);
    gc_picker::pick_smallest(files.collect(), &gc_policy(store, state))
}

/// Returns the next collection of a cleanup, which covers the files with an id below `clean_from`.
pub(super) fn cleanup_collection(store: &Store, state: &State, clean_from: u64) -> Option<Collection> {
    let files: Vec<FileUsage> = collectable_files(state).filter(|file| file.id < clean_from).collect();
    gc_picker::pick_for_cleanup(&files, &gc_policy(store, state))
}

fn collectable_files(state: &State) -> impl Iterator<Item = FileUsage> {
    state.blobs.usage().filter(|file| {
        let mut tables = state.levels.level(0).iter();
        tables.all(|table| table.blob_file(file.id).is_none())
    })
}

fn gc_policy(store: &Store, state: &State) -> GcPolicy {
    let tables = state.levels.tables();
    let referring = tables.filter(|table| !table.blob_files().is_empty());
    GcPolicy {
        space: if store.admission.must_reclaim() { DiskSpace::Full } else { store.admission.space_state() },
        spare_bytes: store.admission.spare_bytes(state) / 2,
        table_target: store.table_bytes_target(),
        table_bytes: referring.map(|table| table.meta().bytes).sum(),
        is_draining: store.shared.blob_threshold().is_none(),
    }
}

/// One running garbage collection.
pub(super) struct Collector<'a> {
    store: &'a Store,
    job: &'a Job<'a>,
    plan: &'a Collection,
    separator: Separator<'a>,
}

impl<'a> Collector<'a> {
    pub(super) fn new(job: &'a Job<'a>, plan: &'a Collection) -> Collector<'a> {
        Collector { store: job.store, job, plan, separator: Separator::new(job) }
    }

    /// Runs the collection until it ends or pauses.
    pub(super) async fn run(mut self) -> Result<(), JobError> {
        self.store.scheduler.paused_collection.take();
        let inputs: Vec<(u8, Rc<Table>)> = self
            .store
            .levels()
            .numbered()
            .filter(|(_, table)| self.plan.bytes_in(table) > 0)
            .map(|(level, table)| (level, Rc::clone(table)))
            .collect();
        self.store.admission.compaction_pending_bytes.set(self.plan.live_bytes);
        let mut step = Step::default();
        for (level, table) in inputs {
            if step.bytes >= self.store.table_bytes_target() {
                self.install_copies(std::mem::take(&mut step)).await?;
                if self.store.is_compaction_behind() {
                    self.store.scheduler.paused_collection.replace(self.plan.files.clone());
                    return Ok(());
                }
                self.store.unlink_obsolete(self.job.pace).await;
            }
            let copy = self.copy_table(level, &table);
            let copy = copy.await?;
            step.bytes += copy.as_ref().map_or(0, |meta| meta.bytes) + self.plan.bytes_in(&table);
            step.added.extend(copy.map(|meta| (level, meta)));
            step.removed.push(table.meta().id);
        }
        if !step.removed.is_empty() {
            self.install_copies(step).await?;
        }
        self.store.counters.collections.update(|count| count + 1);
        Ok(())
    }

    /// Returns the blobs of `table` that the job moves, in key order.
    async fn blobs_to_move(&self, table: &Rc<Table>) -> Result<Vec<Blob>, JobError> {
        let mut cursor = table.cursor(CacheUse::Bypass).with_expected_rows(usize::MAX);
        let mut blobs = Vec::new();
        cursor.seek(b"").await?;
        while cursor.head().is_some() {
            blobs.extend(cursor.blob().filter(|blob| self.plan.moves(blob)));
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
                self.job.yield_if_due().await?;
            }
        }
        Ok(blobs)
    }

    /// Writes a copy of `table` that refers to none of the job's files. Returns `None` if a cleanup has left no row.
    async fn copy_table(&mut self, level: u8, table: &Rc<Table>) -> Result<Option<TableMeta>, JobError> {
        let mut values = BlobReader::new(self.blobs_to_move(table).await?, None);
        let is_cleaned_up = self.store.cleanup.filter(self.store.partitioner());
        let mut cursor = table.cursor(CacheUse::Bypass).with_expected_rows(usize::MAX);
        let mut writer = None;
        cursor.seek(b"").await?;
        while let Some((key, stored)) = cursor.head() {
            let blob = cursor.blob();
            let mut written = 0;
            let moved = match &blob {
                Some(blob) if self.plan.moves(blob) => Some(values.next().await?),
                _ => None,
            };
            if !is_cleaned_up(key) {
                let writer = match &mut writer {
                    Some(writer) => writer,
                    none => none.insert(self.job.new_tables.create(level.into()).await?),
                };
                match moved.as_ref().map(|value| with_value(stored.entry, value)) {
                    Some(entry) if self.separator.takes(&entry) => {
                        let added = self.separator.add(writer, Row { key, entry }, stored.late).await;
                        written = added.map_err(JobError::Disk)?;
                    }
                    Some(entry) => writer.add(key, entry, stored.late),
                    None if blob.is_some() => writer.add_reference(key, stored.entry, stored.late),
                    None => writer.add(key, stored.entry, stored.late),
                }
                if writer.is_full() {
                    written += writer.drain().await.map_err(JobError::Disk)?;
                }
                self.job.on_output_written(written)?;
            }
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
            }
            self.job.yield_if_due().await?;
        }
        let Some(writer) = writer else {
            return Ok(None);
        };
        let finished = self.job.new_tables.finish(writer).join().await;
        finished.map(Some).map_err(JobError::Disk)
    }

    async fn install_copies(&mut self, step: Step) -> Result<(), JobError> {
        self.separator.finish().await.map_err(JobError::Disk)?;
        let mut tables = Vec::new();
        for (level, meta) in &step.added {
            tables.push((*level, self.job.new_tables.open(meta.clone()).await?));
        }
        self.store.replace_tables(&step.removed, tables).await
    }
}

impl Collection {
    /// Returns the length of the blobs that the job moves for `table`.
    fn bytes_in(&self, table: &Table) -> u64 {
        let files = table.blob_files().iter();
        let moved = files.filter(|(file, _)| self.files.binary_search(&file.id()).is_ok());
        moved.map(|(_, bytes)| bytes).sum()
    }

    fn moves(&self, blob: &Blob) -> bool {
        self.files.binary_search(&blob.reference.file).is_ok()
    }
}
