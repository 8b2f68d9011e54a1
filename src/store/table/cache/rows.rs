//! The tier of the cache that holds single rows by their key. `store::cached_rows` decides when a row is valid.
//!
//! Rows are appended to the last of a queue of segments. Eviction is CLOCK, as in the raw tier: a sweep takes the first
//! segment, drops the rows that were not used, and appends the others again.
//!
//! ```text
//! record = owner u32, uses u8, text u8, key length u16, value length u16, hlc u64, origin u32, key, value
//! ```

use std::collections::VecDeque;

use super::admission::AdmissionFilter;
use crate::base::hash::{KeyHash, Map};
use crate::base::prefetch::prefetch;
use crate::base::record::{Entry, Row, State};
use crate::base::version::Version;
use crate::rt::arena::Arena;

const SEGMENT_BYTES_MIN: u64 = 1 << 10;
const SEGMENT_BYTES_MAX: u64 = 64 << 10;
/// A small cache gets small segments, so that about this many would fill it.
const SEGMENTS_MIN: u64 = 128;
/// A longer row has few neighbours in its block, which holds it compressed.
const RECORD_BYTES_MAX: usize = 2 << 10;
const HEADER_BYTES: usize = 22;
const USES_OFFSET: usize = 4;
/// The memory of a row in the index and in the admission filter, with their spare capacity.
const ENTRY_OVERHEAD_BYTES: u64 = 32;
/// Each partition of the index grows on its own, because doubling all of it would hold up the core.
const PARTITIONS: usize = 1024;
/// A row that is no longer used survives at most this many sweeps.
const USES_MAX: u8 = 3;
/// One insertion, or the release of one segment, takes at most this many sweeps.
const SWEEPS_MAX: usize = 4;
/// The part of a record that is prefetched. The processor follows a longer copy by itself.
const PREFETCH_BYTES: usize = 256;

/// Marks the rows that one shard has cached since it last dropped them all. No two shards ever get the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner(u32);

impl Owner {
    pub(crate) const FIRST: Owner = Owner(1);
}

/// The owner of a row that has been invalidated.
const NOBODY: Owner = Owner(0);

pub(super) struct RowCache {
    arena: Arena,
    segment_bytes: usize,
    capacity: u64,
    /// The places of the rows by a part of their key's hash. Of two keys that share it, only one is cached.
    index: Vec<Map<u32, Place>>,
    entries: u64,
    /// The segments that have memory, in the order of their sweeps.
    queue: VecDeque<Segment>,
    /// The segments whose memory has been returned.
    released: Vec<u32>,
    admission: AdmissionFilter,
    /// The owners whose rows are valid.
    owners: Vec<Owner>,
    last_owner: Owner,
    /// The number of segments at the front of the queue that may have rows of a former owner.
    outdated_segments: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Place {
    segment: u32,
    start: u32,
}

#[derive(Clone, Copy)]
struct Segment {
    number: u32,
    /// The end of the last record.
    end: usize,
}

/// What a sweep does with the rows that are in use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Survivors {
    /// They stay in their segment, which becomes the last.
    Stay,
    /// They move to the last segment while it has room, and the others stay.
    Move,
    /// They move to the last segment while it has room, and the others are evicted.
    MoveOrEvict,
}

/// Bytes that begin with a record.
#[derive(Clone, Copy)]
pub(super) struct Record<'a>(pub &'a [u8]);

impl<'a> Record<'a> {
    fn write(out: &mut [u8], owner: Owner, row: Row<'_>) {
        let State::Live { value, text } = row.entry.state else {
            unreachable!("tombstones are not cached");
        };
        out[..4].copy_from_slice(&owner.0.to_le_bytes());
        out[USES_OFFSET] = 0;
        out[5] = text.into();
        out[6..8].copy_from_slice(&(row.key.len() as u16).to_le_bytes());
        out[8..10].copy_from_slice(&(value.len() as u16).to_le_bytes());
        out[10..18].copy_from_slice(&row.entry.version.hlc.to_le_bytes());
        out[18..HEADER_BYTES].copy_from_slice(&row.entry.version.origin.to_le_bytes());
        let (key, rest) = out[HEADER_BYTES..].split_at_mut(row.key.len());
        key.copy_from_slice(row.key);
        rest[..value.len()].copy_from_slice(value);
    }

    #[inline]
    fn field<const N: usize>(self, offset: usize) -> [u8; N] {
        *self.0[offset..].first_chunk().expect("a record has a whole header")
    }

