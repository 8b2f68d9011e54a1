//! Pure. The memtable: the newest rows of a shard, sorted in memory.
//!
//! ```text
//! hash index: gets, overwrites ─┐
//!                               ├─▶ slot: version, flags, spans ─▶ arena: key, value
//! B+ tree: new keys, scans ─────┘
//! ```
//!
//! Keys and values are copied once into a bump arena, and each key has one slot. The time goes into cache misses, so a
//! caller with several keys lets their misses overlap through `Memtable::prefetch`. The alternatives are measured in
//! docs/decisions/0053-memtable.md.
//!
//! Invariants:
//! - There is one entry per key, which is the greatest by [`Entry::order`].
//! - The bytes in the arena live as long as the memtable and its cursors. That includes overwritten values, which count
//!   towards the memtable's size, so freezing bounds the garbage.

mod chunked;
mod hash_index;
mod slots;
pub(crate) mod spare_chunks;
mod tree;

use std::cell::RefCell;
use std::cmp::Ordering;
use std::ops::Bound;
use std::rc::Rc;

use self::hash_index::HashIndex;
use self::slots::{CopiedSlots, Slot, SlotId, Slots};
use self::spare_chunks::SpareChunks;
use self::tree::Tree;
use super::boundary::SkipTarget;
use super::format::block::StoredEntry;
use super::format::edit::TableMeta;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::KeyHash;
use crate::base::prefetch::{PREFETCH_KEYS_MAX, prefetch_value};
use crate::base::record::Entry;
use crate::base::scan::Direction;
use crate::base::version::Version;

/// The active memtable of a shard, or a frozen one on its way to level 0.
pub struct Memtable {
    slots: Slots,
    tree: Tree,
    /// If there is an index, it has every key. Otherwise lookups search the tree.
    index: Option<HashIndex>,
    max_version: Version,
    /// The lowest version that was inserted, or `None` if the memtable is empty.
    min_version: Option<Version>,
    /// Sequence number of the last WAL group applied here.
    last_seq: u64,
    tombstones: u64,
    /// The rows that have lost here and belong to history, under the keys of history tables.
    pub(super) displaced: Option<Rc<RefCell<Memtable>>>,
}

/// What one entry is charged in addition to its bytes. Its slot and its share of the tree take about that much, and
/// the index and half-empty leaves up to 30 bytes more.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// What will be done with the keys that are prefetched. A write does not need their values.
#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
}

impl Default for Memtable {
    fn default() -> Memtable {
        Memtable::new(Slots::default(), Some(HashIndex::new()))
    }
}

impl Memtable {
    fn new(slots: Slots, index: Option<HashIndex>) -> Memtable {
        Memtable {
            slots,
            tree: Tree::new(),
            index,
            max_version: Version::ZERO,
            min_version: None,
            last_seq: 0,
            tombstones: 0,
            displaced: None,
        }
    }

    /// Creates a memtable that takes its memory from `spares` if possible, and leaves it there.
    pub(super) fn with_spares(spares: &Rc<SpareChunks>) -> Memtable {
        Memtable::new(Slots::with_spares(spares), Some(HashIndex::new()))
    }

    /// Creates a memtable for rows of history, whose readers seek and never know a whole key.
    pub(super) fn without_index() -> Memtable {
        Memtable::new(Slots::default(), None)
    }

    /// Returns the memtable of the displaced rows. It has no index, and shares the arena, where their values already
    /// are. Its size is therefore [`Memtable::displaced_bytes`], and not its own [`Memtable::bytes`].
    pub(super) fn displaced_or_create(&mut self) -> Rc<RefCell<Memtable>> {
        let create = || Rc::new(RefCell::new(Memtable::new(self.slots.sharing_arena(), None)));
        Rc::clone(self.displaced.get_or_insert_with(create))
    }

    /// Inserts one row of WAL group `seq`, unless the key has a newer one. `late` is true if an older memtable or table
    /// may hold a higher version of the key.
    pub fn insert(&mut self, key: &[u8], entry: Entry<'_>, late: bool, seq: u64) {
        self.insert_with(key, entry, (late, seq), |_, _| {});
    }

