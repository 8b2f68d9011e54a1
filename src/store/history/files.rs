//! The folder `history` of a shard: opens it, keeps its `INDEX` in step with the manifest, and frees its space.
//!
//! `INDEX` is written before each edit of the manifest, and names the manifest's state before and after that edit. If a
//! shard opens in any other state, rows have been dropped without being kept, by an older version or after a failed
//! write. Its history then begins again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::History;
use super::coverage::Coverage;
use super::run::Run;
use crate::base::hash::KeyHash;
use crate::base::limits::HISTORY_FREE_DIVISOR;
use crate::rt::Rt;
use crate::rt::semaphore::Semaphore;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::format::history::Index;
use crate::store::format::{Corrupt, Owner, table_id, table_name};
use crate::store::manifest::{AppendError, RecoveredManifest};
use crate::store::shared::Shared;
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::Table;
use crate::store::table::pinned::Pin;

const DIR: &str = "history";
const INDEX: &str = "INDEX";
/// A table that does not open is tried again after this time, because the fault may not lie in the file.
const REREAD_DELAY: Duration = Duration::from_millis(100);

impl History {
    pub(in crate::store) fn new(
        rt: &Rt,
        shared: &Rc<Shared>,
        owner: Owner,
        shard_dir: &Path,
        manifest: &RecoveredManifest,
    ) -> History {
        History {
            rt: rt.clone(),
            shared: Rc::clone(shared),
            owner,
            dir: shard_dir.join(DIR),
            windows: RefCell::default(),
            coverage: RefCell::new(Coverage::new(false)),
            runs: RefCell::default(),
            retired: RefCell::default(),
            orphans: RefCell::default(),
            unlinking_bytes: Cell::new(0),
            expired_at_ms: Cell::new(0),
            failed_writes: Cell::new(0),
            is_active: Cell::new(false),
            has_dir: Cell::new(manifest.is_beside(DIR)),
            is_index_outdated: Cell::new(false),
            index_lock: Semaphore::new(1),
        }
    }

    /// Reads the folder, without changing it. What is damaged or missing there is given up.
    pub(in crate::store) async fn open(&self, store: &Store) -> Result<(), FileError> {
        if store.state.borrow().max_version().hlc == 0 {
            self.update_coverage(|coverage| *coverage = Coverage::new(true));
        }
        if !self.has_dir.get() {
            return Ok(());
        }
        let names = self.rt.list(&self.dir).await.map_err(FileError::io(&self.dir))?;
        let mut unlisted: BTreeSet<String> = names.into_iter().collect();
        for id in unlisted.iter().filter_map(|name| table_id(name)) {
            store.next_table_id.update(|next| next.max(id.saturating_add(1)));
        }
        if unlisted.remove(INDEX) && store.state.borrow().windows.is_some() {
            let path = self.dir.join(INDEX);
            let bytes = self.rt.read_file(&path).await.map_err(FileError::io(&path))?;
            match self.validate(store, Index::decode(&bytes)).await {
                Ok(index) => self.open_runs(store, index).await?,
                Err(Corrupt(why)) => {
                    self.warn(&format!("it begins again, because {INDEX} cannot be used: {why}"));
                    self.update_coverage(|coverage| coverage.on_discarded(self.rt.wall_ms()));
                }
            }
        }
        for table in self.runs.borrow().iter().flat_map(|run| run.tables()) {
            unlisted.remove(&table_name(table.meta().id));
        }
        self.orphans.borrow_mut().extend(unlisted.into_iter().filter(|name| table_id(name).is_some()));
        Ok(())
    }

    /// Gives a new shard its `INDEX` before its first row. Without one, a crash would restart its history, and it would
    /// then discard the past that other replicas send it.
    pub(in crate::store) async fn create(&self, store: &Store) {
        let is_new = store.state.borrow().max_version().hlc == 0 && self.coverage().awaits_creation();
        if is_new {
            // This `INDEX` allows no read, because it cannot say yet whether the shard replaces a lost one.
            self.save(store).await.ok();
            self.update_coverage(|coverage| coverage.on_created(self.rt.wall_ms()));
        }
    }

    async fn validate(&self, store: &Store, decoded: Result<Index, Corrupt>) -> Result<Index, Corrupt> {
        let index = decoded?;
        let [stamp, _] = store.manifest.stamps(&Edit::default()).await;
        if index.owner != self.owner_hash() {
            Err(Corrupt("it belongs to another shard"))
        } else if !index.stamps.contains(&stamp) {
            Err(Corrupt("the shard has been changed without it"))
        } else {
            Ok(index)
        }
    }

    async fn open_runs(&self, store: &Store, index: Index) -> Result<(), FileError> {
        self.coverage.replace(Coverage::of_index(&index));
        for (times, metas) in index.runs {
            let mut tables = Vec::new();
            for meta in metas {
                let mut opened = self.open_table(store, meta.clone()).await;
                if opened.as_ref().is_err_and(|error| error.io != Some(io::ErrorKind::NotFound)) {
                    self.rt.sleep(REREAD_DELAY).await;
                    opened = self.open_table(store, meta).await;
                }
                match opened {
                    Ok(table) => tables.push(table),
                    Err(error) if is_no_damage(&error) => return Err(error),
                    Err(error) => {
                        self.warn(&format!("a part is lost: {error}"));
                        self.shorten(times.until_ms);
                    }
                }
            }
            self.add(Run::new(times, tables));
        }
        Ok(())
    }

