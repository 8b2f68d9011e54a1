//! Keeps a shard's log and reserve at the sizes that `footprint.rs` gives for its data.
//!
//! The reserve grows as soon as the data does. Log and reserve shrink only when the shard is idle:
//!
//! 1. The log removes its unused segments and continues in a small one (`wal/shrink.rs`).
//! 2. The memtable is frozen and flushed as usual.
//! 3. A manifest edit records that the old segments are no longer needed, and they are removed.
//!
//! Each step leaves the same files as a roll or a flush under load does, so recovery has no special case for them.

use std::rc::Rc;

use super::Store;
use super::background::JobError;
use super::footprint::Footprint;
use super::format::edit::Edit;
use super::room::{Needs, Room};

impl Store {
    pub(super) fn footprint(&self) -> Footprint {
        let state = self.state.borrow();
        let memtables = state.memtables().map(|memtable| memtable.borrow().bytes());
        let tables = state.levels.with_levels().map(|(_, it)| it.meta().bytes);
        let data_bytes = memtables.chain(tables).sum();
        Footprint::of(data_bytes, self.options.wal_segment_bytes)
    }

    /// Adapts the base size of segments to the data, and enlarges the reserve in the background if the data has grown.
    pub(super) fn grow_with_data(&self) {
        let footprint = self.footprint();
        self.wal
            .set_base_segment_bytes(footprint.base_segment_bytes);
        if self.has_begun.get() && self.room.get() == Room::Ample {
            self.reserve
                .grow(footprint.reserve_bytes(self.reserve.bytes()));
        }
    }

    /// Enlarges the reserve to the size that it should have, unless a running job may depend on that space.
    pub(super) async fn make_reserve(&self) {
        let is_spared = self.jobs.get() == 0 || self.room.get() == Room::Ample;
        if self.has_begun.get() && is_spared {
            let (footprint, needs) = (self.footprint(), self.needs(&self.state.borrow()));
            let table = needs.table.min(footprint.table_bytes);
            let left = Needs { table, ..needs }.leave_of(self.free_bytes().unwrap_or(0));
            let wanted = footprint.reserve_bytes(self.reserve.bytes());
            self.reserve.make(wanted.min(left)).await;
        }
    }

    /// Frees the preallocated space that an idle shard does not need. On a full disk the shard keeps it, because
    /// deletions need that space and another program would take it.
    pub(super) async fn shrink_if_idle(self: &Rc<Self>) {
        let is_writable = self.has_begun.get() && !self.closing.get();
        let is_full = self.room.get() == Room::Full || self.wal.is_refusing();
        let is_idle = self.quiet.borrow().is_idle(self.rt.now()) && self.wal.queued_bytes() == 0;
        if !is_writable || is_full || !is_idle {
            return;
        }
        let footprint = self.footprint();
        // Every shrink adds a segment, so none starts while the release of the last one's segments is pending.
        if self.wal.disk_bytes() > footprint.idle_log_bytes_max()
            && self.release_due.get().is_none()
        {
            let store = Rc::downgrade(self);
            self.wal.shrink(Box::new(move |last_seq| {
                if let Some(store) = store.upgrade() {
                    store.release_due.set(Some(last_seq));
                    store.freeze();
                }
            }));
        }
        let reserve_bytes = footprint.reserve_bytes(self.reserve.bytes());
        self.reserve.shrink(reserve_bytes).await;
    }

    /// Removes the segments up to group `seq`, whose rows must all be in tables. A flush does not suffice: the memtable
    /// may have been empty, and the last groups may hold only Paxos promises, which go to the manifest.
    pub(super) async fn release_log(&self, seq: u64) -> Result<(), JobError> {
        if self.wal.held_bytes() > 0 {
            let edit = Edit {
                flushed_seq: Some(seq),
                promises: self.open_promises(),
                ..self.empty_edit()
            };
            self.commit_edit(edit).await?;
            self.wal.release(seq).await.map_err(JobError::Release)?;
        }
        self.release_due.set(None);
        Ok(())
    }
}
