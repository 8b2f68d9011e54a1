//! The folder `history` of a shard: opens it, keeps its `INDEX` in step with the manifest, and unlinks its files.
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
use crate::base::history::retention::Retention;
use crate::base::history::windows::Windows;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::format::edit::{Edit, TableMeta};
use crate::store::format::history::{Index, StoredWindows};
use crate::store::format::{Corrupt, Owner, table_id, table_name};
use crate::store::manifest::RecoveredManifest;
use crate::store::shared::Shared;
use crate::store::table::Table;
use crate::store::table::pinned::Pin;

const DIR: &str = "history";
const INDEX: &str = "INDEX";
const WINDOWS: &str = "WINDOWS";
/// A table that does not open is tried again after this time, because the fault may not lie in the file.
const REREAD_DELAY: Duration = Duration::from_millis(100);

impl History {
    /// Returns the history with its windows, which the replay of the WAL needs, but without its runs.
    pub(in crate::store) async fn load(
        rt: &Rt,
        shared: &Rc<Shared>,
        owner: Owner,
        shard_dir: &Path,
        manifest: &RecoveredManifest,
    ) -> Result<History, FileError> {
        let history = History {
            rt: rt.clone(),
            shared: Rc::clone(shared),
            owner,
            dir: shard_dir.join(DIR),
            retention: RefCell::default(),
            countdown: RefCell::default(),
            windows: RefCell::default(),
            coverage: RefCell::new(Coverage::new(false)),
            runs: RefCell::default(),
            retired: RefCell::default(),
            orphans: RefCell::default(),
            unlinking_bytes: Cell::new(0),
            clock: Cell::default(),
            last_expiry_ms: Cell::new(0),
            expiry_search: Cell::default(),
            has_warned_ahead: Cell::new(false),
            space_loss: RefCell::default(),
            windows_file: RefCell::default(),
            failed_writes: Cell::new(0),
            is_active: Cell::new(false),
            awaits_first_sender: Cell::new(false),
            has_dir: Cell::new(manifest.is_beside(DIR)),
            is_index_outdated: Cell::new(false),
        };
        history.load_windows().await?;
        Ok(history)
    }

    /// Reads the stored windows. The WAL is replayed with both these and the settings, which are compared only later.
    async fn load_windows(&self) -> Result<(), FileError> {
        let settings = self.shared.history_windows();
        if self.has_dir.get() && self.shared.has_history_settings() {
            let stored = self.read_windows(&settings).await?;
            self.last_expiry_ms.set(stored.last_expiry_ms);
            self.retention.replace(stored.retention);
        }
        let both = self.retention.borrow().kept().combined(&settings.ms, u64::max);
        self.windows.replace(Rc::new(Windows::of_keys(&both)));
        Ok(())
    }

    async fn read_windows(&self, settings: &Windows) -> Result<StoredWindows, FileError> {
        if let Ok(stored) = StoredWindows::decode(&self.read_or_empty(WINDOWS).await?) {
            return Ok(stored);
        }
        // The file is damaged, or version 0.11.0 has written the folder.
        let Ok(index) = Index::decode(&self.read_or_empty(INDEX).await?) else {
            return Ok(StoredWindows::default());
        };
        let fingerprint = index.runs.last().map(|(times, _)| times.windows);
        let retention = Retention::of_unknown_windows(&index.since, fingerprint, settings);
        Ok(StoredWindows { last_expiry_ms: index.since.max_finite(), retention })
    }

    async fn read_or_empty(&self, name: &str) -> Result<Vec<u8>, FileError> {
        let path = self.dir.join(name);
        match self.rt.read_file(&path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read.map_err(FileError::io(&path)),
        }
    }

    async fn size_of_files(&self, names: &BTreeSet<String>) -> u64 {
        let mut bytes = 0;
        for name in names {
            bytes += self.rt.open(&self.dir.join(name), Mode::Read).await.map_or(0, |file| file.len());
        }
        bytes
    }

