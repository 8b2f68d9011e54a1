//! Point lookups. A lookup searches the memtables and tables from newest to oldest, and stops at the first entry that
//! no older source can supersede. If no memtable has the key, a cached row stands for all tables (`cached_rows`).
//!
//! There is only one search, and it is synchronous. A lookup that needs the disk loads the missing block or blob and
//! searches again, so the rules are implemented only once.

use std::cmp::Ordering;
use std::rc::Rc;

use super::error::FileError;
use super::format::blob::{BlobRef, fingerprint};
use super::format::block::StoredEntry;
use super::merge::blobs::resolved;
use super::recovery::gaps;
use super::table::Table;
use super::table::blobs::{Blob, BlobValue};
use super::table::cache::DiskRead;
use super::table::lookup::{LoadedParts, Part};
use super::table::pinned::Pin;
use super::{Lookup, Miss, Missing, ReadError, Store};
use crate::base::bugs::{self, Bug};
use crate::base::hash::KeyHash;
use crate::base::limits::SMALL_REQUEST_BYTES_MAX;
use crate::base::record::{Entry, OwnedEntry};
use crate::base::version::Version;

impl Store {
    /// Passes the newest entry of `key`, which may be a tombstone, to `read` without copying it. Returns `Disk` if a
    /// block or a blob that is not in memory must be read first. `hash` must be that of `key`.
    #[inline]
    pub fn get<R>(
        &self,
        key: &[u8],
        hash: KeyHash,
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Lookup<R>, ReadError> {
        self.complete_record_of(key);
        self.search(key, hash, const { &Loaded::new(BlobSource::Cache) }, read)
    }

    /// Like [`Store::get`], but reads blocks from disk where needed, and returns a copy of the entry.
    pub async fn get_from_disk(&self, key: &[u8], hash: KeyHash) -> Result<Option<OwnedEntry>, ReadError> {
        self.get_whole(key, hash, Loaded::default()).await
    }

    /// Returns the newest version of `key`. It reads blocks from disk where needed, but no blob.
    pub(crate) async fn version_from_disk(&self, key: &[u8], hash: KeyHash) -> Result<Option<Version>, ReadError> {
        let entry = self.get_whole(key, hash, Loaded::new(BlobSource::Nowhere)).await?;
        Ok(entry.map(|entry| entry.version))
    }

    /// Like [`Store::get`], but needs no blob. Only the version and the metadata of the entry are meaningful.
    pub(super) fn get_without_blob<R>(
        &self,
        key: &[u8],
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Lookup<R>, ReadError> {
        self.search(key, KeyHash::of(key), &Loaded::new(BlobSource::Nowhere), read)
    }

    async fn get_whole(&self, key: &[u8], hash: KeyHash, mut loaded: Loaded) -> Result<Option<OwnedEntry>, ReadError> {
        match self.get_within(key, hash, &mut loaded, usize::MAX).await? {
            Lookup::Answer(entry) => Ok(entry),
            Lookup::Disk(_) => unreachable!("no value is longer than the limit"),
        }
    }

    /// Like [`Store::get_from_disk`], but returns `Disk` instead of reading a blob or a large block of more than
    /// `bytes_max`. The caller can then reserve the memory, and call this again with the same `loaded`.
    pub(crate) async fn get_within(
        &self,
        key: &[u8],
        hash: KeyHash,
        loaded: &mut Loaded,
        bytes_max: usize,
    ) -> Result<Lookup<Option<OwnedEntry>>, ReadError> {
        let cache = self.shared.cache();
        let failed = |error| self.on_read_error(error).for_key(key);
        let part_bytes_max = bytes_max.max(SMALL_REQUEST_BYTES_MAX);
        loop {
            self.complete_record_of(key);
            match self.search(key, hash, loaded, |entry| entry.map(|entry| entry.to_owned()))? {
                Lookup::Disk(Miss(Missing::Part(table, part)))
                    if table.location(part).bytes as usize <= part_bytes_max =>
                {
                    let at = table.location(part);
                    loaded.last_read = cache.disk_read(table.block_id(at.offset), at.bytes);
                    table.load(cache, &mut loaded.parts, part).await.map_err(failed)?;
                }
                Lookup::Disk(Miss(Missing::Blob(blob) | Missing::Value(blob, _)))
                    if blob.value_bytes() <= bytes_max =>
                {
                    let value = match blob.cached(cache) {
                        Some(value) => value,
                        None => {
                            loaded.last_read = cache.disk_read(blob.cache_id(), blob.reference.blob_bytes);
                            blob.read(Some(cache)).await.map_err(failed)?
                        }
                    };
                    loaded.blobs.push((blob.reference, value));
                }
                other => return Ok(other),
            }
        }
    }

    /// Converts the read error of a request, and wakes the background lanes so that the suspect table is scrubbed.
    pub(super) fn on_read_error(&self, error: FileError) -> ReadError {
        self.shared.wake();
        error.into()
    }

    /// Searches the sources from newest to oldest. An entry that is not `late` ends the search, because no older source
    /// can hold a newer one.
    #[inline]
    fn search<R>(
        &self,
        key: &[u8],
        hash: KeyHash,
        loaded: &Loaded,
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Lookup<R>, ReadError> {
        let state = self.state.borrow();
        let active = state.active.borrow();
        match active.get_hashed(key, hash) {
            Some(StoredEntry { entry, late: false }) if state.gaps.is_empty() => Ok(Lookup::Answer(read(Some(entry)))),
            in_active => self.search_all(key, hash, in_active, loaded, read),
        }
    }

    /// The general case of [`Store::search`], given the result from the active memtable.
    #[inline(never)]
    fn search_all<R>(
        &self,
        key: &[u8],
        hash: KeyHash,
        in_active: Option<StoredEntry<'_>>,
        loaded: &Loaded,
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Lookup<R>, ReadError> {
        let state = self.state.borrow();
        let answer = |entry: Option<Entry<'_>>| {
            if state.gaps.is_empty() || !state.gaps.may_hide_newest(key, entry.map(|entry| entry.version)) {
                Ok(Lookup::Answer(read(entry)))
            } else {
                Err(gaps::gap_error(self.options.shard, None).for_key(key))
            }
        };
        let mut best: Option<OwnedEntry> = None;
        if let Some(stored) = in_active.filter(|stored| ends_search(stored, &mut best)) {
            return answer(Some(stored.entry));
        }
        for memtable in state.frozen.iter().rev() {
            let memtable = memtable.borrow();
            match memtable.get_hashed(key, hash) {
                Some(stored) if ends_search(&stored, &mut best) => {
                    return answer(Some(newer_of(stored.entry, best.as_ref())));
                }
                _ => {}
            }
        }
        let in_memtable = best.is_some() && !bugs::is_active(Bug::CachedRowHidesLateRow);
        if !in_memtable && let Some(row) = self.cached_row(key, hash) {
            return answer(Some(row.entry()));
        }
        // A search for the version alone may return a reference as if it were the value.
        let finds_value = loaded.blob_source != BlobSource::Nowhere || bugs::is_active(Bug::ReferenceCachedAsRow);
        self.search_tables(state.levels.candidates(key, hash), key, hash, loaded, best, |entry, is_blob| {
            if finds_value && !in_memtable {
                self.on_table_lookup(key, hash, entry.filter(|_| !is_blob), loaded.last_read);
            }
            answer(entry)
        })
    }

    /// Continues a search in the tables. `best` is the newest of the late entries so far. Only the blob of the newest
    /// entry is read, so a corrupt value that has been superseded does no harm. `answer` also learns whether the value
    /// is from a blob.
    fn search_tables<'t, R>(
        &self,
        tables: impl Iterator<Item = &'t Rc<Table>>,
        key: &[u8],
        hash: KeyHash,
        loaded: &Loaded,
        mut best: Option<OwnedEntry>,
        answer: impl FnOnce(Option<Entry<'_>>, bool) -> Result<Lookup<R>, ReadError>,
    ) -> Result<Lookup<R>, ReadError> {
        let answer_with = |found: Option<Found<'_>>| match found {
            None => answer(None, false),
            Some(found) => match self.blob_value(found, loaded) {
                Ok(value) => answer(Some(resolved(found.entry, value.as_ref())), value.is_some()),
                // A gap may hide a newer row, which only `answer` finds out.
                Err(Miss(Missing::Blob(blob))) if self.state.borrow().gaps.is_empty() => {
                    Ok(Lookup::Disk(Miss(Missing::Value(blob, found.entry.version))))
                }
                Err(miss) => Ok(Lookup::Disk(miss)),
            },
        };
        let mut best_blob = None;
        let cache = self.shared.cache();
        let mut tables = tables.peekable();
        while let Some(table) = tables.next() {
            if best.as_ref().is_some_and(|best| table.meta().max_version < best.version) {
                continue;
            }
            let missing = |part: Part| Ok(Lookup::Disk(Miss(Missing::Part(Rc::clone(table), part))));
            // The last table has the key if it exists at all, so its filter is not worth a read.
            if !table.is_pinned(Pin::Filter) && tables.peek().is_some() {
                match table.probe_filter(cache, &loaded.parts, hash) {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(part) => return missing(part),
                }
            }
            let block = match table.probe(cache, &loaded.parts, key) {
                Ok(block) => block,
                Err(part) => return missing(part),
            };
            let found = block.lookup(key);
            let found = found.map_err(|why| self.on_read_error(table.damaged_at(key, why)).for_key(key))?;
            let Some((StoredEntry { entry, late }, is_reference)) = found else {
                continue;
            };
            let needs_blob = is_reference && loaded.blob_source != BlobSource::Nowhere;
            let blob = needs_blob.then(|| table.blob(&entry));
            let found = Found::new(entry, &blob);
            let is_newest = match best.as_ref().map(OwnedEntry::as_entry) {
                None => true,
                Some(best) => match self.order(found, Found::new(best, &best_blob), loaded) {
                    Ok(order) => order.is_gt(),
                    Err(miss) => return Ok(Lookup::Disk(miss)),
                },
            };
            match (is_newest, late) {
                (true, false) => return answer_with(Some(found)),
                (true, true) => {
                    best = Some(entry.to_owned());
                    best_blob = blob;
                }
                (false, false) => break,
                (false, true) => {}
            }
        }
        answer_with(best.as_ref().map(|best| Found::new(best.as_entry(), &best_blob)))
    }

    /// Orders two entries by [`Entry::order`]. As in a merge, their blobs are needed only if they have the same version
    /// and are not copies of one write.
    fn order(&self, one: Found<'_>, other: Found<'_>, loaded: &Loaded) -> Result<Ordering, Miss> {
        if one.entry.version != other.entry.version {
            return Ok(one.entry.order(&other.entry));
        }
        if one.blob.or(other.blob).is_some() && one.fingerprint() == other.fingerprint() {
            return Ok(Ordering::Equal);
        }
        let value = self.blob_value(one, loaded)?;
        let other_value = self.blob_value(other, loaded)?;
        let other = resolved(other.entry, other_value.as_ref());
        Ok(resolved(one.entry, value.as_ref()).order(&other))
    }

    /// Returns the value of an entry if it is in a blob file, or the `Miss` if that blob must be read first.
    fn blob_value(&self, found: Found<'_>, loaded: &Loaded) -> Result<Option<BlobValue>, Miss> {
        let value = |blob: &Blob| {
            let value = self.blob_in_memory(blob, loaded);
            value.ok_or_else(|| Miss(Missing::Blob(blob.clone())))
        };
        found.blob.map(value).transpose()
    }

    fn blob_in_memory(&self, blob: &Blob, loaded: &Loaded) -> Option<BlobValue> {
        if loaded.blob_source == BlobSource::Cache {
            return blob.cached(self.shared.cache());
        }
        let found = loaded.blobs.iter().find(|(at, _)| *at == blob.reference);
        found.map(|(_, value)| Rc::clone(value))
    }
}

/// An entry of the key that is looked up. If `blob` is set, the entry holds a reference in place of its value.
#[derive(Clone, Copy)]
struct Found<'a> {
    entry: Entry<'a>,
    blob: Option<&'a Blob>,
}

impl<'a> Found<'a> {
    fn new(entry: Entry<'a>, blob: &'a Option<Blob>) -> Found<'a> {
        let blob = blob.as_ref();
        Found { entry, blob }
    }