    #[inline]
    fn owner(self) -> Owner {
        Owner(u32::from_le_bytes(self.field(0)))
    }

    #[inline]
    pub(super) fn row(self) -> Row<'a> {
        let key_len = usize::from(u16::from_le_bytes(self.field(6)));
        let value_len = usize::from(u16::from_le_bytes(self.field(8)));
        let version = Version { hlc: u64::from_le_bytes(self.field(10)), origin: u32::from_le_bytes(self.field(18)) };
        let (key, rest) = self.0[HEADER_BYTES..].split_at(key_len);
        let state = State::Live { value: &rest[..value_len], text: self.0[5] != 0 };
        Row { key, entry: Entry { version, state } }
    }
}

#[inline]
fn record_bytes(row: Row<'_>) -> usize {
    HEADER_BYTES + row.key.len() + row.entry.value().map_or(0, <[u8]>::len)
}

/// Returns the partition and the tag of a key. They avoid the bits of the hash that select the node and the shard.
#[inline]
fn split(hash: KeyHash) -> (usize, u32) {
    let bits = hash.fingerprint();
    ((bits >> 32) as usize % PARTITIONS, bits as u32)
}

impl RowCache {
    /// Creates an empty tier without capacity, for a cache of about `cache_bytes`.
    pub(super) fn new(cache_bytes: u64) -> RowCache {
        let segment_bytes = (cache_bytes / SEGMENTS_MIN).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        let segment_bytes = segment_bytes.next_power_of_two() as usize;
        RowCache {
            arena: Arena::new(segment_bytes),
            segment_bytes,
            capacity: 0,
            index: vec![Map::default(); PARTITIONS],
            entries: 0,
            queue: VecDeque::new(),
            released: Vec::new(),
            admission: AdmissionFilter::default(),
            owners: Vec::new(),
            last_owner: NOBODY,
            outdated_segments: 0,
        }
    }

    pub(super) fn add_owner(&mut self) -> Owner {
        self.last_owner = Owner(self.last_owner.0.checked_add(1).expect("shards seldom drop their rows"));
        self.owners.push(self.last_owner);
        self.last_owner
    }

    /// Lets sweeps drop all rows of an owner, which must not be used again.
    pub(super) fn remove_owner(&mut self, owner: Owner) {
        self.owners.retain(|other| *other != owner);
        self.outdated_segments = self.queue.len();
    }

    #[inline]
    fn place(&self, hash: KeyHash) -> Option<Place> {
        let (partition, tag) = split(hash);
        self.index[partition].get(&tag).copied()
    }

    #[inline]
    fn bytes_at(&mut self, place: Place) -> &mut [u8] {
        &mut self.arena.get_mut(place.segment as usize)[place.start as usize..]
    }

    /// Returns the record of a key, and counts a use.
    #[inline]
    pub(super) fn get(&mut self, owner: Owner, key: &[u8], hash: KeyHash) -> Option<&[u8]> {
        let bytes = self.bytes_at(self.place(hash)?);
        let row = Record(bytes).row();
        if Record(bytes).owner() != owner || row.key != key {
            return None;
        }
        let len = record_bytes(row);
        bytes[USES_OFFSET] = USES_MAX.min(bytes[USES_OFFSET] + 1);
        Some(&bytes[..len])
    }

    /// Prefetches the record of a key. Returns false if there is certainly none.
    pub(super) fn prefetch(&mut self, hash: KeyHash) -> bool {
        self.place(hash).inspect(|place| prefetch(self.bytes_at(*place), PREFETCH_BYTES)).is_some()
    }

    /// Invalidates the row of a key. It stays in the index until a sweep, so that its successor is admitted at once.
    /// Returns true if the row was in use.
    pub(super) fn invalidate(&mut self, key: &[u8]) -> bool {
        if self.entries == 0 {
            return false;
        }
        let Some(place) = self.place(KeyHash::of(key)) else {
            return false;
        };
        let bytes = self.bytes_at(place);
        bytes[..4].copy_from_slice(&NOBODY.0.to_le_bytes());
        std::mem::take(&mut bytes[USES_OFFSET]) > 0
    }

    /// Returns the memory that a row would take, or `None` if it is too long.
    pub(super) fn cost_of(&self, row: Row<'_>) -> Option<u64> {
        let len = record_bytes(row);
        (len <= RECORD_BYTES_MAX.min(self.segment_bytes / 2)).then_some(len as u64 + ENTRY_OVERHEAD_BYTES)
    }