    /// Opens a table, whose index is read on demand.
    pub(super) async fn open_table(&self, store: &Store, meta: TableMeta) -> Result<Rc<Table>, FileError> {
        let path = self.dir.join(table_name(meta.id));
        let opened = Table::open_sharing(&self.rt, &path, &store.blob_dir, meta, &self.shared.tunables).await;
        let table = opened.map_err(|failed| in_history_dir(failed.error))?;
        Pin::ALL.into_iter().for_each(|pin| table.unpin(pin));
        self.shared.table_memory.admit(&table);
        Ok(table)
    }

    fn owner_hash(&self) -> u64 {
        KeyHash::of(&self.owner.node.to_le_bytes()).fingerprint() ^ u64::from(self.owner.shard)
    }

    /// Appends an edit to the manifest, after writing `INDEX` for it if history is kept.
    pub(in crate::store) async fn append_to_manifest(&self, store: &Store, edit: &Edit) -> Result<(), AppendError> {
        if !self.is_active() {
            return store.manifest.append(edit).await;
        }
        let _lock = self.index_lock.acquire(1).await;
        // After a failure, the maintenance task writes it again.
        self.write_index(store, edit).await.ok();
        store.manifest.append(edit).await
    }

    /// Writes `INDEX`, unless it is up to date.
    pub(crate) async fn save(&self, store: &Store) -> io::Result<()> {
        let _lock = self.index_lock.acquire(1).await;
        let is_due = self.is_index_outdated.get() && self.is_active();
        if is_due { self.write_index(store, &Edit::default()).await } else { Ok(()) }
    }

    async fn write_index(&self, store: &Store, edit: &Edit) -> io::Result<()> {
        let stamps = store.manifest.stamps(edit).await;
        if store.has_gaps() {
            self.update_coverage(Coverage::on_current_rows_lost);
        }
        let mut index = self.coverage().to_index(self.owner_hash(), stamps);
        for run in self.runs.borrow().iter() {
            index.runs.push((run.times, run.tables().iter().map(|table| table.meta().clone()).collect()));
        }
        self.is_index_outdated.set(false);
        let written = async {
            self.create_dir().await?;
            self.rt.replace(&self.dir.join(INDEX), &index.encode()).await
        };
        written.await.inspect_err(|_| self.is_index_outdated.set(true))
    }

    pub(super) async fn create_dir(&self) -> io::Result<()> {
        if !self.has_dir.get() {
            self.rt.create_dir(&self.dir).await?;
            self.has_dir.set(true);
        }
        Ok(())
    }

    /// Removes the folder with all that is left in it.
    pub(super) async fn remove_dir(&self) -> io::Result<()> {
        let _lock = self.index_lock.acquire(1).await;
        self.is_index_outdated.set(true);
        for name in self.rt.list(&self.dir).await? {
            self.rt.remove(&self.dir.join(name)).await?;
        }
        self.rt.remove_dir(&self.dir).await?;
        self.has_dir.set(false);
        Ok(())
    }

    /// Unlinks the files that no run and no reader needs. A failure leaves an orphan for the next start.
    pub(super) async fn unlink_unused(&self, store: &Store) {
        let mut names = self.orphans.take();
        let mut bytes = 0;
        for run in self.retired.borrow_mut().extract_if(.., |run| !run.is_in_use()) {
            bytes += run.bytes;
            names.extend(run.tables().iter().map(|table| table_name(table.meta().id)));
        }
        self.unlinking_bytes.update(|sum| sum + bytes);
        // The space is freed even if this fails. A start gives up the runs whose files it does not find.
        self.save(store).await.ok();
        for name in &names {
            self.rt.remove(&self.dir.join(name)).await.ok();
        }
        self.unlinking_bytes.update(|sum| sum - bytes);
        if !names.is_empty() {
            store.update_admission();
        }
    }

    /// Gives up the oldest runs for this shard's share of the space that the disk lacks. The others do the same.
    pub(super) fn give_up_share(&self, store: &Store) {
        let retired_bytes = || self.retired.borrow().iter().map(|run| run.bytes).sum::<u64>();
        let share = self.bytes_over_limit(store).div_ceil(self.shared.shards_on_disk());
        while retired_bytes() < share && self.give_up_oldest() {}
    }

    /// Gives up runs at once while puts are about to be refused. Returns true if the disk has room for more history,
    /// or if older runs can give way to it.
    pub(super) async fn may_grow(&self, store: &Store) -> bool {
        while store.admission.space_state() > DiskSpace::Ample {
            if !self.give_up_oldest() {
                return false;
            }
            self.unlink_unused(store).await;
        }
        self.bytes_over_limit(store) == 0 || self.can_free_space()
    }

    /// As in the percentage that `df` shows, reserved blocks do not count towards the size of the disk.
    fn bytes_over_limit(&self, store: &Store) -> u64 {
        let Some(disk) = store.disk_space() else {
            return 0;
        };
        let usable_bytes = disk.total_bytes.saturating_sub(self.rt.reserved_bytes(&store.dir));
        (usable_bytes / HISTORY_FREE_DIVISOR).saturating_sub(disk.free_bytes)
    }
}

/// True if the error says nothing about the file, because the process lacks descriptors, memory or rights.
pub(super) fn is_no_damage(error: &FileError) -> bool {
    use io::ErrorKind::{OutOfMemory, PermissionDenied, ResourceBusy};
    matches!(error.io, Some(ResourceBusy | OutOfMemory | PermissionDenied))
}

/// Corrects the error of a history table, which takes itself for one in `sst`.
pub(super) fn in_history_dir(mut error: FileError) -> FileError {
    if let (Some(folder), Some(name)) = (error.file.parent(), error.file.file_name()) {
        error.file = folder.with_file_name(DIR).join(name);
    }
    error
}