    fn fingerprint(self) -> Option<(usize, u32)> {
        match self.blob {
            Some(blob) => Some(blob.reference.fingerprint()),
            None => self.entry.value().map(fingerprint),
        }
    }
}

/// The blocks and blobs that one lookup has read. They are kept here because the cache may be too small for them.
#[derive(Default)]
pub(crate) struct Loaded {
    parts: LoadedParts,
    blobs: Vec<(BlobRef, BlobValue)>,
    blob_source: BlobSource,
    last_read: Option<DiskRead>,
}

/// Where a search looks for the value of a reference.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum BlobSource {
    /// Among the blobs that the lookup has read, so that it has checked their length.
    #[default]
    Loaded,
    Cache,
    /// The search returns the reference, because only its version is needed.
    Nowhere,
}

impl Loaded {
    const fn new(blob_source: BlobSource) -> Loaded {
        Loaded { parts: Vec::new(), blobs: Vec::new(), blob_source, last_read: None }
    }
}

/// Returns true if no older source can hold a newer entry than `stored`. Otherwise stores the newer of `stored` and
/// `best` in `best`.
fn ends_search(stored: &StoredEntry<'_>, best: &mut Option<OwnedEntry>) -> bool {
    if !stored.late {
        return true;
    }
    if best.as_ref().is_none_or(|best| stored.entry.order(&best.as_entry()).is_gt()) {
        *best = Some(stored.entry.to_owned());
    }
    false
}

fn newer_of<'a>(entry: Entry<'a>, best: Option<&'a OwnedEntry>) -> Entry<'a> {
    match best.map(OwnedEntry::as_entry) {
        Some(best) if best.order(&entry).is_gt() => best,
        _ => entry,
    }
}