    /// Reads the folder, without changing it. What is damaged or missing there is given up.
    pub(in crate::store) async fn open(&self, store: &Store) -> Result<(), FileError> {
        if store.state.borrow().max_version().hlc == 0 {
            self.update_coverage(|coverage| *coverage = Coverage::new(true));
            self.awaits_first_sender.set(true);
        }
        if !self.has_dir.get() {
            return Ok(());
        }
        let names = self.rt.list(&self.dir).await.map_err(FileError::io(&self.dir))?;
        let mut unlisted: BTreeSet<String> = names.into_iter().collect();
        for id in unlisted.iter().filter_map(|name| table_id(name)) {
            store.next_table_id.update(|next| next.max(id.saturating_add(1)));
        }
        unlisted.retain(|name| name == INDEX || table_id(name).is_some());
        if !unlisted.is_empty() && self.windows().is_on() {
            let bytes = self.read_or_empty(INDEX).await?;
            match self.validate(store, Index::decode(&bytes)).await {
                Ok(index) => self.open_runs(store, index).await?,
                Err(Corrupt(why)) => {
                    let cause = format!("{INDEX} cannot be used: {why}");
                    self.log_loss(self.rt.wall_ms(), self.size_of_files(&unlisted).await, &cause);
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
        if self.coverage().is_past_streamed() {
            self.awaits_first_sender.set(false);
        }
        for (times, metas) in index.runs {
            let mut tables = Vec::new();
            for meta in metas {
                let mut opened = self.open_table(store, meta.clone()).await;
                if opened.as_ref().is_err_and(|error| error.io != Some(io::ErrorKind::NotFound)) {
                    self.rt.sleep(REREAD_DELAY).await;
                    opened = self.open_table(store, meta.clone()).await;
                }
                match opened {
                    Ok(table) => tables.push(table),
                    Err(error) if error.is_no_damage() => return Err(error),
                    Err(error) => self.shorten(times.until_ms, meta.bytes, &format!("a table is damaged: {error}")),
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

    /// Writes `INDEX`, unless it is up to date.
    pub(crate) async fn save(&self, store: &Store) -> io::Result<()> {
        let _lock = store.manifest.edit_lock.acquire(1).await;
        let is_due = self.is_index_outdated.get() && self.is_active();
        if is_due { self.write_index(store, store.manifest.stamps(&Edit::default()).await).await } else { Ok(()) }
    }

    /// Writes `INDEX` for a manifest that has either of the `stamps`.
    pub(in crate::store) async fn write_index(&self, store: &Store, stamps: [u64; 2]) -> io::Result<()> {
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
            self.write_windows().await?;
            self.rt.replace(&self.dir.join(INDEX), &index.encode()).await
        };
        written.await.inspect_err(|_| self.is_index_outdated.set(true))
    }

    /// Writes `WINDOWS`, unless it is up to date.
    async fn write_windows(&self) -> io::Result<()> {
        let retention = self.retention.borrow().clone();
        let bytes = StoredWindows { last_expiry_ms: self.last_expiry_ms.get(), retention }.encode();
        if self.windows_file.take() != bytes {
            self.rt.replace(&self.dir.join(WINDOWS), &bytes).await?;
        }
        self.windows_file.replace(bytes);
        Ok(())
    }

    pub(super) async fn create_dir(&self) -> io::Result<()> {
        if !self.has_dir.get() {
            self.rt.create_dir(&self.dir).await?;
            self.has_dir.set(true);
        }
        Ok(())
    }

    /// Removes the folder with all that is left in it.
    pub(super) async fn remove_dir(&self, store: &Store) -> io::Result<()> {
        let _lock = store.manifest.edit_lock.acquire(1).await;
        self.is_index_outdated.set(true);
        self.windows_file.take();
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
            for table in run.tables() {
                names.push(table_name(table.meta().id));
                store.uncache_file(table.meta().id);
            }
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
}

/// Corrects the error of a history table, which takes itself for one in `sst`.
pub(super) fn in_history_dir(mut error: FileError) -> FileError {
    if let (Some(folder), Some(name)) = (error.file.parent(), error.file.file_name()) {
        error.file = folder.with_file_name(DIR).join(name);
    }
    error
}
