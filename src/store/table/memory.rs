//! Divides a core's memory for tables between pinned indexes and filters, and the block cache.
//!
//! Indexes and filters are pinned from level 0 downwards while they fit, because a lookup passes through the upper
//! levels, which are small, to reach the last one. The others are read in partitions, through the cache.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::Table;
use super::cache::Cache;
use super::cache::output::OutputCache;
use super::cache::sizing::{CacheGrowth, Shortage, Sizing};
use super::pinned::Pin;
use crate::rt::Rt;
use crate::store::levels::Levels;

/// The cache keeps the limit divided by this number, unless it is configured to be smaller.
const CACHE_DIVISOR: u64 = 8;
/// The interval at which the machine's spare memory is measured.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// The cache returns this much memory before it lets other tasks run.
const SHRINK_STEP_BYTES: u64 = 512 << 10;

/// The memory of one core's tables.
pub(crate) struct TableMemory {
    rt: Rt,
    pub(crate) cache: Rc<Cache>,
    sizing: Cell<Sizing>,
    /// The limit for the cache and all tables together.
    pub(crate) limit: Cell<u64>,
    /// The memory of all open tables, including those that are not yet or no longer in a tree.
    used: Rc<Cell<u64>>,
    /// The memory that was lacking at the last `fit` to pin everything.
    shortfall: Cell<u64>,
    /// An upper bound for the length of all blocks, blobs and written rows since the start.
    pub(crate) longest_item_bytes: Cell<u64>,
    /// What fits but has yet to be read.
    to_pin: RefCell<VecDeque<(Weak<Table>, Pin)>>,
    has_pin_task: Cell<bool>,
}

impl TableMemory {
    pub(crate) fn new(rt: &Rt, cache_bytes: u64, limit: u64) -> Rc<TableMemory> {
        Rc::new(TableMemory {
            rt: rt.clone(),
            cache: Rc::new(Cache::new(cache_bytes)),
            sizing: Cell::new(Sizing { base: cache_bytes, own: cache_bytes, ..Sizing::default() }),
            limit: Cell::new(limit),
            used: Rc::default(),
            shortfall: Cell::new(0),
            longest_item_bytes: Cell::new(0),
            to_pin: RefCell::default(),
            has_pin_task: Cell::new(false),
        })
    }

    /// Counts a table that has just been opened, and unpins it if the tables exceed the limit.
    pub(crate) fn admit(&self, table: &Table) {
        table.count_memory_in(&self.used);
        self.longest_item_bytes.update(|bytes| bytes.max(table.longest_item_bytes));
        for pin in Pin::ALL.into_iter().rev() {
            if self.used.get() > self.limit.get() {
                table.unpin(pin);
            }
        }
    }

    /// Returns the memory that the indexes and filters which do not fit would take.
    pub(crate) fn shortfall(&self) -> u64 {
        self.shortfall.get()
    }

    /// Chooses what is pinned of the core's trees, and gives the rest of the memory to the cache. `other_bytes` is
    /// further memory that counts towards the limit. Returns false if the tables exceed the limit even so.
    pub(crate) fn fit(self: &Rc<Self>, trees: &[Rc<Levels>], other_bytes: u64) -> bool {
        let limit = self.limit.get();
        let pinned_max = limit - self.sizing.get().base.min(limit / CACHE_DIVISOR);
        // The oldest runs of all trees count as the same level, however many runs lie above them.
        let depth = trees.iter().map(|tree| tree.depth()).max().unwrap_or(0);
        let tables_of = |level| trees.iter().flat_map(move |tree| aligned_level(tree, level, depth));
        let mut pinned = other_bytes + (0..depth).flat_map(tables_of).map(|table| table.base_bytes()).sum::<u64>();
        let mut shortfall = 0;
        let mut to_pin = VecDeque::new();
        for (level, pin) in (0..depth).flat_map(|level| Pin::ALL.map(|pin| (level, pin))) {
            for table in tables_of(level) {
                let bytes = table.pin_bytes(pin);
                if shortfall > 0 || pinned + bytes > pinned_max {
                    shortfall += bytes;
                    table.unpin(pin);
                    continue;
                }
                pinned += bytes;
                if !table.is_pinned(pin) && !table.is_suspect() {
                    to_pin.push_back((Rc::downgrade(table), pin));
                }
            }
        }
        self.shortfall.set(shortfall);
        self.resize_cache(|sizing| {
            sizing.pinned = pinned;
            sizing.own = limit.saturating_sub(pinned);
            // A shard that is being replaced may have two trees.
            sizing.shards = sizing.node_shards.min(trees.len() as u64);
            sizing.data = (0..depth).flat_map(tables_of).map(|table| table.meta_with_blobs().bytes).sum();
            self.cache.set_data_bytes(sizing.data);
        });
        let starts_task = !to_pin.is_empty() && !self.has_pin_task.replace(true);
        self.to_pin.replace(to_pin);
        if starts_task {
            self.rt.spawn(Rc::clone(self).pin_all());
        }
        pinned <= limit
    }

