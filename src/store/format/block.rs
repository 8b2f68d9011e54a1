//! Pure. A data block: sorted entries, prefix-compressed, with restart points for binary search.
//!
//! ```text
//! payload = base_hlc u64, base_origin u32,
//!           entry*,
//!           restart u32 *          offset in the payload of every 16th entry, from entry 0
//!           restarts u32           the number of restart points, at least one
//! entry   = shared varint          length of the prefix shared with the previous key; 0 at a restart point
//!           unshared varint, value_len varint,
//!           meta u8                1 VALUE (else a tombstone), 2 TEXT, 4 LATE, 8 ORIGIN, 16 BLOB (blob.rs)
//!           hlc varint             zigzag(hlc - base_hlc), wrapping
//!           [origin varint]        when it differs from base_origin
//!           unshared bytes of the key, value
//!
//! key "b", value "1", text, hlc 258 = base, origin 7 = base:
//!   0201000000000000 07000000   00 01 01 03 00 62 31   0c000000 01000000
//! ```
//!
//! Invariants: keys strictly ascend, and between restart points `shared` is the longest common prefix. A search relies
//! on the latter to skip entries without reconstructing their keys.
//!
//! The checksum has already been verified (`format/table.rs`), but every length is checked again, so that a buggy
//! writer cannot cause an out-of-bounds read.

pub(crate) mod reverse;

use std::ops::Range;
use std::rc::Rc;

use super::Corrupt;
use super::blob::REFERENCE_BYTES;
use crate::base::codec::{Cursor, Short, put_varint, put_version};
use crate::base::limits::STORED_KEY_BYTES_MAX;
use crate::base::prefetch::prefetch;
use crate::base::record::{Entry, State};
use crate::base::version::Version;

/// A data block in memory, verified and decompressed.
#[derive(Debug)]
pub struct Block {
    payload: Box<[u8]>,
    base: Version,
    restarts: usize,
}

/// The entry that a block or memtable stores for a key, with its `late` flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredEntry<'a> {
    pub entry: Entry<'a>,
    /// True if an older memtable or table may hold a newer version of the key. When this entry arrived, its version was
    /// not newer than everything in the frozen memtables and the tables.
    pub late: bool,
}

/// Entries per restart point.
const RESTART_INTERVAL: usize = 16;
/// The size of the base version at the start of the payload.
const PROLOGUE_BYTES: usize = 12;
/// The maximum size of an entry apart from its key and value, including its share of a restart point.
const ENTRY_OVERHEAD_MAX: usize = 40;

/// How much is prefetched where a search or a cursor begins. This covers the entries between two restart points if
/// values have 100 bytes.
const PREFETCH_BYTES: usize = 2 << 10;
/// The usual length of an entry up to the end of its whole key.
const RESTART_KEY_BYTES_TYPICAL: usize = 48;

const VALUE: u8 = 1;
const TEXT: u8 = 2;
const LATE: u8 = 4;
const ORIGIN: u8 = 8;
const BLOB: u8 = 16;

impl Block {
    /// Copies `payload` and validates its restart points.
    pub fn parse(payload: &[u8]) -> Result<Block, Corrupt> {
        Block::new(payload.into())
    }

    /// Takes ownership of `payload` and validates its restart points.
    pub(crate) fn new(payload: Box<[u8]>) -> Result<Block, Corrupt> {
        let mut cursor = Cursor::new(&payload);
        let base = cursor.version()?;
        let (_, count) = payload.split_last_chunk::<4>().ok_or(Short)?;
        let restarts = u32::from_le_bytes(*count) as usize;
        let table = restarts.checked_mul(4).and_then(|n| n.checked_add(4));
        let available = payload.len() - PROLOGUE_BYTES;
        if restarts == 0 || table.is_none_or(|table| table >= available) {
            return Err(Corrupt("restart points do not fit the block"));
        }
        let block = Block { payload, base, restarts };
        if block.restart(0) != PROLOGUE_BYTES {
            return Err(Corrupt("the first restart point is not the first entry"));
        }
        let ascend = (1..restarts).all(|i| block.restart(i - 1) < block.restart(i));
        if !ascend || block.restart(restarts - 1) >= block.entries_end() {
            return Err(Corrupt("restart points do not ascend"));
        }
        Ok(block)
    }

