//! Pure. The memtable: the newest rows of a shard, sorted in memory.
//!
//! ```text
//! BTreeMap< head of the key: 16 bytes | key span , slot: version, flags, value span >
//!                                          │                                │
//! arena chunks (never move, never shrink)  ▼────────────────────────────────▼
//! ```
//!
//! Keys and values are copied once into a bump arena. The B-tree holds spans of the arena beside the first sixteen
//! bytes of each key, so that most comparisons touch no other cache line. Eight bytes would be too few, because keys
//! often start with the name of their kind (`user:`), and each comparison of equal prefixes is a cache miss: a put
//! takes 672 ns instead of 174, and a get 597 instead of 158. On one thread, this design was measured to be 2.5 to 5
//! times as fast as an arena skiplist, whose lock-free readers are of no use to a single core.
//!
//! These alternatives were rejected, because the time is spent on cache misses:
//! - A hash index beside the tree adds one miss. With 120 000 keys an overwrite takes 270 ns instead of 315, but a get
//!   takes 412 instead of 380, and new keys and scans cost more.
//! - A custom tree that prefetches the paths of 8 or 32 keys level by level saves a quarter of an insert, which is 2 %
//!   of a PUT, and needs 300 lines.
//! - Huge pages for the arena gain nothing.
//!
//! Invariants:
//! - There is one entry per key, which is the greatest by [`Entry::order`].
//! - The bytes in the arena live as long as the memtable and its cursors. That includes overwritten values, which count
//!   towards the memtable's size, so freezing bounds the garbage.
#![expect(unsafe_code, reason = "spans into the arena; safe indices would cost a second lookup per comparison")]

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;
use std::ops::Bound;
use std::ptr::NonNull;
use std::rc::Rc;

use super::boundary::SkipTarget;
use super::format::block::StoredEntry;
use super::format::edit::TableMeta;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::prefetch::prefetch;
use crate::base::record::{Entry, State};
use crate::base::scan::Direction;
use crate::base::version::Version;

/// The active memtable of a shard, or a frozen one on its way to level 0.
#[derive(Default)]
pub struct Memtable {
    map: BTreeMap<KeyRef, Slot>,
    /// The storage of keys and values. Cursors share it to keep the bytes alive, but only the memtable writes to it.
    arena: Rc<RefCell<Arena>>,
    max_version: Version,
    /// The lowest version that was inserted, or `None` if the memtable is empty.
    min_version: Option<Version>,
    /// Sequence number of the last WAL group applied here.
    last_seq: u64,
    tombstones: u64,
    /// The rows that have lost here and belong to history, under the keys of history tables.
    pub(super) displaced: Option<Rc<RefCell<Memtable>>>,
}

/// The memory that one entry costs in addition to its bytes: its share of a tree node, its spans and its version.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

