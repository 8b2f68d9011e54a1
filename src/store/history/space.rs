//! Makes history give way to a filling disk: first what only a grace keeps, and then the oldest runs.

use std::time::Duration;

use super::History;
use crate::base::limits::{HISTORY_FREE_DIVISOR, HISTORY_SMALL_DIVISOR};
use crate::base::time::Instant;
use crate::store::Store;
use crate::store::space::disk_space::DiskSpace;

/// A disk may stay full, so the losses of this much time are logged together.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The history that has given way, and has not been logged yet.
#[derive(Default)]
pub(super) struct SpaceLoss {
    bytes: u64,
    until_ms: u64,
    log_at: Instant,
}

impl History {
    /// Gives up history for this shard's share of the space that the disk lacks. The others do the same.
    pub(super) fn give_up_share(&self, store: &Store) {
        let Some(disk) = store.disk_space() else {
            return;
        };
        // As in the percentage that `df` shows, reserved blocks do not count towards the size of the disk.
        let usable_bytes = disk.total_bytes.saturating_sub(self.rt.reserved_bytes(&store.dir));
        let shards = self.shared.shards_on_disk();
        let lacking = (usable_bytes / HISTORY_FREE_DIVISOR).saturating_sub(disk.free_bytes).div_ceil(shards);
        let allowed = self.disk_bytes().saturating_sub(lacking).max(usable_bytes / HISTORY_SMALL_DIVISOR / shards);
        while self.runs.borrow().iter().map(|run| run.bytes).sum::<u64>() > allowed {
            // How much the end of a window frees is known only once its runs have been rewritten.
            if self.give_up_grace(store) || self.has_outdated_runs() {
                return;
            }
            self.give_up_oldest();
        }
    }

    /// Gives up history at once while puts are about to be refused. Returns false if that does not make room.
    pub(super) async fn may_grow(&self, store: &Store) -> bool {
        while store.admission.space_state() > DiskSpace::Ample {
            if self.runs.borrow().is_empty() {
                return false;
            }
            if !self.give_up_grace(store) {
                self.give_up_oldest();
            }
            self.unlink_unused(store).await;
        }
        true
    }

    fn give_up_oldest(&self) {
        let oldest_ms = self.runs.borrow().iter().map(|run| run.times.until_ms).min();
        self.give_way(oldest_ms.expect("there is a run"), 0);
    }

    /// Like [`History::shorten`], for lack of space.
    pub(super) fn give_way(&self, until_ms: u64, other_bytes: u64) {
        let mut loss = self.space_loss.borrow_mut();
        loss.bytes += self.give_up(until_ms) + other_bytes;
        loss.until_ms = loss.until_ms.max(until_ms);
    }

    /// Logs what has given way, unless a recent line has, and the shard stays open to log it later.
    pub(in crate::store) fn log_space_loss(&self, store: &Store) {
        let mut loss = self.space_loss.borrow_mut();
        if loss.bytes > 0 && (self.rt.now() >= loss.log_at || store.closing.get()) {
            self.log_loss(loss.until_ms, loss.bytes, "the disk has too little free space");
            *loss = SpaceLoss { log_at: self.rt.now() + LOG_INTERVAL, ..SpaceLoss::default() };
        }
    }
}