    /// Returns the block's entry for `key`, if any. Fails if its value is in a blob file.
    pub fn get(&self, key: &[u8]) -> Result<Option<StoredEntry<'_>>, Corrupt> {
        match self.lookup(key)? {
            Some((_, true)) => Err(Corrupt("the value is in a blob file")),
            found => Ok(found.map(|(stored, _)| stored)),
        }
    }

    /// Returns the block's entry for `key`, if any, and whether it is a reference to a blob.
    pub(crate) fn lookup(&self, key: &[u8]) -> Result<Option<(StoredEntry<'_>, bool)>, Corrupt> {
        match self.find(key)? {
            Some(SearchResult { raw, is_equal: true, .. }) => Ok(Some((raw.decode(self.base)?, raw.meta & BLOB != 0))),
            _ => Ok(None),
        }
    }

    /// Finds the first entry whose key is at least `key`. The prefix which that entry shares with its predecessor is
    /// also a prefix of `key`.
    #[inline]
    fn find(&self, key: &[u8]) -> Result<Option<SearchResult<'_>>, Corrupt> {
        let entries = self.entries_from(self.restart(self.restart_before(key)?.unwrap_or(0)));
        // The offset of each entry depends on the previous one, so without a prefetch the CPU would wait for one cache
        // miss after another.
        prefetch(entries, PREFETCH_BYTES);
        let mut cursor = Cursor::new(entries);
        // The previous entry is smaller than `key`, and shares `matched` leading bytes with it.
        let mut matched = 0;
        let mut previous_key_len = 0;
        while !cursor.is_empty() {
            let remaining = cursor.rest().len();
            let raw = RawEntry::read(&mut cursor)?;
            if raw.shared > previous_key_len {
                return Err(Corrupt("an entry's shared prefix is longer than the previous key"));
            }
            previous_key_len = raw.shared + raw.suffix.len();
            if raw.shared > matched {
                continue; // It differs from `key` at the same byte as the previous entry, so it is still smaller.
            }
            // An entry that shares fewer than `matched` bytes is greater than `key`: it is greater at a byte that the
            // previous entry had in common with `key`.
            let mut is_equal = false;
            if raw.shared == matched {
                let key_suffix = key.get(matched..).unwrap_or_default();
                let common = common_prefix(raw.suffix, key_suffix);
                let (have, want) = (raw.suffix.get(common), key_suffix.get(common));
                if have < want {
                    matched += common;
                    continue;
                }
                is_equal = have == want;
            }
            let at = self.entries_end() - remaining;
            return Ok(Some(SearchResult { at, raw, is_equal }));
        }
        Ok(None)
    }

    /// Prefetches what the first step of a search reads.
    pub(crate) fn prefetch_restart_offsets(&self) {
        prefetch(&self.payload[self.entries_end()..], PREFETCH_BYTES);
    }

    /// Prefetches what the second step of a search reads.
    pub(crate) fn prefetch_restart_keys(&self) {
        for i in 0..self.restarts {
            prefetch(self.entries_from(self.restart(i)), RESTART_KEY_BYTES_TYPICAL);
        }
    }

    /// Prefetches what the last step of a search for `key` reads. A corrupt block is left for that search to report.
    pub(crate) fn prefetch_entries(&self, key: &[u8]) {
        if let Ok(Some(i)) = self.restart_before(key) {
            prefetch(self.entries_from(self.restart(i)), PREFETCH_BYTES);
        }
    }

    /// Returns the memory that this block occupies, in bytes.
    #[must_use]
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.payload.len() + size_of::<Block>() + 2 * size_of::<usize>()) as u64
    }

    /// Returns the index of the last restart point whose key is at most `key`.
    fn restart_before(&self, key: &[u8]) -> Result<Option<usize>, Corrupt> {
        let (mut low, mut high) = (0, self.restarts);
        while low < high {
            let middle = low + (high - low) / 2;
            let raw = RawEntry::read(&mut Cursor::new(self.entries_from(self.restart(middle))))?;
            if raw.shared != 0 {
                return Err(Corrupt("a restart point shares bytes"));
            }
            if raw.suffix <= key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low.checked_sub(1))
    }

    /// Returns the offset of restart point `i`, which must be less than `restarts`.
    fn restart(&self, i: usize) -> usize {
        let at = self.entries_end() + 4 * i;
        let bytes = self.payload.get(at..).and_then(<[u8]>::first_chunk::<4>);
        u32::from_le_bytes(*bytes.expect("parsing validated the restart points")) as usize
    }

    fn entries_end(&self) -> usize {
        self.payload.len() - 4 - 4 * self.restarts
    }

    fn entries_from(&self, offset: usize) -> &[u8] {
        self.payload.get(offset..self.entries_end()).unwrap_or_default()
    }
}

