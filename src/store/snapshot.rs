//! A copy of an open shard that takes no space: further names for its tables, and a manifest of its own.
//!
//! ```text
//!  flush ─▶ hold the tree ─▶ link each table ─▶ sync ─▶ manifest, CURRENT
//! ```
//!
//! The tree is held as a reader holds it: flushes and compactions go on, and what they replace is unlinked later. The
//! copy has no log, so its manifest says that no group was ever flushed.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::Store;
use super::format::edit::Edit;
use super::format::{Owner, newborn, shard_dir, table_name};
use super::manifest::{AppendError, Found};

/// Pause between two looks at the flush. `Store::until` has room for one waiter, and `close` needs it.
const FLUSH_PAUSE: Duration = Duration::from_millis(2);

impl Store {
    /// Makes this shard, with every write that has been answered, a shard of the data directory `to`, whose
    /// `node_uuid` is `node`. All of it is durable on return; after an error the caller removes what is there.
    pub async fn snapshot(&self, to: &Path, node: u128) -> io::Result<()> {
        let (rt, shard) = (&self.rt, self.options.shard);
        let dir = to.join(shard_dir(shard));
        let sst = dir.join("sst");
        rt.create_dir(&sst).await?;
        let (current, line) = newborn(shard);
        rt.replace(&to.join(current), &line).await?;
        let found = Found::read(rt, &dir, Owner { node, shard }).await;
        let found = found.map_err(|error| io::Error::other(error.to_string()))?;
        self.flush_answered().await?;
        if !self.state.borrow().gaps.is_empty() {
            let why = format!("shard {shard} has lost rows to damage, and has not got them back");
            return Err(io::Error::other(why));
        }
        let levels = self.levels();
        let tables = levels.with_levels();
        let edit = Edit {
            added: tables
                .map(|(level, it)| (level, it.meta().clone()))
                .collect(),
            ..self.empty_edit()
        };
        for (_, meta) in &edit.added {
            let name = table_name(meta.id);
            rt.link(&self.dir.join("sst").join(&name), &sst.join(&name))
                .await?;
        }
        drop(levels);
        rt.sync_dir(&sst).await?;
        // No room for further edits: whoever opens the copy begins a new manifest.
        let written = found.into_manifest(rt, 0).append(&edit).await;
        written.map_err(|(AppendError::Unwritten(error) | AppendError::Unknown(error))| error)
    }

    /// Waits until what is in memory now is in tables; not for later writes, which may never end.
    async fn flush_answered(&self) -> io::Result<()> {
        self.freeze();
        let last = self
            .state
            .borrow()
            .frozen
            .back()
            .map(|it| it.borrow().last_seq());
        loop {
            let first = self
                .state
                .borrow()
                .frozen
                .front()
                .map(|it| it.borrow().last_seq());
            if first.is_none() || first > last {
                return Ok(());
            }
            if self.closing.get() {
                return Err(io::Error::other("the node is stopping"));
            }
            if self.flush_finds_no_room.get() || !self.has_begun.get() {
                let why = "the disk takes no table for the writes that are in memory";
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
            self.rt.sleep(FLUSH_PAUSE).await;
        }
    }
}