impl Memtable {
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
        let is_tombstone = |entry: &Entry<'_>| u64::from(entry.is_deletion());
        match self.map.entry(KeyRef::probe(key)) {
            MapEntry::Occupied(mut map_entry) => {
                let slot = map_entry.get_mut();
                // SAFETY: the slot belongs to this table, so its span points into `self.arena`.
                let existing = unsafe { slot.entry() };
                let replaces = entry.order(&existing) == Ordering::Greater || bugs::is_active(Bug::LastArrivalWins);
                on_conflict(existing, replaces);
                if replaces {
                    self.tombstones += is_tombstone(&entry);
                    self.tombstones -= is_tombstone(&existing);
                    *slot = Slot::new(&mut self.arena.borrow_mut(), entry, late);
                }
            }
            MapEntry::Vacant(map_entry) => {
                self.tombstones += is_tombstone(&entry);
                // The probe becomes the stored key, with its span redirected to the copy in the arena. That saves a
                // second search.
                let mut arena = self.arena.borrow_mut();
                map_entry.key().span.set(arena.store(key));
                map_entry.insert(Slot::new(&mut arena, entry, late));
            }
        }
    }

    pub fn get(&self, key: &[u8]) -> Option<StoredEntry<'_>> {
        let slot = self.map.get(&KeyRef::probe(key))?;
        Some(slot.stored_entry())
    }

    /// Returns the entries in key order. The iterator must not be kept across an await: copy a few entries, and resume
    /// with `Excluded`.
    pub fn range(&self, from: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], StoredEntry<'_>)> {
        self.slots(from).map(|(key, slot)| {
            // SAFETY: keys in the map are `stored` in `self.arena`, which lives as long as `crate::store::memtable`.
            (unsafe { key.bytes() }, slot.stored_entry())
        })
    }

    fn slots(&self, from: Bound<&[u8]>) -> impl Iterator<Item = (&KeyRef, &Slot)> {
        self.map.range((from.map(KeyRef::probe), Bound::Unbounded))
    }

    /// Returns the entries within the bound `to`, in descending key order.
    fn slots_in_reverse(&self, to: Bound<&[u8]>) -> impl Iterator<Item = (&KeyRef, &Slot)> {
        let bounds = (Bound::Unbounded, to.map(KeyRef::probe));
        self.map.range(bounds).rev()
    }

    /// Returns the greatest key below `boundary`, with its version.
    pub(super) fn last_before(&self, boundary: &[u8]) -> Option<(&[u8], Version)> {
        let (key, slot) = self.slots_in_reverse(Bound::Excluded(boundary)).next()?;
        // SAFETY: keys in the map are stored in `self.arena`, which is borrowed.
        Some((unsafe { key.bytes() }, slot.version()))
    }

    /// Removes a key. Its bytes stay in the arena.
    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some(slot) = self.map.remove(&KeyRef::probe(key)) {
            self.tombstones -= u64::from(slot.stored_entry().entry.is_deletion());
        }
    }

    /// Returns the number of keys.
    pub(crate) fn entries(&self) -> u64 {
        self.map.len() as u64
    }

    /// Frees the keys and values at once, and the tree as the returned iterator is consumed, one entry per item.
    pub(super) fn into_freeing(self) -> impl Iterator<Item = ()> + use<> {
        let displaced = self.displaced.and_then(Rc::into_inner).map(|displaced| displaced.into_inner().map);
        self.map.into_iter().chain(displaced.into_iter().flatten()).map(drop)
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Returns the accounted size of the memtable: the arena bytes in use, and a fixed cost per entry.
    pub fn bytes(&self) -> u64 {
        self.arena.borrow().used_bytes + ENTRY_OVERHEAD_BYTES * self.map.len() as u64 + self.displaced_bytes()
    }

    pub(super) fn displaced_bytes(&self) -> u64 {
        self.displaced.as_ref().map_or(0, |displaced| displaced.borrow().bytes())
    }

    pub fn max_version(&self) -> Version {
        self.max_version
    }

    pub(crate) fn min_version(&self) -> Option<Version> {
        self.min_version
    }

    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    pub(crate) fn tombstones(&self) -> u64 {
        self.tombstones
    }

    /// Returns the metadata of the table that a flush would produce, or `None` if the memtable is empty. The id is the
    /// greatest possible, because that table would be the newest.
    pub(crate) fn as_table(&self) -> Option<TableMeta> {
        // SAFETY: keys in the map are `stored` in `self.arena`, which lives as long as `crate::store::memtable`.
        let bytes = |(key, _): (&KeyRef, &Slot)| unsafe { key.bytes() }.to_vec();
        Some(TableMeta {
            thins_ms: None,
            id: u64::MAX,
            bytes: self.bytes(),
            smallest: self.map.first_key_value().map(bytes)?,
            largest: self.map.last_key_value().map(bytes)?,
            entries: self.map.len() as u64,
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
    /// Keeps the bytes alive that `ahead` points to.
    arena: Rc<RefCell<Arena>>,
    ahead: Vec<(Span, Slot)>,
    /// The index of the current entry in `ahead`.
    at: usize,
    /// The number of entries that are read ahead at once, which amortises the descent into the tree.
    refill: usize,
    direction: Direction,
}

/// A cursor that has used up its entries reads twice as many ahead, up to this number.
pub(super) const REFILL_MAX: usize = 128;
/// The maximum number of entries that one search for a live row examines.
const SKIP_ENTRIES_MAX: usize = 16 << 10;

impl MemtableCursor {
    /// Creates a cursor that reads `refill` entries ahead at first. It has no current entry before a `seek`.
    pub(crate) fn new(table: &Rc<RefCell<Memtable>>, refill: usize) -> MemtableCursor {
        MemtableCursor {
            table: Rc::clone(table),
            arena: Rc::clone(&table.borrow().arena),
            ahead: Vec::with_capacity(refill),
            at: 0,
            refill,
            direction: Direction::Forward,
        }
    }

    /// Sets the direction, which is forward by default.
    pub(super) fn with_direction(self, direction: Direction) -> MemtableCursor {
        MemtableCursor { direction, ..self }
    }

    /// Goes to the first key >= `key` or, in reverse, to the last key < `key`.
    pub(super) fn seek_boundary(&mut self, key: &[u8]) {
        self.seek(match self.direction {
            Direction::Forward => Bound::Included(key),
            Direction::Reverse => Bound::Excluded(key),
        });
    }

    /// Pulls `target` back so that the memtable has no live row between the current entry and the target. Returns the
    /// number of entries examined. A plain tombstone is recognised in the tree, without touching the arena.
    pub(super) fn limit_skip(&self, target: &mut SkipTarget) -> usize {
        let table = self.table.borrow();
        let Some((current, _)) = self.key().filter(|(key, _)| target.skips(key)) else {
            return 0;
        };
        if table.tombstones == table.entries() {
            return 0;
        }
        let mut examined = 0;
        let stops = |(_, slot): &(&KeyRef, &Slot)| {
            examined += 1;
            examined >= SKIP_ENTRIES_MAX || slot.stored_entry().entry.is_live_or_locked(target.now_ms)
        };
        let current = KeyRef::probe(current);
        let boundary = KeyRef::probe(&target.boundary);
        let found = match self.direction {
            Direction::Forward => table.map.range(current..boundary).find(stops),
            Direction::Reverse => table.map.range(boundary..=current).rfind(stops),
        };
        if let Some((key, _)) = found {
            // SAFETY: keys in the map are stored in the arena of `table`, which is borrowed.
            target.stop_before(unsafe { key.bytes() });
        }
        examined
    }

    /// Goes to the first entry within the bound `from`.
    pub(super) fn seek(&mut self, from: Bound<&[u8]>) {
        self.ahead.clear();
        self.at = 0;
        let table = self.table.borrow();
        self.arena = Rc::clone(&table.arena);
        // With `extend`, each slot is copied through an `Option` in unaligned pieces, which stalls the processor.
        let push = |(key, slot): (&KeyRef, &Slot)| self.ahead.push((key.span.get(), *slot));
        match self.direction {
            Direction::Forward => table.slots(from).take(self.refill).for_each(push),
            Direction::Reverse => table.slots_in_reverse(from).take(self.refill).for_each(push),
        }
        (0..PREFETCH_DISTANCE).for_each(|at| self.prefetch(at));
    }

    #[inline]
    fn prefetch(&self, at: usize) {
        if let Some((key, slot)) = self.ahead.get(at) {
            for span in [*key, slot.value] {
                // SAFETY: as in `head`.
                prefetch(unsafe { span.bytes() }, PREFETCH_BYTES_MAX);
            }
        }
    }

    /// The current key and entry, as they were when they were read ahead.
    #[inline]
    pub(super) fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        let (key, slot) = self.ahead.get(self.at)?;
        // SAFETY: the key was stored in `self.arena`, as was the value, and what is stored there never moves.
        Some((unsafe { key.bytes() }, slot.stored_entry()))
    }

    /// The current key and version.
    #[inline]
    pub(super) fn key(&self) -> Option<(&[u8], Version)> {
        let (key, slot) = self.ahead.get(self.at)?;
        // SAFETY: as in `head`.
        Some((unsafe { key.bytes() }, slot.version()))
    }

    /// Goes to the next entry.
    #[inline]
    pub(super) fn advance(&mut self) {
        self.at += 1;
        if self.at < self.ahead.len() {
            self.prefetch(self.at + PREFETCH_DISTANCE);
            return;
        }
        if let Some((last, _)) = self.ahead.last().copied() {
            if self.refill < REFILL_MAX {
                self.refill = (2 * self.refill).min(REFILL_MAX);
            }
            let arena = Rc::clone(&self.arena);
            // SAFETY: as in `head`; `arena` outlives the call.
            self.seek(Bound::Excluded(unsafe { last.bytes() }));
            drop(arena);
        }
    }
}

#[derive(Clone, Copy)]
struct Slot {
    /// The version is stored in its parts, because a `Version` would add padding, and an entry must fit in a cache
    /// line.
    hlc: u64,
    origin: u32,
    kind: Kind,
    late: bool,
    value: Span,
}

#[derive(Clone, Copy)]
enum Kind {
    Deleted,
    Text,
    Bytes,
}

impl Slot {
    fn new(arena: &mut Arena, entry: Entry<'_>, late: bool) -> Slot {
        let (kind, value) = match entry.state {
            State::Deleted => (Kind::Deleted, Span::EMPTY),
            State::Live { value, text: true } => (Kind::Text, arena.store(value)),
            State::Live { value, text: false } => (Kind::Bytes, arena.store(value)),
        };
        Slot { hlc: entry.version.hlc, origin: entry.version.origin, kind, late, value }
    }

    /// # Safety
    /// The arena the value was stored in must live for `'a`.
    unsafe fn entry<'a>(&self) -> Entry<'a> {
        // SAFETY: passed on to the caller.
        let value = unsafe { self.value.bytes() };
        let state = match self.kind {
            Kind::Deleted => State::Deleted,
            Kind::Text => State::Live { value, text: true },
            Kind::Bytes => State::Live { value, text: false },
        };
        let version = self.version();
        Entry { version, state }
    }

    fn version(&self) -> Version {
        Version { hlc: self.hlc, origin: self.origin }
    }

    /// Returns the entry, with the lifetime of the borrow of the slot, and hence of its arena.
    fn stored_entry(&self) -> StoredEntry<'_> {
        // SAFETY: a slot is reachable only through its table or a cursor, whose arena outlives the borrow.
        let entry = unsafe { self.entry() };
        StoredEntry { entry, late: self.late }
    }
}

/// The number of entries that are prefetched ahead of the current one. It is enough to hide the memory latency, and few
/// enough for the processor to track them all.
const PREFETCH_DISTANCE: usize = 8;
/// The number of bytes that are prefetched of one key or value. The hardware prefetcher handles the rest, because it
/// recognises a sequential copy.
pub(super) const PREFETCH_BYTES_MAX: usize = 256;

/// A pointer to bytes in an arena or, for a probe, in the caller's slice.
#[derive(Clone, Copy)]
struct Span {
    start: NonNull<u8>,
    len: u32,
}

impl Span {
    const EMPTY: Span = Span { start: NonNull::dangling(), len: 0 };

    fn of(bytes: &[u8]) -> Span {
        let len = u32::try_from(bytes.len()).expect("keys and values are bounded by base::limits");
        Span { start: NonNull::from(bytes).cast(), len }
    }

    /// # Safety
    /// The bytes the span was made of must live for `'a`.
    unsafe fn bytes<'a>(self) -> &'a [u8] {
        // SAFETY: `start` and `len` come from one slice, alive by the caller's promise; arena bytes are
        // written once before the span exists and never after.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len as usize) }
    }
}

/// A key in the tree. Its prefix is stored inline as integers, and the full key breaks ties.
struct KeyRef {
    head: Prefix,
    span: Cell<Span>,
}

const PREFIX_BYTES: usize = 16;
/// The first 16 bytes of a key, as integers.
pub(crate) type Prefix = [u64; 2];

impl KeyRef {
    /// Returns a key for one lookup. It must not outlive `key`, unless its span is redirected into the arena.
    fn probe(key: &[u8]) -> KeyRef {
        KeyRef { head: prefix(key), span: Cell::new(Span::of(key)) }
    }

    /// # Safety
    /// The bytes of the key must live for `'a`.
    unsafe fn bytes<'a>(&self) -> &'a [u8] {
        // SAFETY: passed on to the caller.
        unsafe { self.span.get().bytes() }
    }
}

/// Returns the prefix of a key, big-endian and zero-padded, so that prefixes order like the bytes. Equal prefixes do
/// not imply equal keys.
pub(crate) fn prefix(key: &[u8]) -> Prefix {
    let packed = match (key.first_chunk(), key.first_chunk::<8>(), key.last_chunk()) {
        (Some(packed), _, _) => u128::from_be_bytes(*packed),
        // Two overlapping loads; the bytes they share are shifted out of the second.
        (None, Some(first), Some(last)) => {
            let beyond = u128::from(u64::from_be_bytes(*last)) << (8 * (PREFIX_BYTES - key.len()));
            u128::from(u64::from_be_bytes(*first)) << 64 | beyond & u128::from(u64::MAX)
        }
        _ => {
            let mut bytes = [0; PREFIX_BYTES];
            bytes[..key.len()].copy_from_slice(key);
            u128::from_be_bytes(bytes)
        }
    };
    [(packed >> 64) as u64, packed as u64]
}

/// Compares two keys, given their prefixes and lengths. `rest` compares what follows the prefixes.
#[inline]
pub(super) fn compare_keys(
    own: Prefix,
    own_len: usize,
    other: Prefix,
    other_len: usize,
    rest: impl FnOnce() -> Ordering,
) -> Ordering {
    // Most comparisons of a search end at the first test, which is much cheaper than a three-way comparison.
    let wide = |[high, low]: Prefix| u128::from(high) << 64 | u128::from(low);
    let own = wide(own);
    let other = wide(other);
    if own > other {
        Ordering::Greater
    } else if own != other {
        Ordering::Less
    } else if own_len.min(other_len) <= PREFIX_BYTES {
        // One key is no longer than the common prefix, so the other starts with it.
        own_len.cmp(&other_len)
    } else {
        rest()
    }
}

impl Ord for KeyRef {
    #[inline]
    fn cmp(&self, other: &KeyRef) -> Ordering {
        let own = self.span.get().len;
        let others = other.span.get().len;
        compare_keys(self.head, own as usize, other.head, others as usize, || {
            // SAFETY: stored keys live as long as their table, probes as long as the call that compares them.
            unsafe { self.bytes()[PREFIX_BYTES..].cmp(&other.bytes()[PREFIX_BYTES..]) }
        })
    }
}

impl PartialOrd for KeyRef {
    fn partial_cmp(&self, other: &KeyRef) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for KeyRef {
    fn eq(&self, other: &KeyRef) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for KeyRef {}

/// Bump allocator. Chunks are filled within their capacity, so their bytes never move.
#[derive(Default)]
struct Arena {
    chunks: Vec<Vec<u8>>,
    used_bytes: u64,
}

/// Chunk sizes double from `CHUNK_BYTES_MIN` to `CHUNK_BYTES_MAX`, so that small memtables stay small and large ones
/// rarely allocate.
const CHUNK_BYTES_MIN: usize = 4 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;

impl Arena {
    #[inline]
    fn store(&mut self, bytes: &[u8]) -> Span {
        if bytes.is_empty() {
            return Span::EMPTY;
        }
        self.used_bytes += bytes.len() as u64;
        let fits = self.chunks.last().is_some_and(|chunk| chunk.capacity() - chunk.len() >= bytes.len());
        if !fits {
            self.add_chunk(bytes.len());
        }
        let chunk = self.chunks.last_mut().expect("a chunk was just allocated");
        let start = chunk.len();
        chunk.extend_from_slice(bytes);
        Span::of(&chunk[start..])
    }

    #[cold]
    fn add_chunk(&mut self, bytes_min: usize) {
        let next = (CHUNK_BYTES_MIN << self.chunks.len().min(6)).min(CHUNK_BYTES_MAX);
        self.chunks.push(Vec::with_capacity(next.max(bytes_min)));
    }
}

#[cfg(test)]
mod tests;
