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

use super::job::{Job, JobError};
use crate::base::bugs::{self, Bug};
use crate::base::record::Row;
use crate::store::blob::separator::Separator;
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::history::archive::{Archive, Newest};
use crate::store::memtable::{Memtable, MemtableCursor};
use crate::store::merge::{Merge, Source};
use crate::store::space::disk_space::DiskSpace;

/// The number of entries that are copied to the writer between two checks of the time quantum.
const STEP_ENTRIES: usize = 32;

/// Flushes the oldest frozen memtable, if there is one.
///
/// On a full disk, all frozen memtables become one table. That table omits the values that their tombstones hide,
/// so it may fit although the oldest memtable alone would not.
pub(super) async fn flush_oldest(job: &Job<'_>) -> Result<(), JobError> {
    let store = job.store;
    let memtables: Vec<Rc<RefCell<Memtable>>> = {
        let state = store.state.borrow();
        let all = store.admission.space_state() == DiskSpace::Full || store.scheduler.flush_is_blocked.get();
        let count = if all { state.frozen.len() } else { 1 };
        state.frozen.iter().take(count).cloned().collect()
    };
    let Some(newest) = memtables.last() else {
        return Ok(());
    };
    let count = memtables.len();
    let flushed_seq = newest.borrow().last_seq();
    let bytes: u64 = memtables.iter().map(|memtable| memtable.borrow().bytes()).sum();
    store.repair_state_mut().on_flush();
    store.save_repair_state();
    if let Some(output) = &job.new_tables.cache {
        output.inherit(bytes);
    }
    let meta = write_level_0(job, &memtables).await?;
    let table = job.new_tables.open(meta.clone()).await?;
    for displaced in memtables.iter().filter_map(|memtable| memtable.borrow().displaced.clone()) {
        Archive::write_all(store, &displaced).await.map_err(JobError::Disk)?;
    }
    let edit = Edit {
        added: vec![(0, meta)],
        flushed_seq: Some(flushed_seq),
        promises: store.acceptor.promises_for_manifest(store),
        ..store.empty_edit()
    };
    store.commit_edit(edit).await?;
    let blob_files = table.blob_files().iter().map(|(file, _)| file.bytes());
    let added = table.meta().bytes + blob_files.sum::<u64>();
    store.manual_compaction.on_flushed(added);
    store.install_tables(&[], vec![(0, table)], |state| {
        debug_assert!(Rc::ptr_eq(&state.frozen[count - 1], newest), "only one flush runs at a time");
        state.frozen.drain(..count);
    });
    // A memtable consists of large chunks, so it is freed in one step.
    drop(memtables);
    if bytes >= store.shared.tunables.memtable_bytes_large {
        store.rt.trim_heap();
    }
    store.scheduler.flush_is_blocked.set(false);
    store.update_admission();
    store.counters.flushes.update(|count| count + 1);
    debug_assert!(
        store.state.borrow().frozen.iter().all(|memtable| memtable.borrow().last_seq() > flushed_seq),
        "the WAL is released only up to the groups that are in tables"
    );
    let released = store.wal.release(flushed_seq).await;
    released.map_err(JobError::Release)
}

/// Merges `memtables`, which are given oldest first, into one new table.
async fn write_level_0(job: &Job<'_>, memtables: &[Rc<RefCell<Memtable>>]) -> Result<TableMeta, JobError> {
    let mut writer = job.new_tables.create(0).await?;
    let newest_first = memtables.iter().rev();
    let sources = newest_first.map(|memtable| Source::Memtable(MemtableCursor::new(memtable, STEP_ENTRIES)));
    let mut merge = Merge::seek(sources.collect(), b"").await?;
    let mut separator = Separator::new(job);
    let mut archive = Archive::new(job.store);
    let mut steps = 0;
    while let Some((key, stored)) = merge.head() {
        // The key cannot be cached again before the table is installed, because its memtable stays until then.
        let is_kept =
            bugs::is_active(Bug::FlushKeepsCachedRow) || stored.late && bugs::is_active(Bug::LateFlushKeepsCachedRow);
        let was_used = !is_kept && job.store.cached_rows.invalidate(key);
        if separator.takes(&stored.entry) {
            let added = separator.add(&mut writer, Row { key, entry: stored.entry }, stored.late);
            added.await.map_err(JobError::Disk)?;
        } else {
            writer.add(key, stored.entry, stored.late);
        }
        if was_used {
            // The next read of the key needs this block to cache the row again.
            writer.mark_hot();
        }
        if archive.wants(&merge, Newest::Kept) {
            archive.add_dropped(&merge, Newest::Kept).await;
        }
        if writer.is_full() {
            writer.drain().await.map_err(JobError::Disk)?;
        }
        if !merge.step()? {
            merge.advance().await?;
        }
        steps += 1;
        if steps % STEP_ENTRIES == 0 {
            job.yield_if_due().await?;
        }
    }
    archive.finish().await.map_err(JobError::Disk)?;
    separator.finish().await.map_err(JobError::Disk)?;
    job.new_tables.finish(writer).join().await.map_err(JobError::Disk)
}
