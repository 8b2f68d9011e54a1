//! Point lookups. A lookup searches the memtables and tables from newest to oldest, and stops at the first entry that
//! no older source can supersede.
//!
//! There is only one search, and it is synchronous. A lookup that needs the disk loads the missing block and searches
//! again, so the rules are implemented only once.

use std::rc::Rc;

use super::error::FileError;
use super::format::block::{Block, StoredEntry};
use super::format::table::BlockHandle;
use super::recovery::gaps;
use super::table::Probe;
use super::{Lookup, Miss, ReadError, Store};
use crate::base::hash::KeyHash;
use crate::base::record::{Entry, OwnedEntry};

impl Store {
    /// Passes the newest entry of `key`, which may be a tombstone, to `read` without copying it. Returns `Disk` if a
    /// block that is not in memory must be read first.
    pub fn get<R>(
        &self,
        key: &[u8],
        hash: KeyHash,
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Lookup<R>, ReadError> {
        self.search(key, hash, &[], read)
    }

    /// Like [`Store::get`], but reads blocks from disk where needed, and returns a copy of the entry.
    pub async fn get_from_disk(
        &self,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<Option<OwnedEntry>, ReadError> {
        // Loaded blocks are also kept here, because the cache may be smaller than one block.
        let mut loaded: Vec<LoadedBlock> = Vec::new();
        loop {
            match self.search(key, hash, &loaded, |entry| {
                entry.map(|entry| entry.to_owned())
            })? {
                Lookup::Answer(answer) => return Ok(answer),
                Lookup::Disk(miss) => {
                    let block = miss.table.load(self.shared.cache(), miss.block).await;
                    let block = block.map_err(|error| self.on_read_error(error))?;
                    loaded.push(LoadedBlock {
                        table: miss.table.meta().id,
                        at: miss.block,
                        block,
                    });
                }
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
    fn search<R>(
        &self,
        key: &[u8],
        hash: KeyHash,
        loaded: &[LoadedBlock],
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Lookup<R>, ReadError> {
        let state = self.state.borrow();
        let answer = |entry: Option<Entry<'_>>| match state.gaps.is_empty()
            || !state
                .gaps
                .may_hide_newest(key, entry.map(|entry| entry.version))
        {
            true => Ok(Lookup::Answer(read(entry))),
            false => Err(gaps::gap_error(self.options.shard, None)),
        };
        let mut best: Option<OwnedEntry> = None;
        for memtable in state.memtables() {
            let memtable = memtable.borrow();
            match memtable.get(key) {
                Some(stored) if ends_search(&stored, &mut best) => {
                    return answer(Some(newer_of(stored.entry, best.as_ref())));
                }
                _ => {}
            }
        }
        for table in state.levels.candidates(key, hash) {
            if best
                .as_ref()
                .is_some_and(|best| table.meta().max_version < best.version)
            {
                continue;
            }
            let block = match table.probe(self.shared.cache(), key) {
                Probe::Block(block) => block,
                Probe::Load(handle) => {
                    let id = table.meta().id;
                    match loaded
                        .iter()
                        .find(|candidate| candidate.table == id && candidate.at == handle)
                    {
                        Some(candidate) => Rc::clone(&candidate.block),
                        None => {
                            return Ok(Lookup::Disk(Miss {
                                table: Rc::clone(table),
                                block: handle,
                            }));
                        }
                    }
                }
            };
            let stored = block.get(key);
            let stored = stored.map_err(|why| self.on_read_error(table.damaged_at(key, why)))?;
            if let Some(stored) = stored
                && ends_search(&stored, &mut best)
            {
                return answer(Some(newer_of(stored.entry, best.as_ref())));
            }
        }
        answer(best.as_ref().map(OwnedEntry::as_entry))
    }
}

/// A block read for one lookup.
struct LoadedBlock {
    table: u64,
    at: BlockHandle,
    block: Rc<Block>,
}

/// Returns true if no older source can hold a newer entry than `stored`. Otherwise stores the newer of `stored` and
/// `best` in `best`.
fn ends_search(stored: &StoredEntry<'_>, best: &mut Option<OwnedEntry>) -> bool {
    if !stored.late {
        return true;
    }
    if best
        .as_ref()
        .is_none_or(|best| stored.entry.order(&best.as_entry()).is_gt())
    {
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
