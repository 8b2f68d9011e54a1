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
use super::footprint::first_bytes;
use crate::store::Store;
use crate::store::compaction::job::JobError;
use crate::store::format::edit::Edit;

impl Store {
    /// Enlarges the reserve to the size that it should have, unless a running job may depend on that space.
    pub(in crate::store) async fn replenish_reserve(&self) {
        let may_take_space = !self.scheduler.has_running_jobs() || self.admission.space_state() == DiskSpace::Ample;
        if self.is_writable.get() && may_take_space {
            let footprint = self.admission.footprint(&self.state.borrow());
            let needs = self.admission.space_needs(&self.state.borrow());
            let table = needs.table.min(footprint.table_bytes);
            let available =
                SpaceNeeds { table, ..needs }.available_for_reserve(self.admission.free_bytes().unwrap_or(0));
            let target = footprint.reserve_bytes(self.admission.reserve.bytes());
            self.admission.reserve.enlarge(target.min(available)).await;
        }
    }

    /// Removes the reserve for the sake of another file of the node. Returns false if no space was freed.
    pub(crate) async fn release_reserve(&self) -> bool {
        self.admission.reserve.release().await
    }

    /// Returns how much of the disk's free space rows cannot take, if this shard is to accept puts afterwards.
    pub(crate) fn headroom_bytes(&self) -> u64 {
        let needs = SpaceNeeds { compaction_pending: 0, ..self.admission.space_needs(&self.state.borrow()) };
        // On a full disk, the log has two segments of the base size.
        let log_growth = (2 * first_bytes(self.options.wal_segment_bytes)).saturating_sub(self.wal.disk_bytes());
        (needs.bytes_to_resume() + log_growth).saturating_sub(self.admission.reserve.held())
    }

    /// Frees the preallocated space that an idle shard does not need. On a full disk the shard keeps it, because
    /// deletions need that space and another program would take it.
    pub(in crate::store) async fn shrink_if_idle(self: &Rc<Self>) {
        let is_writable = self.is_writable.get() && !self.closing.get();
        let is_full = self.admission.space_state() == DiskSpace::Full || self.wal.is_rejecting_puts();
        let is_idle = self.scheduler.is_shard_idle(self.rt.now()) && self.wal.queued_bytes() == 0;
        if !is_writable || is_full || !is_idle {
            return;
        }
        let footprint = self.admission.footprint(&self.state.borrow());
        // Every shrink adds a segment, so none starts while the release of the last one's segments is pending.
        if self.wal.disk_bytes() > footprint.idle_log_bytes_max() && self.scheduler.release_due.get().is_none() {
            let store = Rc::downgrade(self);
            self.wal.shrink(Box::new(move |last_seq| {
                if let Some(store) = store.upgrade() {
                    store.scheduler.release_due.set(Some(last_seq));
                    store.freeze();
                }
            }));
        }
        let reserve_bytes = footprint.reserve_bytes(self.admission.reserve.bytes());
        self.admission.reserve.shrink(reserve_bytes).await;
    }

    /// Removes the segments up to group `seq`, whose rows must all be in tables. A flush does not suffice: the memtable
    /// may have been empty, and the last groups may hold only Paxos promises, which go to the manifest.
    pub(in crate::store) async fn release_log(&self, seq: u64) -> Result<(), JobError> {
        if self.wal.retained_bytes() > 0 {
            let edit = Edit {
                flushed_seq: Some(seq),
                promises: self.acceptor.promises_for_manifest(self),
                ..self.empty_edit()
            };
            self.commit_edit(edit).await?;
            self.wal.release(seq).await.map_err(JobError::Release)?;
        }
        self.scheduler.release_due.set(None);
        Ok(())
    }
}
