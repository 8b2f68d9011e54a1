//! Pure. The distinct key ranges that the streams of a core watch, indexed so that a key finds its streams.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::layout::Layout;
use crate::base::changefeed::WatchedKeys;
use crate::base::hash::Map;
use crate::base::time::Instant;
use crate::cluster::quorum::Required;

/// The streams that watch the same keys at the same level.
pub(super) struct Range {
    /// A later range has a higher id.
    pub id: u64,
    pub keys: WatchedKeys,
    pub needed: Required,
    pub layout: Rc<Layout>,
    /// Since when the sources of the layout are asked to report these keys.
    pub added_at: Instant,
    pub streams: BTreeSet<u64>,
}

#[derive(Default)]
pub(super) struct Ranges {
    by_id: BTreeMap<u64, Range>,
    by_prefix: Map<Box<[u8]>, Vec<u64>>,
    /// The number of prefixes of each length, not counting exact keys. A key costs one lookup for each length.
    lengths: BTreeMap<usize, usize>,
    last_id: u64,
}

impl Ranges {
    pub(super) fn get(&self, id: u64) -> &Range {
        &self.by_id[&id]
    }

    pub(super) fn get_mut(&mut self, id: u64) -> &mut Range {
        self.by_id.get_mut(&id).expect("a range outlasts its streams")
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.by_id.keys().copied().collect()
    }

    /// Returns the ranges with a higher id, in order.
    pub(super) fn after(&self, id: u64) -> impl Iterator<Item = &Range> {
        self.by_id.range(id + 1..).map(|(_, range)| range)
    }

    pub(super) fn find(&self, keys: &WatchedKeys, needed: Required) -> Option<u64> {
        let mut ranges = self.with_prefix(&keys.prefix);
        ranges.find(|range| range.keys.exact == keys.exact && range.needed == needed).map(|range| range.id)
    }

    pub(super) fn containing<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Range> {
        let shorter = self.lengths.range(..key.len()).map(|(length, _)| &key[..*length]);
        shorter.chain([key]).flat_map(|prefix| self.with_prefix(prefix)).filter(|range| range.keys.contains(key))
    }

    fn with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = &Range> {
        self.by_prefix.get(prefix).into_iter().flatten().map(|id| self.get(*id))
    }

    /// Adds a range without streams, and returns its id.
    pub(super) fn insert(&mut self, keys: WatchedKeys, needed: Required, layout: Rc<Layout>, now: Instant) -> u64 {
        self.last_id += 1;
        let id = self.last_id;
        self.by_prefix.entry(keys.prefix.clone()).or_default().push(id);
        if !keys.exact {
            *self.lengths.entry(keys.prefix.len()).or_default() += 1;
        }
        self.by_id.insert(id, Range { id, keys, needed, layout, added_at: now, streams: BTreeSet::new() });
        id
    }

    pub(super) fn add_stream(&mut self, id: u64, stream: u64) {
        self.get_mut(id).streams.insert(stream);
    }

    /// Removes a stream. If that was the last one of its range, removes the range too, and returns it.
    pub(super) fn remove_stream(&mut self, id: u64, stream: u64) -> Option<Range> {
        let streams = &mut self.get_mut(id).streams;
        streams.remove(&stream);
        if !streams.is_empty() {
            return None;
        }
        let range = self.by_id.remove(&id)?;
        let ids = self.by_prefix.get_mut(&range.keys.prefix)?;
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.by_prefix.remove(&range.keys.prefix);
        }
        if !range.keys.exact {
            *self.lengths.get_mut(&range.keys.prefix.len())? -= 1;
            self.lengths.retain(|_, count| *count > 0);
        }
        Some(range)
    }
}