    /// Like [`Memtable::insert`]. If the key has a row, `on_conflict` gets it, and whether the new row replaces it.
    #[inline]
    pub(super) fn insert_with(
        &mut self,
        key: &[u8],
        entry: Entry<'_>,
        (late, seq): (bool, u64),
        on_conflict: impl FnOnce(Entry<'_>, bool),
    ) {
        self.last_seq = self.last_seq.max(seq);
        self.max_version = self.max_version.max(entry.version);
        let min_version = self.min_version.unwrap_or(entry.version);
        self.min_version = Some(min_version.min(entry.version));
        let stored = StoredEntry { entry, late };
        let Some(id) = self.find_or_add(key, stored) else {
            return;
        };
        let existing = self.slots.get(id).stored_entry().entry;
        if entry.order(&existing) == Ordering::Greater || bugs::is_active(Bug::LastArrivalWins) {
            self.tombstones += u64::from(entry.is_deletion());
            self.tombstones -= u64::from(existing.is_deletion());
            self.slots.replace(id, stored, |existing| on_conflict(existing, true));
        } else {
            on_conflict(existing, false);
        }
    }

    /// Returns the slot that `key` already has, or else adds the key with the entry `stored` and returns `None`.
    #[inline]
    fn find_or_add(&mut self, key: &[u8], stored: StoredEntry<'_>) -> Option<SlotId> {
        let index = self.index.as_mut().map(|index| (index, KeyHash::of(key)));
        if let Some((index, hash)) = &index
            && let Some(id) = index.find(*hash, |id| self.slots.key(id) == key)
        {
            return Some(id);
        }
        let (position, found) = self.tree.search_for_insert(key, &self.slots);
        if found.is_some() {
            debug_assert!(index.is_none(), "the index has every key");
            return found;
        }
        let id = self.slots.push(key, stored);
        self.tree.insert(position, id, &self.slots);
        self.tombstones += u64::from(stored.entry.is_deletion());
        if let Some((index, hash)) = index
            && index.insert(hash, id).is_err()
        {
            self.index = None;
        }
        None
    }

    pub fn get(&self, key: &[u8]) -> Option<StoredEntry<'_>> {
        self.get_hashed(key, KeyHash::of(key))
    }

