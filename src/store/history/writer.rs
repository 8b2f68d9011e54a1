//! Writes a run from sorted rows, without those that are out of their window.

use std::io;
use std::rc::Rc;

use super::displaced::reduced_record;
use super::run::Run;
use crate::base::history::windows::Windows;
use crate::base::record::{Entry, OwnedEntry, is_reserved_key};
use crate::store::Store;
use crate::store::compaction::new_tables::BLOCK_BYTES_MAX;
use crate::store::format::bloom::BloomSize;
use crate::store::format::history::{HistoryKey, RunTimes};
use crate::store::format::prefixes::PrefixRule;
use crate::store::format::table_name;
use crate::store::table::Table;
use crate::store::table::writer::{TablePolicy, TableWriter};

pub(super) struct RunWriter<'a> {
    store: &'a Store,
    windows: Rc<Windows>,
    pub times: RunTimes,
    writer: Option<TableWriter>,
    tables: Vec<Rc<Table>>,
    /// The files that are removed unless the run is finished.
    names: Vec<String>,
    row_key: Vec<u8>,
}

impl<'a> RunWriter<'a> {
    pub(super) fn new(store: &'a Store) -> RunWriter<'a> {
        let windows = store.history.windows();
        let times = RunTimes { until_ms: 0, shortest_window_ms: u64::MAX, windows: windows.fingerprint };
        let (tables, names, row_key) = Default::default();
        RunWriter { store, windows, times, writer: None, tables, names, row_key }
    }

    /// Counts a row in the times of the run. Returns false if it is not needed.
    pub(super) fn admit(&mut self, stored_key: &[u8]) -> bool {
        let key = HistoryKey::of(stored_key);
        key.copy_row_key(&mut self.row_key);
        if key.until_ms < self.store.history.coverage().kept_since().of_key(&self.row_key) {
            return false;
        }
        self.times.until_ms = self.times.until_ms.max(key.until_ms);
        self.times.shortest_window_ms = self.times.shortest_window_ms.min(self.windows.ms.of_key(&self.row_key));
        true
    }

    /// Adds the row that has just been admitted.
    pub(super) async fn add(&mut self, stored_key: &[u8], entry: Entry<'_>) -> io::Result<()> {
        debug_assert!(HistoryKey::of(stored_key).until_ms <= self.times.until_ms, "the row has been admitted");
        if self.writer.is_none() {
            Box::pin(self.begin_table()).await?;
        }
        let writer = self.writer.as_mut().expect("a table has begun");
        // The windows may have changed since a record entered history.
        let reduced = is_reserved_key(&self.row_key).then(|| Some(reduced_record(entry, &self.windows)?.1)).flatten();
        writer.add(stored_key, reduced.as_ref().map_or(entry, OwnedEntry::as_entry), false);
        if writer.bytes() >= self.store.table_bytes_target() {
            Box::pin(self.finish_table()).await?;
        } else if writer.is_full() {
            writer.drain().await?;
            Box::pin(self.check_room()).await?;
        }
        Ok(())
    }

    async fn check_room(&self) -> io::Result<()> {
        if self.store.history.may_grow(self.store).await { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    async fn begin_table(&mut self) -> io::Result<()> {
        let store = self.store;
        self.check_room().await?;
        store.history.create_dir().await?;
        let id = store.next_table_id.replace(store.next_table_id.get() + 1);
        self.names.push(table_name(id));
        let policy = TablePolicy {
            keys_per_block_max: store.options.keys_per_block_max,
            block_bytes_max: BLOCK_BYTES_MAX,
            // Readers seek, and never know a whole key.
            bloom: BloomSize::new(1),
            prefixes: PrefixRule::NONE,
            compression: store.shared.compression(),
        };
        self.writer = Some(TableWriter::create(&store.rt, &store.history.dir.join(table_name(id)), id, policy).await?);
        Ok(())
    }

    async fn finish_table(&mut self) -> io::Result<()> {
        if let Some(writer) = self.writer.take() {
            let opened = self.store.history.open_table(self.store, writer.finish().await?).await;
            self.tables.push(opened.map_err(|error| io::Error::other(error.to_string()))?);
        }
        Ok(())
    }

    /// Makes the run durable, and adds it to the shard's history unless it is empty.
    pub(super) async fn install(&mut self) -> io::Result<()> {
        self.finish_table().await?;
        if !self.tables.is_empty() {
            debug_assert_eq!(self.tables.len(), self.names.len(), "every table of the run is finished");
            self.store.rt.sync_dir(&self.store.history.dir).await?;
            self.store.history.add(Run::new(self.times, std::mem::take(&mut self.tables)));
            self.names.clear();
        }
        Ok(())
    }

    /// Gives up what has been written.
    pub(super) fn discard(&mut self) {
        self.writer = None;
        self.tables.clear();
        self.store.history.orphans.borrow_mut().append(&mut self.names);
    }
}

impl Drop for RunWriter<'_> {
    fn drop(&mut self) {
        self.discard();
    }
}
