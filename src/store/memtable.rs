//! Pure. Sorted entries in memory: the newest data of a shard.
//!
//! ```text
//! BTreeMap< head of the key: 16 bytes | key span , slot: version, flags, value span >
//!                                          │                                │
//! arena chunks (never move, never shrink)  ▼────────────────────────────────▼
//! ```
//!
//! Keys and values are copied once into a bump arena; the tree holds spans of it beside the first sixteen key bytes,
//! so that most comparisons touch no other cache line. Eight bytes would be too few: keys begin with the name of
//! their kind (`user:`), and each comparison of equal prefixes is a cache miss (a put takes 672 ns instead of 174, a get
//! 597 instead of 158). Measured against an arena skiplist on one thread this is 2.5 to 5 times faster (the skiplist's
//! lock-free readers are of no use to a single core).
//!
//! Rejected, because the time goes into cache misses: a hash index beside the tree, which is one miss more (an overwrite
//! of one of 120 000 keys takes 270 ns instead of 315, but a get 412 instead of 380, and new keys and scans cost more);
//! a tree of our own that prefetches the paths of 8 or 32 keys level by level (a quarter of an insert, which is 2 % of a
//! PUT, for 300 lines); huge pages for the arena (no gain).
//!
//! Invariants: one entry per key, the greatest by [`Entry::order`]; bytes in the arena live as long as the
//! table and its cursors, overwritten values included (they count towards its size, so garbage is bounded by
//! rotation).
#![expect(
    unsafe_code,
    reason = "spans into the arena; safe indices would cost a second lookup per comparison"
)]

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Place;
use std::ops::Bound;
use std::ptr::NonNull;
use std::rc::Rc;

use super::format::block::Held;
use super::format::edit::TableMeta;
use crate::base::planted::{self, Bug};
use crate::base::prefetch::prefetch;
use crate::base::record::{Entry, State};
use crate::base::version::Version;

/// The active memtable of a shard, or a frozen one on its way to level 0.
#[derive(Default)]
pub struct Memtable {
    map: BTreeMap<KeyRef, Slot>,
    /// Shared with cursors, which keep the bytes alive; only the table stores into it.
    arena: Rc<RefCell<Arena>>,
    max_version: Version,
    /// `None`: nothing was inserted.
    min_version: Option<Version>,
    /// Sequence number of the last WAL group applied here.
    last_seq: u64,
    tombstones: u64,
}

/// What one entry costs besides its bytes: tree node share, spans, version.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

impl Memtable {
    /// Merges one write of WAL group `seq`. `late`: an older source may hold a greater version of the key.
    pub fn insert(&mut self, key: &[u8], entry: Entry<'_>, late: bool, seq: u64) {
        self.last_seq = self.last_seq.max(seq);
        self.max_version = self.max_version.max(entry.version);
        let min_version = self.min_version.unwrap_or(entry.version);
        self.min_version = Some(min_version.min(entry.version));
        let is_dead = |entry: &Entry<'_>| u64::from(entry.is_deletion());
        match self.map.entry(KeyRef::probe(key)) {
            Place::Occupied(mut place) => {
                let slot = place.get_mut();
                // SAFETY: the slot belongs to this table, so its span points into `self.arena`.
                let held = unsafe { slot.entry() };
                if entry.order(&held) == Ordering::Greater || planted::is(Bug::LastArrivalWins) {
                    self.tombstones += is_dead(&entry);
                    self.tombstones -= is_dead(&held);
                    *slot = Slot::new(&mut self.arena.borrow_mut(), entry, late);
                }
            }
            Place::Vacant(place) => {
                self.tombstones += is_dead(&entry);
                // The probe becomes the key: its span is pointed at the copy in the arena. One search, not two.
                let mut arena = self.arena.borrow_mut();
                place.key().span.set(arena.store(key));
                place.insert(Slot::new(&mut arena, entry, late));
            }
        }
    }

