//! Divides a core's memory for tables between pinned indexes and filters, and the block cache.
//!
//! Indexes and filters are pinned from level 0 downwards while they fit, because a lookup passes through the upper
//! levels, which are small, to reach the last one. The others are read in partitions, through the cache.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use super::Table;
use super::cache::Cache;
use super::pinned::Pin;
use crate::base::limits::CACHE_BYTES_MIN;
use crate::rt::Rt;
use crate::store::format::edit::LEVELS;
use crate::store::levels::Levels;

/// The cache keeps the limit divided by this number, unless it is configured to be smaller.
const CACHE_DIVISOR: u64 = 8;

/// The memory of one core's tables.
pub(crate) struct TableMemory {
    rt: Rt,
    pub(crate) cache: Rc<Cache>,
    /// The configured capacity of the cache.
    cache_bytes: u64,
    /// The limit for the cache and all tables together.
    pub(crate) limit: Cell<u64>,
    /// The memory of all open tables, including those that are not yet or no longer in a tree.
    used: Rc<Cell<u64>>,
    /// The memory that was lacking at the last `fit` to pin everything.
    shortfall: Cell<u64>,
    /// What fits but has yet to be read.
    to_pin: RefCell<VecDeque<(Weak<Table>, Pin)>>,
    has_pin_task: Cell<bool>,
}

impl TableMemory {
    pub(crate) fn new(rt: &Rt, cache_bytes: u64) -> Rc<TableMemory> {
        Rc::new(TableMemory {
            rt: rt.clone(),
            cache: Rc::new(Cache::new(cache_bytes)),
            cache_bytes,
            limit: Cell::new(u64::MAX),
            used: Rc::default(),
            shortfall: Cell::new(0),
            to_pin: RefCell::default(),
            has_pin_task: Cell::new(false),
        })
    }

    /// Counts a table that has just been opened, and unpins it if the tables exceed the limit.
    pub(crate) fn admit(&self, table: &Table) {
        table.count_memory_in(&self.used);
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
        let pinned_max = limit - self.cache_bytes.min(limit / CACHE_DIVISOR);
        let tables_of = |level| trees.iter().flat_map(move |tree| tree.level(level));
        let mut pinned = other_bytes + (0..LEVELS).flat_map(tables_of).map(|table| table.base_bytes()).sum::<u64>();
        let mut shortfall = 0;
        let mut to_pin = VecDeque::new();
        for (level, pin) in (0..LEVELS).flat_map(|level| Pin::ALL.map(|pin| (level, pin))) {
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
        self.cache.resize(limit.saturating_sub(pinned).max(CACHE_BYTES_MIN).min(self.cache_bytes));
        let starts_task = !to_pin.is_empty() && !self.has_pin_task.replace(true);
        self.to_pin.replace(to_pin);
        if starts_task {
            self.rt.spawn(Rc::clone(self).pin_all());
        }
        pinned <= limit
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
