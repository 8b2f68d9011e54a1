//! The tables of the tree by level, as an immutable snapshot that is replaced as a whole.
//!
//! A reader clones the `Rc`, and may keep its snapshot for any length of time. Tables that a compaction has replaced
//! are closed and unlinked when the last snapshot that contains them is dropped.
//!
//! A *level* is a position in the tree: level 0 has the flushed tables, and the next ones are the sorted runs, newest
//! first, of which none is empty. The manifest lists each level under a *number*, which may be higher, so that a run
//! can come or go without an edit of all older ones.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::format::edit::TableMeta;
use super::key_order::prefix;
use super::table::Table;
use crate::base::hash::KeyHash;

/// A snapshot of the tree. `levels[0]` is ordered newest first, and deeper levels are disjoint and in key order.
pub(crate) struct Levels {
    levels: Vec<Level>,
    /// The number of each level in the manifest.
    numbers: Vec<u8>,
    /// True while an ingestion appends to the oldest run.
    is_oldest_run_filling: bool,
}

/// The tables of one level. Snapshots share the levels that an edit leaves alone, so a flush is quick in any tree.
#[derive(Clone, Default)]
struct Level {
    tables: Rc<[Rc<Table>]>,
    /// The key bounds of each table, in the same order.
    bounds: Rc<[Bounds]>,
    /// The id of each table with its position, by ascending id.
    positions: Rc<[(u64, usize)]>,
    totals: Totals,
}

impl Level {
    fn find(&self, id: u64) -> Option<&Rc<Table>> {
        let (_, at) = self.positions[self.positions.binary_search_by_key(&id, |(id, _)| *id).ok()?];
        Some(&self.tables[at])
    }

    /// Returns the level with the given number after an edit.
    fn with_edit(&self, number: u8, removed: &BTreeSet<u64>, added: &[Rc<Table>]) -> Level {
        let mut entries: Vec<_> = self.tables.iter().zip(self.bounds.iter().copied()).collect();
        entries.retain(|(table, _)| !removed.contains(&table.meta().id));
        entries.extend(added.iter().map(|table| (table, Bounds::of(table))));
        if number == 0 {
            // Flushes run one after the other, so a larger id is a newer table.
            entries.sort_by_key(|(table, _)| std::cmp::Reverse(table.meta().id));
        } else {
            entries.sort_by(|(a, a_bounds), (b, b_bounds)| {
                a_bounds.first.cmp(&b_bounds.first).then_with(|| a.meta().smallest.cmp(&b.meta().smallest))
            });
            for ((before, before_bounds), (after, after_bounds)) in entries.iter().zip(entries.iter().skip(1)) {
                let is_disjoint = before_bounds.ends_before(before, after_bounds.first, &after.meta().smallest);
                assert!(is_disjoint, "tables of level {number} overlap");
            }
        }
        let mut tables = Vec::with_capacity(entries.len());
        let mut positions = Vec::with_capacity(entries.len());
        let mut totals = Totals::default();
        for (table, _) in &entries {
            positions.push((table.meta().id, tables.len()));
            tables.push(Rc::clone(table));
            totals = totals.plus(Totals::of(table));
        }
        positions.sort_unstable();
        let bounds = entries.iter().map(|(_, bounds)| *bounds).collect();
        Level { tables: tables.into(), bounds, positions: positions.into(), totals }
    }
}

/// Sums over some tables. They are computed when the tree changes, so that no frequent question needs every table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub tables: u64,
    pub entries: u64,
    pub tombstones: u64,
    /// The length of the tables' own files.
    pub bytes: u64,
    pub bytes_with_blobs: u64,
    /// The size of the largest table, with its blobs.
    pub largest_table_bytes: u64,
}

impl Totals {
    fn of(table: &Rc<Table>) -> Totals {
        let TableMeta { entries, tombstones, bytes, .. } = *table.meta();
        let bytes_with_blobs = table.meta_with_blobs().bytes;
        Totals { tables: 1, entries, tombstones, bytes, bytes_with_blobs, largest_table_bytes: bytes_with_blobs }
    }

    fn plus(self, other: Totals) -> Totals {
        Totals {
            tables: self.tables + other.tables,
            entries: self.entries + other.entries,
            tombstones: self.tombstones + other.tombstones,
            bytes: self.bytes + other.bytes,
            bytes_with_blobs: self.bytes_with_blobs + other.bytes_with_blobs,
            largest_table_bytes: self.largest_table_bytes.max(other.largest_table_bytes),
        }
    }
}

/// A lookup probes the Bloom filters of this many runs together.
const RUNS_PER_PROBE: usize = 4;

