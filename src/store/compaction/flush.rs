//! Flushes frozen memtables to tables in level 0, oldest first.
//!
//! The steps, and what a crash after each of them leaves:
//! 1. Write and sync a blob file for the large values, if there are any, and `sst/ID.tmp`. The files are orphans.
//! 2. Rename the table and sync the directory. The files are still orphans, and the WAL still has the data.
//! 3. Append the manifest edit. The table is installed, and the edit's `flushed_seq` prevents the replay of its WAL
//!    groups.
//! 4. Release the WAL segments.

use std::cell::RefCell;
use std::rc::Rc;

use super::job::JobError;
use super::new_tables::NewTables;
use super::pace::Pace;
use crate::base::limits::MEMTABLE_BYTES_LARGE;
use crate::store::Store;
use crate::store::blob::separator::Separator;
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::memtable::{Memtable, MemtableCursor};
use crate::store::merge::{Merge, Source};
use crate::store::space::disk_space::DiskSpace;

/// The number of entries that are copied to the writer between two checks of the time quantum.
const STEP_ENTRIES: usize = 32;

impl Store {
    /// Flushes the oldest frozen memtable, if there is one.
    ///
    /// On a full disk, all frozen memtables become one table. That table omits the values that their tombstones hide,
    /// so it may fit although the oldest memtable alone would not.
    pub(crate) async fn flush_oldest(
        &self,
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(), JobError> {
        let memtables: Vec<Rc<RefCell<Memtable>>> = {
            let state = self.state.borrow();
            let all = self.admission.space_state() == DiskSpace::Full
                || self.scheduler.flush_is_blocked.get();
            let count = if all { state.frozen.len() } else { 1 };
            state.frozen.iter().take(count).cloned().collect()
        };
        let Some(newest) = memtables.last() else {
            return Ok(());
        };
        let (count, flushed_seq) = (memtables.len(), newest.borrow().last_seq());
        let bytes: u64 = memtables.iter().map(|it| it.borrow().bytes()).sum();
        let meta = self.write_level_0(&memtables, pace, new_tables).await?;
        let table = self.open_table(meta.clone()).await?;
        let edit = Edit {
            added: vec![(0, meta)],
            flushed_seq: Some(flushed_seq),
            promises: self.promises_for_manifest(),
            ..self.empty_edit()
        };
        self.commit_edit(edit).await?;
        self.install_tables(&[], vec![(0, table)], |state| {
            state.frozen.drain(..count);
        });
        drop(memtables);
        if bytes >= MEMTABLE_BYTES_LARGE {
            self.rt.trim_heap();
        }
        self.scheduler.flush_is_blocked.set(false);
        self.update_admission();
        self.counters.flushes.update(|count| count + 1);
        let released = self.wal.release(flushed_seq).await;
        released.map_err(JobError::Release)
    }

    /// Merges `memtables`, which are given oldest first, into one new table.
    async fn write_level_0(
        &self,
        memtables: &[Rc<RefCell<Memtable>>],
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<TableMeta, JobError> {
        let mut writer = self.new_table(0, new_tables).await?;
        let newest_first = memtables.iter().rev();
        let sources =
            newest_first.map(|it| Source::Memtable(MemtableCursor::new(it, STEP_ENTRIES)));
        let mut merge = Merge::seek(sources.collect(), b"").await?;
        let (mut separator, mut steps) = (Separator::new(self, new_tables), 0);
        while let Some((key, stored)) = merge.head() {
            if separator.takes(&stored.entry) {
                let added = separator.add(&mut writer, (key, stored.entry), stored.late);
                added.await.map_err(JobError::Disk)?;
            } else {
                writer.add(key, stored.entry, stored.late);
            }
            if writer.is_full() {
                writer.drain().await.map_err(JobError::Disk)?;
            }
            if !merge.step()? {
                merge.advance().await?;
            }
            steps += 1;
            if steps % STEP_ENTRIES == 0 {
                self.yield_if_due(pace).await?;
            }
        }
        separator.finish().await.map_err(JobError::Disk)?;
        self.finish_table(writer, new_tables)
            .join()
            .await
            .map_err(JobError::Disk)
    }
}