/// The number of leading bytes that `a` and `b` have in common.
#[inline]
pub(crate) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let common = 8 * words.take_while(|(a, b)| a == b).count();
    common + a[common..].iter().zip(&b[common..]).take_while(|(a, b)| a == b).count()
}

/// The entry at which a search stopped.
struct SearchResult<'a> {
    /// Offset of the entry.
    at: usize,
    raw: RawEntry<'a>,
    /// True if the entry's key equals the search key.
    is_equal: bool,
}

/// An entry in its encoded form, borrowed from the block.
struct RawEntry<'a> {
    shared: usize,
    suffix: &'a [u8],
    value: &'a [u8],
    meta: u8,
    /// The encoded version. A lookup decodes it only for the entry that it returns.
    version: Cursor<'a>,
}

impl<'a> RawEntry<'a> {
    #[inline(always)]
    fn read(cursor: &mut Cursor<'a>) -> Result<RawEntry<'a>, Corrupt> {
        let shared = read_length(cursor)?;
        let unshared = read_length(cursor)?;
        let value_len = read_length(cursor)?;
        if shared > STORED_KEY_BYTES_MAX || unshared > STORED_KEY_BYTES_MAX - shared {
            return Err(Corrupt("a key is longer than keys may be"));
        }
        let meta = cursor.u8()?;
        let version = cursor.clone();
        cursor.skip_varint()?;
        if meta & ORIGIN != 0 {
            cursor.skip_varint()?;
        }
        Ok(RawEntry { shared, suffix: cursor.bytes(unshared)?, value: cursor.bytes(value_len)?, meta, version })
    }

    /// Validates the flags, and decodes the version relative to the block's `base`.
    #[inline(always)]
    fn decode(&self, base: Version) -> Result<StoredEntry<'a>, Corrupt> {
        let state = match self.meta & (VALUE | TEXT) {
            0 if self.value.is_empty() => State::Deleted,
            kind if kind & VALUE != 0 => State::Live { value: self.value, text: kind & TEXT != 0 },
            _ => return Err(Corrupt("a tombstone with a value")),
        };
        if self.meta & !(VALUE | TEXT | LATE | ORIGIN) != 0 {
            if self.meta & !(TEXT | LATE | ORIGIN) != VALUE | BLOB {
                return Err(Corrupt("unknown bits in an entry"));
            }
            if self.value.len() < REFERENCE_BYTES {
                return Err(Corrupt("a reference to a blob is too short"));
            }
        }
        let mut version = self.version.clone();
        let zigzag = version.varint()?;
        let delta = (zigzag >> 1) ^ (zigzag & 1).wrapping_neg();
        let origin = match self.meta & ORIGIN {
            0 => base.origin,
            _ => u32::try_from(version.varint()?).map_err(|_| Corrupt("an origin too large"))?,
        };
        let version = Version { hlc: base.hlc.wrapping_add(delta), origin };
        Ok(StoredEntry { entry: Entry { version, state }, late: self.meta & LATE != 0 })
    }
}

/// Reads a varint that is a length.
#[inline(always)]
fn read_length(cursor: &mut Cursor<'_>) -> Result<usize, Corrupt> {
    usize::try_from(cursor.varint()?).map_err(|_| Corrupt("a length exceeds the address space"))
}

/// A cursor over a block. It is positioned before the first entry until `step` or `seek` returns true.
#[derive(Debug)]
pub struct BlockCursor {
    block: Rc<Block>,
    key: Vec<u8>,
    current: Option<CurrentEntry>,
    /// Offset of the entry after the current one.
    next: usize,
}

/// The cursor's current entry. It is decoded once, because a merge inspects it many times.
#[derive(Clone, Debug)]
struct CurrentEntry {
    version: Version,
    /// The value's position in the payload, or `None` for a tombstone.
    value: Option<Range<usize>>,
    text: bool,
    late: bool,
    is_reference: bool,
}

impl BlockCursor {
    #[must_use]
    pub fn new(block: Rc<Block>) -> BlockCursor {
        // A search begins with the restart points, which are at the end of the payload.
        block.prefetch_restart_offsets();
        prefetch(&block.payload, PREFETCH_BYTES);
        BlockCursor { block, key: Vec::new(), current: None, next: PROLOGUE_BYTES }
    }