    /// Lets the cache grow while the machine has memory to spare, and lets background jobs use it. The node has this
    /// many `shards`.
    pub(crate) async fn let_cache_grow(self: &Rc<Self>, growth: CacheGrowth, shards: u16) {
        self.resize_cache(|sizing| {
            sizing.growth = growth;
            sizing.node_shards = shards.into();
        });
        self.measure_spare_memory().await;
        self.rt.spawn(Rc::clone(self).follow_spare_memory());
    }

    async fn follow_spare_memory(self: Rc<Self>) {
        loop {
            self.rt.sleep(MEASURE_INTERVAL).await;
            // Outside a container, the result does not matter to a core that holds little memory.
            let sizing = self.sizing.get();
            if sizing.is_bound_by_container() || self.cache.bytes() + sizing.memtables > sizing.base / 4 {
                self.measure_spare_memory().await;
            } else {
                self.update_sizing(|_| {});
            }
            self.cache.release_some_unused();
            while !self.cache.shrink(SHRINK_STEP_BYTES) {
                self.rt.yield_now().await;
            }
        }
    }

    async fn measure_spare_memory(&self) {
        let spare = self.rt.spare_memory().await;
        self.update_sizing(|sizing| {
            sizing.spare = spare;
            sizing.measured = self.cache.bytes() + sizing.memtables;
        });
    }

    /// Fits the cache to what the node holds now, and returns up to `step_bytes` of its memory. Returns true if it has
    /// no more to return.
    pub(crate) fn refit_cache(&self, step_bytes: u64) -> bool {
        self.update_sizing(|_| {});
        self.cache.shrink(step_bytes)
    }

    /// Returns true if the cache has no more memory to give up.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.sizing.get().is_exhausted()
    }

    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.sizing.get().shortage()
    }

    /// Resizes the cache for this memory of the core's memtables.
    pub(crate) fn set_memtable_bytes(&self, bytes: u64) {
        self.resize_cache(|sizing| sizing.memtables = bytes);
    }

    /// Changes the size of the cache, which returns the difference at once.
    fn resize_cache(&self, change: impl FnOnce(&mut Sizing)) {
        // What other cores have reserved meanwhile is left to `refit_cache`, whose steps are bounded.
        let in_transit = self.rt.memory_pool().in_transit();
        let before = Sizing { in_transit, ..self.sizing.get() }.capacity();
        self.update_sizing(change);
        self.cache.shrink(before.saturating_sub(self.sizing.get().capacity()) + SHRINK_STEP_BYTES);
    }

    /// Applies a change, and the memory that the node has in transit now.
    fn update_sizing(&self, change: impl FnOnce(&mut Sizing)) {
        let mut sizing = self.sizing.get();
        change(&mut sizing);
        sizing.in_transit = self.rt.memory_pool().in_transit();
        self.sizing.set(sizing);
        if sizing.decoded_capacity() < self.cache.decoded_bytes() {
            self.rt.trim_heap();
        }
        self.cache.resize(sizing.capacity(), sizing.decoded_capacity());
    }

    /// Returns the cache for the output of a background job, or `None` if only requests fill the cache.
    pub(crate) fn output_cache(&self, shard: u16) -> Option<OutputCache> {
        (self.sizing.get().growth.bytes_max > 0).then(|| OutputCache::new(&self.cache, shard))
    }

    async fn pin_all(self: Rc<Self>) {
        let next = || self.to_pin.borrow_mut().pop_front();
        while let Some((table, pin)) = next() {
            if let Some(table) = table.upgrade().filter(|table| !table.is_pinned(pin)) {
                // A failure makes the table suspect, so that it is scrubbed.
                table.pin(pin).await.ok();
            }
        }
        self.has_pin_task.set(false);
    }
}

/// Returns the tables that `tree` would have in `level` if its runs were moved down until it had `depth` levels.
fn aligned_level(tree: &Levels, level: usize, depth: usize) -> &[Rc<Table>] {
    let missing_runs = depth - tree.depth();
    match level {
        0 => tree.level(0),
        _ if level <= missing_runs => &[],
        _ => tree.level(level - missing_runs),
    }
}
