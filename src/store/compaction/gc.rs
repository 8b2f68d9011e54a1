//! Garbage collection of blob files: moves the live values out of some files, so that these can be deleted.
//!
//! A value is live if a table refers to it. The job copies each table that refers to one of the files, with new
//! references for the values that it moves, and the copy takes the place of the original in its level. Rows keep their
//! versions and their places in the tree, so a collection cannot race with a write.
//!
//! The copies are installed in steps of about one table's size, so the job needs little more space than the values that
//! it moves. An interruption leaves a valid tree, in which the old files have more garbage than before.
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
        gc_picker::pick(&files, &policy)
    }

    /// Runs one garbage collection.
    pub(super) async fn collect_garbage(
        &self,
        job: &Collection,
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(), JobError> {
        let is_affected = |table: &Table| job.files.iter().any(|id| table.blob_file(*id).is_some());
        let inputs: Vec<(u8, Rc<Table>)> = self
            .levels()
            .with_levels()
            .filter(|(_, table)| is_affected(table))
            .map(|(level, table)| (level, Rc::clone(table)))
            .collect();
        self.admission.compaction_pending_bytes.set(job.live_bytes);
        let (mut separator, mut step) = (Separator::new(self, new_tables), Step::default());
        for (level, table) in inputs {
            let copy = self.copy_table((level, &table), job, &mut separator, (pace, new_tables));
            step.added.extend(copy.await?.map(|meta| (level, meta)));
            step.removed.push((level, table.meta().id));
            drop(table);
            let bytes: u64 = step.added.iter().map(|(_, meta)| meta.bytes).sum();
            if bytes >= self.table_bytes_target() {
                self.install_copies(std::mem::take(&mut step), &mut separator)
                    .await?;
                self.unlink_obsolete().await;
            }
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
    fn moves(&self, blob: &Blob) -> bool {
        self.files.binary_search(&blob.reference.file).is_ok()
    }
}
