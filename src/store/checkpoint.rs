//! Checkpoints. A checkpoint is a copy of an open shard that takes almost no space: hard links to its tables and blob
//! files, and a manifest of its own.
//!
//! ```text
//!  flush ─▶ hold the tree ─▶ link each table ─▶ sync ─▶ manifest, CURRENT
//! ```
//!
//! The checkpoint pins the set of tables as a reader does. Flushes and compactions continue, and the tables that they
//! replace are unlinked later. The copy has no WAL, so its manifest says that no group was ever flushed.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::Store;
use super::format::edit::Edit;
use super::format::row_format::RowFormat;
use super::format::{Owner, blob_name, initial_current, shard_dir, table_name};
use super::manifest::{AppendError, RecoveredManifest};

/// The interval at which the progress of the flush is polled. `Scheduler::wait_until` supports only one waiter, and
/// `close` needs it.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Store {
    /// Creates a checkpoint with every acknowledged write, as a shard of the data directory `to`, whose `node_uuid` is
    /// `node`. The checkpoint is durable on return. After an error, the caller must remove what was created.
    pub(crate) async fn checkpoint(&self, to: &Path, node: u128) -> io::Result<()> {
        let rt = &self.rt;
        let shard = self.options.shard;
        let dir = to.join(shard_dir(shard));
        let sst = dir.join("sst");
        rt.create_dir(&sst).await?;
        let (current, line) = initial_current(shard);
        rt.replace(&to.join(current), &line).await?;
        let found = RecoveredManifest::read(rt, &dir, Owner { node, shard }).await;
        let found = found.map_err(|failed| io::Error::other(failed.error.to_string()))?;
        self.flush_acknowledged().await?;
        if !self.state.borrow().gaps.is_empty() {
            let why = format!("shard {shard} has lost rows to damage, and they have not been restored");
            return Err(io::Error::other(why));
        }
        let levels = self.levels();
        let tables = levels.numbered();
        let edit =
            Edit { added: tables.map(|(number, table)| (number, table.meta().clone())).collect(), ..self.empty_edit() };
        let mut names: Vec<String> = edit.added.iter().map(|(_, meta)| table_name(meta.id)).collect();
        names.extend(self.state.borrow().blobs.usage().map(|file| blob_name(file.id)));
        for name in names {
            rt.link(&self.dir.join("sst").join(&name), &sst.join(&name)).await?;
        }
        drop(levels);
        rt.sync_dir(&sst).await?;
        // The descriptions of the tables show row metadata, but neither intents nor receipts.
        let format = if self.has_transactions() { self.row_format.get() } else { RowFormat::Plain };
        // The manifest needs no space for further edits, because opening the checkpoint starts a new one.
        let manifest = found.into_manifest(rt, 0);
        let written = manifest.append_with_format(&edit, format).await;
        written.map_err(|(AppendError::Unwritten(error) | AppendError::Unknown(error))| error)
    }

    /// Waits until the rows that are in memory now are in tables. It does not wait for later writes, which may never
    /// stop.
    async fn flush_acknowledged(&self) -> io::Result<()> {
        self.freeze();
        let last = self.state.borrow().frozen.back().map(|memtable| memtable.borrow().last_seq());
        loop {
            let first = self.state.borrow().frozen.front().map(|memtable| memtable.borrow().last_seq());
            if first.is_none() || first > last {
                return Ok(());
            }
            if self.closing.get() {
                return Err(io::Error::other("the node is stopping"));
            }
            if self.scheduler.flush_is_blocked.get() || !self.is_writable.get() {
                let why = "the writes that are in memory cannot be flushed to the disk";
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
            self.rt.sleep(FLUSH_POLL_INTERVAL).await;
        }
    }
}
