//! Pure. The rows of a memtable in the order of their arrival, and the arena that holds their bytes.
//!
//! Invariant: a `Slot` is kept only beside an `Rc` of the arena that it points into, and is lent out for no longer.
#![expect(unsafe_code, reason = "spans into the arena, whose bytes cursors borrow while it is written to")]

use std::cell::RefCell;
use std::ptr::NonNull;
use std::rc::Rc;

use super::chunked::ChunkedVec;
use super::spare_chunks::SpareChunks;
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::prefetch::{prefetch, prefetch_value};
use crate::base::record::{Entry, State};
use crate::base::version::Version;
use crate::store::format::block::StoredEntry;

/// The number of a slot. A key keeps its slot when it is overwritten.
pub(super) type SlotId = u32;

/// The number of bytes that are prefetched of one key or value. The hardware prefetcher handles the rest, because it
/// recognises a sequential copy.
const PREFETCH_BYTES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Slots {
    slots: ChunkedVec<Slot>,
    arena: Rc<RefCell<Arena>>,
    /// The length of all keys and values that these slots have had.
    row_bytes: u64,
}

impl Slots {
    pub(super) fn with_spares(spares: &Rc<SpareChunks>) -> Slots {
        let slots = Slots::default();
        slots.arena.borrow_mut().spares = Some(Rc::clone(spares));
        slots
    }

    /// Returns an empty list that uses the same arena.
    pub(super) fn sharing_arena(&self) -> Slots {
        Slots { slots: ChunkedVec::default(), arena: Rc::clone(&self.arena), row_bytes: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.slots.len().into()
    }

    pub(super) fn row_bytes(&self) -> u64 {
        self.row_bytes
    }

    pub(super) fn arena_bytes(&self) -> u64 {
        self.arena.borrow().used_bytes
    }

    pub(super) fn unused_bytes(&self) -> u64 {
        self.arena.borrow().unused_bytes
    }

    #[inline]
    pub(super) fn get(&self, id: SlotId) -> &Slot {
        &self.slots[id]
    }

    #[inline]
    pub(super) fn key(&self, id: SlotId) -> &[u8] {
        self.slots[id].key()
    }

    #[inline]
    pub(super) fn push(&mut self, key: &[u8], stored: StoredEntry<'_>) -> SlotId {
        let arena = &mut *self.arena.borrow_mut();
        let slot = Slot::new(arena.store(key), stored, arena);
        self.row_bytes += u64::from(slot.key.len + slot.value.len);
        self.slots.push(slot)
    }

    /// Overwrites the entry of a slot, and passes the old one to `on_replaced`. If that pushes the old value to a list
    /// with the same arena, the value is not copied.
    #[inline]
    pub(super) fn replace(&mut self, id: SlotId, stored: StoredEntry<'_>, on_replaced: impl FnOnce(Entry<'_>)) {
        let slot = &mut self.slots[id];
        self.arena.borrow_mut().last_replaced = Some(slot.value);
        on_replaced(slot.stored_entry().entry);
        *slot = Slot::new(slot.key, stored, &mut self.arena.borrow_mut());
        self.row_bytes += u64::from(slot.value.len);
    }
}

/// Copies of some slots. They stay readable, whatever happens to the memtable.
#[derive(Default)]
pub(super) struct CopiedSlots {
    slots: Vec<Slot>,
    _arena: Option<Rc<RefCell<Arena>>>,
}

impl CopiedSlots {
    /// Replaces the content with copies of the first `count` of the slots `ids`.
    pub(super) fn refill(&mut self, from: &Slots, ids: impl Iterator<Item = SlotId> + Clone, count: usize) {
        self.slots.clear();
        self.slots.reserve(count);
        self._arena = Some(Rc::clone(&from.arena));
        for id in ids.clone().take(count) {
            prefetch_value(from.get(id));
        }
        for id in ids.take(count) {
            // This is the only copy of a slot, and `_arena` keeps its bytes alive.
            self.slots.push(Slot { ..*from.get(id) });
        }
    }

    #[inline]
    pub(super) fn as_slice(&self) -> &[Slot] {
        &self.slots
    }
}

/// A key and its entry. It is not `Clone`, because a copy could outlive the arena.
pub(super) struct Slot {
    /// The version is stored in its parts, because a `Version` would add padding.
    hlc: u64,
    origin: u32,
    kind: Kind,
    late: bool,
    key: Span,
    value: Span,
}