    pub(crate) fn block(&self) -> &Rc<Block> {
        &self.block
    }

    /// Moves the cursor to just before the first entry of another block.
    pub fn enter(&mut self, block: Rc<Block>) {
        prefetch(&block.payload, PREFETCH_BYTES);
        self.block = block;
        self.rewind(PROLOGUE_BYTES);
    }

    /// Moves to the first entry whose key is at least `key`. Returns false if there is none, which leaves the cursor at
    /// the end.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool, Corrupt> {
        let found = self.block.find(key)?.map(|found| (found.at, found.raw.shared));
        let (at, shared) = found.unwrap_or((self.block.entries_end(), 0));
        self.rewind(at);
        self.key.reserve(key.len());
        self.key.extend_from_slice(key.get(..shared).unwrap_or_default());
        let has_entry = self.step()?;
        // The search trusts the order of the entries that it skips.
        if has_entry && *self.key < *key {
            return Err(Corrupt("keys of a block do not ascend"));
        }
        Ok(has_entry)
    }

    /// Moves to the next entry. Returns false, without moving, if there is none.
    pub fn step(&mut self) -> Result<bool, Corrupt> {
        let rest = self.block.entries_from(self.next);
        if rest.is_empty() {
            return Ok(false);
        }
        let mut cursor = Cursor::new(rest);
        let raw = RawEntry::read(&mut cursor)?;
        if !self.ascends(&raw) {
            return Err(Corrupt("keys of a block do not ascend"));
        }
        let found = raw.decode(self.block.base)?;
        self.next = self.block.entries_end() - cursor.rest().len();
        let (value, text) = match found.entry.state {
            State::Deleted => (None, false),
            State::Live { value, text } => (Some(self.next - value.len()..self.next), text),
        };
        self.current = Some(CurrentEntry {
            version: found.entry.version,
            value,
            text,
            late: found.late,
            is_reference: raw.meta & BLOB != 0,
        });
        self.key.truncate(raw.shared);
        self.key.extend_from_slice(raw.suffix);
        Ok(true)
    }

    /// The current key and entry.
    #[must_use]
    #[inline]
    pub fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        let current = self.current.as_ref()?;
        let state = match current.value.clone() {
            None => State::Deleted,
            Some(range) => State::Live { value: self.block.payload.get(range).unwrap_or_default(), text: current.text },
        };
        let entry = Entry { version: current.version, state };
        let late = current.late;
        Some((&self.key, StoredEntry { entry, late }))
    }

    /// Returns true if the current entry holds a reference to a blob in place of its value.
    #[inline]
    pub(crate) fn is_reference(&self) -> bool {
        self.current.as_ref().is_some_and(|entry| entry.is_reference)
    }

    /// The current key and version.
    #[must_use]
    #[inline]
    pub(crate) fn key(&self) -> Option<(&[u8], Version)> {
        let current = self.current.as_ref()?;
        Some((&self.key, current.version))
    }

    /// Returns true if the key of `raw` is greater than the current key. Except at restart points, the byte that
    /// decides this also proves that `shared` is the longest common prefix.
    fn ascends(&self, raw: &RawEntry<'_>) -> bool {
        match (self.key.get(raw.shared), raw.suffix.first()) {
            (_, None) => self.current.is_none() && raw.shared == 0,
            (None, Some(_)) => raw.shared == self.key.len(),
            (Some(_), Some(_)) if raw.shared == 0 => raw.suffix > self.key.as_slice(),
            (Some(before), Some(after)) => before < after,
        }
    }

    fn rewind(&mut self, offset: usize) {
        self.key.clear();
        self.current = None;
        self.next = offset;
    }
}

/// Builds the data blocks of a table, one after another. Keys ascend strictly across all blocks.
#[derive(Debug, Default)]
pub struct BlockBuilder {
    payload: Vec<u8>,
    base: Version,
    restarts: Vec<u32>,
    entries: usize,
    tombstones: usize,
    last_key: Option<Vec<u8>>,
}

impl BlockBuilder {
    /// Appends an entry. Panics if `key` is not greater than the previous key, because an unsorted table would give
    /// wrong results permanently.
    pub fn add(&mut self, key: &[u8], entry: Entry<'_>, late: bool) {
        self.add_stored(key, StoredEntry { entry, late }, false);
    }