    pub fn get(&self, key: &[u8]) -> Option<Held<'_>> {
        let slot = self.map.get(&KeyRef::probe(key))?;
        Some(slot.held())
    }

    /// Entries in key order. Must not be kept over an await: copy a few, resume with `Excluded`.
    pub fn range(&self, from: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], Held<'_>)> {
        self.slots(from).map(|(key, slot)| {
            // SAFETY: keys in the map are `stored` in `self.arena`, which lives as long as `self`.
            (unsafe { key.bytes() }, slot.held())
        })
    }

    fn slots(&self, from: Bound<&[u8]>) -> impl Iterator<Item = (&KeyRef, &Slot)> {
        self.map.range((from.map(KeyRef::probe), Bound::Unbounded))
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Bytes this table is charged for: arena use and a fixed cost per entry.
    pub fn bytes(&self) -> u64 {
        self.arena.borrow().used_bytes + ENTRY_OVERHEAD_BYTES * self.map.len() as u64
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

    /// What a table made of this one would look like; `None`: it is empty. Its id is the greatest: it is the newest.
    pub(crate) fn as_table(&self) -> Option<TableMeta> {
        // SAFETY: keys in the map are `stored` in `self.arena`, which lives as long as `self`.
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

/// Reads a memtable some entries ahead, because the table may take writes between two steps and no iterator over its
/// tree may live across an await. Only the places of the entries are copied; their bytes are prefetched into the CPU
/// cache, because neighbours lie anywhere in the arena, and waiting for one row after the other costs as much as
/// everything else about a page. Without prefetching, a scan of 100 rows would cost more than if the rows were copied
/// first (101 µs instead of 86), unless the keys were written in order.
pub(crate) struct MemtableCursor {
    table: Rc<RefCell<Memtable>>,
    /// What `ahead` points into.
    arena: Rc<RefCell<Arena>>,
    ahead: Vec<(Span, Slot)>,
    /// Index of the head in `ahead`.
    at: usize,
    /// Entries per refill: amortises the descent into the tree.
    refill: usize,
}

impl MemtableCursor {
    /// Reads `refill` entries ahead of their use. There is no head before the first `seek`.
    pub(crate) fn new(table: &Rc<RefCell<Memtable>>, refill: usize) -> MemtableCursor {
        MemtableCursor {
            table: Rc::clone(table),
            arena: Rc::clone(&table.borrow().arena),
            ahead: Vec::with_capacity(refill),
            at: 0,
            refill,
        }
    }

    /// Goes to the first entry within the bound `from`.
    pub(super) fn seek(&mut self, from: Bound<&[u8]>) {
        self.ahead.clear();
        self.at = 0;
        let table = self.table.borrow();
        self.arena = Rc::clone(&table.arena);
        let slots = table.slots(from).take(self.refill);
        self.ahead
            .extend(slots.map(|(key, slot)| (key.span.get(), *slot)));
        (0..ENTRIES_FETCHED).for_each(|at| self.prefetch(at));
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
    pub(super) fn head(&self) -> Option<(&[u8], Held<'_>)> {
        let (key, slot) = self.ahead.get(self.at)?;
        // SAFETY: the key was stored in `self.arena`, as was the value, and what is stored there never moves.
        Some((unsafe { key.bytes() }, slot.held()))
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
            self.prefetch(self.at + ENTRIES_FETCHED);
            return;
        }
        if let Some((last, _)) = self.ahead.last().copied() {
            let arena = Rc::clone(&self.arena);
            // SAFETY: as in `head`; `arena` outlives the call.
            self.seek(Bound::Excluded(unsafe { last.bytes() }));
            drop(arena);
        }
    }
}

#[derive(Clone, Copy)]
struct Slot {
    /// The version in its parts: as a `Version` it would leave a gap, and an entry must fit a cache line.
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
        Slot {
            hlc: entry.version.hlc,
            origin: entry.version.origin,
            kind,
            late,
            value,
        }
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
        Version {
            hlc: self.hlc,
            origin: self.origin,
        }
    }

    /// Bound to the borrow of the slot, hence of its arena.
    fn held(&self) -> Held<'_> {
        // SAFETY: a slot is reachable only through its table or a cursor, whose arena outlives the borrow.
        let entry = unsafe { self.entry() };
        Held {
            entry,
            late: self.late,
        }
    }
}

/// Entries being fetched into the cache while one is read: enough to hide the latency, few enough for the processor
/// to keep track of them all.
const ENTRIES_FETCHED: usize = 8;
/// Bytes prefetched of one key or value. The rest is left to the processor, which recognises a copy in progress.
const PREFETCH_BYTES_MAX: usize = 256;

/// Bytes somewhere in an arena (or, for a probe, in the caller's slice).
#[derive(Clone, Copy)]
struct Span {
    start: NonNull<u8>,
    len: u32,
}

impl Span {
    const EMPTY: Span = Span {
        start: NonNull::dangling(),
        len: 0,
    };

    fn of(bytes: &[u8]) -> Span {
        let len = u32::try_from(bytes.len()).expect("keys and values are bounded by base::limits");
        Span {
            start: NonNull::from(bytes).cast(),
            len,
        }
    }

    /// # Safety
    /// The bytes the span was made of must live for `'a`.
    unsafe fn bytes<'a>(self) -> &'a [u8] {
        // SAFETY: `start` and `len` come from one slice, alive by the caller's promise; arena bytes are
        // written once before the span exists and never after.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len as usize) }
    }
}

/// A key in tree order: the first bytes as numbers, the whole for ties.
struct KeyRef {
    head: Prefix,
    span: Cell<Span>,
}

const PREFIX_BYTES: usize = 16;
/// The beginning of a key as numbers.
pub(super) type Prefix = [u64; 2];

impl KeyRef {
    /// For one lookup; must not outlive `key`, unless its span is moved into the arena.
    fn probe(key: &[u8]) -> KeyRef {
        KeyRef {
            head: prefix(key),
            span: Cell::new(Span::of(key)),
        }
    }

    /// # Safety
    /// The bytes of the key must live for `'a`.
    unsafe fn bytes<'a>(&self) -> &'a [u8] {
        // SAFETY: passed on to the caller.
        unsafe { self.span.get().bytes() }
    }
}

/// Big-endian and zero-padded, so that numbers order like the bytes; equal prefixes prove nothing.
pub(super) fn prefix(key: &[u8]) -> Prefix {
    let whole = match (key.first_chunk(), key.first_chunk::<8>(), key.last_chunk()) {
        (Some(whole), _, _) => u128::from_be_bytes(*whole),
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
    [(whole >> 64) as u64, whole as u64]
}

/// Compares two keys, given their prefixes and lengths. `rest` compares what follows the prefixes.
#[inline]
pub(super) fn order(
    own: Prefix,
    own_len: usize,
    other: Prefix,
    other_len: usize,
    rest: impl FnOnce() -> Ordering,
) -> Ordering {
    own.cmp(&other).then_with(|| {
        // Equal prefixes, and one key has no more bytes than its prefix: the other one starts with it.
        match own_len.min(other_len) <= PREFIX_BYTES {
            true => own_len.cmp(&other_len),
            false => rest(),
        }
    })
}

impl Ord for KeyRef {
    fn cmp(&self, other: &KeyRef) -> Ordering {
        let (own, others) = (self.span.get().len, other.span.get().len);
        order(self.head, own as usize, other.head, others as usize, || {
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

/// Chunks double from the first size to the second: small tables stay small, large ones allocate rarely.
const CHUNK_BYTES_MIN: usize = 4 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;

impl Arena {
    fn store(&mut self, bytes: &[u8]) -> Span {
        if bytes.is_empty() {
            return Span::EMPTY;
        }
        self.used_bytes += bytes.len() as u64;
        let fits = self
            .chunks
            .last()
            .is_some_and(|chunk| chunk.capacity() - chunk.len() >= bytes.len());
        if !fits {
            let next = (CHUNK_BYTES_MIN << self.chunks.len().min(6)).min(CHUNK_BYTES_MAX);
            self.chunks.push(Vec::with_capacity(next.max(bytes.len())));
        }
        let chunk = self
            .chunks
            .last_mut()
            .expect("a chunk was just made sure of");
        let start = chunk.len();
        chunk.extend_from_slice(bytes);
        Span::of(&chunk[start..])
    }
}

#[cfg(test)]
mod tests;