#[derive(Clone, Copy)]
enum Kind {
    Deleted,
    Text,
    Bytes,
}

impl Slot {
    #[inline]
    fn new(key: Span, StoredEntry { entry, late }: StoredEntry<'_>, arena: &mut Arena) -> Slot {
        let (kind, value) = match entry.state {
            State::Deleted => (Kind::Deleted, Span::EMPTY),
            State::Live { value, text: true } => (Kind::Text, arena.store(value)),
            State::Live { value, text: false } => (Kind::Bytes, arena.store(value)),
        };
        Slot { hlc: entry.version.hlc, origin: entry.version.origin, kind, late, key, value }
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        // SAFETY: the owner of the slot keeps the arena alive.
        unsafe { self.key.bytes() }
    }

    #[inline]
    fn value(&self) -> &[u8] {
        // SAFETY: the owner of the slot keeps the arena alive.
        unsafe { self.value.bytes() }
    }

    #[inline]
    pub(super) fn version(&self) -> Version {
        Version { hlc: self.hlc, origin: self.origin }
    }

    #[inline]
    pub(super) fn stored_entry(&self) -> StoredEntry<'_> {
        let value = self.value();
        let state = match self.kind {
            Kind::Deleted => State::Deleted,
            Kind::Text => State::Live { value, text: true },
            Kind::Bytes => State::Live { value, text: false },
        };
        StoredEntry { entry: Entry { version: self.version(), state }, late: self.late }
    }

    #[inline]
    pub(super) fn prefetch_key(&self) {
        prefetch(self.key(), PREFETCH_BYTES_MAX);
    }

    #[inline]
    pub(super) fn prefetch_row(&self) {
        self.prefetch_key();
        prefetch(self.value(), PREFETCH_BYTES_MAX);
    }
}

/// A pointer to bytes in an arena. Packing it saves a sixth of a slot.
#[derive(Clone, Copy, PartialEq)]
#[repr(Rust, packed(4))]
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

/// Bump allocator. Chunks are filled within their capacity, so their bytes never move.
#[derive(Default)]
struct Arena {
    chunks: Vec<Vec<u8>>,
    spares: Option<Rc<SpareChunks>>,
    /// True if the last chunk has been used before. Its pages then take memory even where it is empty.
    is_last_reused: bool,
    used_bytes: u64,
    /// The empty ends of the reused chunks before the last.
    unused_bytes: u64,
    /// The value that was overwritten last. History stores it again at once, which then needs no copy.
    last_replaced: Option<Span>,
}

/// Chunk sizes double from `CHUNK_BYTES_MIN` to `CHUNK_BYTES_MAX`, so that small memtables stay small and large ones
/// rarely allocate.
const CHUNK_BYTES_MIN: usize = 4 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// A value of this length gets a chunk that a whole number of such rows fill, which may be a larger one.
const LONG_VALUE_BYTES_MIN: usize = 32 << 10;

impl Arena {
    #[inline]
    fn store(&mut self, bytes: &[u8]) -> Span {
        if bytes.is_empty() {
            return Span::EMPTY;
        }
        if self.last_replaced == Some(Span::of(bytes)) {
            return Span::of(bytes);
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
        if let Some(last) = self.chunks.last().filter(|_| self.is_last_reused) {
            self.unused_bytes += (last.capacity() - last.len()) as u64;
        }
        let capacity = if bytes_min < LONG_VALUE_BYTES_MIN {
            (CHUNK_BYTES_MIN << self.chunks.len().min(6)).clamp(bytes_min, CHUNK_BYTES_MAX)
        } else {
            // Rounding gives similar values the same capacity, so that they can reuse each other's chunks.
            let row_bytes = bytes_min + KEY_BYTES_MAX;
            CHUNK_BYTES_MAX.next_multiple_of(row_bytes.next_multiple_of(row_bytes.next_power_of_two() / 16))
        };
        let spare = self.spares.as_ref().and_then(|spares| spares.take(capacity));
        self.is_last_reused = spare.is_some();
        self.chunks.push(spare.unwrap_or_else(|| Vec::with_capacity(capacity)));
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        if let Some(spares) = &self.spares {
            for chunk in self.chunks.drain(..) {
                spares.put_back(chunk);
            }
        }
    }
}