    /// Stores a row that has a value and is not too long: in free room, or else if it was offered not long ago too.
    /// Returns false if nothing has changed.
    pub(super) fn offer(&mut self, owner: Owner, row: Row<'_>, hash: KeyHash) -> bool {
        let len = record_bytes(row);
        let is_admitted = self.may_grow()
            || self.place(hash).is_some()
            || self.entries > 0 && self.admission.admits(hash.fingerprint(), len as u64, self.entries);
        if is_admitted && self.make_room(len) {
            let place = self.append(len);
            Record::write(self.bytes_at(place), owner, row);
            let (partition, tag) = split(hash);
            self.entries += u64::from(self.index[partition].insert(tag, place).is_none());
        }
        is_admitted
    }

    /// Tries to get `len` free bytes in the last segment.
    fn make_room(&mut self, len: usize) -> bool {
        for _ in 0..SWEEPS_MAX {
            if self.fits(len) || self.grow() {
                return true;
            }
            self.sweep(Survivors::Stay);
        }
        self.fits(len)
    }

    fn fits(&self, len: usize) -> bool {
        self.queue.back().is_some_and(|last| last.end + len <= self.segment_bytes)
    }

    /// Takes `len` bytes of the last segment.
    fn append(&mut self, len: usize) -> Place {
        let last = self.queue.back_mut().expect("the caller has made room");
        let place = Place { segment: last.number, start: last.end as u32 };
        last.end += len;
        place
    }

    fn may_grow(&self) -> bool {
        // The second segment is a margin for the overhead of the new rows.
        self.bytes() + 2 * self.segment_bytes as u64 <= self.capacity
    }

    /// Adds an empty segment if the capacity allows.
    fn grow(&mut self) -> bool {
        let number = self.released.last().copied().unwrap_or(self.queue.len() as u32);
        if !self.may_grow() || self.arena.acquire(number as usize).is_err() {
            return false;
        }
        self.released.pop();
        self.queue.push_back(Segment { number, end: 0 });
        true
    }

    /// Drops the invalid and unused rows of the first segment. Returns true if that has released the segment.
    fn sweep(&mut self, survivors: Survivors) -> bool {
        let Some(Segment { number, end }) = self.queue.pop_front() else {
            return false;
        };
        self.outdated_segments = self.outdated_segments.saturating_sub(1);
        let mut is_kept = survivors == Survivors::Stay;
        if is_kept {
            self.queue.push_back(Segment { number, end: 0 });
        }
        let mut start = 0;
        while start < end {
            let place = Place { segment: number, start: start as u32 };
            let record = Record(&self.arena.get(number as usize)[start..]);
            let len = record_bytes(record.row());
            let hash = KeyHash::of(record.row().key);
            let is_used = record.0[USES_OFFSET] > 0 && self.owners.contains(&record.owner());
            start += len;
            // The index may lead to a later record of the key.
            if self.place(hash) != Some(place) {
                continue;
            }
            if is_used && !self.fits(len) && survivors == Survivors::Move {
                self.queue.push_back(Segment { number, end: 0 });
                is_kept = true;
            }
            if is_used && self.fits(len) {
                self.move_to_end(hash, place, len);
            } else {
                self.evict(hash);
            }
        }
        if !is_kept {
            self.arena.release(number as usize);
            self.released.push(number);
        }
        !is_kept
    }

    /// Appends a record again, with one use less. Within one segment it moves only towards the front.
    fn move_to_end(&mut self, hash: KeyHash, from: Place, len: usize) {
        let to = self.append(len);
        if to.segment == from.segment {
            let start = from.start as usize;
            self.arena.get_mut(to.segment as usize).copy_within(start..start + len, to.start as usize);
        } else {
            let record = self.bytes_at(from)[..len].to_vec();
            self.bytes_at(to)[..len].copy_from_slice(&record);
        }
        self.bytes_at(to)[USES_OFFSET] -= 1;
        let (partition, tag) = split(hash);
        *self.index[partition].get_mut(&tag).expect("the row is in the index") = to;
    }

    fn evict(&mut self, hash: KeyHash) {
        let (partition, tag) = split(hash);
        let partition = &mut self.index[partition];
        partition.remove(&tag);
        if partition.len() < partition.capacity() / 3 {
            partition.shrink_to_fit();
        }
        self.entries -= 1;
    }

