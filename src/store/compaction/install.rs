//! Changes the set of tables: first in the manifest, then for readers, and last on the disk, where a replaced table is
//! unlinked once nobody reads it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::job::JobError;
use super::pace::Pace;
use crate::store::format::edit::Edit;
use crate::store::format::table_name;
use crate::store::levels::Levels;
use crate::store::manifest::AppendError;
use crate::store::space::disk_space;
use crate::store::table::Table;
use crate::store::{State, Store};

/// Pause between two attempts to unlink replaced tables that are still being read.
const UNLINK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl State {
    fn has_obsolete_files(&self) -> bool {
        !self.obsolete.is_empty() || self.blobs.has_obsolete()
    }
}

impl Store {
    pub(crate) fn levels(&self) -> Rc<Levels> {
        Rc::clone(&self.state.borrow().levels)
    }

    /// Target size of one table.
    pub(crate) fn table_bytes_target(&self) -> u64 {
        disk_space::table_bytes(&self.options).min(self.shared.tunables.table_bytes_max)
    }

    /// Returns true if compaction is so far behind that writes are throttled. Other jobs of its lane must then make
    /// way, or writes would stall until they end.
    pub(crate) fn is_compaction_behind(&self) -> bool {
        self.admission.backlog(&self.levels()) >= self.admission.throttle_threshold()
    }

    /// Returns a manifest edit that changes no table, but records the next file id and the highest sealed version.
    pub(crate) fn empty_edit(&self) -> Edit {
        Edit { next_file_id: self.next_table_id.get(), sealed_max: self.state.borrow().sealed_max, ..Edit::default() }
    }

    /// Makes an edit of the set of tables durable.
    ///
    /// An edit can drop rows, which recovery then no longer sees. `REPAIR` and history's `INDEX` account for those, so:
    ///
    /// 1. Both files are written before the manifest.
    /// 2. Both name the manifest's stamps before and after the edit, and so are valid wherever a crash falls.
    /// 3. No other edit and no other write of `INDEX` comes in between, because it would store other stamps.
    /// 4. A failure to write them does not stop the edit, which may free a full disk. They are written again later, and
    ///    until then their stamps tell a recovery not to trust them.
    pub(crate) async fn commit_edit(&self, edit: Edit) -> Result<(), JobError> {
        let _lock = self.manifest.edit_lock.acquire(1).await;
        let stamps = self.manifest.stamps(&edit).await;
        self.repair_file.write_arrivals(self, stamps).await;
        if self.history.is_active() {
            self.history.write_index(self, stamps).await.ok();
        }
        self.manifest.append(&edit).await.map_err(|error| match error {
            AppendError::Unwritten(error) => JobError::Disk(error),
            AppendError::Unknown(error) => JobError::Manifest(format!("manifest: {error}")),
        })
    }

    /// Replaces tables, first in the manifest and then for readers. Each added one comes with the number of its level.
    pub(super) async fn replace_tables(&self, removed: &[u64], added: Vec<(u8, Rc<Table>)>) -> Result<(), JobError> {
        let mut edit = self.empty_edit();
        edit.added.extend(added.iter().map(|(number, table)| (*number, table.meta().clone())));
        for &id in removed {
            let (number, _) = self.state.borrow().levels.find(id).expect("only the compaction lane removes tables");
            edit.removed.push((number, id));
        }
        self.commit_edit(edit).await?;
        self.install_tables(removed, added, |_| {});
        Ok(())
    }

    /// Replaces the set of tables that readers see. `also` runs in the same atomic step, so no reader sees half a
    /// change.
    pub(crate) fn install_tables(&self, removed: &[u64], added: Vec<(u8, Rc<Table>)>, also: impl FnOnce(&mut State)) {
        let mut state = self.state.borrow_mut();
        let added_ids: BTreeSet<u64> = added.iter().map(|(_, table)| table.meta().id).collect();
        let gone = removed.iter().filter(|id| !added_ids.contains(id)).filter_map(|id| state.levels.find(*id));
        let gone: Vec<Rc<Table>> = gone.map(|(_, table)| Rc::clone(table)).collect();
        for (_, table) in &added {
            let is_moved = state.levels.find(table.meta().id).is_some();
            if !is_moved {
                state.blobs.add(table);
            }
        }
        for table in &gone {
            state.blobs.remove(table);
        }
        let levels = state.levels.with_edit(removed, added);
        self.manual_compaction.on_levels_changed(&state.levels, &levels);
        state.levels = Rc::new(levels);
        self.reclaimer.on_tables_changed(&gone);
        state.obsolete.extend(gone);
        also(&mut state);
    }

    /// Frees the room in the cache of a table or blob file that is being removed.
    pub(crate) fn uncache_file(&self, id: u64) {
        self.shared.cache().erase_file(self.options.shard, id);
    }

    /// Frees the room in the cache of a replaced table, including its decoded blocks.
    pub(crate) async fn uncache_table(&self, table: &Table, pace: &Pace) {
        let yield_if_due = async || pace.yield_if_due(|| self.shared.has_stalled_writers()).await;
        table.erase_from(self.shared.cache(), yield_if_due).await;
    }

    /// Keeps trying to unlink replaced tables that are still being read, until the last one is gone.
    pub(super) fn unlink_later(self: &Rc<Self>) {
        if !self.state.borrow().has_obsolete_files() || self.has_unlink_task.replace(true) {
            return;
        }
        let rt = self.rt.clone();
        let store = Rc::downgrade(self);
        self.rt.spawn(async move {
            loop {
                rt.sleep(UNLINK_RETRY_INTERVAL).await;
                let Some(store) = store.upgrade().filter(|store| !store.closing.get()) else {
                    return;
                };
                let pace = Pace::new(&rt, store.shared.tunables.job_quantum);
                pace.drive(store.unlink_obsolete(&pace)).await;
                if !store.state.borrow().has_obsolete_files() {
                    store.has_unlink_task.set(false);
                    return;
                }
            }
        });
    }

    /// Unlinks replaced tables and blob files that no reader holds any more. A failure leaves an orphan for the next
    /// open.
    pub(crate) async fn unlink_obsolete(&self, pace: &Pace) {
        let free: Vec<Rc<Table>> = {
            let mut state = self.state.borrow_mut();
            let (free, held) = state.obsolete.drain(..).partition(|table| Rc::strong_count(table) == 1);
            state.obsolete = held;
            free
        };
        let mut paths = Vec::new();
        for table in free {
            paths.push(self.dir.join("sst").join(table_name(table.meta().id)));
            self.uncache_table(&table, pace).await;
            drop(table);
            pace.yield_if_due(|| self.shared.has_stalled_writers()).await;
        }
        let blob_ids = self.state.borrow_mut().blobs.close_unused();
        for id in blob_ids {
            paths.push(self.blob_dir.path_of(id));
            self.uncache_file(id);
        }
        if paths.is_empty() {
            return;
        }
        // The files are closed when the reactor runs. If they were unlinked first, closing them would free their
        // blocks, which takes long and would hold up this core.
        self.rt.yield_now().await;
        for path in paths {
            if self.rt.remove(&path).await.is_err() {
                self.counters.unlink_failures.update(|count| count + 1);
            }
        }
    }
}
