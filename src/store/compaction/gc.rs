//! Garbage collection of blob files: moves the live values out of some files, so that these can be deleted.
//!
//! A value is live if a table refers to it. The job copies each table that refers to one of the files, with new
//! references for the values that it moves, and the copy takes the place of the original in its level. Rows keep their
//! versions and their places in the tree, so a collection cannot race with a write.
//!
//! The copies are installed in steps of about one table's size, including the moved values, so the job needs little
//! more space than those values. An interruption leaves a valid tree, in which the old files have more garbage than
//! before. A collection may rewrite every table of the shard, so it pauses after a step if level 0 needs a compaction.
//!
//! Level 0 is ordered by table id, so its tables cannot be replaced by copies. Their files have no garbage yet.

use std::io;
use std::rc::Rc;

use super::gc_picker::{self, Collection, FileUsage, GcPolicy};
use super::job::JobError;
use super::new_tables::NewTables;
use super::pace::Pace;
use crate::store::blob::separator::Separator;
use crate::store::format::blob::with_value;
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::table::Table;
use crate::store::table::blobs::{Blob, BlobReader};
use crate::store::{State, Store};

/// The copies that have been written but not installed.
#[derive(Default)]
struct Step {
    /// The level and the id of each original.
    removed: Vec<(u8, u64)>,
    added: Vec<(u8, TableMeta)>,
    /// The length of the copies and of the moved values.
    bytes: u64,
}

impl Store {
    /// Returns the garbage collection that is due, if there is one.
    pub(super) fn next_collection(&self, state: &State) -> Option<Collection> {
        let in_level_0 = |id| {
            let mut tables = state.levels.level(0).iter();
            tables.any(|table| table.blob_file(id).is_some())
        };
        let files: Vec<FileUsage> = state
            .blobs
            .usage()
            .filter(|it| !in_level_0(it.id))
            .collect();
        if files.is_empty() {
            return None;
        }
        let tables = state.levels.with_levels().map(|(_, table)| table);
        let referring = tables.filter(|table| !table.blob_files().is_empty());
        let policy = GcPolicy {
            space: self.admission.space_state(),
            spare_bytes: self.admission.spare_bytes(state) / 2,
            table_target: self.table_bytes_target(),
            table_bytes: referring.map(|table| table.meta().bytes).sum(),
            is_draining: self.shared.blob_threshold().is_none(),
        };
        let paused = self.scheduler.paused_collection.borrow();
        gc_picker::resume(&files, &paused, &policy).or_else(|| gc_picker::pick(&files, &policy))
    }

    /// Runs one garbage collection until it ends or pauses.
    pub(super) async fn collect_garbage(
        &self,
        job: &Collection,
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(), JobError> {
        self.scheduler.paused_collection.take();
        let inputs: Vec<(u8, Rc<Table>)> = self
            .levels()
            .with_levels()
            .filter(|(_, table)| job.bytes_in(table) > 0)
            .map(|(level, table)| (level, Rc::clone(table)))
            .collect();
        self.admission.compaction_pending_bytes.set(job.live_bytes);
        let (mut separator, mut step) = (Separator::new(self, new_tables), Step::default());
        for (level, table) in inputs {
            if step.bytes >= self.table_bytes_target() {
                self.install_copies(std::mem::take(&mut step), &mut separator)
                    .await?;
                if self.is_level_0_long() {
                    self.scheduler.paused_collection.replace(job.files.clone());
                    return Ok(());
                }
                self.unlink_obsolete().await;
            }
            let copy = self.copy_table((level, &table), job, &mut separator, (pace, new_tables));
            let copy = copy.await?;
            step.bytes += copy.as_ref().map_or(0, |meta| meta.bytes) + job.bytes_in(&table);
            step.added.extend(copy.map(|meta| (level, meta)));
            step.removed.push((level, table.meta().id));
        }
        if !step.removed.is_empty() {
            self.install_copies(step, &mut separator).await?;
        }
        self.counters.collections.update(|count| count + 1);
        Ok(())
    }

    /// Returns the blobs of `table` that the job moves, in key order.
    async fn blobs_to_move(
        &self,
        table: &Rc<Table>,
        job: &Collection,
        pace: &Pace,
    ) -> Result<Vec<Blob>, JobError> {
        let (mut cursor, mut blobs) = (
            table.cursor(None).with_expected_rows(usize::MAX),
            Vec::new(),
        );
        cursor.seek(b"").await?;
        while cursor.head().is_some() {
            blobs.extend(cursor.blob().filter(|blob| job.moves(blob)));
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
                self.yield_if_due(pace).await?;
            }
        }
        Ok(blobs)
    }