    /// Like [`BlockBuilder::add`], but the entry may hold a reference to a blob in place of its value.
    pub(crate) fn add_stored(&mut self, key: &[u8], stored: StoredEntry<'_>, is_reference: bool) {
        assert!(key.len() <= STORED_KEY_BYTES_MAX, "the key exceeds the maximum length");
        let common = match &self.last_key {
            None => 0,
            Some(last) => {
                let common = common_prefix(last, key);
                let ascends = last.get(common) < key.get(common) && common < key.len();
                assert!(ascends, "keys of a table must ascend");
                common
            }
        };
        if self.entries == 0 {
            self.base = stored.entry.version;
            put_version(&mut self.payload, self.base);
        }
        let shared = if self.entries.is_multiple_of(RESTART_INTERVAL) {
            let offset = u32::try_from(self.payload.len());
            self.restarts.push(offset.expect("blocks are finished long before 4 GiB"));
            0
        } else {
            common
        };
        self.put(key, shared, stored, is_reference);
        let last = self.last_key.get_or_insert_default();
        last.truncate(common);
        last.extend_from_slice(&key[common..]);
    }

    fn put(&mut self, key: &[u8], shared: usize, stored: StoredEntry<'_>, is_reference: bool) {
        let StoredEntry { entry, late } = stored;
        let suffix = &key[shared..];
        let (mut meta, value) = match entry.state {
            State::Deleted => (0, &[][..]),
            State::Live { value, text: false } => (VALUE, value),
            State::Live { value, text: true } => (VALUE | TEXT, value),
        };
        if is_reference {
            meta |= BLOB;
        }
        if late {
            meta |= LATE;
        }
        if entry.version.origin != self.base.origin {
            meta |= ORIGIN;
        }
        let delta = entry.version.hlc.wrapping_sub(self.base.hlc);
        put_varint(&mut self.payload, shared as u64);
        put_varint(&mut self.payload, suffix.len() as u64);
        put_varint(&mut self.payload, value.len() as u64);
        self.payload.push(meta);
        put_varint(&mut self.payload, (delta << 1) ^ (delta >> 63).wrapping_neg());
        if meta & ORIGIN != 0 {
            put_varint(&mut self.payload, u64::from(entry.version.origin));
        }
        self.payload.extend_from_slice(suffix);
        self.payload.extend_from_slice(value);
        self.entries += 1;
        self.tombstones += usize::from(entry.is_purgeable());
    }

    /// Finishes the current block, which must not be empty, and returns its payload. The next `add` starts a new block.
    pub fn finish(&mut self) -> BuiltBlock {
        assert!(self.entries > 0, "an empty block has no first key");
        for restart in self.restarts.drain(..) {
            self.payload.extend_from_slice(&restart.to_le_bytes());
        }
        let restarts = self.entries.div_ceil(RESTART_INTERVAL) as u32;
        self.payload.extend_from_slice(&restarts.to_le_bytes());
        BuiltBlock {
            payload: std::mem::take(&mut self.payload),
            entries: std::mem::take(&mut self.entries),
            tombstones: std::mem::take(&mut self.tombstones),
        }
    }

    /// Takes back the buffer of a finished block for reuse.
    pub fn recycle(&mut self, mut payload: Vec<u8>) {
        if self.payload.capacity() < payload.capacity() && self.entries == 0 {
            payload.clear();
            self.payload = payload;
        }
    }

    /// Returns the number of entries in the current block.
    #[must_use]
    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Returns an upper bound on the length of the payload after this entry is added.
    #[must_use]
    pub(crate) fn bytes_with(&self, key: &[u8], entry: &Entry<'_>) -> usize {
        let value_len = entry.value().map_or(0, <[u8]>::len);
        self.bytes() + ENTRY_OVERHEAD_MAX + key.len() + value_len
    }

    /// Returns the length of the payload, including the restart points that `finish` appends.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.payload.len() + 4 * self.restarts.len() + 4
    }

    /// The last key added, if any, even if it went into an earlier block.
    #[must_use]
    pub fn last_key(&self) -> Option<&[u8]> {
        self.last_key.as_deref()
    }
}

/// A finished block.
#[derive(Debug)]
pub struct BuiltBlock {
    pub payload: Vec<u8>,
    pub entries: usize,
    pub tombstones: usize,
}

#[cfg(test)]
mod tests;
