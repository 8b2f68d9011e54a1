//! Point lookups. A lookup searches the memtables and tables from newest to oldest, and stops at the first entry that
//! no older source can supersede.
//!
//! There is only one search, and it is synchronous. A lookup that needs the disk loads the missing block and searches
//! again, so the rules are implemented only once.

use std::rc::Rc;

use super::format::block::{Block, Held};
use super::format::table::BlockHandle;
use super::table::Probe;
use super::unreadable::Unreadable;
use super::{Got, Miss, ReadError, Store, gaps};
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
    ) -> Result<Got<R>, ReadError> {
        self.search(key, hash, &[], read)
    }

    /// Like [`Store::get`], but reads blocks from disk where needed, and returns a copy of the entry.
    pub async fn get_from_disk(
        &self,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<Option<OwnedEntry>, ReadError> {
        // Loaded blocks are also kept here, because the cache may be smaller than one block.
        let mut loaded: Vec<Loaded> = Vec::new();
        loop {
            match self.search(key, hash, &loaded, |entry| {
                entry.map(|entry| entry.to_owned())
            })? {
                Got::Answer(answer) => return Ok(answer),
                Got::Disk(miss) => {
                    let block = miss.table.load(self.shared.cache(), miss.block).await;
                    let block = block.map_err(|error| self.met(error))?;
                    loaded.push(Loaded {
                        table: miss.table.meta().id,
                        at: miss.block,
                        block,
                    });
                }
            }
        }
    }

    /// Converts the read error of a request, and wakes the background lanes so that the suspect table is scrubbed.
    pub(super) fn met(&self, error: Unreadable) -> ReadError {
        self.shared.wake();
        error.into()
    }

    /// Searches the sources from newest to oldest. An entry that is not `late` ends the search, because no older source
    /// can hold a newer one.
    fn search<R>(
        &self,
        key: &[u8],
        hash: KeyHash,
        loaded: &[Loaded],
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Result<Got<R>, ReadError> {
        let state = self.state.borrow();
        let answer = |entry: Option<Entry<'_>>| match state.gaps.is_empty()
            || !state.gaps.hide(key, entry.map(|entry| entry.version))
        {
            true => Ok(Got::Answer(read(entry))),
            false => Err(gaps::unreadable(self.options.shard, None)),
        };
        let mut best: Option<OwnedEntry> = None;
        for memtable in state.memtables() {
            let memtable = memtable.borrow();
            match memtable.get(key) {
                Some(held) if settles(&held, &mut best) => {
                    return answer(Some(greater(held.entry, best.as_ref())));
                }
                _ => {}
            }
        }
        for table in state.levels.admitting(key, hash) {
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
                        .find(|have| have.table == id && have.at == handle)
                    {
                        Some(have) => Rc::clone(&have.block),
                        None => {
                            return Ok(Got::Disk(Miss {
                                table: Rc::clone(table),
                                block: handle,
                            }));
                        }
                    }
                }
            };
            let held = block.get(key);
            let held = held.map_err(|why| self.met(table.damaged_at(key, why)))?;
            if let Some(held) = held
                && settles(&held, &mut best)
            {
                return answer(Some(greater(held.entry, best.as_ref())));
            }
        }
        answer(best.as_ref().map(OwnedEntry::as_entry))
    }
}

/// A block read for one lookup.
struct Loaded {
    table: u64,
    at: BlockHandle,
    block: Rc<Block>,
}

/// Returns true if no older source can hold a newer entry than `held`. Otherwise stores the newer of `held` and `best`
/// in `best`.
fn settles(held: &Held<'_>, best: &mut Option<OwnedEntry>) -> bool {
    if !held.late {
        return true;
    }
    if best
        .as_ref()
        .is_none_or(|best| held.entry.order(&best.as_entry()).is_gt())
    {
        *best = Some(held.entry.to_owned());
    }
    false
}

fn greater<'a>(entry: Entry<'a>, best: Option<&'a OwnedEntry>) -> Entry<'a> {
    match best.map(OwnedEntry::as_entry) {
        Some(best) if best.order(&entry).is_gt() => best,
        _ => entry,
    }
}
