//! Keeps a shard's log and reserve at the sizes that `space/footprint.rs` gives for its data.
//!
//! The reserve grows as soon as the data does. Log and reserve shrink only when the shard is idle:
//!
//! 1. The log removes its unused segments and continues in a small one (`wal/shrink.rs`).
//! 2. The memtable is frozen and flushed as usual.
//! 3. A manifest edit records that the old segments are no longer needed, and they are removed.
//!
//! Each step leaves the same files as a roll or a flush under load does, so recovery has no special case for them.

use std::rc::Rc;

use super::disk_space::{DiskSpace, SpaceNeeds};
use super::footprint::Footprint;
use crate::store::Store;
use crate::store::compaction::scheduler::JobError;
use crate::store::format::edit::Edit;

impl Store {
    pub(in crate::store) fn footprint(&self) -> Footprint {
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
        if self.is_writable.get() && self.space_state.get() == DiskSpace::Ample {
            self.reserve
                .grow(footprint.reserve_bytes(self.reserve.bytes()));
        }
    }

    /// Enlarges the reserve to the size that it should have, unless a running job may depend on that space.
    pub(in crate::store) async fn replenish_reserve(&self) {
        let may_take_space = self.jobs.get() == 0 || self.space_state.get() == DiskSpace::Ample;
        if self.is_writable.get() && may_take_space {
            let (footprint, needs) = (self.footprint(), self.space_needs(&self.state.borrow()));
            let table = needs.table.min(footprint.table_bytes);
            let available =
                SpaceNeeds { table, ..needs }.available_for_reserve(self.free_bytes().unwrap_or(0));
            let target = footprint.reserve_bytes(self.reserve.bytes());
            self.reserve.enlarge(target.min(available)).await;
        }
    }

    /// Frees the preallocated space that an idle shard does not need. On a full disk the shard keeps it, because
    /// deletions need that space and another program would take it.
    pub(in crate::store) async fn shrink_if_idle(self: &Rc<Self>) {
        let is_writable = self.is_writable.get() && !self.closing.get();
        let is_full = self.space_state.get() == DiskSpace::Full || self.wal.is_rejecting_puts();
        let is_idle =
            self.idle_detector.borrow().is_idle(self.rt.now()) && self.wal.queued_bytes() == 0;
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
    pub(in crate::store) async fn release_log(&self, seq: u64) -> Result<(), JobError> {
        if self.wal.retained_bytes() > 0 {
            let edit = Edit {
                flushed_seq: Some(seq),
                promises: self.promises_for_manifest(),
                ..self.empty_edit()
            };
            self.commit_edit(edit).await?;
            self.wal.release(seq).await.map_err(JobError::Release)?;
        }
        self.release_due.set(None);
        Ok(())
    }
}
