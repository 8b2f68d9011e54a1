//! Tells the local shards the time, and what the state of the cluster means for their history.

use std::time::Duration;

use crate::base::history::windows::Windows;
use crate::base::limits::{CLOCK_SPREAD_MS, HISTORY_START_DELAY_MAX};
use crate::base::time::{Instant, millis};
use crate::node::coordinator::Coordinator;
use crate::node::core::{ClusterState, Core};
use crate::node::shards::Shards;
use crate::store::Store;
use crate::store::history::coverage::Coverage;

const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(in crate::node::coordinator) struct Upkeep {
    /// `None` without history.
    due: Option<Instant>,
    /// What the shards were last told.
    facts: Facts,
}

/// The state of a member, as far as history depends on it. The default is that of a standalone node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Facts {
    is_clock_doubtful: bool,
    is_bootstrapping: bool,
    /// This node joins in the current epoch, so streaming brings it the past of all its keys.
    is_joining: bool,
    /// The cluster lacks a part of the past before this time.
    history_from_ms: u64,
}

impl Upkeep {
    pub(in crate::node::coordinator) fn wake_at(&self) -> Option<Instant> {
        self.due
    }
}

impl Facts {
    fn of(cluster: &ClusterState) -> Facts {
        Facts {
            is_clock_doubtful: !cluster.peers.clocks.is_confirmed(),
            is_bootstrapping: cluster.members.bootstrap.incomplete_slices().is_some(),
            is_joining: cluster.peers.member_table.is_joining(),
            history_from_ms: cluster.peers.member_table.epoch.history_from_ms,
        }
    }

    fn apply_to(self, store: &Store, shards: &Shards) {
        let has_current_rows = !self.is_bootstrapping && !store.has_gaps();
        if !has_current_rows {
            store.history.update_coverage(Coverage::on_current_rows_lost);
        }
        store
            .history
            .update_coverage(|coverage| coverage.begin_no_earlier_than(self.history_from_ms.min(shards.wall_ms)));
        if self.is_joining {
            store.history.update_coverage(Coverage::on_past_streamed);
        }
        if !self.is_clock_doubtful {
            // History begins after the newest row, even one from the future, because what it has replaced is gone.
            let mut newest_ms = store.newest_version().wall_ms();
            if newest_ms > shards.wall_ms + millis(HISTORY_START_DELAY_MAX) {
                let horizon_ms = shards.horizon().wall_ms().max(shards.wall_ms + CLOCK_SPREAD_MS);
                newest_ms = newest_ms.min(horizon_ms);
            }
            store.history.advance(store, shards.wall_ms, shards.wall_ms.max(newest_ms + 1), has_current_rows);
        }
    }
}

impl Coordinator {
    /// Sets the windows of history.
    pub(crate) fn keep_history(&mut self, core: &Core, windows: Windows) {
        self.past.upkeep.due = windows.is_on().then(|| core.now());
        core.shards.shared.keep_history(windows);
    }

    /// Maintains the history for as long as a shard has any, and once more after that.
    #[inline]
    pub(crate) fn poll_history(&mut self, core: &Core, now: Instant) {
        if self.past.upkeep.due.is_some() || core.shards.shared.has_history() {
            self.maintain_history(core, now);
        }
    }

    #[inline(never)]
    fn maintain_history(&mut self, core: &Core, now: Instant) {
        let facts = core.cluster.as_ref().map(|cluster| Facts::of(cluster)).unwrap_or_default();
        let upkeep = &mut self.past.upkeep;
        if facts == upkeep.facts && upkeep.due > Some(now) {
            return;
        }
        upkeep.facts = facts;
        upkeep.due = core.shards.shared.has_history().then(|| now + INTERVAL);
        core.shards.open().for_each(|(_, store)| facts.apply_to(store, &core.shards));
    }
}
