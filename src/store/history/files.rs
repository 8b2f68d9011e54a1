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
use crate::base::history::NEVER;
use crate::base::limits::HISTORY_FREE_DIVISOR;
use crate::rt::semaphore::Semaphore;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::format::history::Index;
use crate::store::format::{Corrupt, table_id, table_name};
use crate::store::manifest::{AppendError, RecoveredManifest};
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::Table;
use crate::store::table::pinned::Pin;

const DIR: &str = "history";
const INDEX: &str = "INDEX";
/// A table that does not open is tried again after this time, because the fault may not lie in the file.
const REREAD_DELAY: Duration = Duration::from_millis(100);

impl History {
    pub(in crate::store) fn new(shard_dir: &Path, manifest: &RecoveredManifest) -> History {
        History {
            dir: shard_dir.join(DIR),
            windows: RefCell::default(),
            coverage: RefCell::new(Coverage::none()),
            runs: RefCell::default(),
            retired: RefCell::default(),
            orphans: RefCell::default(),
            unlinking_bytes: Cell::new(0),
            expired_at_ms: Cell::new(0),
            shortened_to_ms: Cell::new(0),
            failed_writes: Cell::new(0),
            is_active: Cell::new(false),
            has_dir: Cell::new(manifest.is_beside(DIR)),
            is_index_outdated: Cell::new(false),
            index_lock: Semaphore::new(1),
        }
    }
}

impl Store {
    /// Reads the folder, without changing it. What is damaged or missing there is given up.
    pub(in crate::store) async fn open_history(&self) -> Result<(), FileError> {
        let history = &self.history;
        if self.state.borrow().max_version().hlc == 0 {
            history.update_coverage(|coverage| *coverage = Coverage::of_empty_shard());
        }
        if !history.has_dir.get() {
            return Ok(());
        }
        let names = self.rt.list(&history.dir).await.map_err(FileError::io(&history.dir))?;
        let mut unlisted: BTreeSet<String> = names.into_iter().collect();
        for id in unlisted.iter().filter_map(|name| table_id(name)) {
            self.next_table_id.update(|next| next.max(id.saturating_add(1)));
        }
        if unlisted.remove(INDEX) && self.state.borrow().windows.is_some() {
            let path = history.dir.join(INDEX);
            let bytes = self.rt.read_file(&path).await.map_err(FileError::io(&path))?;
            match self.validate(Index::decode(&bytes)).await {
                Ok(index) => self.open_runs(index).await?,
                Err(Corrupt(why)) => {
                    self.warn_of_history(&format!("it begins again, because {INDEX} cannot be used: {why}"));
                    history.shortened_to_ms.set(self.rt.wall_ms());
                }
            }
        }
        for table in history.runs.borrow().iter().flat_map(|run| run.tables()) {
            unlisted.remove(&table_name(table.meta().id));
        }
        history.orphans.borrow_mut().extend(unlisted.into_iter().filter(|name| table_id(name).is_some()));
        Ok(())
    }

    /// Gives a new shard its `INDEX` before its first row. Without one, a crash would restart its history, and it would
    /// then discard the past that other replicas send it.
    pub(in crate::store) async fn create_history(&self) {
        let is_new = self.state.borrow().max_version().hlc == 0 && self.history.coverage().created_ms == NEVER;
        if is_new {
            // This `INDEX` allows no read, because it cannot say yet whether the shard replaces a lost one.
            self.save_history().await.ok();
            self.history.update_coverage(|coverage| coverage.created_ms = self.rt.wall_ms());
        }
    }

    async fn validate(&self, decoded: Result<Index, Corrupt>) -> Result<Index, Corrupt> {
        let index = decoded?;
        let [stamp, _] = self.manifest.stamps(&Edit::default()).await;
        if index.owner != self.history_owner() {
            Err(Corrupt("it belongs to another shard"))
        } else if !index.stamps.contains(&stamp) {
            Err(Corrupt("the shard has been changed without it"))
        } else {
            Ok(index)
        }
    }

    async fn open_runs(&self, index: Index) -> Result<(), FileError> {
        let history = &self.history;
        let Index { since, created_ms, lost_ms, shortened_to_ms, runs, .. } = index;
        history.coverage.replace(Coverage { since, created_ms, lost_ms });
        history.shortened_to_ms.set(shortened_to_ms);
        for (times, metas) in runs {
            let mut tables = Vec::new();
            for meta in metas {
                let mut opened = self.open_history_table(meta.clone()).await;
                if opened.as_ref().is_err_and(|error| error.io != Some(io::ErrorKind::NotFound)) {
                    self.rt.sleep(REREAD_DELAY).await;
                    opened = self.open_history_table(meta).await;
                }
                match opened {
                    Ok(table) => tables.push(table),
                    Err(error) if is_no_damage(&error) => return Err(error),
                    Err(error) => {
                        self.warn_of_history(&format!("a part is lost: {error}"));
                        history.shorten(times.until_ms);
                    }
                }
            }
            history.add(Run::new(times, tables));
        }
        Ok(())
    }