    /// Sets the capacity. What exceeds it stays until [`RowCache::shrink`] is called.
    pub(super) fn set_capacity(&mut self, capacity: u64) {
        self.capacity = capacity;
    }

    /// Returns about `bytes_max` of the memory that exceeds the capacity. Returns true if none is left.
    pub(super) fn shrink(&mut self, bytes_max: u64) -> bool {
        let target = self.bytes().saturating_sub(bytes_max).max(self.capacity);
        while self.bytes() > target {
            if !(1..SWEEPS_MAX).any(|_| self.sweep(Survivors::Move)) {
                self.sweep(Survivors::MoveOrEvict);
            }
        }
        self.bytes() <= self.capacity
    }

    /// Sweeps up to `count` segments that may have rows of a former owner.
    pub(super) fn release_outdated(&mut self, count: usize) {
        for _ in 0..count.min(self.outdated_segments) {
            self.sweep(Survivors::Move);
        }
    }

    /// Returns the memory in use, including the free parts of segments.
    pub(super) fn bytes(&self) -> u64 {
        (self.queue.len() * self.segment_bytes) as u64 + self.entries * ENTRY_OVERHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::test_size::seeds;

    fn row<'a>(key: &'a [u8], value: &'a [u8], hlc: u64) -> Row<'a> {
        let state = State::Live { value, text: hlc.is_multiple_of(2) };
        Row { key, entry: Entry { version: Version { hlc, origin: !(hlc as u32) }, state } }
    }

    #[test]
    fn a_row_is_the_last_one_offered_or_absent_and_memory_is_bounded() {
        for seed in seeds(40) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut cache = RowCache::new(0);
            let mut owner = cache.add_owner();
            let mut offered = BTreeMap::new();
            let mut hits = 0;
            cache.set_capacity(16 << 10);
            for step in 0..5000 {
                let key = rng.u32(..200).to_string().into_bytes();
                let hash = KeyHash::of(&key);
                match rng.u16(..500) {
                    0 => {
                        cache.remove_owner(owner);
                        owner = cache.add_owner();
                        offered.clear();
                    }
                    1..5 => {
                        cache.set_capacity(rng.u64(..32 << 10));
                        assert!(cache.shrink(u64::MAX) && cache.bytes() <= cache.capacity, "SEED={seed}");
                    }
                    5..10 => cache.release_outdated(2),
                    10..50 => {
                        cache.invalidate(&key);
                        offered.remove(&key);
                    }
                    _ => {
                        if let Some(record) = cache.get(owner, &key, hash) {
                            let expected = offered.get(&key).map(|(value, hlc): &(Vec<u8>, _)| row(&key, value, *hlc));
                            assert_eq!(Some(Record(record).row()), expected, "SEED={seed}");
                            hits += 1;
                        } else {
                            let value = vec![step as u8; rng.usize(..300)];
                            cache.offer(owner, row(&key, &value, step), hash);
                            offered.insert(key, (value, step));
                        }
                    }
                }
            }
            assert!(hits > 300, "SEED={seed}");
            cache.remove_owner(owner);
            cache.release_outdated(usize::MAX);
            assert_eq!(cache.bytes(), 0, "SEED={seed}");
        }
    }

    #[test]
    fn a_key_with_the_same_hash_is_a_miss() {
        let mut cache = RowCache::new(0);
        let owner = cache.add_owner();
        let hash = KeyHash::of(b"a");
        cache.set_capacity(16 << 10);
        cache.offer(owner, row(b"a", b"1", 1), hash);
        assert!(cache.get(owner, b"a", hash).is_some() && cache.get(owner, b"b", hash).is_none());
    }

    #[test]
    fn shrinking_keeps_the_rows_that_are_used() {
        let mut cache = RowCache::new(1 << 20);
        let owner = cache.add_owner();
        let keys: Vec<[u8; 4]> = (0..3000).map(u32::to_le_bytes).collect();
        cache.set_capacity(1 << 20);
        for key in &keys {
            cache.offer(owner, row(key, &[7; 200], 1), KeyHash::of(key));
        }
        let has_hot_rows =
            |cache: &mut RowCache| keys.iter().step_by(10).all(|key| cache.get(owner, key, KeyHash::of(key)).is_some());
        assert!(has_hot_rows(&mut cache));
        cache.set_capacity(100 << 10);
        assert!(cache.shrink(u64::MAX) && has_hot_rows(&mut cache));
    }
}