/// The prefixes of the smallest and the largest key of a table. The bounds of a level are contiguous in memory, and
/// nearly always decide a comparison without touching the table.
#[derive(Clone, Copy)]
struct Bounds {
    first: u128,
    last: u128,
}

impl Bounds {
    fn of(table: &Rc<Table>) -> Bounds {
        Bounds { first: key_prefix(&table.meta().smallest), last: key_prefix(&table.meta().largest) }
    }

    /// Whether the table begins after `key`, whose [`key_prefix`] is `key_start`.
    #[inline]
    fn starts_after(&self, table: &Table, key_start: u128, key: &[u8]) -> bool {
        self.first > key_start || self.first == key_start && &table.meta().smallest[..] > key
    }

    /// Whether the table ends before `key`, whose [`key_prefix`] is `key_start`.
    #[inline]
    fn ends_before(&self, table: &Table, key_start: u128, key: &[u8]) -> bool {
        self.last < key_start || self.last == key_start && &table.meta().largest[..] < key
    }
}

/// Returns the prefix of a key as an integer. Unequal prefixes are ordered like their keys; equal ones decide nothing.
#[inline]
fn key_prefix(key: &[u8]) -> u128 {
    let [high, low] = prefix(key);
    u128::from(high) << 64 | u128::from(low)
}

impl Levels {
    /// Sorts the tables, which may come in any order, into levels by their numbers.
    pub(crate) fn new(tables: impl IntoIterator<Item = (u8, Rc<Table>)>) -> Levels {
        Levels { levels: vec![Level::default()], numbers: vec![0], is_oldest_run_filling: false }.with_edit(&[], tables)
    }

    /// The snapshot after an edit: without the `removed` ids, with `added` in their levels.
    pub(crate) fn with_edit(&self, removed: &[u64], added: impl IntoIterator<Item = (u8, Rc<Table>)>) -> Levels {
        // The tables to add to each level that changes, by its number.
        let mut changed: BTreeMap<u8, Vec<Rc<Table>>> = BTreeMap::new();
        for (number, _) in removed.iter().filter_map(|id| self.find(*id)) {
            changed.entry(number).or_default();
        }
        for (number, table) in added {
            changed.entry(number).or_default().push(table);
        }
        let removed: BTreeSet<u64> = removed.iter().copied().collect();
        let mut by_number: BTreeMap<u8, Level> = self.numbers.iter().copied().zip(self.levels.clone()).collect();
        for (number, added) in changed {
            let level = by_number.entry(number).or_default();
            *level = level.with_edit(number, &removed, &added);
        }
        by_number.retain(|number, level| *number == 0 || !level.tables.is_empty());
        let (numbers, levels) = by_number.into_iter().unzip();
        Levels { levels, numbers, ..*self }
    }

    /// The snapshot in which the runs have these numbers.
    pub(crate) fn renumbered(&self, run_numbers: &[u8]) -> Levels {
        let numbers = [&[0], run_numbers].concat();
        assert!(numbers.len() == self.depth() && numbers.is_sorted_by(|a, b| a < b), "the runs keep their order");
        Levels { levels: self.levels.clone(), numbers, ..*self }
    }

    pub(crate) fn with_oldest_run_filling(&self, is_oldest_run_filling: bool) -> Levels {
        Levels { levels: self.levels.clone(), numbers: self.numbers.clone(), is_oldest_run_filling }
    }

    pub(crate) fn is_oldest_run_filling(&self) -> bool {
        self.is_oldest_run_filling && self.depth() > 1
    }

    /// Returns the table with this id, and the number of its level.
    pub(crate) fn find(&self, id: u64) -> Option<(u8, &Rc<Table>)> {
        self.numbers.iter().zip(&self.levels).find_map(|(number, level)| Some((*number, level.find(id)?)))
    }

    /// Returns the totals of all tables.
    pub(crate) fn totals(&self) -> Totals {
        self.levels.iter().map(|level| level.totals).fold(Totals::default(), Totals::plus)
    }

    pub(crate) fn totals_of(&self, level: usize) -> Totals {
        self.levels[level].totals
    }

