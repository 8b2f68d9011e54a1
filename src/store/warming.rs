//! Fills the block cache of a core in the background, so that a start is not followed by minutes of misses.
//!
//! Tables are read from level 0 downwards until the cache is full. After that, room that becomes free is filled only if
//! all data fits, or the cache has grown much. Otherwise the misses of requests put it to better use.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::Store;
use super::compaction::pace::Pace;
use super::shared::Shared;
use super::table::Table;
use super::table::warm::{Stopped, TableWarmer};
use crate::rt::Rt;

/// The pause between two searches for tables that are not cached.
const INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two estimates of whether most data fits, each of which looks at every table.
const ESTIMATE_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Warmer {
    shared: Rc<Shared>,
    /// The largest capacity at which the cache has been full.
    filled_capacity: Cell<u64>,
    /// The room that was left when the cache last refused a block.
    unusable_room: Cell<u64>,
    /// The calls of [`Warmer::does_most_data_fit`].
    #[cfg(test)]
    pub(super) estimates: Cell<u32>,
}

impl Warmer {
    pub(crate) fn new(shared: &Rc<Shared>) -> Rc<Warmer> {
        Rc::new(Warmer {
            shared: Rc::clone(shared),
            filled_capacity: Cell::new(0),
            unusable_room: Cell::new(0),
            #[cfg(test)]
            estimates: Cell::new(0),
        })
    }

    /// Estimates the bytes that are still to be read. The cache is warm if this is 0.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        let cache = self.shared.cache();
        let room = cache.room().saturating_sub(self.unusable_room.get());
        let has_grown = cache.raw_capacity() / 5 * 4 > self.filled_capacity.get();
        let mut cold_bytes = 0;
        for store in self.shared.open_stores() {
            for table in store.levels().tables() {
                cold_bytes += table.cold_bytes(cache);
                if cold_bytes > room {
                    return if has_grown { room } else { 0 };
                }
            }
        }
        cold_bytes
    }

    /// Returns true if the warm cache will hold more than half of the data. Otherwise warming saves requests few reads.
    pub(crate) fn does_most_data_fit(&self) -> bool {
        #[cfg(test)]
        self.estimates.update(|count| count + 1);
        let cache = self.shared.cache();
        let mut data_bytes = cache.raw_capacity().saturating_sub(cache.room());
        for store in self.shared.open_stores() {
            data_bytes += store.levels().tables().map(|table| table.cold_bytes(cache)).sum::<u64>();
        }
        cache.raw_capacity() > data_bytes / 2
    }

    /// Keeps the cache warm for as long as the core runs.
    pub(crate) async fn run(self: Rc<Self>, rt: Rt) {
        let pace = Pace::new(&rt, self.shared.tunables.job_quantum);
        loop {
            if self.remaining_bytes() > 0 {
                pace.drive(self.warm_all(&rt, &pace)).await;
            }
            if self.shared.cache().room() == 0 {
                self.on_cache_full();
            }
            rt.sleep(INTERVAL).await;
        }
    }

    fn on_cache_full(&self) {
        let cache = self.shared.cache();
        self.filled_capacity.update(|capacity| capacity.max(cache.raw_capacity()));
        self.unusable_room.set(cache.room());
    }

    async fn warm_all(&self, rt: &Rt, pace: &Pace) {
        let cache = self.shared.cache();
        // The references are weak, so that replaced tables can be unlinked meanwhile.
        let mut tables = Vec::new();
        for store in self.shared.open_stores() {
            for (number, table) in store.levels().numbered() {
                tables.push((number, Rc::downgrade(&store), Rc::downgrade(table)));
            }
        }
        tables.sort_by_key(|(number, ..)| *number);
        let mut estimate_at = rt.now();
        for (_, store, table) in tables {
            pace.yield_if_due(|| false).await;
            let Some(table) = table.upgrade().filter(|table| table.cold_bytes(cache) > 0) else {
                continue;
            };
            // After a start, the cache grows from its base size while it is being filled.
            if rt.now() >= estimate_at {
                rt.disk().prefer_warming(self.does_most_data_fit());
                estimate_at = rt.now() + ESTIMATE_INTERVAL;
            }
            let is_wanted = || store.upgrade().is_some_and(|store| serves(&store, &table));
            let warmer = TableWarmer { table: &table, cache, pace, is_wanted: &is_wanted };
            match warmer.run().await {
                Ok(()) | Err(Stopped::Unwanted) => {}
                // The table is suspect now, and is to be scrubbed.
                Err(Stopped::Unreadable) => self.shared.wake(),
                Err(Stopped::CacheFull) => return self.on_cache_full(),
            }
        }
    }
}

fn serves(store: &Store, table: &Rc<Table>) -> bool {
    !store.closing.get() && store.levels().find(table.meta().id).is_some_and(|(_, other)| Rc::ptr_eq(other, table))
}