    /// Like [`Memtable::get`], for a caller that has the hash of the key.
    #[inline]
    pub(super) fn get_hashed(&self, key: &[u8], hash: KeyHash) -> Option<StoredEntry<'_>> {
        debug_assert_eq!(hash, KeyHash::of(key));
        let id = match &self.index {
            Some(index) => index.find(hash, |id| self.slots.key(id) == key)?,
            None => self.tree.search(key, &self.slots).1?,
        };
        Some(self.slots.get(id).stored_entry())
    }

    /// Brings the rows of the first [`PREFETCH_KEYS_MAX`] keys into the processor's cache. A lookup takes three
    /// dependent steps, so each step is requested for all keys before the next one needs its result.
    pub(super) fn prefetch(&self, hashes: impl Iterator<Item = KeyHash>, access: Access) {
        let Some(index) = &self.index else {
            return;
        };
        let mut requested = [None; PREFETCH_KEYS_MAX];
        for (place, hash) in requested.iter_mut().zip(hashes) {
            index.prefetch(hash);
            *place = Some(hash);
        }
        let mut slots = [None; PREFETCH_KEYS_MAX];
        for (place, hash) in slots.iter_mut().zip(requested.iter().map_while(|hash| *hash)) {
            if let Some(id) = index.find(hash, |_| true) {
                let slot = self.slots.get(id);
                prefetch_value(slot);
                *place = Some(slot);
            }
        }
        for slot in slots.iter().flatten() {
            match access {
                Access::Read => slot.prefetch_row(),
                Access::Write => slot.prefetch_key(),
            }
        }
    }

    /// Returns the entries in key order. The iterator must not be kept across an await: copy a few entries, and resume
    /// with `Excluded`.
    pub fn range(&self, from: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], StoredEntry<'_>)> {
        self.slots_from(from, Direction::Forward).map(|slot| (slot.key(), slot.stored_entry()))
    }

    fn slots_from<'a>(&'a self, from: Bound<&[u8]>, direction: Direction) -> impl Iterator<Item = &'a Slot> + use<'a> {
        self.tree.iter(from, direction, &self.slots).map(|id| self.slots.get(id))
    }

    /// Returns the greatest key below `boundary`, with its version.
    pub(super) fn last_before(&self, boundary: &[u8]) -> Option<(&[u8], Version)> {
        let slot = self.slots_from(Bound::Excluded(boundary), Direction::Reverse).next()?;
        Some((slot.key(), slot.version()))
    }

    /// Removes a key. Its slot and its bytes stay, because it may still separate two nodes of the tree.
    pub(super) fn remove(&mut self, key: &[u8]) {
        if let (position, Some(id)) = self.tree.search(key, &self.slots) {
            self.tree.remove(position);
            self.tombstones -= u64::from(self.slots.get(id).stored_entry().entry.is_deletion());
            // An index cannot forget a key. Only history removes keys, and it needs none.
            self.index = None;
        }
    }

    /// Returns the number of keys.
    pub(crate) fn entries(&self) -> u64 {
        self.tree.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries() == 0
    }

    /// Returns the accounted size of the memtable: the arena bytes in use, and a fixed cost per entry.
    pub(crate) fn bytes(&self) -> u64 {
        let displaced = self.displaced.as_ref().map_or(0, |displaced| displaced.borrow().slots.len());
        self.slots.arena_bytes() + ENTRY_OVERHEAD_BYTES * (self.slots.len() + displaced)
    }

    /// Estimates the memory that the memtable takes. [`Memtable::bytes`] leaves out the index, half-empty leaves and
    /// the empty ends of reused chunks, so that a flush depends on the rows alone.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.bytes() + self.bytes() / 4 + self.slots.unused_bytes()
    }

    /// Returns the part of [`Memtable::bytes`] that belongs to displaced rows.
    pub(super) fn displaced_bytes(&self) -> u64 {
        let Some(displaced) = &self.displaced else {
            return 0;
        };
        let slots = &displaced.borrow().slots;
        slots.row_bytes() + ENTRY_OVERHEAD_BYTES * slots.len()
    }

    pub(crate) fn max_version(&self) -> Version {
        self.max_version
    }

    pub(crate) fn min_version(&self) -> Option<Version> {
        self.min_version
    }

    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    pub(crate) fn tombstones(&self) -> u64 {
        self.tombstones
    }

    /// Returns the metadata of the table that a flush would produce, or `None` if the memtable is empty. The id is the
    /// greatest possible, because that table would be the newest.
    pub(crate) fn as_table(&self) -> Option<TableMeta> {
        let first_key = |direction| Some(self.slots_from(Bound::Unbounded, direction).next()?.key().to_vec());
        Some(TableMeta {
            thins_ms: None,
            id: u64::MAX,
            bytes: self.bytes(),
            smallest: first_key(Direction::Forward)?,
            largest: first_key(Direction::Reverse)?,
            entries: self.entries(),
            tombstones: self.tombstones,
            min_version: self.min_version?,
            max_version: self.max_version,
        })
    }
}

/// A cursor over a memtable. It reads several entries ahead, because the memtable may be written to between two steps,
/// and no iterator over its tree may live across an await.
///
/// Only the spans of the entries are copied. Their bytes are prefetched into the CPU cache, because neighbouring keys
/// may be anywhere in the arena, and waiting for one row after the other costs as much as all other work for a page.
/// Without prefetching, a scan of 100 rows would be slower than copying the rows first (101 µs instead of 86), unless
/// the keys were written in order.
pub(crate) struct MemtableCursor {
    table: Rc<RefCell<Memtable>>,
    ahead: CopiedSlots,
    /// The index of the current entry in `ahead`.
    at: usize,
    /// The number of entries that are read ahead at once, which amortises the descent into the tree.
    refill: usize,
    direction: Direction,
    prefetches_values: bool,
}

/// A cursor that has used up its entries reads twice as many ahead, up to this number.
pub(super) const REFILL_MAX: usize = 128;
/// The maximum number of entries that one search for a live row examines.
const SKIP_ENTRIES_MAX: usize = 16 << 10;
/// The number of entries that are prefetched ahead of the current one. It is enough to hide the memory latency, and few
/// enough for the processor to track them all.
const PREFETCH_DISTANCE: usize = 8;

impl MemtableCursor {
    /// Creates a cursor that reads `refill` entries ahead at first. It has no current entry before a `seek`.
    pub(crate) fn new(table: &Rc<RefCell<Memtable>>, refill: usize) -> MemtableCursor {
        MemtableCursor {
            table: Rc::clone(table),
            ahead: CopiedSlots::default(),
            at: 0,
            refill,
            direction: Direction::Forward,
            prefetches_values: true,
        }
    }