    /// Bytes of the indexes and filters of all tables.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.tables().map(|table| table.memory_bytes()).sum()
    }

    /// Returns how many levels there are, including level 0.
    pub(crate) fn depth(&self) -> usize {
        self.levels.len()
    }

    /// Returns the number that each level has in the manifest.
    pub(crate) fn numbers(&self) -> &[u8] {
        &self.numbers
    }

    /// Returns every table, level by level.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Rc<Table>> {
        self.levels.iter().flat_map(|level| level.tables.iter())
    }

    /// Returns every table with the number of its level.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u8, &Rc<Table>)> {
        let levels = self.numbers.iter().zip(&self.levels);
        levels.flat_map(|(number, level)| level.tables.iter().map(move |table| (*number, table)))
    }

    /// Returns the tables whose key range contains `key`, newest first.
    pub(crate) fn overlapping<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Rc<Table>> {
        let key_start = key_prefix(key);
        let lower = (1..self.depth()).filter_map(move |level| self.in_run(level, key_start, key));
        self.in_level_0(key_start, key).chain(lower)
    }

    /// Returns the tables whose key range contains `key` and that no pinned Bloom filter rules out, newest first.
    pub(crate) fn candidates<'a>(&'a self, key: &'a [u8], hash: KeyHash) -> impl Iterator<Item = &'a Rc<Table>> {
        let key_start = key_prefix(key);
        // Each filter probe is a CPU cache miss. Several filters are probed before any result is used, so that the
        // misses overlap.
        let lower = (1..self.depth()).step_by(RUNS_PER_PROBE).flat_map(move |first| {
            let tables: [_; RUNS_PER_PROBE] = std::array::from_fn(|at| self.in_run(first + at, key_start, key));
            let passes = tables.map(|table| table.is_some_and(|table| table.may_hold(hash)));
            (0..RUNS_PER_PROBE).filter_map(move |at| tables[at].filter(|_| passes[at]))
        });
        self.in_level_0(key_start, key).filter(move |table| table.may_hold(hash)).chain(lower)
    }

    /// Returns the tables of level 0 whose key range contains `key`.
    #[inline]
    fn in_level_0<'a>(&'a self, key_start: u128, key: &'a [u8]) -> impl Iterator<Item = &'a Rc<Table>> {
        let has = move |(table, bounds): &(&Rc<Table>, &Bounds)| {
            !bounds.starts_after(table, key_start, key) && !bounds.ends_before(table, key_start, key)
        };
        self.levels[0].tables.iter().zip(self.levels[0].bounds.iter()).filter(has).map(|(table, _)| table)
    }

    /// Returns the table of a deeper level whose key range contains `key`.
    #[inline]
    fn in_run(&self, level: usize, key_start: u128, key: &[u8]) -> Option<&Rc<Table>> {
        let at = self.position(level, key_start, key);
        let table = self.level(level).get(at)?;
        (!self.levels[level].bounds[at].starts_after(table, key_start, key)).then_some(table)
    }

    /// Returns the tables of `level` that overlap the key range of `range`.
    pub(crate) fn overlapping_range<'a>(
        &'a self,
        level: usize,
        range: &'a TableMeta,
    ) -> impl Iterator<Item = &'a Rc<Table>> {
        let mut tables = self.level(level);
        if level > 0 {
            tables = &tables[self.ending_before(level, &range.smallest)..];
            tables = &tables[..tables.partition_point(|table| table.meta().smallest <= range.largest)];
        }
        tables.iter().filter(|table| range.overlaps(table.meta()))
    }

    /// How many tables of a level below level 0 end before `key`.
    pub(crate) fn ending_before(&self, level: usize, key: &[u8]) -> usize {
        self.position(level, key_prefix(key), key)
    }

    #[inline]
    fn position(&self, level: usize, key_start: u128, key: &[u8]) -> usize {
        let bounds = self.levels.get(level).map_or(&[][..], |level| &level.bounds);
        let at = bounds.partition_point(|bounds| bounds.last < key_start);
        if bounds.get(at).is_none_or(|bounds| bounds.last != key_start) {
            return at;
        }
        at + self.levels[level].tables[at..].partition_point(|table| &table.meta().largest[..] < key)
    }

    /// Estimates how many of `rows` consecutive rows come from a table or level with this many entries, assuming that
    /// keys are spread evenly.
    pub(crate) fn expected_rows(&self, rows: usize, entries: u64) -> usize {
        let all = self.levels.iter().map(|level| level.totals.entries).sum::<u64>().max(1);
        (rows as u64).saturating_mul(entries).div_ceil(all) as usize
    }

    /// Entries of all tables of one level.
    pub(crate) fn entries(&self, level: usize) -> u64 {
        self.levels[level].totals.entries
    }

    /// Tables of one level, in that level's order.
    pub(crate) fn level(&self, level: usize) -> &[Rc<Table>] {
        self.levels.get(level).map_or(&[], |level| &level.tables)
    }

    /// Returns the table metadata by level, which is the input of the compaction picker. The sizes include blobs.
    pub(crate) fn metas(&self) -> Vec<Vec<&TableMeta>> {
        self.levels.iter().map(|level| level.tables.iter().map(|table| table.meta_with_blobs()).collect()).collect()
    }

    /// Like [`Levels::metas`], without a run that is being filled. A merge into it would rewrite each piece, and leave
    /// tables where the next pieces belong.
    pub(crate) fn metas_to_merge(&self) -> Vec<Vec<&TableMeta>> {
        let mut metas = self.metas();
        metas.truncate(self.depth() - usize::from(self.is_oldest_run_filling()));
        metas
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use fastrand::Rng;

    use super::*;
    use crate::rt::Rt;
    use crate::rt::sim::World;
    use crate::store::table::writer::fixture::{Rows, SMALL_BLOCKS, random_rows, write};

    /// Returns a tree in which each level has a random subset of `rows`, split into tables at random.
    async fn random_levels(rt: &Rt, rng: &mut Rng, rows: &Rows) -> Levels {
        let mut tables = Vec::new();
        for number in [0, 2, 3, 4, 6, 9, 10] {
            let some: Vec<_> = rows.clone().into_iter().filter(|_| rng.bool()).collect();
            for part in some.chunks(rng.usize(1..30)) {
                let id = tables.len() as u64;
                let path = PathBuf::from(format!("/{id}"));
                let part = part.iter().cloned();
                let meta = write(rt, &path, id, SMALL_BLOCKS, &part.collect()).await;
                let table = Table::open(rt, &path, 0, meta.unwrap()).await;
                tables.push((number, table.unwrap()));
            }
        }
        Levels::new(tables)
    }

    fn ids<'a>(tables: impl Iterator<Item = &'a Rc<Table>>) -> Vec<u64> {
        tables.map(|table| table.meta().id).collect()
    }

    #[test]
    fn an_edit_gives_the_tree_of_its_tables_and_shares_the_other_levels() {
        for seed in 0..20 {
            let mut rng = Rng::with_seed(seed);
            let world = World::new(seed);
            let rt = world.boot(0, 1).remove(0);
            let rows = random_rows(&mut rng, 100);
            let whole = world.run(&rt, random_levels(&rt, &mut rng, &rows));
            let numbered = whole.numbered().map(|(number, table)| (number, Rc::clone(table)));
            let (moved, kept): (Vec<_>, Vec<_>) = numbered.partition(|(number, _)| *number < 10 && rng.bool());
            let moved_ids = ids(moved.iter().map(|(_, table)| table));

            let part = whole.with_edit(&moved_ids, []);
            assert_eq!(ids(part.tables()), ids(kept.iter().map(|(_, table)| table)), "SEED={seed}");
            assert!(moved_ids.iter().all(|id| part.find(*id).is_none()), "SEED={seed}");
            assert!((1..part.depth()).all(|level| !part.level(level).is_empty()), "SEED={seed}");
            assert_eq!(part.totals().tables, kept.len() as u64, "SEED={seed}");

            let again = part.with_edit(&[], moved.into_iter().rev());
            assert_eq!((ids(again.tables()), again.numbers()), (ids(whole.tables()), whole.numbers()), "SEED={seed}");
            for (number, table) in whole.numbered() {
                let (found_number, found) = again.find(table.meta().id).unwrap();
                assert!(found_number == number && Rc::ptr_eq(found, table), "SEED={seed}");
            }
            let last = whole.depth() - 1;
            assert!(std::ptr::eq(again.level(last), whole.level(last)), "SEED={seed}");
        }
    }

    #[test]
    fn key_prefixes_select_the_same_tables_as_full_keys() {
        for seed in 0..20 {
            let mut rng = Rng::with_seed(seed);
            let world = World::new(seed);
            let rt = world.boot(0, 1).remove(0);
            let mut rows = random_rows(&mut rng, 60);
            rows.append(&mut random_rows(&mut rng, 60));
            let levels = world.run(&rt, random_levels(&rt, &mut rng, &rows));
            for key in rows.keys().chain(random_rows(&mut rng, 60).keys()) {
                let all = levels.tables();
                let has = |table: &&Rc<Table>| (&table.meta().smallest..=&table.meta().largest).contains(&key);
                let overlapping: Vec<_> = all.filter(has).collect();
                let hash = KeyHash::of(key);
                let candidates = overlapping.iter().copied().filter(|table| table.may_hold(hash));
                assert_eq!(ids(levels.candidates(key, hash)), ids(candidates), "SEED={seed}");
                assert_eq!(ids(levels.overlapping(key)), ids(overlapping.into_iter()), "SEED={seed}");
                for level in 1..levels.depth() {
                    let before = levels.level(level).iter().filter(|table| table.meta().largest < *key);
                    assert_eq!(levels.ending_before(level, key), before.count(), "SEED={seed}");
                }
            }
        }
    }
}