    /// Opens a table, whose index is read on demand.
    pub(super) async fn open_history_table(&self, meta: TableMeta) -> Result<Rc<Table>, FileError> {
        let path = self.history.dir.join(table_name(meta.id));
        let opened = Table::open_sharing(&self.rt, &path, &self.blob_dir, meta, &self.shared.tunables).await;
        let table = opened.map_err(|failed| in_history_dir(failed.error))?;
        Pin::ALL.into_iter().for_each(|pin| table.unpin(pin));
        self.shared.table_memory.admit(&table);
        Ok(table)
    }

    pub(super) fn warn_of_history(&self, what: &str) {
        self.shared.log()(&format!("history of shard {}: {what}", self.options.shard));
    }

    fn history_owner(&self) -> u64 {
        KeyHash::of(&self.options.node_uuid.to_le_bytes()).fingerprint() ^ u64::from(self.options.shard)
    }

    /// Appends an edit to the manifest, after writing `INDEX` for it.
    pub(in crate::store) async fn append_after_history(&self, edit: &Edit) -> Result<(), AppendError> {
        let _lock = self.history.index_lock.acquire(1).await;
        // After a failure, the maintenance task writes it again.
        self.write_index(edit).await.ok();
        self.manifest.append(edit).await
    }

    /// Writes `INDEX`, unless it is up to date.
    pub(crate) async fn save_history(&self) -> io::Result<()> {
        let _lock = self.history.index_lock.acquire(1).await;
        let is_due = self.history.is_index_outdated.get() && self.history.is_active();
        if is_due { self.write_index(&Edit::default()).await } else { Ok(()) }
    }

    async fn write_index(&self, edit: &Edit) -> io::Result<()> {
        let history = &self.history;
        let stamps = self.manifest.stamps(edit).await;
        if self.has_gaps() {
            history.update_coverage(|coverage| coverage.lost_ms = NEVER);
        }
        let Coverage { since, created_ms, lost_ms } = history.coverage().clone();
        let metas = |run: &Run| run.tables().iter().map(|table| table.meta().clone()).collect();
        let runs = history.runs.borrow().iter().map(|run| (run.times, metas(run))).collect();
        let shortened_to_ms = history.shortened_to_ms.get();
        let index = Index { owner: self.history_owner(), stamps, created_ms, lost_ms, shortened_to_ms, since, runs };
        history.is_index_outdated.set(false);
        let written = async {
            self.create_history_dir().await?;
            self.rt.replace(&history.dir.join(INDEX), &index.encode()).await
        };
        written.await.inspect_err(|_| history.is_index_outdated.set(true))
    }

    pub(super) async fn create_history_dir(&self) -> io::Result<()> {
        if !self.history.has_dir.get() {
            self.rt.create_dir(&self.history.dir).await?;
            self.history.has_dir.set(true);
        }
        Ok(())
    }

    /// Removes the folder with all that is left in it.
    pub(super) async fn remove_history_dir(&self) -> io::Result<()> {
        let history = &self.history;
        let _lock = history.index_lock.acquire(1).await;
        history.is_index_outdated.set(true);
        for name in self.rt.list(&history.dir).await? {
            self.rt.remove(&history.dir.join(name)).await?;
        }
        self.rt.remove_dir(&history.dir).await?;
        history.has_dir.set(false);
        Ok(())
    }

    /// Unlinks the files that no run and no reader needs. A failure leaves an orphan for the next start.
    pub(super) async fn unlink_history(&self) {
        let history = &self.history;
        let mut names = history.orphans.take();
        let mut bytes = 0;
        for run in history.retired.borrow_mut().extract_if(.., |run| !run.is_in_use()) {
            bytes += run.bytes;
            names.extend(run.tables().iter().map(|table| table_name(table.meta().id)));
        }
        history.unlinking_bytes.update(|sum| sum + bytes);
        // The space is freed even if this fails. A start gives up the runs whose files it does not find.
        self.save_history().await.ok();
        for name in &names {
            self.rt.remove(&history.dir.join(name)).await.ok();
        }
        history.unlinking_bytes.update(|sum| sum - bytes);
        if !names.is_empty() {
            self.update_admission();
        }
    }

    /// Gives up the oldest runs for this shard's share of the space that the disk lacks. The others do the same.
    pub(super) fn give_up_share_of_history(&self) {
        let retired_bytes = || self.history.retired.borrow().iter().map(|run| run.bytes).sum::<u64>();
        let share = self.bytes_over_history_limit().div_ceil(self.shared.shards_on_disk());
        while retired_bytes() < share && self.history.give_up_oldest() {}
    }

    /// Gives up runs at once while puts are about to be refused. Returns true if the disk has room for more history,
    /// or if older runs can give way to it.
    pub(super) async fn may_history_grow(&self) -> bool {
        while self.admission.space_state() > DiskSpace::Ample {
            if !self.history.give_up_oldest() {
                return false;
            }
            self.unlink_history().await;
        }
        self.bytes_over_history_limit() == 0 || self.history.can_free_space()
    }

    /// As in the percentage that `df` shows, reserved blocks do not count towards the size of the disk.
    fn bytes_over_history_limit(&self) -> u64 {
        let Some(disk) = self.disk_space() else {
            return 0;
        };
        let usable_bytes = disk.total_bytes.saturating_sub(self.rt.reserved_bytes(&self.dir));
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