    /// Sets the direction, which is forward by default.
    pub(super) fn with_direction(self, direction: Direction) -> MemtableCursor {
        MemtableCursor { direction, ..self }
    }

    /// Goes to the first key >= `key` or, in reverse, to the last key < `key`.
    pub(super) fn seek_boundary(&mut self, key: &[u8]) {
        self.seek(self.bound_at(key));
    }

    /// Says whether the reader needs the values, as it does by default. If not, they are not prefetched.
    pub(super) fn with_values(self, prefetches_values: bool) -> MemtableCursor {
        MemtableCursor { prefetches_values, ..self }
    }

    #[inline]
    fn prefetch(&self, slot: &Slot) {
        if self.prefetches_values { slot.prefetch_row() } else { slot.prefetch_key() }
    }

    /// Returns the bound of the keys that come after `boundary` in the cursor's direction.
    fn bound_at<'k>(&self, boundary: &'k [u8]) -> Bound<&'k [u8]> {
        match self.direction {
            Direction::Forward => Bound::Included(boundary),
            Direction::Reverse => Bound::Excluded(boundary),
        }
    }

    /// Pulls `target` back so that the memtable has no live row between the current entry and the target. Returns the
    /// number of entries examined. A plain tombstone is recognised in its slot, without touching the arena.
    pub(super) fn limit_skip(&self, target: &mut SkipTarget) -> usize {
        let table = self.table.borrow();
        let Some((current, _)) = self.key().filter(|(key, _)| target.skips(key)) else {
            return 0;
        };
        if table.tombstones == table.entries() {
            return 0;
        }
        // The end is recognised by its slot, because comparing keys would touch the arena.
        let end = table.tree.iter(self.bound_at(&target.boundary), self.direction, &table.slots).next();
        let ids = table.tree.iter(Bound::Included(current), self.direction, &table.slots);
        let mut examined = 0;
        for id in ids.take_while(|id| Some(*id) != end) {
            let slot = table.slots.get(id);
            examined += 1;
            if examined >= SKIP_ENTRIES_MAX || slot.stored_entry().entry.is_live_or_locked(target.now_ms) {
                target.stop_before(slot.key());
                break;
            }
        }
        examined
    }

    /// Goes to the first entry within the bound `from`.
    pub(super) fn seek(&mut self, from: Bound<&[u8]>) {
        let table = Rc::clone(&self.table);
        let table = table.borrow();
        self.read_ahead(&table.slots, table.tree.iter(from, self.direction, &table.slots));
    }

    /// Goes to the entry after those that were read ahead.
    fn resume(&mut self) {
        let Some(last) = self.ahead.as_slice().last() else {
            return;
        };
        if self.refill < REFILL_MAX {
            self.refill = (2 * self.refill).min(REFILL_MAX);
        }
        let table = Rc::clone(&self.table);
        let table = table.borrow();
        let ids = table.tree.iter(Bound::Excluded(last.key()), self.direction, &table.slots);
        self.read_ahead(&table.slots, ids);
    }

    fn read_ahead(&mut self, slots: &Slots, ids: tree::Iter<'_>) {
        self.ahead.refill(slots, ids, self.refill);
        self.at = 0;
        for slot in self.ahead.as_slice().iter().take(PREFETCH_DISTANCE + 1) {
            self.prefetch(slot);
        }
    }

    /// The current key and entry, as they were when they were read ahead.
    #[inline]
    pub(super) fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        let slot = self.ahead.as_slice().get(self.at)?;
        Some((slot.key(), slot.stored_entry()))
    }

    /// The current key and version.
    #[inline]
    pub(super) fn key(&self) -> Option<(&[u8], Version)> {
        let slot = self.ahead.as_slice().get(self.at)?;
        Some((slot.key(), slot.version()))
    }

    /// Goes to the next entry.
    #[inline]
    pub(super) fn advance(&mut self) {
        self.at += 1;
        let ahead = self.ahead.as_slice();
        if let Some(slot) = ahead.get(self.at + PREFETCH_DISTANCE) {
            self.prefetch(slot);
        } else if self.at >= ahead.len() {
            self.resume();
        }
    }
}

#[cfg(test)]
mod tests;