    /// Writes a copy of `table` that refers to none of the job's files. Returns `None` if a cleanup has left no row.
    async fn copy_table(
        &self,
        (level, table): (u8, &Rc<Table>),
        job: &Collection,
        separator: &mut Separator<'_>,
        (pace, new_tables): (&Pace, &NewTables),
    ) -> Result<Option<TableMeta>, JobError> {
        let mut values = BlobReader::new(self.blobs_to_move(table, job, pace).await?, None);
        let is_cleaned_up = self.cleanup_filter();
        let mut cursor = table.cursor(None).with_expected_rows(usize::MAX);
        let mut writer = None;
        cursor.seek(b"").await?;
        while let Some((key, stored)) = cursor.head() {
            let (blob, mut written) = (cursor.blob(), 0);
            let moved = match &blob {
                Some(blob) if job.moves(blob) => Some(values.next().await?),
                _ => None,
            };
            if !is_cleaned_up(key) {
                let writer = match &mut writer {
                    Some(writer) => writer,
                    none => none.insert(self.new_table(level.into(), new_tables).await?),
                };
                match moved.as_ref().map(|value| with_value(stored.entry, value)) {
                    Some(entry) if separator.takes(&entry) => {
                        let added = separator.add(writer, (key, entry), stored.late).await;
                        written = added.map_err(JobError::Disk)?;
                    }
                    Some(entry) => writer.add(key, entry, stored.late),
                    None if blob.is_some() => writer.add_reference(key, stored.entry, stored.late),
                    None => writer.add(key, stored.entry, stored.late),
                }
                if writer.is_full() {
                    written += writer.drain().await.map_err(JobError::Disk)?;
                }
                self.on_output_written(written)?;
            }
            if !cursor.advance_in_block()? {
                cursor.advance().await?;
            }
            self.yield_if_due(pace).await?;
        }
        let Some(writer) = writer else {
            return Ok(None);
        };
        let finished = self.finish_table(writer, new_tables).join().await;
        finished.map(Some).map_err(JobError::Disk)
    }

    /// Accounts for bytes that a job of the compaction lane has written. Fails if the job endangers flushes.
    pub(super) fn on_output_written(&self, bytes: u64) -> Result<(), JobError> {
        let pending = &self.admission.compaction_pending_bytes;
        pending.update(|left| left.saturating_sub(bytes));
        match bytes == 0 || self.admission.has_space_for_flushes(&self.state.borrow()) {
            true => Ok(()),
            false => Err(JobError::Disk(io::ErrorKind::StorageFull.into())),
        }
    }

    async fn install_copies(
        &self,
        step: Step,
        separator: &mut Separator<'_>,
    ) -> Result<(), JobError> {
        separator.finish().await.map_err(JobError::Disk)?;
        let mut tables = Vec::new();
        for (level, meta) in &step.added {
            tables.push((*level, self.open_table(meta.clone()).await?));
        }
        let removed: Vec<u64> = step.removed.iter().map(|(_, id)| *id).collect();
        let edit = Edit {
            added: step.added,
            removed: step.removed,
            ..self.empty_edit()
        };
        self.commit_edit(edit).await?;
        self.install_tables(&removed, tables, |_| {});
        Ok(())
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
