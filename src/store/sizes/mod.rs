//! The sizes of the prefixes that have a limit, in the shards of one core (docs/decisions/0041-size-limits.md).
//!
//! Each prefix has a sample of its rows, which every write updates. The task in `reader` fills it by a scan.

mod reader;
mod sample;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::sample::{RowSize, Sample};
use super::Store;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::record::{Row, State};
use crate::base::slices::Slice;
use crate::rt::Rt;

/// The samples of one core.
#[derive(Default)]
pub(crate) struct SizeSamples {
    /// In ascending order, each with the index of its longest prefix in the list.
    prefixes: RefCell<Vec<(Rc<SampledPrefix>, Option<usize>)>>,
    has_reader: Cell<bool>,
    /// The time by which expiry was last judged.
    now_ms: Cell<u64>,
}

/// The size of a prefix on one core.
#[derive(Clone, Debug, Default)]
pub(crate) struct SliceSizes {
    pub bytes: Vec<(Slice, u64)>,
    /// False until the first scan has ended.
    pub is_complete: bool,
}

struct SampledPrefix {
    prefix: String,
    /// The seed of the hash. It is random, so that a client cannot compute keys that are never sampled.
    seed: u64,
    needs_scan: Cell<bool>,
    /// The sample that is reported.
    sample: RefCell<Sample>,
    is_complete: Cell<bool>,
    scan: RefCell<Option<Scan>>,
}

/// A scan of one prefix through the shards of a core.
struct Scan {
    /// The sample that replaces the reported one at the end. The first scan fills that directly.
    replacement: Option<Sample>,
    /// The lowest shard that has not been read completely.
    shard: u16,
    after: Option<Box<[u8]>>,
}

impl SizeSamples {
    /// Sets the prefixes and their limits. Known prefixes keep their samples.
    pub(crate) fn set_limits(&self, rt: &Rt, limits: &BTreeMap<String, u64>) {
        let known = self.prefixes.take();
        let mut prefixes = self.prefixes.borrow_mut();
        for (prefix, &max_bytes) in limits {
            let sampled = match known.iter().find(|(sampled, _)| sampled.prefix == *prefix) {
                Some((sampled, _)) => Rc::clone(sampled),
                None => Rc::new(SampledPrefix::new(prefix, rt.entropy(), max_bytes)),
            };
            sampled.sample.borrow_mut().max_bytes = max_bytes;
            // Another core may have seen rules without this prefix in between, and forgotten its size.
            sampled.sample.borrow_mut().mark_outdated();
            let parent = prefixes.iter().rposition(|(other, _)| prefix.starts_with(&other.prefix));
            prefixes.push((sampled, parent));
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.borrow().is_empty()
    }

    /// Records a row that `store` inserts.
    #[inline(never)]
    pub(super) fn on_insert(&self, store: &Store, row: Row<'_>) {
        let prefixes = self.prefixes.borrow();
        // Every prefix of the key is also a prefix of the last entry that is not above the key.
        let mut next = prefixes.partition_point(|(sampled, _)| sampled.prefix.as_bytes() <= row.key).checked_sub(1);
        while let Some((sampled, parent)) = next.map(|at| &prefixes[at]) {
            if row.key.starts_with(sampled.prefix.as_bytes()) && !row.entry.is_promise() {
                let value_bytes = match row.entry.metadata().1 {
                    State::Live { value, .. } => Some(value.len() as u32),
                    State::Deleted => None,
                };
                sampled.add(store, row, value_bytes);
            }
            debug_assert!(*parent < next, "a prefix comes before those that extend it");
            next = *parent;
        }
    }

    /// Scans all prefixes again, because rows may have appeared or vanished without a write.
    pub(crate) fn rescan(&self) {
        for (sampled, _) in self.prefixes.borrow().iter() {
            sampled.needs_scan.set(true);
        }
    }

    /// Returns the sizes that may have changed since the last call.
    pub(crate) fn take_changes(&self, now_ms: u64) -> Vec<(String, SliceSizes)> {
        // If the clock has been set back, the samples lack values that only seemed to have expired.
        if self.now_ms.replace(now_ms) > now_ms + CLOCK_SPREAD_MS {
            self.rescan();
        }
        let prefixes = self.prefixes.borrow();
        let changes = prefixes.iter().filter_map(|(sampled, _)| {
            let bytes = sampled.sample.borrow_mut().changed_sizes(now_ms)?;
            Some((sampled.prefix.clone(), SliceSizes { bytes, is_complete: sampled.is_complete.get() }))
        });
        changes.collect()
    }
}

impl SampledPrefix {
    fn new(prefix: &str, seed: u64, max_bytes: u64) -> SampledPrefix {
        SampledPrefix {
            prefix: prefix.to_owned(),
            seed,
            needs_scan: Cell::new(true),
            sample: RefCell::new(Sample::new(max_bytes)),
            is_complete: Cell::new(false),
            scan: RefCell::default(),
        }
    }

    /// Records a row of `store`. `value_bytes` is `None` for a tombstone.
    fn add(&self, store: &Store, Row { key, entry }: Row<'_>, value_bytes: Option<u32>) {
        let hash = xxh3_64_with_seed(key, self.seed);
        let size = RowSize {
            version: entry.version,
            bytes: value_bytes.map_or(0, |bytes| bytes + key.len() as u32),
            expiry_ms: entry.metadata().0.expiry_ms.unwrap_or(u64::MAX),
            shard: store.options.shard,
            slice: store.partitioner().hash(key).slice(),
        };
        self.sample.borrow_mut().add(hash, key, size);
        if let Some(Scan { replacement: Some(replacement), .. }) = &mut *self.scan.borrow_mut() {
            replacement.add(hash, key, size);
        }
    }
}
